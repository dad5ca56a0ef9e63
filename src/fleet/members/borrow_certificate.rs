//! A certificate to talk to a cluster's members with, for blocks that are not given the keys of its authorities.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};

use super::etcd_client::{BorrowedCertificate, EtcdClient};
use crate::config::model::cluster::ClusterModel;
use crate::core::topology::Topology;
use crate::fleet::scripts::LEND_CERTIFICATE_FUNCTION;
use crate::fleet::servers::connections::Connections;
use crate::host::Script;

/// Talks to the members with the certificate that one of them has on its server, whichever is reached first.
///
/// # Errors
/// If none of the servers was reached, or none has a certificate.
pub async fn client_with_borrowed_certificate<'a>(
    connections: &'a Connections,
    cluster: &'a ClusterModel,
    topology: &'a Topology,
    within: Duration,
) -> Result<EtcdClient<'a>, String> {
    if let Some(etcd_client) = EtcdClient::with_borrowed_certificate(connections, cluster, topology, None) {
        return Ok(etcd_client);
    }
    let mut asked: FuturesUnordered<_> = cluster
        .servers
        .keys()
        .map(|name| async move {
            let late = || {
                Err(format!(
                    "server {name} did not answer within {}",
                    humantime::format_duration(within)
                ))
            };
            let asked = borrow_from_server(connections, cluster, name, within);
            let lent = tokio::time::timeout(within, asked).await.unwrap_or_else(|_| late())?;
            let etcd_client = EtcdClient::with_borrowed_certificate(connections, cluster, topology, Some(lent));
            etcd_client.ok_or_else(|| format!("the certificate on server {name} was not signed by the cluster's CA"))
        })
        .collect();
    let mut reasons = Vec::new();
    while let Some(found) = asked.next().await {
        match found {
            Ok(etcd_client) => return Ok(etcd_client),
            Err(reason) => reasons.push(reason),
        }
    }
    reasons.sort();
    Err(reasons.join("; "))
}

/// Borrows a certificate from the server of this name.
///
/// # Errors
/// If it was not reached, or has no certificate.
pub async fn borrow_from_server(
    connections: &Connections,
    cluster: &ClusterModel,
    name: &str,
    within: Duration,
) -> Result<BorrowedCertificate, String> {
    let server = cluster.server(name).map_err(|error| error.to_string())?;
    let host = connections
        .connect(server, within, false)
        .await
        .map_err(|error| error.to_string())?;
    let script = Script::new("reading a certificate to talk to the members with")
        .set("pki", format!("/etc/etcd/{}/pki", cluster.name))
        .include(LEND_CERTIFICATE_FUNCTION)
        .line("lend \"$pki\"");
    let output = host.run_checked(&script).await.map_err(|error| error.to_string())?;
    BorrowedCertificate::from_output(&output)
        .ok_or_else(|| format!("server {name} has no client certificate for the cluster"))
}
