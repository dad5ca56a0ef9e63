//! `etcd_client_certificate`: a client certificate whose private key is stored in the state. The ephemeral resource of
//! the same name keeps the key out of the state, if Terraform supports it.

mod names;
mod revoke;
pub(crate) mod warnings;

use std::sync::Arc;

use time::{Duration, OffsetDateTime};

use crate::ambient::clock;
use crate::blocks::client_certificate::{issue, settings};
use crate::blocks::ownership::cluster_destroy_notes::private_state_for_delete;
use crate::config::field::Field;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{expiring_serials, expiring_serials_value, revocation_settings};
use crate::config::model::write_only_cluster_argument::with_cluster_kept_in_private_state;
use crate::config::schema::certificate::{CERTIFICATE, resource_attributes};
use crate::etcd::certificates::{CertificateInfo, parse};
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, PlanRequest, PlanResponse, ReadRequest, ReadResponse, Resource,
};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

/// The attributes that are computed when a certificate is issued.
const ATTRIBUTES_SET_AT_ISSUANCE: [Field; 5] = [
    CERTIFICATE.certificate_pem().untyped(),
    CERTIFICATE.private_key_pem().untyped(),
    CERTIFICATE.ca_pem().untyped(),
    CERTIFICATE.expires_at().untyped(),
    CERTIFICATE.certificates_issued().untyped(),
];

pub struct ClientCertificateResource {
    connections: Arc<Connections>,
}

impl ClientCertificateResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    fn issue_if_due(&self, request: ApplyRequest) -> ApplyResponse {
        let may_issue = request.planned.get(CERTIFICATE.certificate_pem()).is_unknown();
        let is_due = is_issuance_due(&request.prior, &request.planned, clock::now())
            || may_be_revoked(&request.prior, &request.config);
        if !may_issue || !is_due {
            return ApplyResponse {
                state: with_prior_certificate(&request.prior, request.planned),
                private: Vec::new(),
                diagnostics: Diagnostics::new(),
            };
        }
        let ApplyRequest { prior, planned, config, .. } = request;
        let mut state = match issue::issue(&self.connections, &config) {
            Ok(certificate) => certificate.set_computed_attributes(planned),
            Err(error) => return ApplyResponse { state: prior, private: Vec::new(), diagnostics: error.into() },
        };
        let issued = revoke::issued(&state).with(&revoke::issued(&prior));
        state.set(CERTIFICATE.certificates_issued(), expiring_serials_value(&issued));
        ApplyResponse { state, private: Vec::new(), diagnostics: Diagnostics::new() }
    }
}

/// Whether an existing resource gets another `common_name`, or one that is not known yet.
fn is_renamed(prior: &Value, planned: &Value) -> bool {
    !prior.is_null() && prior.get(CERTIFICATE.common_name()) != planned.get(CERTIFICATE.common_name())
}

fn with_prior_certificate(prior: &Value, mut planned: Value) -> Value {
    for field in ATTRIBUTES_SET_AT_ISSUANCE {
        planned.set(field, prior.get(field).clone());
    }
    // During a rotation, the CAs that clients must trust change with the cluster.
    let trusted_pem = planned.get(CERTIFICATE.cluster().certificate_authorities().client().trusted()).clone();
    if !trusted_pem.is_null() {
        planned.set(CERTIFICATE.ca_pem(), trusted_pem);
    }
    planned
}

fn client_ca_certificate(block: &Value) -> &Value {
    block.get(CERTIFICATE.cluster().certificate_authorities().client().certificate())
}

fn stored_certificate(state: &Value) -> Option<CertificateInfo> {
    parse(state.known(CERTIFICATE.certificate_pem())?).ok()
}

/// Whether a delete has revoked the certificate in `state`, or the cluster's revocations are not known yet. One in
/// `tls.revoked` is not replaced, since its client may be meant to stay out.
fn may_be_revoked(state: &Value, config: &Value) -> bool {
    let recorded = config.get(CERTIFICATE.cluster().revoked_certificates());
    let list = revocation_settings(config.get(CERTIFICATE.cluster().tls())).list(&expiring_serials(recorded));
    recorded.is_unknown() || stored_certificate(state).is_some_and(|own| list.deleted.contains(&own.serial))
}

/// How long before its expiry the certificate in `state` is due, by the arguments in `block`.
fn renew_before(state: &Value, block: &Value) -> Option<Duration> {
    settings::renew_before(block, &stored_certificate(state)?).ok()
}

/// Whether the plan needs a different certificate than the state has: there is no state, or `common_name`, `lifetime`
/// or the client CA changes.
fn needs_different_certificate(prior: &Value, planned: &Value) -> bool {
    let arguments = [CERTIFICATE.common_name(), CERTIFICATE.lifetime()];
    prior.is_null()
        || arguments.iter().any(|field| prior.get(field) != planned.get(field))
        || client_ca_certificate(prior) != client_ca_certificate(planned)
}

/// Whether a new certificate has to be issued at `now`: the plan needs a different one, or the stored one has expired
/// or is within `renew_before` of its expiry.
fn is_issuance_due(prior: &Value, planned: &Value, now: OffsetDateTime) -> bool {
    if needs_different_certificate(prior, planned) {
        return true;
    }
    let (Some(certificate), Some(renew_before)) = (stored_certificate(prior), renew_before(prior, planned)) else {
        return true;
    };
    let expiry = certificate.not_after;
    // A certificate that expires with its CA gains nothing by being issued again.
    let ca = client_ca_certificate(planned).as_str().and_then(|text| parse(text).ok());
    let expires_with_ca = ca.is_some_and(|ca| expiry >= ca.not_after);
    expiry <= now || (expiry - renew_before <= now && !expires_with_ca)
}

