//! The revocation by the delete of a client certificate, and the warning of its plan.

use std::collections::BTreeMap;

use super::warnings;
use crate::ambient::clock;
use crate::blocks::ownership::cluster_destroy_notes::{
    plan_destroys_cluster_of_name, refuse_delete_beside_targeted_member,
};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{expiring_serials, hcl_to_revoke, revocation_settings};
use crate::config::refusals;
use crate::config::schema::certificate::CERTIFICATE;
use crate::core::topology::ClusterName;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::layout::Layout;
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::members::revocation::warnings as revocation_warnings;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::value::{Value, from_value};

/// The unexpired certificates that the resource issued.
pub(super) fn issued(state: &Value) -> ExpiringSerials {
    let current = ExpiringSerials::of_certificates(state.known(CERTIFICATE.certificate_pem()));
    current.with(&expiring_serials(state.get(CERTIFICATE.certificates_issued()))).unexpired_at(clock::now())
}

fn client_name(state: &Value) -> String {
    state
        .known(CERTIFICATE.common_name())
        .map_or("a client without a name".to_owned(), |name| format!("the client {name:?}"))
}

/// `planned` is null for a delete.
pub(super) fn plan_warning(state: &Value, planned: &Value) -> Option<Diagnostic> {
    let issued = Some(issued(state)).filter(|issued| !issued.is_empty())?;
    let client = &client_name(state);
    if revocation_settings(state.get(CERTIFICATE.cluster().tls())).unrevoked.is_superset(&issued.serials()) {
        return Some(revocation_warnings::certificate_stays_unrevoked(client, issued.serials()));
    }
    let serials = issued.texts().map(|(serial, _)| serial).collect();
    let is_name_unknown = planned.get(CERTIFICATE.common_name()).is_unknown();
    Some(warnings::certificate_will_be_revoked(client, serials, is_name_unknown))
}

/// A delete revokes the certificates on the cluster's servers.
pub(super) fn refuse_cluster_without_servers(config: &Value) -> Option<Diagnostic> {
    let lacks_servers =
        config.get(CERTIFICATE.cluster()).as_map().is_some() && config.get(CERTIFICATE.cluster().servers()).is_null();
    lacks_servers.then(|| refusals::cluster_argument_incomplete("`servers`"))
}

fn trusted_client_cas(block: &Value) -> Option<&str> {
    let client_ca = CERTIFICATE.cluster().certificate_authorities().client();
    block.known(client_ca.trusted()).or(block.known(client_ca.certificate()))
}

/// Revokes the certificates of a deleted resource. An error keeps it in the state.
pub(super) async fn delete(connections: &Connections, state: &Value, private: &PrivateState) -> Option<Diagnostic> {
    let cluster = state.get(CERTIFICATE.cluster());
    if let Some(refusal) = refuse_delete_beside_targeted_member(cluster, private) {
        return Some(refusal);
    }
    let cluster_goes = plan_destroys_cluster_of_name(cluster, private);
    let serials = Some(issued(state)).filter(|serials| !serials.is_empty())?;
    let name = state.known(CERTIFICATE.cluster().name()).and_then(|name| ClusterName::parse(name).ok());
    let layout = name.and_then(|name| Layout::new(&name, None).ok());
    let servers = from_value(state.get(CERTIFICATE.cluster().servers())).ok();
    let cas = trusted_client_cas(state);
    let (Some(layout), Some(servers), Some(trusted_client_cas)) =
        (layout, servers.filter(|servers: &BTreeMap<_, _>| !servers.is_empty()), cas)
    else {
        // Only the state of an earlier build lacks them.
        let reasons = vec!["The argument `cluster` has no servers.".to_owned()];
        let lines_for_tls = &hcl_to_revoke(&serials.serials())?;
        let severity = Severity::Warning;
        return Some(revocation_warnings::not_revoked(&client_name(state), reasons, lines_for_tls, severity));
    };

    let may_miss_servers =
        cluster_goes || connections.allows_unreachable() || private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable);
    if let Some(refusal) = unreachable::refuse_delete_if_unreachable(connections, cluster, may_miss_servers).await {
        return Some(refusal);
    }
    let target = RevocationTarget {
        connections,
        layout: &layout,
        servers,
        leaving_server: None,
        trusted_client_cas,
        unrevoked: revocation_settings(state.get(CERTIFICATE.cluster().tls())).unrevoked,
        closes_connections: !cluster_goes,
    };
    // A destroy may fail halfway, and then the certificate must not work either.
    let revocation = target.revoke(serials).await.filter(|_| !cluster_goes)?;
    revocation.diagnostic(&client_name(state), if may_miss_servers { Severity::Warning } else { Severity::Error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_cluster_without_servers_is_refused() {
        let code = |cluster: Value| refuse_cluster_without_servers(&Value::object([("cluster", cluster)]))?.code;
        assert_eq!(code(Value::object([("servers", Value::Null)])), Some("cluster-argument-incomplete"));
        assert_eq!(code(Value::object([("servers", Value::Unknown)])), None);
        assert_eq!(code(Value::Unknown), None);
    }
}
