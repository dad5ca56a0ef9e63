//! The attribute `drift`: changes on a server since the last apply that no other attribute shows. A plan shows it, and an apply empties it.

mod sentences;

pub(super) use sentences::upgrade_v0_state;

use crate::backend::etcd::member::drift_entry::{Drift, DriftEntry, DriftKind};
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::config::schema::member::MEMBER;
use crate::core::membership::damage::DataDamage;
use crate::etcd::reconnect;
use crate::plugin::value::Value;

// The parts of a member that are no files.
const MEMBER_LIST_KEY: &str = "member list";
const MEMBER_ID_KEY: &str = "member ID";
const PEER_URL_KEY: &str = "peer URL";
const OWNER_OBJECT_KEY: &str = "object";
const SERVER_KEY: &str = "server";

/// Whether the member was imported and its foreign service has it still, though that may be stopped by now. `state` is that of the last refresh.
pub(super) fn awaits_adoption(state: &Value, seen: &ObservedMemberServer) -> bool {
    seen.cluster_token.is_none()
        && (seen.foreign_service_is_running() || (is_adoption_pending(state) && seen.foreign_service.is_some()))
}

/// Notes that the data of the member is wrong in a way that a plan shows nowhere else.
pub(super) fn record_copied_data(state: &mut Value, damage: &DataDamage) {
    if let DataDamage::CopiedFromOtherServer { source_server } = damage {
        let text = format!("is that of the member on {source_server}, whose data was copied");
        add_entry(
            state,
            MEMBER_ID_KEY,
            DriftEntry::with_detail(DriftKind::CopiedData, text),
        );
    }
}

/// Notes that the member belongs to another object; the next apply makes it this one's again.
pub(super) fn record_other_owner(state: &mut Value) {
    add_entry(state, OWNER_OBJECT_KEY, DriftKind::OwnedByOtherResource);
}

/// Notes that the cluster's member list does not have the member.
pub(super) fn record_removed_from_cluster(state: &mut Value) {
    add_entry(state, MEMBER_LIST_KEY, DriftKind::RemovedFromMemberList);
}

/// Notes the peer URLs that the cluster's member list has of the member, if `wanted` is not the only one.
pub(super) fn record_peer_url_mismatch(state: &mut Value, listed: &[String], wanted: &str) {
    if listed != [wanted.to_owned()] {
        let text = format!("is {} in the member list", listed.join(", "));
        add_entry(
            state,
            PEER_URL_KEY,
            DriftEntry::with_detail(DriftKind::ListedPeerUrlDiffers, text),
        );
    }
}

/// The drift of an unreachable server that lacks the last changes.
pub(super) fn unreachable_server_drift() -> Value {
    let mut drift = Drift::default();
    drift.insert(SERVER_KEY, DriftKind::ServerUnreachable);
    attribute_value(drift)
}

/// The drift of an imported member that still runs as this service.
pub(super) fn not_adopted_drift(service: &str) -> Value {
    let mut drift = Drift::default();
    drift.insert(service, DriftKind::NotAdopted);
    attribute_value(drift)
}

/// Whether the last refresh saw that the member's data is another server's member's.
pub(super) fn has_copied_data(state: &Value) -> bool {
    has_any_kind(state, &[DriftKind::CopiedData])
}

/// Whether an apply that ends the drift of `state` may make the member another one of the cluster's.
pub(super) fn needs_rejoin(state: &Value) -> bool {
    has_any_kind(
        state,
        &[
            DriftKind::RemovedFromMemberList,
            DriftKind::NoMemberData,
            DriftKind::TokenMissing,
        ],
    )
}

/// Whether the member list has another peer URL of the member.
pub(super) fn has_peer_url_mismatch(state: &Value) -> bool {
    has_any_kind(state, &[DriftKind::ListedPeerUrlDiffers])
}

/// Whether an apply that ends the drift of `state` may leave another program there.
pub(super) fn needs_binary_reinstall(state: &Value) -> bool {
    has_any_kind(
        state,
        &[
            DriftKind::BinaryMissing,
            DriftKind::BinaryDiffers,
            DriftKind::BinaryWritableByNonRoot,
        ],
    )
}

/// Whether the member of `state` still has to be adopted from its foreign service.
pub(super) fn is_adoption_pending(state: &Value) -> bool {
    has_any_kind(state, &[DriftKind::NotAdopted, DriftKind::AdoptionUnfinished])
}

/// The same, if nothing of that has begun. Its data directory can still be chosen then.
pub(super) fn is_adoption_not_begun(state: &Value) -> bool {
    has_any_kind(state, &[DriftKind::NotAdopted])
}

/// Whether an apply that ends the drift of `state` issues certificates.
pub(super) fn needs_new_certificates(state: &Value) -> bool {
    has_any_kind(
        state,
        &[
            DriftKind::CertificateMissing,
            DriftKind::CaCertificateDiffers,
            DriftKind::CertificateNeedsRenewal,
        ],
    )
}

/// Whether all drift of `state` may wait for a server that is down: the server was not reached, or lacks the service for silent connections.
pub(super) fn can_be_postponed(state: &Value) -> bool {
    let (service, mut drift) = (
        reconnect_service_key(state),
        state.known(MEMBER.drift()).into_iter().flatten(),
    );
    drift.all(|(part, value)| {
        *part == service || value.as_str().and_then(DriftKind::from_drift_value) == Some(DriftKind::ServerUnreachable)
    })
}

/// Whether an apply that ends the drift of `state` changes the service for silent connections.
pub(super) fn has_reconnect_service_drift(state: &Value) -> bool {
    !state.get(MEMBER.drift()).entry(&reconnect_service_key(state)).is_null()
}

fn reconnect_service_key(state: &Value) -> String {
    reconnect::unit_name(state.known(MEMBER.cluster().name()).unwrap_or_default())
}

/// The attribute.
pub(super) fn attribute_value(drift: Drift) -> Value {
    Value::Map(
        drift
            .into_attribute_entries()
            .map(|(part, text)| (part, text.into()))
            .collect(),
    )
}

/// Notes one difference in a state that has others.
pub(super) fn add_entry(state: &mut Value, part: &str, difference: impl Into<DriftEntry>) {
    let mut drift = state.known(MEMBER.drift()).cloned().unwrap_or_default();
    drift.insert(part.to_owned(), difference.into().to_string().into());
    state.set(MEMBER.drift(), drift);
}

/// The kinds that a state has; `None` for the code `unknown`, and for the codes of a newer provider.
fn drift_kinds(state: &Value) -> impl Iterator<Item = Option<DriftKind>> {
    let drift = state.known(MEMBER.drift()).into_iter().flatten();
    drift.map(|(_, value)| value.as_str().and_then(DriftKind::from_drift_value))
}

/// Whether a state has one of these.
fn has_any_kind(state: &Value, any: &[DriftKind]) -> bool {
    drift_kinds(state).flatten().any(|kind| any.contains(&kind))
}
