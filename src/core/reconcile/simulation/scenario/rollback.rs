//! Scenarios that roll a healthy cluster back to a snapshot. The first attempt meets faults, and may be killed.

use super::*;
use crate::membership::recovery::snapshot_rollback::RollbackRequest;
use crate::reconcile::simulation::cluster::server_names;
use crate::reconcile::simulation::numbered_token;
use crate::reconcile::simulation::quorum_loss_recovery::RecoveryBackend;
use crate::reconcile::simulation::snapshot_rollback::{RollbackBackend, restoring_server_id};
use crate::reconcile::snapshot_rollback::roll_back_to_snapshot;

impl ScenarioRunner {
    pub(super) async fn run_rollback_event(
        &mut self,
        old_cluster_index: usize,
        lost: ServerSet,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let mut planned_servers = &self.config.servers - &lost;
        let is_moved = planned_servers.is_empty();
        if is_moved {
            planned_servers = (0..MAX_SERVERS).filter(|server| !lost.contains(server)).take(3).collect();
        }
        let old_token = match self.state.token() {
            Some(token) if !planned_servers.is_empty() => token,
            _ => return Ok(()),
        };

        self.last_cluster_token += 1;
        let rollback = RollbackRequest {
            old_token: numbered_token(old_token),
            new_token: numbered_token(self.last_cluster_token),
            servers_declared_lost: server_names(&lost),
            ..RollbackRequest::default()
        };
        let simulation = self.simulation.clone();
        let backend = RollbackBackend {
            recovery: RecoveryBackend {
                simulation: &simulation,
                servers: &planned_servers | &lost,
                lost_servers: lost.clone(),
                survivor: 0,
                old_cluster_index,
                new_token: self.last_cluster_token,
            },
        };
        let lose_servers = || {
            for server in &lost {
                self.inject_fault(Fault::PowerOff(*server));
                self.simulation().machines[*server].is_permanently_lost = true;
            }
            self.let_cluster_settle()
        };

        lose_servers()?;
        self.attempt_rollback_with_faults(&backend, &rollback, &planned_servers, scenario_step).await?;
        self.remove_all_faults();
        lose_servers()?;
        let record = self.run_with_background_events(roll_back_to_snapshot(&backend, &rollback, &self.pauses)).await?;
        let record = record.map_err(|error| format!("the cluster is not rolled back: {error:?}"))?;
        self.simulation().count_event(if is_moved { "rolled back onto new servers" } else { "rolled back" });

        let old_state = self.state.clone();
        self.state.update_as_recovery_plan_does(backend.recovery.new_token, restoring_server_id(&record), &lost);
        self.config.servers = planned_servers.clone();
        self.config.member_servers = planned_servers;
        let outcome = self.converge_repairing_copied_data().await?;
        self.reinstall_other_machines(&self.config.servers);
        match outcome {
            ApplyOutcome::Converged => self.check_pre_recovery_destroy_is_harmless(old_state).await,
            outcome => Err(format!("a cluster that was rolled back ends as {outcome:?}")),
        }
    }

    async fn attempt_rollback_with_faults(
        &self,
        backend: &RollbackBackend<'_>,
        rollback: &RollbackRequest,
        planned_servers: &ServerSet,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let lost = &backend.recovery.lost_servers;
        let mut scenario_step = scenario_step.clone();
        scenario_step
            .faults_with_ticks
            .retain(|(_, fault)| !matches!(fault, Fault::PowerOn(server) if lost.contains(server)));
        let first_try = tokio::time::timeout(
            scenario_step.time_until_kill(),
            roll_back_to_snapshot(backend, rollback, &self.pauses),
        );
        let (first_try, ()) = self
            .run_with_background_events(async { tokio::join!(first_try, self.inject_scheduled_faults(&scenario_step)) })
            .await?;
        if !matches!(first_try, Ok(Ok(_)))
            && planned_servers.iter().any(|server| self.simulation().machines[*server].rollback_record.is_some())
        {
            self.simulation().count_event("rollback continued");
        }

        Ok(())
    }
}
