//! Scenarios with a member whose data differs, or with a Terraform state that is older than its cluster. Both begin
//! with a healthy cluster.

use super::*;

impl ScenarioStep {
    /// Returns a copy of the step with only its changes of servers, options, version and members. Faults are left out,
    /// since they could prevent the comparison of the data, which then blocks nothing.
    fn with_only_config_changes(&self) -> Self {
        Self {
            add_or_remove_server_mask: self.add_or_remove_server_mask,
            changes_options: self.changes_options,
            changes_version: self.changes_version,
            members_to_replace_mask: self.members_to_replace_mask,
            parallelism: self.parallelism,
            ..Self::default()
        }
    }
}

impl ScenarioRunner {
    pub(super) async fn run_corrupt_member_event(
        &mut self,
        member_index: usize,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let members = &self.config.member_servers;
        let Some(&server) = members.iter().nth(member_index % members.len()).filter(|_| members.len() >= 3) else {
            return Ok(());
        };
        if let Some(data) = &mut self.simulation().machines[server].data {
            data.has_corrupt_value = true;
        }

        let prior_config = self.config.clone();
        let scenario_step = scenario_step.with_only_config_changes();
        self.apply_step_changes_to_config(&scenario_step);
        self.run_scenario_step(&scenario_step).await?;
        let (damaged, voters) = self.simulation().corrupt_voters_and_total();
        if damaged.len() > 1 || (damaged.len() == 1 && voters < prior_config.member_servers.len()) {
            return Err(format!("the damage of s{server} is on {damaged:?} of {voters} voters"));
        }

        if !damaged.is_empty() {
            // The advice of the refusal.
            self.config = prior_config;
            self.let_cluster_settle()?;
            self.replace_member(server, "damaged member replaced").await?;
        }
        let (still_damaged, _) = self.simulation().corrupt_voters_and_total();
        if !still_damaged.is_empty() {
            return Err(format!("the data of {still_damaged:?} still differs after its replacement"));
        }
        Ok(())
    }

    /// The lost servers return after a recovery, and their members stop themselves. An apply with the earlier state has
    /// to leave both their data and the recovered cluster alone.
    pub(super) async fn check_pre_recovery_apply_is_harmless(
        &mut self,
        old_state: TerraformState,
        old_config: Config,
        lost_servers: &ServerSet,
    ) -> Result<(), InvariantViolation> {
        for server in lost_servers {
            self.simulation().machines[*server].is_service_enabled = false;
            self.inject_fault(Fault::PowerOn(*server));
        }
        let clusters_of_data = |simulation: &Simulation| {
            Vec::from_iter(simulation.machines.iter().map(|machine| machine.data.map(|data| data.cluster_index)))
        };
        let before = clusters_of_data(&self.simulation());
        let new_state = std::mem::replace(&mut self.state, old_state);
        let new_config = std::mem::replace(&mut self.config, old_config);
        self.run_scenario_step(&ScenarioStep::with_parallelism(DEFAULT_PARALLELISM)).await?;
        self.simulation().count_event("state from before a recovery applied");
        (self.state, self.config) = (new_state, new_config);
        match clusters_of_data(&self.simulation()) == before {
            true => Ok(()),
            false => Err("an apply with the state from before a recovery has moved data".to_owned()),
        }
    }

    pub(super) async fn run_outdated_state_event(
        &mut self,
        rotates_ca: bool,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let old_state = self.state.clone();
        let old_config = self.config.clone();
        if rotates_ca {
            self.state.ca_generation += 1;
            for server in &self.config.member_servers {
                self.simulation().machines[*server].ca_generation = self.state.ca_generation;
            }
        } else {
            let unused_servers = (0..MAX_SERVERS).filter(|server| !old_config.servers.contains(server));
            self.config.servers.extend(unused_servers.take(2));
            self.config.member_servers.clone_from(&self.config.servers);
            if self.converge_repairing_copied_data().await? != ApplyOutcome::Converged {
                return Ok(());
            }
        }
        let new_state = std::mem::replace(&mut self.state, old_state);
        let new_config = std::mem::replace(&mut self.config, old_config);

        // A new port makes the cluster write its views, and new options make the members write their CA.
        let scenario_step = ScenarioStep {
            changes_options: rotates_ca || scenario_step.changes_options,
            new_peer_port_server_mask: scenario_step.new_peer_port_server_mask,
            parallelism: scenario_step.parallelism,
            ..ScenarioStep::default()
        };
        self.apply_step_changes_to_config(&scenario_step);
        self.run_scenario_step(&scenario_step).await?;
        self.simulation().count_event("older state applied");

        let listed_servers = self.simulation().servers_in_active_member_list();
        let ports = self.config.peer_ports.clone();
        let lacks_a_voter = |server: &&ServerId| {
            listed_servers.iter().any(|voter| !self.simulation().machines[**server].hosts_entries.contains_key(voter))
        };
        if let Some(server) = self.config.servers.iter().find(lacks_a_voter) {
            return Err(format!("an older state takes the name of a voter from s{server}"));
        }
        self.state = new_state;
        self.config = new_config;
        self.config.peer_ports = ports;
        Ok(())
    }
}