impl Resource for ClientCertificateResource {
    fn name(&self) -> &'static str {
        "etcd_client_certificate"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "A certificate for a client of etcd, with its private key. Both are stored in the state. To keep them out of the state, use \
                the ephemeral resource of the same name.",
            attributes: with_cluster_kept_in_private_state(resource_attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        settings::validate(config)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        // The refresh decides, because the plan must not read the clock: Terraform repeats it at the apply, perhaps
        // hours later, and expects the same result.
        let is_due = is_issuance_due(&request.state, &request.state, clock::now());
        ReadResponse {
            state: request.state,
            private: PrivateState::default().with_flag_set_to(is_due, PrivateFlag::CertificateRenewalDue).encode(),
            diagnostics: Diagnostics::new(),
        }
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let prior = &request.prior;
        let mut planned = request.planned;
        let is_due = needs_different_certificate(prior, &planned)
            || PrivateState::decode(&request.private).has_flag(PrivateFlag::CertificateRenewalDue);
        let refusal = issue::check_ca(&request.config).filter(|_| is_due);
        let renews_earlier = planned.get(CERTIFICATE.renew_before()).is_unknown()
            || renew_before(prior, &planned) > renew_before(prior, prior);
        if is_due || renews_earlier || may_be_revoked(prior, &request.config) {
            for field in ATTRIBUTES_SET_AT_ISSUANCE {
                planned.set(field, Value::Unknown);
            }
        } else {
            planned = with_prior_certificate(prior, planned);
        }

        let mut diagnostics = Diagnostics::from_iter(refusal);
        diagnostics.extend(revoke::refuse_cluster_without_servers(&request.config));
        diagnostics.extend(names::record_and_check(&self.connections, prior, &planned));
        if is_renamed(prior, &planned) {
            diagnostics.extend(revoke::plan_warning(prior, &planned));
        } else if !prior.is_null()
            && terraform_command::has_replace_option_for_client_certificate()
            && self.connections.session_without_token(self.name()).once_per_run.mark_reported_if_first_in_run("replace")
        {
            // A block does not know its address, and Terraform drops the warnings of the plan that shows a replacement.
            diagnostics.push(warnings::certificate_will_be_revoked("each client in -replace", Vec::new(), false));
        }
        // The delete of a replaced certificate gets the private state of the create.
        let allows_unreachable = prior.is_null() && self.connections.allows_unreachable();
        let private = PrivateState::decode(&request.private)
            .with_flag_set_to(allows_unreachable, PrivateFlag::DeletePlanAllowedUnreachable);
        // A name that is unknown mostly turns out the same, and a replacement would revoke its certificate.
        let has_new_name = is_renamed(prior, &planned) && !planned.get(CERTIFICATE.common_name()).is_unknown();
        let requires_replace = Vec::from_iter(has_new_name.then(|| CERTIFICATE.common_name().to_path()));
        PlanResponse { planned, requires_replace, private: private.encode(), diagnostics }
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let private = private_state_for_delete(
            &self.connections,
            prior.get(CERTIFICATE.cluster()),
            PrivateState::decode(&private),
        );
        let warning = revoke::plan_warning(prior, &Value::Null).filter(|_| !terraform_command::is_whole_destroy());
        let refusal = names::record_and_check(&self.connections, prior, &Value::Null);
        (private.encode(), warning.into_iter().chain(refusal).collect())
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.issue_if_due(request)
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.issue_if_due(request)
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let private = PrivateState::decode(&request.private);
        let diagnostic = Box::pin(revoke::delete(&self.connections, &request.prior, &private)).await;
        ApplyResponse::for_delete(request.prior, Vec::new(), diagnostic.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose, LeafRequest};

    const ISSUED_AT: OffsetDateTime = time::macros::datetime!(2024-01-01 0:00 UTC);

    fn state_valid_for(lifetime: Duration) -> Value {
        let ca = Ca::generate(&ClusterName::parse("main").unwrap(), CaPurpose::Clients, ISSUED_AT).unwrap();
        let leaf = ca.issue(&LeafRequest::for_client("backup").with_lifetime(lifetime), ISSUED_AT).unwrap();
        Value::object([("common_name", "backup".into()), ("certificate_pem", leaf.cert_pem.into())])
    }

    #[test]
    fn a_certificate_is_reissued_before_expiry_or_when_arguments_change() {
        let is_due =
            |prior: &Value, planned: &Value, days| is_issuance_due(prior, planned, ISSUED_AT + Duration::days(days));
        let mut stored = state_valid_for(Duration::days(10));
        stored.set("renew_before", "48h");
        assert!(is_due(&Value::Null, &stored, 0));
        assert_eq!([7, 9, 11].map(|days| is_due(&stored, &stored, days)), [false, true, true]);
        for (argument, value) in [("lifetime", "1h"), ("renew_before", "200h")] {
            let mut other = stored.clone();
            other.set(argument, value);
            assert!(is_due(&stored, &other, 5), "{argument}");
        }
    }

    #[test]
    fn by_default_a_certificate_is_due_in_the_last_third_of_its_own_validity() {
        for lifetime in [Duration::MINUTE, Duration::days(365)] {
            let stored = state_valid_for(lifetime);
            let is_due = |share: f64| is_issuance_due(&stored, &stored, ISSUED_AT + lifetime * share);
            assert_eq!([0.0, 0.65, 0.68].map(is_due), [false, false, true], "{lifetime}");
        }
    }
}
