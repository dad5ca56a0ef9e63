//! Checks `tls.revoked`, the list of certificates that the members no longer accept.

use super::refusals::ClusterRefusal;
use crate::backend::etcd::cluster::certificates;
use crate::config::model::cluster::ClusterModel;
use crate::config::schema::cluster::{CLUSTER, TLS};
use crate::etcd::certificates::Serial;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) fn validate(config: &Value) -> Diagnostics {
    let tls = config.get(CLUSTER.tls());
    let at = CLUSTER.tls().revoked().to_path();
    let listed = tls.known(TLS.revoked()).unwrap_or_default();
    if !listed.is_empty() && tls.known(TLS.enabled()) == Some(false) {
        let text = "The cluster has no TLS, so there are no certificates to revoke. Remove `tls.revoked`.";
        return Diagnostic::error("Nothing to revoke", text).at(at).into();
    }
    let texts = listed.iter().filter_map(Value::as_str);
    let wrong = texts.filter_map(|text| Some((text, Serial::parse(text).err()?)));
    wrong
        .map(|(text, why)| {
            let shown: String = text.chars().take(60).collect();
            Diagnostic::error("This certificate can't be revoked", format!("{shown:?}: {why}.")).at(at.clone())
        })
        .collect()
}

/// Refuses to revoke a certificate that a server of the cluster still uses, since the other members would be cut off
/// from that server.
pub(super) async fn check_revoked_certs_not_in_use(connections: &Connections, cluster: &ClusterModel) -> Diagnostics {
    let revoked = cluster.revoked_serials();
    if revoked.is_empty() {
        return Diagnostics::new();
    }
    let observed = certificates::observe_certificates(connections, cluster).await;
    let mut diagnostics = Diagnostics::new();
    for (server, certificates) in &observed {
        let Ok(certificates) = certificates else { continue };
        for (certificate_file, serial) in certificates.serial_numbers() {
            if revoked.contains(&serial) {
                let refusal = ClusterRefusal::RevokedCertificateInUse {
                    cluster: &cluster.name,
                    server,
                    certificate_file,
                    serial,
                };
                diagnostics.push(refusal.into());
            }
        }
    }
    diagnostics
}
