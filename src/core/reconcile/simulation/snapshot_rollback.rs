//! Performs the steps of a rollback on simulated servers, for the production code in
//! [`crate::reconcile::snapshot_rollback`].

use std::collections::BTreeMap;

use super::etcd::Simulation;
use super::machine::{ProcessState, ServerId};
use super::provider_process::{parse_server_names, server_name};
use super::quorum_loss_recovery::{RecoveryBackend, connection_lost};
use crate::membership::recovery::snapshot_rollback::{
    InstalledVersionAndQuota, ObservedServers, RollbackPlan, RollbackRecordOnServer, RollbackRequest,
    RollbackServerFacts,
};
use crate::reconcile::cleanup::ServerFailure;
use crate::reconcile::quorum_loss_recovery::StepError;
use crate::reconcile::snapshot_rollback::Backend;

/// The simulated backend for a rollback. It reuses the recovery's backend, with both the old and the planned servers in
/// `servers`, and with `survivor` unused.
pub(super) struct RollbackBackend<'a> {
    pub recovery: RecoveryBackend<'a>,
}

pub(super) fn restoring_server_id(record: &RollbackRecordOnServer) -> ServerId {
    parse_server_names([&record.restoring_server]).pop_first().expect("a server")
}

impl Backend for RollbackBackend<'_> {
    async fn observe(&self, _: &RollbackRequest) -> ObservedServers {
        let servers = self.recovery.observe_servers().await;
        let simulation = self.recovery.simulation.lock();
        let facts = self.recovery.servers.iter().map(|server| {
            let machine = &simulation.machines[*server];
            let facts = RollbackServerFacts {
                installed_member: machine.installed_settings.map(|settings| InstalledVersionAndQuota {
                    minor_version: settings.minor_version,
                    quota_bytes: u64::MAX,
                }),
                record: machine.rollback_record.clone(),
                staged_bytes: machine.staged_rollback.is_some().into(),
                ..RollbackServerFacts::default()
            };
            (server_name(*server), facts)
        });
        ObservedServers { servers, rollback_facts_by_server: facts.collect() }
    }

    async fn upload_snapshot(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let upload = |simulation: &mut Simulation| simulation.run_long_step("snapshot uploaded for a rollback");
        self.recovery.run_script(restoring_server_id(record), upload).await
    }

    async fn restore_snapshot(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let server = restoring_server_id(record);
        let restore = |simulation: &mut Simulation| {
            simulation.run_long_step("snapshot restored for a rollback");
            simulation.machines[server].staged_rollback = Some(record.clone());
        };
        self.recovery.run_script(server, restore).await
    }

    async fn stop_members_and_rename_data(&self, plan: &RollbackPlan) -> BTreeMap<String, ServerFailure> {
        let mut failures = BTreeMap::new();
        for server in parse_server_names(&plan.servers_to_stop) {
            let fence = |simulation: &mut Simulation| {
                let machine = &mut simulation.machines[server];
                let is_new = machine.data.is_some_and(|data| data.cluster_index != self.recovery.old_cluster_index);
                machine.set_process_state(ProcessState::Stopped);
                machine.is_service_enabled = false;
                machine.data = None;
                machine.token = Some(self.recovery.new_token);
                machine.cluster_token_in_bootstrap_permit = None;
                machine.has_rollback_bootstrap_permit = false;
                machine.rollback_record = Some(plan.record.clone());
                if is_new {
                    simulation.record_violation(format!("s{server} loses the data of the new cluster"));
                }
            };
            if let Err(error) = self.recovery.run_script(server, fence).await {
                failures.insert(server_name(server), connection_lost(&error));
            }
        }
        failures
    }

    async fn start_restored_member(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let server = restoring_server_id(record);
        let start = |simulation: &mut Simulation| {
            let result = match (simulation.machines[server].data, simulation.machines[server].installed_settings) {
                (None, Some(settings)) => {
                    if simulation.machines[server].staged_rollback.take().is_some_and(|staged| staged != *record) {
                        simulation
                            .record_violation(format!("s{server} starts with data that was staged for another record"));
                    }
                    simulation.restore_snapshot_as_sole_member(server, self.recovery.new_token, settings)
                }
                _ => Ok(()),
            };
            simulation.machines[server].is_service_enabled = true;
            if let Err(violation) = result.and_then(|()| simulation.restart_service(server)) {
                simulation.record_violation(violation);
            }
        };
        self.recovery.run_script(server, start).await
    }

    async fn issue_bootstrap_permit(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let write_permit = |simulation: &mut Simulation| {
            simulation.cluster_histories[self.recovery.old_cluster_index].is_lost_or_destroyed = true;
            let machine = &mut simulation.machines[restoring_server_id(record)];
            machine.cluster_token_in_bootstrap_permit = Some(self.recovery.new_token);
            machine.has_rollback_bootstrap_permit = true;
        };
        self.recovery.run_script(restoring_server_id(record), write_permit).await
    }
}
