//! The CAs of a cluster, and their rotation without a broken connection. First every member trusts both the old and the
//! new CA, then the new CA issues every certificate, then the old CA is dropped. Each step is planned once a refresh
//! has observed that every server completed the previous one. A step that could lock clients out also waits for the user.

use std::collections::BTreeSet;

use time::OffsetDateTime;

use super::ca_rotation_phases::{
    ROTATION_PHASE_BOTH_CAS_TRUSTED, ROTATION_PHASE_CERTS_REISSUED, ROTATION_PHASE_REISSUING_CERTS,
    ROTATION_PHASE_TRUSTING_BOTH_CAS,
};
use super::certificate_revocation::dropped_revocations_warning;
use super::warnings;
use crate::ambient::clock;
use crate::config::declare::object;
use crate::config::model::ca_checks::{self, CA_STATE_AND_CONFIG_FIELDS, is_next_ca_dropped, is_same_certificate};
use crate::config::model::cluster::CaModel;
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS, TLS};
use crate::core::topology::ClusterName;
use crate::etcd::certificates::{Ca, CaPurpose, are_all_expired};
use crate::input::{normalize_whitespace, text_before_unended_block};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value, to_value};

/// What the plan of a rotation needs besides the cluster's attributes.
#[derive(Default)]
pub(super) struct RotationContext {
    /// The values that `tls.ca_rotation` had in earlier applies.
    pub earlier_requests: BTreeSet<String>,
}

/// What `tls.ca_rotation` asks of a plan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    /// It is null, or a value that the cluster has had.
    Nothing,
    NextStep,
    Unknown,
}

impl Request {
    fn new(prior: &Value, tls: &Value, context: &RotationContext) -> Self {
        match tls.get(TLS.ca_rotation()) {
            Value::Unknown => Self::Unknown,
            Value::String(value)
                if !context.earlier_requests.contains(value)
                    && prior.known(CLUSTER.tls().ca_rotation()) != Some(value) =>
            {
                Self::NextStep
            }
            _ => Self::Nothing,
        }
    }
}

/// Plans `certificate_authorities` and `rotation`: no CAs without TLS, the user's own CAs, or CAs that the apply
/// generates, and the next step of a rotation.
pub(super) fn plan_cas(prior: &Value, planned: &mut Value, context: &RotationContext, diagnostics: &mut Diagnostics) {
    let tls = match planned.get(CLUSTER.tls()) {
        Value::Unknown => {
            Value::Map(TLS.attributes().iter().map(|one| (one.name.to_owned(), Value::Unknown)).collect())
        }
        tls => tls.clone(),
    };
    if tls.known(TLS.enabled()) == Some(false) {
        planned.set(CLUSTER.certificate_authorities(), Value::Null);
        planned.set(CLUSTER.rotation(), Value::Null);
        return;
    }
    let now = clock::now();
    diagnostics.append(ca_checks::check_cas(prior, planned, now));
    let mut prior = prior.clone();
    repair_damaged_ca_pems_in_state(&mut prior);
    if prior.get(CLUSTER.certificate_authorities()).is_null() {
        let cas = if tls.get(TLS.enabled()).is_unknown() { Value::Unknown } else { first_cas(&tls) };
        planned.set(CLUSTER.certificate_authorities(), cas);
        planned.set(CLUSTER.rotation(), Value::Null);
    } else {
        diagnostics.append(plan_rotation(&prior, planned, &tls, context, now));
        diagnostics.append(super::ca_expiry::check_cas_in_use(&prior, planned, now));
        diagnostics.extend(dropped_revocations_warning(&prior, planned));
    }
}

/// The CAs of a new cluster: those that `tls` gives, and unknown ones where the apply generates them.
fn first_cas(tls: &Value) -> Value {
    Value::from_fields(CA_STATE_AND_CONFIG_FIELDS.map(|(kind, attribute)| {
        let ca = match tls.get(attribute) {
            Value::String(pem) => ca_value_without_next_ca(normalize_whitespace(pem).into(), Value::Null),
            _ => Value::Unknown,
        };
        (kind, ca)
    }))
}

