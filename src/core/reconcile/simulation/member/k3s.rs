//! The operations of k3s, on simulated servers.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::*;
use crate::membership::k3s::join_ports::PortDial;
use crate::membership::k3s::step::NotInMemberListReason;
use crate::membership::k3s::{OtherServerState, cluster_wide_options};
use crate::reconcile::member::k3s::ObservedK3sServers;
use crate::reconcile::simulation::provider_process::parse_server_name;

impl SimulatedMemberBackend<'_> {
    /// Simulates the start of a k3s server by the real backend: writes the files and the permit, and restarts the
    /// service.
    pub(super) fn start_k3s(&self, simulation: &mut Simulation, mode: StartMode) -> Result<(), CallError> {
        let server = self.plan.server;
        if mode == StartMode::Join && simulation.machines[server].has_closed_ports() {
            simulation.record_violation(format!("s{server} is started although it reaches no server"));
        }
        let machine = &mut simulation.machines[server];
        machine.restart_pending = true;
        machine.was_stopped_by_delete_with_data = false;
        machine.installed_settings = Some(self.plan.settings);
        machine.peers_in_regular_config.clone_from(&self.plan.peer_ports);
        machine.set_owning_terraform_object(Some(self.plan.terraform_object_id.clone()));
        match mode {
            StartMode::Bootstrap => {
                machine.cluster_token_in_bootstrap_permit = Some(self.cluster_token);
                machine.member_list_in_join_permit = None;
            }
            StartMode::Join => {
                machine.cluster_token_in_bootstrap_permit = None;
                machine.member_list_in_join_permit = Some(MemberEntries::new());
            }
            _ => {}
        }
        machine.is_service_enabled = true;
        simulation.crash_if_scheduled(server)?;
        if let Err(violation) = simulation.restart_service(server) {
            simulation.record_violation(violation);
        }
        if mode == StartMode::Restart && !simulation.machines[server].is_running() {
            simulation.machines[server].process_whose_restart_failed = Some(self.process.id);
            simulation.count_event("not back from its restart");
            return Err(CallError::StartFailed);
        }
        Ok(())
    }
}

impl member::k3s::K3sClusterServers for SimulatedMemberBackend<'_> {
    /// Observes all simulated servers, each after its own random delay.
    async fn observe_all_servers(&self) -> ObservedK3sServers {
        let observations = self.plan.cluster_servers.iter().map(|server| async {
            self.simulation.simulate_latency().await;
            (server_name(*server), self.simulation.lock().observe_k3s_server(*server))
        });
        ObservedK3sServers {
            servers: join_all(observations).await.into_iter().collect(),
            cluster_wide_options_by_server: BTreeMap::new(),
        }
    }

    async fn observe_other_servers(&self) -> Vec<OtherServerState> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let others = self.plan.cluster_servers.iter().filter(|other| **other != self.plan.server);
        let others = others
            .map(|other| &simulation.machines[*other])
            .filter(|machine| machine.is_up && machine.installed_settings.is_some());
        others
            .map(|machine| if machine.is_running() { OtherServerState::Running } else { OtherServerState::Stopped })
            .collect()
    }

    async fn dial_ports(&self, servers: &BTreeSet<String>) -> Vec<PortDial> {
        let failure = self.simulation.lock().machines[self.plan.server].has_closed_ports().then(|| "closed".to_owned());
        let dial = |to: &String| PortDial {
            from: server_name(self.plan.server),
            to: to.clone(),
            port: 2380,
            failure: failure.clone(),
        };
        servers.iter().map(dial).collect()
    }

    async fn remove_bootstrap_permit_from(&self, holder: &str) -> Result<bool, CallError> {
        self.simulation.simulate_latency().await;
        let machine = &mut self.simulation.lock().machines[parse_server_name(holder).expect("a server")];
        if machine.is_up {
            Ok(machine.cluster_token_in_bootstrap_permit.take().is_some())
        } else {
            Err(CallError::Unreachable)
        }
    }
}

impl member::k3s::Backend for SimulatedMemberBackend<'_> {
    fn etcd_member_count(&self) -> usize {
        self.plan.cluster_servers.len()
    }

    fn desired_cluster_wide_options(&self) -> cluster_wide_options::ClusterWideOptions {
        cluster_wide_options::ClusterWideOptions::from_config(&BTreeMap::new())
    }

    async fn install_binary_and_token_then_observe(&self, _: &Machine) -> Result<Machine, CallError> {
        self.observe_server().await
    }

    async fn check_version_and_reset_node_password(&self, _: &Machine) -> Result<(), CallError> {
        Ok(())
    }

    fn not_in_member_list_reason(&self, _: &MemberSurvey) -> NotInMemberListReason {
        NotInMemberListReason::Removed
    }

    fn is_member_list_unconfirmed(&self) -> bool {
        false
    }

    async fn wait_until_ready_and_mark_bootstrapped(&self) -> Result<(), CallError> {
        let check_ready = |simulation: &mut Simulation| {
            let is_voter = self
                .status_if_member_has_leader(simulation)
                .is_some_and(|report| report.reported_role == ReportedRole::Voter);
            let machine = &mut simulation.machines[self.plan.server];
            if is_voter {
                simulation.tokens_with_observed_quorum.insert(self.cluster_token);
                machine.has_bootstrapped_marker = true;
                machine.member_list_in_join_permit = None;
                machine.restart_pending = false;
            }
            match machine.process_state {
                ProcessState::FailedWithoutRestart | ProcessState::Stopped => Err(CallError::StartFailed),
                ProcessState::CrashedAwaitingRestart | ProcessState::Running(_) => Ok(is_voter),
            }
        };
        while !self.run_script(check_ready).await? {
            if self.limits.time_remaining().is_zero() {
                return Err(CallError::TimedOut);
            }
            self.limits.sleep_unless_interrupted(Duration::from_secs(1)).await.map_err(|_| CallError::Interrupted)?;
        }
        Ok(())
    }

    async fn record_started_with_current_files(&self) -> Result<(), CallError> {
        self.run_script(|simulation| {
            if simulation.machines[self.plan.server].process_state == ProcessState::FailedWithoutRestart {
                return Err(CallError::StartFailed);
            }
            simulation.count_event("k3s started without a quorum");
            simulation.machines[self.plan.server].restart_pending = false;
            Ok(())
        })
        .await
    }
}
