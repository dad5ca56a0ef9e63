//! Borrows a client certificate from a server, for blocks that don't have the keys of the cluster's CAs.

use std::time::Duration;

use anyhow::anyhow;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::etcd_client::{BorrowedClientCertificate, EtcdClient};
use super::survey::CONNECT_TIMEOUT;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::serials::{expiring_serials, revocation_settings};
use crate::config::schema::cluster::CLUSTER;
use crate::core::topology::Topology;
use crate::etcd::certificates::parse;
use crate::fleet::servers::connections::Connections;
use crate::fleet::shell_fragments::REPORT_CLIENT_CERT_AND_KEY_FUNCTION;
use crate::host::Script;
use crate::plugin::value::Value;

/// Keeps the certificates that a cluster's state knows to be revoked from being borrowed.
pub fn note_revoked_certificates(connections: &Connections, cluster: &Value) {
    let recorded = expiring_serials(cluster.get(CLUSTER.revoked_certificates()));
    connections.revoked_in_process().note(revocation_settings(cluster.get(CLUSTER.tls())).list(&recorded));
}

/// Creates a client with the certificate that a server has lent. If that is revoked, as on a machine from an old image,
/// it borrows another server's.
pub async fn client_of_server<'a>(
    connections: &'a Connections,
    cluster: &'a ClusterModel,
    topology: &'a Topology,
    lent: Option<BorrowedClientCertificate>,
) -> Option<EtcdClient<'a>> {
    let certificate = lent.as_ref().and_then(|lent| parse(&lent.certificate).ok());
    if certificate.is_some_and(|certificate| connections.revoked_in_process().contains(&certificate.serial)) {
        return Box::pin(client_with_borrowed_certificate(connections, cluster, topology, CONNECT_TIMEOUT)).await.ok();
    }
    EtcdClient::with_borrowed_certificate(connections, cluster, topology, lent)
}

/// Creates a client for the cluster with the certificate of whichever server first provides a valid one.
///
/// # Errors
///
/// If no server was reached, or none has a valid certificate.
pub async fn client_with_borrowed_certificate<'a>(
    connections: &'a Connections,
    cluster: &'a ClusterModel,
    topology: &'a Topology,
    time_limit: Duration,
) -> anyhow::Result<EtcdClient<'a>> {
    if let Some(etcd_client) = EtcdClient::with_borrowed_certificate(connections, cluster, topology, None) {
        return Ok(etcd_client);
    }
    let mut attempts: FuturesUnordered<_> = cluster
        .servers
        .keys()
        .map(|name| async move {
            let timed_out =
                || Err(anyhow!("server {name} did not answer within {}", humantime::format_duration(time_limit)));
            let borrowing = borrow_from_server(connections, cluster, name, time_limit);
            let borrowed = tokio::time::timeout(time_limit, borrowing).await.unwrap_or_else(|_| timed_out())?;
            let etcd_client = EtcdClient::with_borrowed_certificate(connections, cluster, topology, Some(borrowed));
            etcd_client.ok_or_else(|| {
                anyhow!("the certificate on server {name} is revoked, or was not signed by the cluster's CA")
            })
        })
        .collect();
    let mut reasons = Vec::new();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(etcd_client) => return Ok(etcd_client),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    reasons.sort();
    Err(anyhow!(reasons.join("; ")))
}

/// Reads a client certificate and its key from the server with this name.
///
/// # Errors
///
/// If the server is unreachable, or has no certificate.
pub async fn borrow_from_server(
    connections: &Connections,
    cluster: &ClusterModel,
    name: &str,
    time_limit: Duration,
) -> anyhow::Result<BorrowedClientCertificate> {
    let server = cluster.server(name)?;
    let host = connections.connect(server, time_limit).await?;
    let script = Script::new("reading a certificate to talk to the members with")
        .set("pki", format!("/etc/etcd/{}/pki", cluster.name))
        .include(REPORT_CLIENT_CERT_AND_KEY_FUNCTION)
        .line("lend \"$pki\"");
    let output = host.run_checked(&script).await?;
    BorrowedClientCertificate::from_output(&output)
        .ok_or_else(|| anyhow!("server {name} has no client certificate for the cluster"))
}