/// Plans the CAs of a cluster that already has some, and returns the warnings about their rotation.
fn plan_rotation(
    prior: &Value,
    planned: &mut Value,
    tls: &Value,
    context: &RotationContext,
    now: OffsetDateTime,
) -> Diagnostics {
    let prior_cas = prior.get(CLUSTER.certificate_authorities());
    let prior_tls = prior.get(CLUSTER.tls());
    let phase = effective_rotation_phase(prior, now);
    let request = Request::new(prior, tls, context);
    planned.set(CLUSTER.certificate_authorities(), prior_cas.clone());
    planned.set(CLUSTER.rotation(), prior.get(CLUSTER.rotation()).clone());
    if let Some(attribute) = attribute_of_dropped_next_ca(prior_cas, tls, now) {
        return warnings::ca_rotation_held(attribute).into();
    }

    if let Some(next_step) = step_that_needs_request(phase, prior_cas, now).filter(|_| request != Request::NextStep) {
        if request == Request::Unknown {
            let unknown_cas = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, _)| (kind, Value::Unknown));
            planned.set(CLUSTER.certificate_authorities(), Value::from_fields(unknown_cas));
            planned.set(CLUSTER.rotation(), Value::Unknown);
        }
        return warnings::ca_rotation_waits(next_step).into();
    }
    let is_requested = request != Request::Nothing;
    let cas = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, attribute)| {
        let prior_ca = prior_cas.get(kind);
        let ca = match phase {
            None => {
                let ca = begin_rotation_if_needed(prior_ca, prior_tls.get(attribute), tls.get(attribute), is_requested);
                if has_expired(prior_ca, now) { rotate_in_one_step(ca) } else { ca }
            }
            Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) => promote_next_ca(prior_ca),
            Some(ROTATION_PHASE_CERTS_REISSUED) => {
                ca_value_without_next_ca(prior_ca.get(CA.certificate()).clone(), prior_ca.get(CA.private_key()).clone())
            }
            Some(_) => prior_ca.clone(),
        };
        (kind, ca)
    });

    let may_begin = tls.get(TLS.ca_rotation()).is_unknown()
        || CA_STATE_AND_CONFIG_FIELDS.iter().any(|(_, attribute)| tls.get(attribute).is_unknown());
    let next_phase = match phase {
        None if may_begin => Value::Unknown,
        None if cas.iter().any(|(_, ca)| has_next_ca(ca)) => ROTATION_PHASE_TRUSTING_BOTH_CAS.into(),
        None | Some(ROTATION_PHASE_CERTS_REISSUED) => Value::Null,
        Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) => ROTATION_PHASE_REISSUING_CERTS.into(),
        Some(unfinished_phase) => unfinished_phase.into(),
    };

    let mut warnings = Diagnostics::new();
    let replaces_expired_ca =
        cas.iter().any(|(kind, ca)| has_expired(prior_cas.get(kind), now) && ca != prior_cas.get(kind));
    if replaces_expired_ca {
        warnings.push(warnings::all_members_restart());
    }
    warnings.extend(rotation_step_warning(phase, next_phase.as_str()));

    planned.set(CLUSTER.certificate_authorities(), Value::from_fields(cas));
    planned.set(CLUSTER.rotation(), next_phase);
    warnings
}

/// The number of the next step, if the last one is complete, and the next one could lock out clients that still work.
fn step_that_needs_request(phase: Option<&str>, cas: &Value, now: OffsetDateTime) -> Option<u8> {
    let client_ca = cas.get(CLUSTER_CAS.client());
    match phase? {
        ROTATION_PHASE_BOTH_CAS_TRUSTED => {
            let mut both = CA_STATE_AND_CONFIG_FIELDS.iter().map(|(kind, _)| cas.get(kind));
            (has_next_ca(client_ca) && !both.any(|ca| has_next_ca(ca) && has_expired(ca, now))).then_some(2)
        }
        ROTATION_PHASE_CERTS_REISSUED => {
            let new_pem = client_ca.known(CA.certificate())?.trim_end();
            let old_pem = client_ca.known(CA.trusted())?.trim_end().strip_suffix(new_pem)?;
            (!old_pem.is_empty() && !are_all_expired(old_pem, now)).then_some(3)
        }
        _ => None,
    }
}

