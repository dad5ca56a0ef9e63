//! The CAs of a cluster, and their rotation without a broken connection. First every member trusts both the old and the
//! new CA, then the new CA issues every certificate, then the old CA is dropped. Each step is planned once a refresh
//! has observed that every server completed the previous one.

use time::OffsetDateTime;

use super::warnings::Warning;
use crate::ambient::clock;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::ca_checks::{self, CA_STATE_AND_CONFIG_FIELDS};
use crate::config::model::cluster::CaModel;
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS, TLS};
use crate::core::topology::ClusterName;
use crate::etcd::certificates::{Ca, CaPurpose, are_all_expired, count_certificates, parse};
use crate::input::normalize_whitespace;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::{Value, from_value, to_value};

/// The value of `rotation` while the members are being restarted to trust both the old and the new CA.
pub(super) const ROTATION_PHASE_TRUSTING_BOTH_CAS: &str = "trusting";
/// The value of `rotation` once all members trust both the old and the new CA.
pub(super) const ROTATION_PHASE_BOTH_CAS_TRUSTED: &str = "trusted";
/// The value of `rotation` while the members' certificates are being reissued by the new CA.
pub(super) const ROTATION_PHASE_REISSUING_CERTS: &str = "issuing";
/// The value of `rotation` once all members' certificates come from the new CA.
pub(super) const ROTATION_PHASE_CERTS_REISSUED: &str = "issued";

/// Plans `certificate_authorities` and `rotation`: no CAs without TLS, the user's own CAs, or CAs that the apply
/// generates, and the next step of a rotation.
pub(super) fn plan_cas(prior: &Value, planned: &mut Value, diagnostics: &mut Diagnostics) {
    let tls = planned.get(CLUSTER.tls()).clone();
    if tls.known(TLS.enabled()) == Some(false) {
        planned.set(CLUSTER.certificate_authorities(), Value::Null);
        planned.set(CLUSTER.rotation(), Value::Null);
        return;
    }
    let now = clock::now();
    diagnostics.append(ca_checks::check_cas(prior, planned, now));
    let mut prior = prior.clone();
    repair_damaged_ca_pems_in_state(&mut prior);
    let before = prior.get(CLUSTER.certificate_authorities());
    if before.is_null() {
        let first = |given: &Value| match given {
            Value::String(certificate) => {
                ca_value_without_next_ca(normalize_whitespace(certificate).into(), Value::Null)
            }
            _ => Value::Unknown,
        };
        let cas = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, attribute)| (kind, first(tls.get(attribute))));
        planned.set(CLUSTER.certificate_authorities(), Value::from_fields(cas));
        planned.set(CLUSTER.rotation(), Value::Null);
        return;
    }
    let ended = |kind| has_expired(before.get(kind), now);
    let rotation = match prior.known(CLUSTER.rotation()) {
        // Members reject the certificates of an expired CA already, so there is nothing to wait for.
        Some(ROTATION_PHASE_TRUSTING_BOTH_CAS)
            if CA_STATE_AND_CONFIG_FIELDS
                .iter()
                .any(|(kind, _)| ended(*kind) && !has_no_next_ca(before.get(kind))) =>
        {
            Some(ROTATION_PHASE_BOTH_CAS_TRUSTED)
        }
        rotation => rotation,
    };
    let asked = tls.get(TLS.ca_rotation()) != prior.get(CLUSTER.tls().ca_rotation());
    let cas = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, attribute)| {
        let before = before.get(kind);
        let after = match rotation {
            None => {
                let after = begin_rotation_if_needed(
                    before,
                    prior.get(CLUSTER.tls()).get(attribute),
                    tls.get(attribute),
                    asked,
                );
                if ended(kind) { rotate_in_one_step(after) } else { after }
            }
            Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) => promote_next_ca(before),
            Some(ROTATION_PHASE_CERTS_REISSUED) => ca_value_without_next_ca(
                before.get(CA.certificate()).clone(),
                before.get(CA.private_key()).clone(),
            ),
            Some(_) => before.clone(),
        };
        (kind, after)
    });
    let begins = || cas.iter().any(|(_, after)| !has_no_next_ca(after));
    let restarts_all = cas
        .iter()
        .any(|(kind, after)| ended(*kind) && after != before.get(kind));
    let given = CA_STATE_AND_CONFIG_FIELDS
        .iter()
        .any(|(_, attribute)| tls.get(attribute).is_unknown());
    let rotation = match rotation {
        None if given => Value::Unknown,
        None if begins() => ROTATION_PHASE_TRUSTING_BOTH_CAS.into(),
        None | Some(ROTATION_PHASE_CERTS_REISSUED) => Value::Null,
        Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) => ROTATION_PHASE_REISSUING_CERTS.into(),
        Some(other) => other.into(),
    };
    if restarts_all {
        diagnostics.push(Warning::AllMembersRestartAtOnce.into());
    }
    let step = match rotation.as_str() {
        Some(step) => Some(if step == ROTATION_PHASE_REISSUING_CERTS { 2 } else { 1 }),
        None => (prior.known(CLUSTER.rotation()) == Some(ROTATION_PHASE_CERTS_REISSUED)).then_some(3),
    };
    diagnostics.extend(step.map(|step| {
        Warning::CaRotationInProgress {
            rotation_step_number: step,
        }
        .into()
    }));
    planned.set(CLUSTER.certificate_authorities(), Value::from_fields(cas));
    planned.set(CLUSTER.rotation(), rotation);
}

