//! The delete of a client certificate, and the warning of its plan.

use std::collections::BTreeMap;

use super::warnings::Warning;
use crate::ambient::clock;
use crate::blocks::ownership::cluster_destroy_notes::plan_destroys_cluster_of_name;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{expiring_serials, hcl_to_revoke, serials_of_list};
use crate::config::schema::certificate::CERTIFICATE;
use crate::core::topology::ClusterName;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::layout::Layout;
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::members::revocation::warnings::RevocationWarning;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::value::{Value, from_value};

/// The unexpired certificates that the resource issued.
pub(super) fn issued(state: &Value) -> ExpiringSerials {
    let current = ExpiringSerials::of_certificates(state.known(CERTIFICATE.certificate_pem()));
    current.with(&expiring_serials(state.get(CERTIFICATE.certificates_issued()))).unexpired_at(clock::now())
}

fn to_revoke(state: &Value) -> ExpiringSerials {
    issued(state).without(&serials_of_list(state.get(CERTIFICATE.cluster().tls().unrevoked())))
}

fn client_name(state: &Value) -> String {
    state
        .known(CERTIFICATE.common_name())
        .map_or("a client without a name".to_owned(), |name| format!("the client {name:?}"))
}

pub(super) fn plan_warning(state: &Value) -> Option<Diagnostic> {
    let serials = Vec::from_iter(to_revoke(state).texts().map(|(serial, _)| serial));
    (!serials.is_empty()).then(|| Warning::CertificateWillBeRevoked { client: &client_name(state), serials }.into())
}

/// Revokes the certificates. An error keeps the resource in the state.
pub(super) async fn delete(connections: &Connections, state: &Value, private: &PrivateState) -> Option<Diagnostic> {
    let serials = Some(to_revoke(state)).filter(|serials| !serials.is_empty())?;
    let cluster = state.get(CERTIFICATE.cluster());
    let client_ca = CERTIFICATE.cluster().certificate_authorities().client();
    let name = state.known(CERTIFICATE.cluster().name()).and_then(|name| ClusterName::parse(name).ok());
    let layout = name.and_then(|name| Layout::new(&name, None).ok());
    let servers = from_value(state.get(CERTIFICATE.cluster().servers())).ok();
    let cas = state.known(client_ca.trusted()).or(state.known(client_ca.certificate()));
    let (Some(layout), Some(servers), Some(trusted_client_cas)) =
        (layout, servers.filter(|servers: &BTreeMap<_, _>| !servers.is_empty()), cas)
    else {
        let reasons = vec!["The argument `cluster` has no servers.".to_owned()];
        let lines_for_tls = &hcl_to_revoke(&serials.serials())?;
        let severity = Severity::Warning;
        return Some(
            RevocationWarning::NotRevoked { owner: &client_name(state), reasons, lines_for_tls, severity }.into(),
        );
    };

    let cluster_goes = plan_destroys_cluster_of_name(cluster, private);
    let may_miss_servers =
        cluster_goes || connections.allows_unreachable() || private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable);
    if let Some(refusal) = unreachable::refuse_delete_if_unreachable(connections, cluster, may_miss_servers).await {
        return Some(refusal);
    }
    let target = RevocationTarget { connections, layout: &layout, servers, trusted_client_cas, unrevoked: [].into() };
    // A destroy may fail halfway, and then the certificate must not work either.
    let revocation = target.revoke(serials).await.filter(|_| !cluster_goes)?;
    revocation.diagnostic(&client_name(state), if may_miss_servers { Severity::Warning } else { Severity::Error })
}