/// The attribute of `tls` from which the user has removed the next CA. Step 2 would replace the present CA, and its key,
/// with a CA that the configuration has dropped. An expired CA is not worth keeping.
fn attribute_of_dropped_next_ca(prior_cas: &Value, tls: &Value, now: OffsetDateTime) -> Option<&'static str> {
    CA_STATE_AND_CONFIG_FIELDS.into_iter().find_map(|(kind, attribute)| {
        let ca = prior_cas.get(kind);
        (is_next_ca_dropped(ca, tls.get(attribute)) && !has_expired(ca, now)).then(|| attribute.attribute_name())
    })
}

/// The state's `rotation`. The first step counts as complete if it replaces an expired CA: members reject that CA's
/// certificates already, so there is nothing to wait for.
fn effective_rotation_phase(prior: &Value, now: OffsetDateTime) -> Option<&str> {
    let phase = prior.known(CLUSTER.rotation())?;
    let cas = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, _)| prior.get(CLUSTER.certificate_authorities()).get(kind));
    if phase == ROTATION_PHASE_TRUSTING_BOTH_CAS && cas.iter().any(|ca| has_expired(ca, now) && has_next_ca(ca)) {
        return Some(ROTATION_PHASE_BOTH_CAS_TRUSTED);
    }
    Some(phase)
}

/// Says which of the three steps of a rotation leads from `phase` to `next_phase`, if any.
fn rotation_step_warning(phase: Option<&str>, next_phase: Option<&str>) -> Option<Diagnostic> {
    let rotation_step_number = match next_phase {
        Some(ROTATION_PHASE_REISSUING_CERTS) => 2,
        Some(_) => 1,
        None if phase == Some(ROTATION_PHASE_CERTS_REISSUED) => 3,
        None => return None,
    };
    Some(warnings::authorities_replaced(rotation_step_number))
}

/// Repairs CA certificates in a state that have U+FFFD where their files had carriage returns, or text after an `END`
/// marker. No member can read such a certificate, so a rotation to it is set back to its first step.
pub(super) fn repair_damaged_ca_pems_in_state(state: &mut Value) {
    for (kind, _) in CA_STATE_AND_CONFIG_FIELDS {
        let mut cas = state.get(CLUSTER.certificate_authorities()).clone();
        let mut ca = cas.get(kind).clone();
        for field in [CA.certificate(), CA.trusted(), CA.next_certificate()] {
            let damaged_pem = ca.known(field).filter(|pem| {
                pem.contains("-\u{fffd}") || pem.contains("\u{fffd}-") || text_before_unended_block(pem).is_some()
            });
            if let Some(repaired_pem) = damaged_pem.map(normalize_whitespace) {
                ca.set(field, repaired_pem);
            }
        }
        if ca != *cas.get(kind) {
            cas.set(kind, ca);
            state.set(CLUSTER.certificate_authorities(), cas);
            if state.known(CLUSTER.rotation()) == Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) {
                state.set(CLUSTER.rotation(), ROTATION_PHASE_TRUSTING_BOTH_CAS);
            }
        }
    }
}

fn ca_value_without_next_ca(certificate: Value, private_key: Value) -> Value {
    object!(CA {
        trusted: certificate.clone(),
        certificate,
        private_key,
        next_certificate: Value::Null,
        next_private_key: Value::Null
    })
}

/// Plans the first step of a rotation for `prior_ca`, if the configuration gives a different certificate or
/// requests a rotation. Otherwise returns the CA unchanged.
fn begin_rotation_if_needed(
    prior_ca: &Value,
    prior_configured_pem: &Value,
    configured_pem: &Value,
    is_requested: bool,
) -> Value {
    let mut ca = prior_ca.clone();
    match configured_pem {
        Value::String(certificate) if is_same_certificate(prior_ca.known(CA.certificate()), certificate) => {}
        Value::String(certificate) => {
            let certificate = &normalize_whitespace(certificate);
            ca.set(CA.next_certificate(), certificate.as_str());
            ca.set(
                CA.trusted(),
                old_and_new_ca_bundle(prior_ca.known(CA.certificate()).unwrap_or_default(), certificate),
            );
        }
        // The cluster generated this CA and keeps it. That also holds if an import found only its certificate.
        Value::Null if prior_configured_pem.is_null() && !is_requested => {}
        // The apply generates the new CA.
        _ => {
            ca.set(CA.next_certificate(), Value::Unknown);
            ca.set(CA.next_private_key(), Value::Unknown);
            ca.set(CA.trusted(), Value::Unknown);
        }
    }
    ca
}

