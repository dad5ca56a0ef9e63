//! Removes the files of a cluster from simulated servers.

use std::collections::{BTreeMap, BTreeSet};

use super::{AddressMistakes, ClusterResource, crash_during_script, observe_bootstrapped};
use crate::reconcile::cleanup::{CleanupBackend, CleanupOutcome, CleanupReport, LeftoverMemberPolicy, ServerFailure};
use crate::reconcile::simulation::call_outcome::{CallError, CallOutcome};
use crate::reconcile::simulation::etcd::Simulation;
use crate::reconcile::simulation::machine::ServerId;
use crate::reconcile::simulation::numbered_token;

/// Converts the outcomes of cleaning up servers into the outcome of the Terraform call. The first problem fails the
/// call.
pub(super) fn cleanup_call_outcome(outcomes: &[(String, CleanupOutcome)]) -> CallOutcome {
    let error = outcomes.iter().find_map(|(_, outcome)| match outcome {
        CleanupOutcome::Ran(report) if report.blocked_by_running_member => {
            Some(CallError::UnmanagedMemberBlocksCleanup)
        }
        CleanupOutcome::Ran(report) if report.blocking_member_data_dir.is_some() => {
            Some(CallError::MemberDataBlocksCleanup)
        }
        CleanupOutcome::Ran(_) | CleanupOutcome::Unreachable(_) | CleanupOutcome::LeftOnFailedDisk(_) => None,
        CleanupOutcome::Failed(_) | CleanupOutcome::DiskFailed(_) => Some(CallError::Unreachable),
        CleanupOutcome::Skipped(error) => Some(CallError::OtherClusterError(format!("{error:?}"))),
    });
    error.map_or(CallOutcome::Done, CallOutcome::Failed)
}

impl CleanupBackend for ClusterResource<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.simulation.simulate_latency().await;
        match self.prior_state {
            None => Some(false),
            Some(prior) if prior.is_bootstrapped => Some(true),
            Some(prior) => {
                observe_bootstrapped(&self.simulation.lock(), self.token, &prior.initial_members, &prior.servers)
            }
        }
    }

    /// Simulates `clear.sh` on each server.
    async fn remove_cluster_files(
        &self,
        names: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        let token = self.token;
        let clean_up = |server: ServerId, simulation: &mut Simulation| {
            let machine = &simulation.machines[server];
            let mut report = CleanupReport::default();
            if let Some(other_token) = machine.token.filter(|other_token| *other_token != token) {
                report.other_cluster_token = Some(numbered_token(other_token));
                return Ok(report);
            }
            if policy == LeftoverMemberPolicy::RefuseIfRunningAndManaged && machine.left_running_by_delete {
                simulation.machines[server].stop_and_keep_data();
            }
            let machine = &simulation.machines[server];
            if policy != LeftoverMemberPolicy::StopAndMoveDataAside && machine.is_running() {
                report.blocked_by_running_member = true;
                return Ok(report);
            }
            let data_is_needed = policy == LeftoverMemberPolicy::RefuseIfRunningAndManaged
                && machine.has_bootstrapped_marker
                && !machine.was_stopped_by_delete_with_data;
            if (policy == LeftoverMemberPolicy::RefuseIfRunningOrHasData || data_is_needed) && machine.data.is_some() {
                report.blocking_member_data_dir = Some("data".to_owned());
                return Ok(report);
            }

            if machine.has_failed_disk {
                return Err(ServerFailure {
                    cause: crate::reconcile::cleanup::FailureCause::DiskFailed,
                    message: "read-only".to_owned(),
                });
            }
            let crashes = std::mem::take(&mut simulation.machines[server].crashes_in_next_script);
            if !crashes || simulation.rng.one_in(2) {
                if let Err(violation) = simulation.check_data_removal_invariants(server) {
                    simulation.record_violation(violation);
                }
                simulation.machines[server].remove_all_cluster_files();
            }
            if crashes {
                simulation.count_event("cut off while it was cleared");
                return Err(crash_during_script(server, simulation));
            }
            Ok(report)
        };
        self.run_on_each_server(names, &AddressMistakes::default(), clean_up).await
    }
}
