//! The expiry of the CAs whose certificates are in use. In a rotation that is the old CA, until it has been replaced
//! everywhere.

use time::OffsetDateTime;

use super::ca_rotation_phases::{ROTATION_PHASE_BOTH_CAS_TRUSTED, ROTATION_PHASE_REISSUING_CERTS};
use crate::config::model::ca_checks::{CA_STATE_AND_CONFIG_FIELDS, CaOrigin, check_ca_validity};
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS};
use crate::etcd::certificates::parse;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Warns of each CA that expires soon or has expired, and still signs a certificate in use after this plan's apply.
pub(super) fn check_cas_in_use(prior: &Value, planned: &Value, now: OffsetDateTime) -> Diagnostics {
    let phase = prior.known(CLUSTER.rotation());
    let mut diagnostics = Diagnostics::new();
    for (kind, attribute) in CA_STATE_AND_CONFIG_FIELDS {
        let [prior_ca, ca] = [prior, planned].map(|cluster| cluster.get(CLUSTER.certificate_authorities()).get(kind));
        let first_of = |field| parse(ca.known(field)?).ok();
        let Some(signer) =
            first_of(CA.certificate()).filter(|_| ca.get(CA.certificate()) == prior_ca.get(CA.certificate()))
        else {
            continue;
        };
        let step_for_signer = match phase {
            _ if ca.get(CA.next_certificate()).is_null() => None,
            Some(ROTATION_PHASE_BOTH_CAS_TRUSTED) => Some(2),
            _ => Some(1),
        };
        // After step 2, only clients may still have certificates of the old CA.
        let step_for_old_ca = match phase {
            Some(ROTATION_PHASE_REISSUING_CERTS) => Some(2),
            _ => (kind == CLUSTER_CAS.client()).then_some(3),
        };
        let old_ca =
            first_of(CA.trusted()).filter(|old| old.fingerprint != signer.fingerprint && step_for_old_ca.is_some());

        let path = CLUSTER.tls().to_path().join(attribute);
        let is_user_supplied = !planned.get(CLUSTER.tls()).get(attribute).is_null();
        for (ca, missing_step) in
            old_ca.map(|old| (old, step_for_old_ca)).into_iter().chain([(signer, step_for_signer)])
        {
            // A rotation does not wait once its old CA has expired.
            if missing_step.is_none() || ca.not_after > now {
                let origin = CaOrigin { is_user_supplied, is_used_by_cluster: true, missing_step };
                diagnostics.append(check_ca_validity(kind, &ca, origin, now, &path));
            }
        }
    }
    diagnostics
}

#[cfg(test)]
mod tests {
    use time::Duration;

    use super::super::certificate_authorities::{RotationContext, plan_cas};
    use super::*;
    use crate::ambient::clock;
    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose};

    /// The expiry warning of a plan in this phase of a rotation, if the old CA of this kind has `days_left`.
    fn warning(kind: &str, phase: &str, days_left: i64, request: &str) -> Option<String> {
        let generate = |days_left: i64| {
            let issued_at = clock::now() - Duration::days(3650 - days_left);
            Ca::generate(&ClusterName::parse("main").unwrap(), CaPurpose::Peers, issued_at)
                .unwrap()
                .cert_pem()
                .to_owned()
        };
        let (old, new, other) = (generate(days_left), generate(3650), generate(3650));
        let mut ca = Value::object([("trusted", format!("{old}{new}").into()), ("certificate", new.as_str().into())]);
        if phase.starts_with("trust") {
            ca.set("certificate", old);
            ca.set("next_certificate", new);
            ca.set("next_private_key", "key");
        }
        let other = Value::object([("certificate", other.into())]);
        let mut cas = Value::object([("peer", other.clone()), ("client", other)]);
        cas.set(kind, ca);
        let prior = Value::object([("certificate_authorities", cas), ("rotation", phase.into())]);
        let (mut planned, mut diagnostics) = (prior.clone(), Diagnostics::new());
        planned.set("tls", Value::object([("ca_rotation", request.into())]));
        let context = RotationContext { earlier_requests: ["old".to_owned()].into() };
        plan_cas(&prior, &mut planned, &context, &mut diagnostics);
        diagnostics.into_iter().find(|one| one.code == Some("authority-expires-soon")).map(|one| one.detail)
    }

    #[test]
    fn a_rotation_that_is_not_finished_keeps_the_warning_and_names_its_step() {
        for (phase, step) in [("trusting", 1), ("trusted", 2), ("issuing", 2), ("issued", 3)] {
            let detail = warning("client", phase, 20, "old").unwrap_or_default();
            assert!(detail.contains(&format!("step {step} of 3")), "{phase}: {detail}");
            assert_eq!(warning("client", phase, 200, "old"), None, "{phase}");
        }
        assert!(warning("peer", "issuing", 20, "old").is_some());
    }

    #[test]
    fn a_plan_that_takes_the_step_does_not_warn() {
        for (kind, phase) in [("client", "trusted"), ("client", "issued"), ("peer", "trusted"), ("peer", "issued")] {
            assert_eq!(warning(kind, phase, 20, "new"), None, "{kind} {phase}");
        }
    }
}
