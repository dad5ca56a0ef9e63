//! The machines of a healthy cluster get other private addresses, while their members listen on the previous ones.

use super::*;

impl ScenarioRunner {
    /// Moves these servers, and checks that one apply brings all members back.
    pub(super) async fn run_lost_addresses_event(&mut self, servers: ServerSet) -> Result<(), InvariantViolation> {
        for server in &servers {
            let mut simulation = self.simulation();
            simulation.give_server_new_address(*server);
            simulation.machines[*server].listens_on_lost_address = true;
        }
        self.let_cluster_settle()?;

        // The simulated settings have no address, so an option represents the change that restarts the members.
        let step = ScenarioStep { changes_options: true, ..ScenarioStep::with_parallelism(DEFAULT_PARALLELISM) };
        self.apply_step_changes_to_config(&step);
        self.run_scenario_step(&step).await?;
        let is_back = |server: &&ServerId| {
            self.simulation().machines[**server].running_settings() == Some(self.config.settings_for(**server))
        };
        match self.config.member_servers.iter().find(|server| !is_back(server)) {
            Some(server) => Err(format!("after {servers:?} have moved, one apply does not bring s{server} back")),
            None => Ok(()),
        }
    }
}