/// Repairs CA certificates in a state that have U+FFFD where their files had carriage returns. No member can read such
/// a certificate, so a rotation to it is set back to its first step.
pub(super) fn repair_damaged_ca_pems_in_state(state: &mut Value) {
    for (kind, _) in CA_STATE_AND_CONFIG_FIELDS {
        let mut all = state.get(CLUSTER.certificate_authorities()).clone();
        let mut ca = all.get(kind).clone();
        for text in [CA.certificate(), CA.trusted(), CA.next_certificate()] {
            let damaged = ca
                .known(text)
                .filter(|pem| pem.contains("-\u{fffd}") || pem.contains("\u{fffd}-"));
            if let Some(repaired) = damaged.map(normalize_whitespace) {
                ca.set(text, repaired);
            }
        }
        if ca != *all.get(kind) {
            all.set(kind, ca);
            state.set(CLUSTER.certificate_authorities(), all);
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

/// Plans the first step of a rotation for the CA `before`, if the configuration gives a different certificate or
/// requests a rotation. Otherwise returns the CA unchanged.
fn begin_rotation_if_needed(before: &Value, given_before: &Value, given: &Value, asked: bool) -> Value {
    let mut after = before.clone();
    match given {
        Value::String(certificate) if is_same_certificate(before.known(CA.certificate()), certificate) => {}
        Value::String(certificate) => {
            let certificate = &normalize_whitespace(certificate);
            after.set(CA.next_certificate(), certificate.as_str());
            after.set(
                CA.trusted(),
                old_and_new_ca_bundle(before.known(CA.certificate()).unwrap_or_default(), certificate),
            );
        }
        // The cluster generated this CA and keeps it. That also holds if an import found only its certificate.
        Value::Null if given_before.is_null() && !asked => {}
        // The apply generates the new CA.
        _ => {
            after.set(CA.next_certificate(), Value::Unknown);
            after.set(CA.next_private_key(), Value::Unknown);
            after.set(CA.trusted(), Value::Unknown);
        }
    }
    after
}

/// Whether a CA has no successor in `next_certificate`.
fn has_no_next_ca(ca: &Value) -> bool {
    ca.get(CA.next_certificate()).is_null()
}

fn has_expired(ca: &Value, now: OffsetDateTime) -> bool {
    ca.known(CA.certificate())
        .is_some_and(|certificate| are_all_expired(certificate, now))
}

/// Replaces an expired CA with its planned successor immediately, instead of in three steps.
fn rotate_in_one_step(after: Value) -> Value {
    match after.get(CA.next_certificate()) {
        Value::Null => after,
        Value::Unknown => Value::Unknown,
        next => ca_value_without_next_ca(next.clone(), after.get(CA.next_private_key()).clone()),
    }
}

/// Whether two PEM texts hold the same certificate, even if the texts differ: a file may have comments or a different
/// ending.
fn is_same_certificate(before: Option<&str>, given: &str) -> bool {
    let fingerprint = |text: &str| parse(text).ok().map(|info| info.fingerprint);
    let one = count_certificates(given) < 2;
    before.is_some_and(|before| {
        normalize_whitespace(before) == normalize_whitespace(given)
            || (one && fingerprint(before).is_some_and(|of| Some(of) == fingerprint(given)))
    })
}

/// The second step of a rotation: makes the next CA the issuing one. Both CAs stay trusted.
fn promote_next_ca(before: &Value) -> Value {
    let mut after = before.clone();
    if !before.get(CA.next_certificate()).is_null() {
        after.set(CA.certificate(), before.get(CA.next_certificate()).clone());
        after.set(CA.private_key(), before.get(CA.next_private_key()).clone());
        after.set(CA.next_certificate(), Value::Null);
        after.set(CA.next_private_key(), Value::Null);
    }
    after
}

/// Concatenates the old and the new CA certificate. This text stays the same from the first step of a rotation to the
/// last, since any change would restart etcd.
fn old_and_new_ca_bundle(before: &str, after: &str) -> String {
    format!("{}\n{}\n", before.trim_end(), after.trim_end())
}

/// Generates the CAs that the plan left unknown, and writes them into `planned`.
///
/// # Errors
///
/// If there is no randomness, or a certificate can't be read.
pub(super) fn generate_unknown_cas(planned: &mut Value, name: &ClusterName) -> Result<(), String> {
    if planned.get(CLUSTER.certificate_authorities()).is_null() {
        return Ok(());
    }
    let peer = generate_ca_if_unknown(planned, CA_STATE_AND_CONFIG_FIELDS[0], CaPurpose::Peers, name)?;
    let client = generate_ca_if_unknown(planned, CA_STATE_AND_CONFIG_FIELDS[1], CaPurpose::Clients, name)?;
    let rotates = peer.next_certificate.is_some() || client.next_certificate.is_some();
    let value = |ca: &CaModel| to_value(ca).map_err(|error| error.to_string());
    let cas = object!(CLUSTER_CAS {
        peer: value(&peer)?,
        client: value(&client)?
    });
    planned.set(CLUSTER.certificate_authorities(), cas);
    if planned.get(CLUSTER.rotation()).is_unknown() {
        planned.set(CLUSTER.rotation(), rotates.then_some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
    }
    Ok(())
}

fn generate_ca_if_unknown(
    planned: &Value,
    (kind, attribute): (Field<CaModel>, Field<String>),
    purpose: CaPurpose,
    name: &ClusterName,
) -> Result<CaModel, String> {
    let value = planned.get(CLUSTER.certificate_authorities()).get(kind);
    let made = || match planned.get(CLUSTER.tls()).known(attribute) {
        Some(given) => Ok((normalize_whitespace(given), None)),
        None => Ca::generate(name, purpose, clock::now())
            .map(|ca| (ca.cert_pem().to_owned(), Some(ca.key_pem().expose().to_owned())))
            .map_err(|error| error.to_string()),
    };
    if value.is_unknown() {
        let (certificate, private_key) = made()?;
        return Ok(CaModel {
            trusted: Some(certificate.clone()),
            certificate,
            private_key,
            ..CaModel::default()
        });
    }
    let known: CaModel = from_value(&value.unknown_as_null()).map_err(|error| error.to_string())?;
    if !value.get(CA.next_certificate()).is_unknown() {
        return Ok(known);
    }
    let (next, next_private_key) = made()?;
    if next == known.certificate {
        let trusted = Some(next);
        return Ok(CaModel { trusted, ..known });
    }
    Ok(CaModel {
        trusted: Some(old_and_new_ca_bundle(&known.certificate, &next)),
        next_certificate: Some(next),
        next_private_key,
        ..known
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fake_ca(name: &str) -> Value {
        ca_value_without_next_ca(format!("{name} certificate").into(), format!("{name} key").into())
    }

    fn state_with_rotation(rotation: Value, trigger: &str) -> Value {
        Value::object([
            ("tls", Value::object([("ca_rotation", trigger.into())])),
            (
                "certificate_authorities",
                Value::object([("peer", fake_ca("p")), ("client", fake_ca("c"))]),
            ),
            ("rotation", rotation),
        ])
    }

    fn plan_with_rotation_trigger(prior: &Value, trigger: &str) -> Value {
        let mut planned = prior.clone();
        planned.set("tls", Value::object([("ca_rotation", trigger.into())]));
        plan_cas(prior, &mut planned, &mut Diagnostics::new());
        planned
    }

    #[test]
    fn a_rotation_takes_exactly_three_steps() {
        let name = ClusterName::parse("main").unwrap();
        let before = state_with_rotation(Value::Null, "1");
        assert_eq!(
            plan_with_rotation_trigger(&before, "1"),
            before,
            "nothing without being asked"
        );
        let mut first = plan_with_rotation_trigger(&before, "2");
        assert_eq!(first.get("rotation").as_str(), Some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
        generate_unknown_cas(&mut first, &name).unwrap();
        let peer = ["certificate_authorities", "peer"];
        assert_eq!(first.at_path(&peer).get("certificate").as_str(), Some("p certificate"));
        let next = first
            .at_path(&peer)
            .get("next_certificate")
            .as_str()
            .unwrap()
            .to_owned();
        let trusted = first.at_path(&peer).get("trusted").as_str().unwrap().to_owned();
        assert!(trusted.starts_with("p certificate") && trusted.contains(next.trim()));
        assert_eq!(
            plan_with_rotation_trigger(&first, "2"),
            first,
            "not before every server trusts both"
        );

        first.set("rotation", ROTATION_PHASE_BOTH_CAS_TRUSTED);
        let mut second = plan_with_rotation_trigger(&first, "2");
        assert_eq!(second.get("rotation").as_str(), Some(ROTATION_PHASE_REISSUING_CERTS));
        assert_eq!(second.at_path(&peer).get("certificate").as_str(), Some(next.as_str()));
        assert_eq!(
            second.at_path(&peer).get("trusted").as_str(),
            Some(trusted.as_str()),
            "no restart"
        );
        assert!(
            second
                .at_path(&peer)
                .get("private_key")
                .as_str()
                .unwrap()
                .contains("PRIVATE KEY")
        );

        second.set("rotation", ROTATION_PHASE_CERTS_REISSUED);
        let mut reported = Diagnostics::new();
        plan_cas(&second, &mut second.clone(), &mut reported);
        assert!(
            reported.iter().any(|one| one.detail.starts_with("Step 3 of 3")),
            "{reported:?}"
        );
        let third = plan_with_rotation_trigger(&second, "2");
        assert!(third.get("rotation").is_null());
        assert_eq!(third.at_path(&peer).get("trusted").as_str(), Some(next.as_str()));
        assert_eq!(plan_with_rotation_trigger(&third, "2"), third);
    }

    #[test]
    fn a_user_provided_ca_is_rotated_without_the_other_ca() {
        let before = state_with_rotation(Value::Null, "1");
        let mut planned = before.clone();
        planned.set(
            "tls",
            Value::object([("ca_rotation", "1".into()), ("client_ca_certificate", "mine".into())]),
        );
        plan_cas(&before, &mut planned, &mut Diagnostics::new());
        assert_eq!(planned.get("rotation").as_str(), Some(ROTATION_PHASE_TRUSTING_BOTH_CAS));
        let cas = planned.get("certificate_authorities");
        assert_eq!(cas.at_path(&["client", "next_certificate"]).as_str(), Some("mine"));
        assert_eq!(
            cas.at_path(&["client", "trusted"]).as_str(),
            Some("c certificate\nmine\n")
        );
        assert_eq!(cas.get("peer"), before.at_path(&["certificate_authorities", "peer"]));
    }
}
