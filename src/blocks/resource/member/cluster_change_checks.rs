//! The checks of a member's plan that depend on the change of its cluster.

use super::warnings;
use super::{DecodedMember, ETCD_QUERY_TIMEOUT, REFRESH_TIMEOUT, decode_member};
use crate::backend::etcd::member::parts::configuration::compacts_by_default;
use crate::backend::etcd::member::versions::change::version_report_from_status;
use crate::blocks::ownership::change_order_refusals::{
    refuse_join_with_blocking_change, refuse_server_swap_with_restart, too_few_members_stay_to_restart,
};
use crate::blocks::snapshot::planned_restore::planned_restore;
use crate::config::field::Field;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::SERVER;
use crate::core::membership::member::{MemberVersionReport, can_join_before_others_restart};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::etcd::config::COMPACTION_RETENTION_OPTION;
use crate::etcd::restore::can_bump_revision;
use crate::etcd::version::Version;
use crate::etcd::yaml;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) async fn check_plan_against_cluster_change(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Diagnostics {
    let diagnostics = [
        check_restart_and_join_order(connections, prior, planned).await,
        compaction_begins_warning(connections, prior, planned),
        rollback_revision_not_bumped_warning(connections, planned),
    ];
    diagnostics.into_iter().flatten().collect()
}

/// Refuses a plan that changes the cluster's servers and this member in ways that can't be put in a safe order.
async fn check_restart_and_join_order(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let token = planned.known(MEMBER.cluster().token())?;
    // After a recovery or a restore, the cluster has other members than the state has.
    if prior.known(MEMBER.cluster().token()) != Some(token) {
        return None;
    }
    let session = connections.cluster_session(token);
    let server = planned.known(MEMBER.server())?;
    let is_linked =
        |block: &Value| block.get(MEMBER.cluster().servers()).entry(server).known(SERVER.outbound_only()) == Some(true);
    // The other members dial this server's new address from the start of the apply, and reach it only after its
    // restart.
    if is_linked(planned) && !is_linked(prior) {
        let change = format!("`outbound_only` and `peer_port` of {server}");
        if let Some(refusal) = refuse_join_with_blocking_change(&session, prior, planned, &change) {
            return Some(refusal);
        }
    }
    check_version_change_order(connections, &session, prior, planned).await
}

/// Refuses a change of the minor version that would keep the plan's new members from joining.
async fn check_version_change_order(
    connections: &Connections,
    session: &ClusterSession,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let minor = |block: &Value, field: Field<String>| Some(Version::parse(block.known(field)?).ok()?.major_minor().1);
    let desired_minor = minor(planned, MEMBER.version())?;
    let running_minor = minor(prior, MEMBER.running_version())?;
    if desired_minor < running_minor && planned.known(MEMBER.allow_downgrade()) == Some(true) {
        return refuse_join_with_blocking_change(session, prior, planned, "`version`");
    }
    // An upgrade, or the return from an unfinished one, is only a restart.
    if desired_minor == running_minor || !too_few_members_stay_to_restart(prior, planned) {
        return None;
    }
    let staying = query_versions_of_staying_members(connections, prior, planned).await.unwrap_or_default();
    if can_join_before_others_restart(desired_minor, &staying) {
        return None;
    }
    refuse_server_swap_with_restart(session, prior, planned, "`version`")
}

/// Queries the versions of the members whose servers stay in the cluster. They have to be queried, since a member's
/// plan does not get the other members' states, and the apply of a saved plan has no refresh.
async fn query_versions_of_staying_members(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Vec<MemberVersionReport>> {
    let DecodedMember { mut member, topology, .. } = decode_member(prior).ok()?;
    let servers = planned.get(MEMBER.cluster().servers());
    member.cluster.servers.retain(|name, _| !servers.entry(name).is_null());
    let staying: Vec<String> = member.cluster.servers.keys().cloned().collect();
    let etcd_client =
        client_with_borrowed_certificate(connections, &member.cluster, &topology, REFRESH_TIMEOUT).await.ok()?;
    let responses = etcd_client.query_statuses(&staying, ETCD_QUERY_TIMEOUT).await;
    responses.iter().map(|(name, _, status)| version_report_from_status(*name == member.server, status)).collect()
}

/// A warning if a member that keeps all its history gets the default compaction, which deletes that history.
fn compaction_begins_warning(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let options = yaml::parse_options(prior.known(MEMBER.configuration())?).ok()?;
    let retention = options.get(COMPACTION_RETENTION_OPTION).map_or(Some(""), serde_json::Value::as_str)?;
    if !["", "0"].contains(&retention) || !planned.get(MEMBER.config()).is_wholly_known() {
        return None;
    }
    // The servers of the plan may be unknown.
    let mut member = decode_member(prior).ok()?.member;
    let config = planned.get(MEMBER.config()).as_map().into_iter().flatten();
    member.config = Some(config.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect());
    let cluster = &member.cluster.name;
    let is_first =
        || connections.session_without_token(cluster).once_per_run.mark_reported_if_first_in_run("compaction");
    (compacts_by_default(&member) && is_first()).then(|| warnings::compaction_begins(cluster))
}

fn rollback_revision_not_bumped_warning(connections: &Connections, planned: &Value) -> Option<Diagnostic> {
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    let rolls_back = planned_restore(connections, planned.get(MEMBER.cluster()))?.is_rollback;
    (rolls_back && !can_bump_revision(&version)).then(|| warnings::rollback_not_bumped(version))
}
