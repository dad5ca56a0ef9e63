//! Scenarios that roll a healthy cluster back to a snapshot. The first attempt meets faults, and may be killed.

use super::*;
use crate::membership::snapshot_rollback::RollbackRequest;
use crate::reconcile::simulation::cluster::server_names;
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
        let mut planned = &self.config.servers - &lost;
        let is_moved = planned.is_empty();
        if is_moved {
            planned = (0..MAX_SERVERS)
                .filter(|server| !lost.contains(server))
                .take(3)
                .collect();
        }
        let (false, Some(before)) = (planned.is_empty(), self.state.token()) else {
            return Ok(());
        };
        self.last_cluster_token += 1;
        let rollback = RollbackRequest {
            old_token: before.to_string(),
            new_token: self.last_cluster_token.to_string(),
            servers_declared_lost: server_names(&lost),
            ..RollbackRequest::default()
        };
        let simulation = self.simulation.clone();
        let backend = RollbackBackend(RecoveryBackend {
            simulation: &simulation,
            servers: &planned | &lost,
            lost_servers: lost.clone(),
            survivor: 0,
            old_cluster_index,
            new_token: self.last_cluster_token,
        });
        let lose = || {
            for server in &lost {
                self.inject_fault(Fault::PowerOff(*server));
                self.simulation().machines[*server].is_permanently_lost = true;
            }
            self.let_cluster_settle()
        };
        lose()?;
        let mut scenario_step = scenario_step.clone();
        scenario_step
            .faults_with_ticks
            .retain(|(_, fault)| !matches!(fault, Fault::PowerOn(server) if lost.contains(server)));
        let first_try = tokio::time::timeout(
            scenario_step
                .kill_terraform_at_tick
                .map_or(HANGING_RUN_TIMEOUT, duration_of_ticks),
            roll_back_to_snapshot(&backend, &rollback),
        );
        let (first_try, ()) = self
            .run_with_background_events(async { tokio::join!(first_try, self.inject_scheduled_faults(&scenario_step)) })
            .await?;
        if !matches!(first_try, Ok(Ok(_)))
            && planned
                .iter()
                .any(|at| self.simulation().machines[*at].rollback_record.is_some())
        {
            self.simulation().count_event("rollback continued");
        }
        self.remove_all_faults();
        lose()?;
        let record = self
            .run_with_background_events(roll_back_to_snapshot(&backend, &rollback))
            .await?;
        let record = record.map_err(|error| format!("the cluster is not rolled back: {error:?}"))?;
        self.simulation().count_event(if is_moved {
            "rolled back onto new servers"
        } else {
            "rolled back"
        });
        let older = self.state.clone();
        self.state
            .update_as_recovery_plan_does(backend.0.new_token, restoring_server_id(&record), &lost);
        (self.config.servers, self.config.member_servers) = (planned.clone(), planned);
        let end = self.converge_repairing_copied_data().await?;
        self.reinstall_other_machines(&self.config.servers);
        match end {
            ApplyOutcome::Converged => self.check_pre_recovery_destroy_is_harmless(older).await,
            end => Err(format!("a cluster that was rolled back ends as {end:?}")),
        }
    }
}
