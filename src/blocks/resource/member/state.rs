//! A member's state after an apply.

use std::collections::BTreeMap;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::backend::etcd::member::outcome::MemberApplyOutcome;
use crate::backend::etcd::member::parts::certificates::CERTIFICATE_FILE_STEMS;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::cluster::MEASURED;
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::etcd::certificates::{ExpiringSerials, parse};
use crate::etcd::config::options_as_json;
use crate::plugin::value::Value;

pub(super) fn state_after_apply(
    prior: &Value,
    planned: Value,
    outcome: &MemberApplyOutcome,
    issued: &ExpiringSerials,
) -> Value {
    let mut state = planned;
    for (name, id) in [
        (MEMBER.member_id(), outcome.member_id.map(|id| id.to_string())),
        (MEMBER.cluster_id(), outcome.cluster_id.map(|id| id.to_string())),
        (MEMBER.binary_sha256(), outcome.binary_checksum.clone()),
    ] {
        if state.get(name).is_unknown() {
            state.set(name, id);
        }
    }
    state.set(MEMBER.configuration(), options_as_json(&outcome.rendered_etcd_config));
    ServiceState::Running.set_as_service_attribute_of(&mut state);
    state.set(MEMBER.drift(), BTreeMap::new());
    if state.get(MEMBER.certificate_expiry()).is_unknown() {
        state.set(MEMBER.certificate_expiry(), certificate_expiry_value(&outcome.certificate_expiry));
    }
    if state.get(MEMBER.certificate_serials()).is_unknown() {
        let has_no_certificates = outcome.certificate_pems_by_name.is_empty();
        state.set(
            MEMBER.certificate_serials(),
            if has_no_certificates {
                Value::Null
            } else {
                certificate_serials_value(&outcome.certificate_pems_by_name)
            },
        );
    }
    if state.get(MEMBER.certificates_issued()).is_unknown() {
        state.set(
            MEMBER.certificates_issued(),
            super::issued_certificates::updated_record(prior, issued, &outcome.certificate_pems_by_name),
        );
    }
    state.unknown_as_null()
}

/// Copies the servers' round trips to a majority from the session into the member's state. New measurements cause no
/// update of a member, and a leader's delete has only its own state to choose a successor by.
pub(super) fn store_majority_round_trips(state: &mut Value, session: &ClusterSession) {
    if let Some(preference) = session.round_trip_measurements.leader_preference() {
        let round_trips = preference.round_trip_to_majority_ms.into_iter();
        let majority_round_trip_ms =
            Value::Map(round_trips.map(|(server, ms)| (server, i64::from(ms).into())).collect());
        state.set(MEMBER.cluster().measured(), object!(MEASURED { majority_round_trip_ms }));
    }
}

fn certificate_expiry_value(expiries: &BTreeMap<&'static str, OffsetDateTime>) -> Value {
    if expiries.is_empty() {
        return Value::Null;
    }
    let expiry =
        |kind: Field<String>| (kind, expiries.get(kind.attribute_name()).map(|expiry| format_rfc3339(*expiry)).into());
    Value::from_fields([CERTIFICATES.peer(), CERTIFICATES.peer_client(), CERTIFICATES.client()].map(expiry))
}

pub(super) fn format_rfc3339(time: OffsetDateTime) -> String {
    time.format(&Rfc3339).unwrap_or_default()
}

/// The value of `certificate_serials`: the serial number of each of the member's certificates. `certificates` has their
/// PEM texts by file name.
pub(super) fn certificate_serials_value(certificates: &BTreeMap<String, String>) -> Value {
    let serial = |file: &str| Some(parse(certificates.get(file)?).ok()?.serial.to_string());
    Value::Map(CERTIFICATE_FILE_STEMS.map(|(name, file)| (name.to_owned(), serial(file).into())).into())
}
