//! The operations of k3s, on simulated servers.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::*;
use crate::membership::k3s::step::UnlistedReason;
use crate::membership::k3s::{OtherServerState, shared_options};
use crate::reconcile::member::k3s::ObservedFleet;
use crate::reconcile::simulation::provider_process::parse_server_name;

impl SimulatedMember<'_> {
    /// Simulates the start of a k3s server by the real backend: writes the files and the permit, and restarts the
    /// service.
    pub(super) fn start_k3s(&self, simulation: &mut Simulation, start: StartMode) -> Result<(), CallError> {
        let server = self.plan.server;
        let machine = &mut simulation.machines[server];
        (machine.restart_pending, machine.is_stopped_with_data) = (true, false);
        machine.installed_settings = Some(self.plan.settings);
        machine.configured_peers.clone_from(&self.plan.peer_ports);
        machine.set_owner(Some(self.plan.object_id.clone()));
        match start {
            StartMode::Bootstrap => (machine.bootstrap_permit, machine.join_permit) = (Some(self.cluster_token), None),
            StartMode::Join => (machine.bootstrap_permit, machine.join_permit) = (None, Some(MemberEntries::new())),
            _ => {}
        }
        machine.is_service_enabled = true;
        simulation.crash_if_scheduled(server)?;
        if let Err(violation) = simulation.restart_service(server) {
            simulation.record_violation(violation);
        }
        if start == StartMode::Restart && !simulation.machines[server].is_running() {
            simulation.machines[server].failed_restart_by = Some(self.process.id);
            simulation.count_event("not back from its restart");
            return Err(CallError::StartFailed);
        }
        Ok(())
    }
}

#[async_trait]
impl member::k3s::K3sFleet for SimulatedMember<'_> {
    /// Observes all simulated servers, each after its own random delay.
    async fn observe_all_servers(&self) -> ObservedFleet {
        let observation = self.plan.cluster_servers.iter().map(|server| async {
            self.simulation.simulate_latency().await;
            (server_name(*server), self.simulation.lock().observe_k3s_server(*server))
        });
        ObservedFleet {
            servers: join_all(observation).await.into_iter().collect(),
            shared_options: BTreeMap::new(),
        }
    }

    async fn observe_other_servers(&self) -> Vec<OtherServerState> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let others = self
            .plan
            .cluster_servers
            .iter()
            .filter(|other| **other != self.plan.server);
        let others = others
            .map(|other| &simulation.machines[*other])
            .filter(|machine| machine.is_up && machine.installed_settings.is_some());
        others
            .map(|machine| {
                if machine.is_running() {
                    OtherServerState::Running
                } else {
                    OtherServerState::Stopped
                }
            })
            .collect()
    }

    async fn take_bootstrap_permit(&self, holder: &str) -> Result<bool, CallError> {
        self.simulation.simulate_latency().await;
        let machine = &mut self.simulation.lock().machines[parse_server_name(holder).expect("a server")];
        match machine.is_up {
            true => Ok(machine.bootstrap_permit.take().is_some()),
            false => Err(CallError::Unreachable),
        }
    }
}

#[async_trait]
impl member::k3s::Backend for SimulatedMember<'_> {
    fn etcd_member_count(&self) -> usize {
        self.plan.cluster_servers.len()
    }

    fn desired_shared_options(&self) -> shared_options::SharedOptions {
        shared_options::SharedOptions::from_config(&BTreeMap::new())
    }

    async fn fetch_binary_and_token(&self, _: &Machine) -> Result<Machine, CallError> {
        self.observe().await
    }

    async fn check_skew_and_reset_password(&self, _: &Machine) -> Result<(), CallError> {
        Ok(())
    }

    fn unlisted_reason(&self, _: &Survey) -> UnlistedReason {
        UnlistedReason::Removed
    }

    fn is_member_list_unconfirmed(&self) -> bool {
        false
    }

    async fn wait_until_ready(&self) -> Result<(), CallError> {
        let ready = |simulation: &mut Simulation| {
            let votes = self
                .current_status(simulation)
                .is_some_and(|report| report.reported_role == ReportedRole::Voter);
            simulation
                .tokens_with_observed_quorum
                .extend(votes.then_some(self.cluster_token));
            let machine = &mut simulation.machines[self.plan.server];
            machine.has_bootstrapped_marker |= votes;
            machine.join_permit.take_if(|_| votes);
            machine.restart_pending &= !votes;
            match machine.process_state {
                ProcessState::Failed | ProcessState::Stopped => Err(CallError::StartFailed),
                ProcessState::Crashed | ProcessState::Running(_) => Ok(votes),
            }
        };
        while !self.run_script(ready).await? {
            if self.limits.time_remaining().is_zero() {
                return Err(CallError::TimedOut);
            }
            self.limits
                .pause(Duration::from_secs(1))
                .await
                .map_err(|_| CallError::Interrupted)?;
        }
        Ok(())
    }

    async fn record_start(&self) -> Result<(), CallError> {
        self.run_script(|simulation| {
            if simulation.machines[self.plan.server].process_state == ProcessState::Failed {
                return Err(CallError::StartFailed);
            }
            simulation.count_event("k3s started without a quorum");
            simulation.machines[self.plan.server].restart_pending = false;
            Ok(())
        })
        .await
    }
}
