//! `etcd_move_leader`: transfers the leadership to another member.

use std::sync::Arc;

use super::invocation::{
    self, ActionInvocation, COMMON, MaintenanceBackend, maintenance_members_from_survey, server_name_or_id,
};
use crate::config::declare::attributes;
use crate::core::membership::maintenance::{choose_next_leader, exclude_disconnected_followers};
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
        /// The server whose member should become the leader. By default, the action picks a follower that has caught
        /// up. It prefers followers in `leader_networks`, and then the shortest round trip to a majority of the
        /// members.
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

        let (turn, survey) = backend.take_turn().await?;
        let outcome = choose_and_move_leader(&backend, &survey, config.known(MOVE.server())).await;
        turn.release().await;
        Ok(outcome?)
    }
}

async fn choose_and_move_leader(
    backend: &MaintenanceBackend<'_>,
    survey: &Survey,
    requested_server: Option<&str>,
) -> Result<(), Diagnostic> {
    let progress = backend.progress;
    let refusal = |reason: String| {
        let attribute = if requested_server.is_some() { MOVE.server().untyped() } else { COMMON.cluster().untyped() };
        Diagnostic::refusal(
            "action-no-successor",
            "The leader was not moved",
            format!("This step changed nothing: {reason}."),
        )
        .at(attribute)
    };
    let preference = backend.etcd_client.leader_preference();
    let mut members = maintenance_members_from_survey(survey);
    if requested_server.is_none() {
        let connected_ids = survey.member_list.best_connected_followers();
        members.retain(|member| connected_ids.contains(&member.id));
        // A follower can keep up through the leader's connections, while others can't connect to it.
        let healthy_servers: Vec<String> = survey.member_list.healthy_servers().into_iter().collect();
        let metrics = backend.etcd_client.metrics_by_server(&healthy_servers, QUERY_TIMEOUT).await;
        exclude_disconnected_followers(
            &mut members,
            survey.leader_id,
            &disconnected_peers_by_member(&metrics).into_values().flatten().collect(),
        );
    }

    let successor_id =
        choose_next_leader(&members, survey.leader_id, requested_server, &preference).map_err(refusal)?;
    let old_leader = server_name_or_id(survey, survey.leader_id);
    let new_leader = server_name_or_id(survey, successor_id.unwrap_or(survey.leader_id));
    match successor_id {
        Some(id) => {
            if let Some(stranded_server) = survey.member_list.stranded_under(&new_leader).first() {
                return Err(refusal(format!(
                    "{new_leader} does not reach {stranded_server}, which would then accept no writes. Repair the route between them, and run this action again"
                )));
            }
            backend.transfer_leadership(survey, id).await?;
            progress.report(format!("the leadership moved from {old_leader} to {new_leader}"));
        }
        None => progress.report(format!("{old_leader} is already the leader")),
    }
    if !preference.preferred_servers.is_empty() && !preference.preferred_servers.contains(&new_leader) {
        progress.report(format!(
            "{new_leader} is outside leader_networks, so the timer will move the leadership back once all members reach each other. To keep it there, add that server's network to leader_networks"
        ));
    }
    Ok(())
}

impl Action for MoveLeaderAction {
    fn name(&self) -> &'static str {
        "etcd_move_leader"
    }

    fn schema(&self) -> Schema {
        let mut attributes = invocation::with_common_attributes(MOVE.attributes());
        attributes[0].description = "The cluster: `etcd_cluster.<name>` or `etcd_k3s_cluster.<name>`.";
        Schema { version: 0, description: "Moves the leadership to another member.", attributes }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = invocation::validate(config);
        if let Some(name) = config.known(MOVE.server()) {
            diagnostics.extend(invocation::check_server_exists(config, name, MOVE.server().untyped()));
        }
        diagnostics
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