/// Whether a CA has a successor in `next_certificate`.
fn has_next_ca(ca: &Value) -> bool {
    !ca.get(CA.next_certificate()).is_null()
}

fn has_expired(ca: &Value, now: OffsetDateTime) -> bool {
    ca.known(CA.certificate()).is_some_and(|certificate| are_all_expired(certificate, now))
}

/// Replaces an expired CA with its planned successor immediately, instead of in three steps.
fn rotate_in_one_step(ca: Value) -> Value {
    match ca.get(CA.next_certificate()) {
        Value::Null => ca,
        Value::Unknown => Value::Unknown,
        next_certificate => ca_value_without_next_ca(next_certificate.clone(), ca.get(CA.next_private_key()).clone()),
    }
}

/// The second step of a rotation: makes the next CA the issuing one. Both CAs stay trusted.
fn promote_next_ca(prior_ca: &Value) -> Value {
    let mut ca = prior_ca.clone();
    if has_next_ca(prior_ca) {
        ca.set(CA.certificate(), prior_ca.get(CA.next_certificate()).clone());
        ca.set(CA.private_key(), prior_ca.get(CA.next_private_key()).clone());
        ca.set(CA.next_certificate(), Value::Null);
        ca.set(CA.next_private_key(), Value::Null);
    }
    ca
}

/// Concatenates the old and the new CA certificate. This text stays the same from the first step of a rotation to the
/// last, since any change would restart etcd.
fn old_and_new_ca_bundle(old_pem: &str, new_pem: &str) -> String {
    format!("{}\n{}\n", old_pem.trim_end(), new_pem.trim_end())
}

/// Generates the CAs that the plan left unknown, and writes them into `planned`.
///
/// # Errors
///
/// If there is no randomness, or a certificate can't be read.
pub(super) fn generate_unknown_cas(planned: &mut Value, name: &ClusterName) -> anyhow::Result<()> {
    if planned.get(CLUSTER.certificate_authorities()).is_null() {
        return Ok(());
    }
    let peer = generate_ca_if_unknown(planned, CaPurpose::Peers, name)?;
    let client = generate_ca_if_unknown(planned, CaPurpose::Clients, name)?;
    let rotates = peer.next_certificate.is_some() || client.next_certificate.is_some();
    let cas = object!(CLUSTER_CAS { peer: to_value(&peer)?, client: to_value(&client)? });
    planned.set(CLUSTER.certificate_authorities(), cas);
    if planned.get(CLUSTER.rotation()).is_unknown() {
        planned.set(CLUSTER.rotation(), rotates.then_some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
    }
    Ok(())
}

fn generate_ca_if_unknown(planned: &Value, purpose: CaPurpose, name: &ClusterName) -> anyhow::Result<CaModel> {
    let [peer_fields, client_fields] = CA_STATE_AND_CONFIG_FIELDS;
    let (kind, attribute) = match purpose {
        CaPurpose::Peers => peer_fields,
        CaPurpose::Clients => client_fields,
    };
    let planned_ca = planned.get(CLUSTER.certificate_authorities()).get(kind);
    let configured_or_new_ca = || match planned.get(CLUSTER.tls()).known(attribute) {
        Some(configured_pem) => Ok((normalize_whitespace(configured_pem), None)),
        None => Ca::generate(name, purpose, clock::now())
            .map(|ca| (ca.cert_pem().to_owned(), Some(ca.key_pem().expose().to_owned()))),
    };
    if planned_ca.is_unknown() {
        let (certificate, private_key) = configured_or_new_ca()?;
        return Ok(CaModel { trusted: Some(certificate.clone()), certificate, private_key, ..CaModel::default() });
    }

    let current_ca: CaModel = from_value(&planned_ca.unknown_as_null())?;
    if !planned_ca.get(CA.next_certificate()).is_unknown() {
        return Ok(current_ca);
    }
    let (next_certificate, next_private_key) = configured_or_new_ca()?;
    if next_certificate == current_ca.certificate {
        let trusted = Some(next_certificate);
        return Ok(CaModel { trusted, ..current_ca });
    }
    Ok(CaModel {
        trusted: Some(old_and_new_ca_bundle(&current_ca.certificate, &next_certificate)),
        next_certificate: Some(next_certificate),
        next_private_key,
        ..current_ca
    })
}

#[cfg(test)]
mod tests;
