//! The attribute `drift`: changes on a server since the last apply that no other attribute shows. A plan shows it, and
//! an apply empties it.

mod v0_state_upgrade;

pub(super) use v0_state_upgrade::upgrade_v0_state;

use crate::backend::etcd::member::drift_entry::{Drift, DriftEntry, DriftKind};
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::config::schema::member::MEMBER;
use crate::core::membership::data::damage::DataDamage;
use crate::etcd::reconnect;
use crate::plugin::value::Value;

// The keys in `drift` for the parts of a member that are not files.
const MEMBER_LIST_DRIFT_KEY: &str = "member list";
const MEMBER_ID_DRIFT_KEY: &str = "member ID";
const PEER_URL_DRIFT_KEY: &str = "peer URL";
const RAFT_SNAPSHOT_DRIFT_KEY: &str = "raft snapshot";
const TERRAFORM_OWNER_DRIFT_KEY: &str = "object";
const UNREACHABLE_SERVER_DRIFT_KEY: &str = "server";

/// Whether the member was imported and still belongs to its old service, even if that service is stopped. `state` is
/// that of the last refresh.
pub(super) fn awaits_adoption(state: &Value, observed: &ObservedMemberServer) -> bool {
    observed.cluster_token.is_none()
        && (observed.pre_adoption_service_is_running()
            || (is_adoption_pending(state) && observed.adoption.old_service.is_some()))
}

/// Adds an entry to `drift` if `damage` is data that was copied from another server, which no other attribute shows.
pub(super) fn record_copied_data(state: &mut Value, damage: &DataDamage) {
    if let DataDamage::CopiedFromOtherServer { source_server } = damage {
        let text = format!("is that of the member on {source_server}, whose data was copied");
        add_entry(state, MEMBER_ID_DRIFT_KEY, DriftEntry::with_detail(DriftKind::DataOfAnotherMember, text));
    }
}

/// Adds an entry to `drift` for a member that another Terraform object has claimed. The next apply claims it back.
pub(super) fn record_other_terraform_owner(state: &mut Value) {
    add_entry(state, TERRAFORM_OWNER_DRIFT_KEY, DriftKind::OwnedByOtherResource);
}

/// Adds an entry to `drift` for a member that is missing from the cluster's member list.
pub(super) fn record_removed_from_cluster(state: &mut Value) {
    add_entry(state, MEMBER_LIST_DRIFT_KEY, DriftKind::RemovedFromMemberList);
}

/// Adds an entry to `drift` if the member's peer URLs in the member list, `listed`, are not exactly the `desired` one.
pub(super) fn record_peer_url_mismatch(state: &mut Value, listed: &[String], desired: &str) {
    if listed != [desired.to_owned()] {
        let text = format!("is {} in the member list", listed.join(", "));
        add_entry(state, PEER_URL_DRIFT_KEY, DriftEntry::with_detail(DriftKind::ListedPeerUrlDiffers, text));
    }
}

pub(super) fn record_unsettled(state: &mut Value) {
    add_entry(state, RAFT_SNAPSHOT_DRIFT_KEY, DriftKind::Unsettled);
}

pub(super) fn is_unsettled(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::Unsettled])
}

/// The value of `drift` for an unreachable server on which the last apply could not write its changes.
pub(super) fn unreachable_server_drift() -> Value {
    let mut drift = Drift::default();
    drift.insert(UNREACHABLE_SERVER_DRIFT_KEY, DriftKind::ServerUnreachable);
    drift_to_attribute_value(drift)
}

/// The value of `drift` for an imported member that still runs as the old `service`.
pub(super) fn not_adopted_drift(service: &str) -> Value {
    let mut drift = Drift::default();
    drift.insert(service, DriftKind::NotYetAdopted);
    drift_to_attribute_value(drift)
}

/// Whether the last refresh found that the member's data was copied from the member of another server.
pub(super) fn has_copied_data(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::DataOfAnotherMember])
}

/// Whether the apply that repairs the drift in `state` may make the member join the cluster again, with a new ID.
pub(super) fn repair_may_need_rejoin(state: &Value) -> bool {
    has_drift_of_any_kind(
        state,
        &[DriftKind::RemovedFromMemberList, DriftKind::NoMemberData, DriftKind::DataWithoutClusterToken],
    )
}

