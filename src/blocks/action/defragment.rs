//! `etcd_defragment`: rewrites each member's database without its free space, one member at a time and the leader last.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;

use super::invocation::{
    self, ActionInvocation, COMMON, MaintenanceBackend, maintenance_members_from_survey, server_name_or_id,
};
use crate::core::membership::leadership::LeaderPreference;
use crate::core::membership::maintenance::{SurveyedMember, free_bytes_to_defragment};
use crate::core::reconcile::maintenance::defragment::{Backend, defragment};
use crate::etcd::api::{MemberApi, Status};
use crate::fleet::members::free_disk_space;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct DefragmentAction {
    connections: Arc<Connections>,
}

impl DefragmentAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &ProgressReporter) -> Result<(), Diagnostics> {
        let invocation = ActionInvocation::from_config(&self.connections, config)?
            .with_renewed_default(config, invocation::DEFAULT_TIMEOUT);
        let backend = invocation.connect_maintenance_backend(progress).await?;
        let freed_by_member = defragment(
            &backend,
            &backend.cluster_session,
            &invocation.selected_servers(config),
            &backend.deadline_and_cancellation,
        )
        .await
        .map_err(|loop_error| invocation.maintenance_error(loop_error))?;
        let total_bytes = freed_by_member.iter().copied().fold(0, u64::saturating_add);
        progress.report(format!("{} freed on {} members", ByteSize(total_bytes), freed_by_member.len()));
        Ok(())
    }
}

impl Backend for MaintenanceBackend<'_> {
    fn members_and_leader_id(&self, survey: &Survey) -> (Vec<SurveyedMember>, u64) {
        (maintenance_members_from_survey(survey), survey.leader_id)
    }

    fn leader_preference(&self) -> LeaderPreference {
        self.etcd_client.leader_preference()
    }

    async fn move_leader_to(&self, survey: &Survey, id: u64) {
        match self.transfer_leadership(survey, id).await {
            Ok(()) => self.progress.report(format!("{} is now the leader", server_name_or_id(survey, id))),
            Err(error) => tracing::debug!(error = error.detail, "the leader could not be moved"),
        }
    }

    async fn server_name_db_usage_and_free_bytes(&self, survey: &Survey, id: u64) -> Option<(String, u64, u64)> {
        let name = server_name_or_id(survey, id);
        let host = self.etcd_client.connect_to_server(&name, QUERY_TIMEOUT).await.ok()?;
        let free_bytes =
            free_disk_space::free_bytes_on_data_disk(&host, &survey.voter_servers_for_fallback_lock.cluster_name)
                .await?;
        let mut used_bytes = survey.healthy_statuses_by_member_id.get(&id)?.db_size_in_use?;
        if free_bytes < free_bytes_to_defragment(used_bytes) {
            used_bytes = force_commits_and_read_db_size_in_use(self, &name).await.unwrap_or(used_bytes);
        }
        Some((name, used_bytes, free_bytes))
    }

    async fn defragment(&self, survey: &Survey, id: u64) -> Result<u64, Diagnostic> {
        let invocation = self.invocation;
        let etcd_client = &self.etcd_client;
        let progress = self.progress;
        let name = server_name_or_id(survey, id);
        let member_error = |reason: String| {
            if invocation.remaining_time().is_zero() {
                invocation.timeout_error(&format!("The member on {name} was being defragmented: {reason}"))
            } else {
                invocation
                    .error_at_cluster_attribute("was not defragmented", format!("The member on {name}: {reason}."))
            }
        };
        let api =
            etcd_client.member_api(&name, QUERY_TIMEOUT).await.map_err(|error| member_error(error.to_string()))?;

        let status_before = api.status(QUERY_TIMEOUT).await.map_err(|error| member_error(error.to_string()))?;
        progress.report(format!(
            "{name}: the database has {}, of which {} are in use",
            ByteSize(status_before.db_size.unwrap_or(0)),
            ByteSize(status_before.db_size_in_use.unwrap_or(0))
        ));
        api.defragment(invocation.remaining_time()).await.map_err(|error| member_error(error.to_string()))?;

        let status_after = wait_until_serving_again(invocation, &api, &status_before)
            .await
            .map_err(|error| member_error(error.to_string()))?;
        let new_size = status_after.db_size.unwrap_or(0);
        let freed_bytes = status_before.db_size.unwrap_or(0).saturating_sub(new_size);
        progress.report(format!("{name}: {} now, {} freed", ByteSize(new_size), ByteSize(freed_bytes)));
        Ok(freed_bytes)
    }
}

/// Forces two backend commits on the member `name`, and returns how many bytes of its database are in use afterward.
/// etcd counts the pages that a compaction has freed only two commits later, and a full database takes no writes that
/// would cause them.
async fn force_commits_and_read_db_size_in_use(backend: &MaintenanceBackend<'_>, name: &str) -> Option<u64> {
    let api = backend.etcd_client.member_api(name, QUERY_TIMEOUT).await.ok()?;
    for _ in 0..2 {
        api.force_backend_commit(backend.invocation.remaining_time()).await.ok()?;
    }
    api.status(QUERY_TIMEOUT).await.ok()?.db_size_in_use
}

/// Waits until a defragmented member is part of the quorum again, and has applied all entries that were committed in
/// `status_before`. Returns its new status.
async fn wait_until_serving_again(
    invocation: &ActionInvocation<'_>,
    api: &MemberApi,
    status_before: &Status,
) -> anyhow::Result<Status> {
    loop {
        let (status, quorum) = tokio::join!(api.status(QUERY_TIMEOUT), async {
            match status_before.is_learner {
                true => Ok(()),
                false => api.confirm_quorum(QUERY_TIMEOUT).await,
            }
        });
        let last_problem = match (status, quorum) {
            (Ok(status), Ok(())) if status.raft_applied_index >= status_before.raft_index => return Ok(status),
            (Ok(_), Ok(())) => "it has not caught up".to_owned(),
            (Err(error), _) | (_, Err(error)) => error.to_string(),
        };
        if invocation.remaining_time().is_zero() {
            anyhow::bail!("it was defragmented, but does not serve requests yet: {last_problem}");
        }
        invocation.connections.sleep_unless_stopped(POLL_INTERVAL).await?;
    }
}

impl Action for DefragmentAction {
    fn name(&self) -> &'static str {
        "etcd_defragment"
    }

    fn schema(&self) -> Schema {
        let servers =
            COMMON.servers().described_input_schema("The servers whose members are defragmented. Default: all.");
        Schema {
            version: 0,
            description: "Defragments the members' databases to release their free space, one member at a time, with the leader last.",
            attributes: invocation::with_timeout_for_each_member(vec![servers]),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        invocation::validate(config)
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
