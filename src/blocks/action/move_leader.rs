//! `etcd_move_leader`: transfers the leadership to another member.

use std::sync::Arc;

use async_trait::async_trait;

use super::invocation::{
    self, ActionInvocation, COMMON, MaintenanceBackend, maintenance_members_from_survey, server_name_or_id,
};
use crate::config::declare::attributes;
use crate::config::refusals::RefusalCode;
use crate::core::membership::maintenance::{choose_next_leader, exclude_disconnected_followers};
use crate::core::reconcile::maintenance::lock_cluster_and_survey_members;
use crate::etcd::metrics::disconnected_peers_by_member;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

attributes! {
    /// The attributes that only `etcd_move_leader` has.
    struct Arguments as MOVE {
        /// The server whose member is to become the leader. Default: a follower that has caught up, preferably in
        /// `leader_networks`, and nearest to a majority.
        server: String,
    }
}

pub struct MoveLeaderAction {
    connections: Arc<Connections>,
}

impl MoveLeaderAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &ProgressReporter) -> Result<(), Diagnostics> {
        let invocation = ActionInvocation::from_config(&self.connections, config)?;
        let backend = invocation.connect_maintenance_backend(progress).await?;
        let turn = lock_cluster_and_survey_members(
            &backend,
            &backend.cluster_session,
            None,
            &backend.deadline_and_cancellation,
        )
        .await;
        let (turn, observed) = turn.map_err(|loop_error| invocation.maintenance_error(loop_error))?;
        let outcome = choose_and_move_leader(&backend, &observed, config.known(MOVE.server())).await;
        turn.release().await;
        Ok(outcome?)
    }
}

async fn choose_and_move_leader(
    backend: &MaintenanceBackend<'_>,
    observed: &Survey,
    desired: Option<&str>,
) -> Result<(), Diagnostic> {
    let progress = backend.progress;
    let refused = |why: String| {
        let at = if desired.is_some() {
            MOVE.server().untyped()
        } else {
            COMMON.cluster().untyped()
        };
        Diagnostic::error("The leader was not moved", format!("This step changed nothing: {why}."))
            .at(at)
            .with_default_code(Some(RefusalCode::MoveLeaderHasNoCandidate.into()))
    };
    let preference = backend.etcd_client.leader_preference();
    let mut members = maintenance_members_from_survey(observed);
    if desired.is_none() {
        let connected = observed.member_list.best_connected_followers();
        members.retain(|member| connected.contains(&member.id));
        // A follower can keep up through the leader's connections, while others can't connect to it.
        let names: Vec<String> = observed.member_list.healthy_servers().into_iter().collect();
        let metrics = backend.etcd_client.metrics_by_server(&names, QUERY_TIMEOUT).await;
        exclude_disconnected_followers(
            &mut members,
            observed.leader_id,
            &disconnected_peers_by_member(&metrics).into_values().flatten().collect(),
        );
    }
    let chosen = choose_next_leader(&members, observed.leader_id, desired, &preference).map_err(refused)?;
    let from = server_name_or_id(observed, observed.leader_id);
    let leader = server_name_or_id(observed, chosen.unwrap_or(observed.leader_id));
    match chosen {
        Some(id) => {
            if let Some(stranded) = observed.member_list.stranded_under(&leader).first() {
                return Err(refused(format!(
                    "{leader} does not reach {stranded}, which would then accept no writes. Repair the route between them, and run this action again"
                )));
            }
            backend.transfer_leadership(observed, id).await?;
            progress.report(format!("the leadership moved from {from} to {leader}"));
        }
        None => progress.report(format!("{from} is already the leader")),
    }
    if !preference.preferred_servers.is_empty() && !preference.preferred_servers.contains(&leader) {
        progress.report(format!(
            "{leader} is outside leader_networks, so the timer will move the leadership back once all members reach each other. To keep it there, add that server's network to leader_networks"
        ));
    }
    Ok(())
}

#[async_trait]
impl Action for MoveLeaderAction {
    fn name(&self) -> &'static str {
        "etcd_move_leader"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Moves the leadership to another member.",
            attributes: invocation::with_common_attributes(MOVE.attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = invocation::validate(config);
        let servers = config.get(COMMON.cluster().servers());
        if let (Some(known), Some(name)) = (servers.as_map(), config.known(MOVE.server()))
            && !known.contains_key(name)
        {
            let known = known.keys().cloned().collect::<Vec<_>>().join(", ");
            let detail = format!("The cluster has no server {name:?}. Its servers are: {known}.");
            diagnostics.push(Diagnostic::error("No such server", detail).at(MOVE.server()));
        }
        diagnostics
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