/// Whether the last refresh found a different peer URL for the member in the cluster's member list.
pub(super) fn has_peer_url_mismatch(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::ListedPeerUrlDiffers])
}

/// Whether the apply that repairs the drift in `state` may install a different etcd binary.
pub(super) fn needs_binary_reinstall(state: &Value) -> bool {
    has_drift_of_any_kind(
        state,
        &[DriftKind::BinaryMissing, DriftKind::BinaryDiffers, DriftKind::BinaryWritableByNonRoot],
    )
}

/// Whether another Terraform object has claimed the member in `state`.
pub(super) fn has_other_terraform_owner(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::OwnedByOtherResource])
}

/// Whether the member in `state` still has to be adopted from its old service, even if the adoption has begun.
pub(super) fn is_adoption_pending(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::NotYetAdopted, DriftKind::AdoptionUnfinished])
}

/// Whether the member in `state` has to be adopted, and no step of the adoption has begun. Only then can its data
/// directory still be chosen.
pub(super) fn is_adoption_not_begun(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::NotYetAdopted])
}

/// Whether the apply that repairs the drift in `state` issues certificates.
pub(super) fn needs_new_certificates(state: &Value) -> bool {
    has_drift_of_any_kind(
        state,
        &[DriftKind::CertificateMissing, DriftKind::CaCertificateDiffers, DriftKind::CertificateNeedsRenewal],
    )
}

/// Whether the repair of all drift in `state` can wait while the server is down. That holds if the only entries are an
/// unreachable server, a stale raft snapshot, and the service that closes silent connections.
pub(super) fn repair_can_wait_for_server(state: &Value) -> bool {
    let service = reconnect_service_drift_key(state);
    let mut drift = state.known(MEMBER.drift()).into_iter().flatten();
    drift.all(|(part, value)| {
        let kind = value.as_str().and_then(DriftKind::from_drift_value);
        *part == service || matches!(kind, Some(DriftKind::ServerUnreachable | DriftKind::Unsettled))
    })
}

/// Whether the drift in `state` has an entry for the service that closes silent connections, so that the apply changes
/// that service.
pub(super) fn has_reconnect_service_drift(state: &Value) -> bool {
    has_entry_for(state, &reconnect_service_drift_key(state))
}

/// Whether the drift in `state` has an entry for this path or unit.
pub(super) fn has_entry_for(state: &Value, part: &str) -> bool {
    !state.get(MEMBER.drift()).entry(part).is_null()
}

pub(super) fn has_wrong_permissions(state: &Value) -> bool {
    has_drift_of_any_kind(state, &[DriftKind::WrongPermissions])
}

fn reconnect_service_drift_key(state: &Value) -> String {
    reconnect::unit_name(state.known(MEMBER.cluster().name()).unwrap_or_default())
}

/// Converts `drift` to the value of the attribute `drift`: a map from each part of the member to its difference.
pub(super) fn drift_to_attribute_value(drift: Drift) -> Value {
    Value::Map(drift.into_attribute_entries().map(|(part, text)| (part, text.into())).collect())
}

/// Adds one difference to the attribute `drift` of `state`, and keeps the other entries.
pub(super) fn add_entry(state: &mut Value, part: &str, difference: impl Into<DriftEntry>) {
    let mut drift = state.known(MEMBER.drift()).cloned().unwrap_or_default();
    drift.insert(part.to_owned(), difference.into().to_string().into());
    state.set(MEMBER.drift(), drift);
}

/// The kind of each entry in the state's `drift`. An item is `None` for the code `unknown`, and for the codes of a
/// newer provider.
fn drift_kinds(state: &Value) -> impl Iterator<Item = Option<DriftKind>> {
    let drift = state.known(MEMBER.drift()).into_iter().flatten();
    drift.map(|(_, value)| value.as_str().and_then(DriftKind::from_drift_value))
}

/// Whether the state's `drift` has an entry of one of the kinds in `kinds`.
fn has_drift_of_any_kind(state: &Value, kinds: &[DriftKind]) -> bool {
    drift_kinds(state).flatten().any(|kind| kinds.contains(&kind))
}
