//! Revokes leases in restored data before that data is a member's, so that no client ever sees an outdated lock.
//!
//! Only etcd can delete a lease with its keys. So one runs on the data for a moment, at other loopback ports. It has a CA
//! of its own, and the only client certificate stays in the provider.

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::time::Instant;

use crate::ambient::clock;
use crate::core::topology::ClusterName;
use crate::etcd::api::{Alarm, ApiError, ApiTarget, ClientTlsCredentials, MemberApi};
use crate::etcd::certificates::{
    Ca, CaPurpose, CertificateError, ETCD_ROOT_USER, LIFETIME_UNTIL_CA_EXPIRES, LeafCertificate, LeafRequest,
};
use crate::fleet::servers::ports_in_use::REPORT_PORTS_IN_USE_FUNCTION;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, RunError, Script, Secret, ShellFragment};

pub(super) const START_TITLE: &str = "starting a temporary etcd on the restored data";
const FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("temporary_etcd.sh"), &[PRIVILEGE_FUNCTIONS, REPORT_PORTS_IN_USE_FUNCTION]);
/// It ends by itself after this time, in case the provider is killed.
const LIFETIME: Duration = Duration::from_secs(1800);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Half of a CA's validity. A cluster without TLS works with any clock.
const BACKDATING: time::Duration = time::Duration::days(5 * 365);
const SERVER_NAME: &str = "localhost";

#[derive(Debug, thiserror::Error)]
pub(crate) enum TemporaryEtcdError {
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    #[error(transparent)]
    CertificateFailed(#[from] CertificateError),
    #[error(
        "a temporary etcd on server {server} did not revoke the snapshot's leases: {error}. The restored data is not in use. Correct the cause, and \
         apply again. The last line of its log: {log_line}"
    )]
    LeasesRemain { server: String, error: Box<ApiError>, log_line: String },
}

/// The result of `restore_data` for a cluster of one member.
pub(super) struct RestoredData<'a> {
    pub host: &'a Host,
    pub cluster: &'a ClusterName,
    pub server: &'a str,
}

impl RestoredData<'_> {
    /// `variables` is a script that sets `data`, `user` and `binary`. After an error, the data has to be restored again.
    pub(super) async fn revoke_leases(&self, variables: Script, leases: &[i64]) -> Result<(), TemporaryEtcdError> {
        if leases.is_empty() {
            return Ok(());
        }
        let (server_certificate, client) = self.issue_certificates()?;
        let start = variables
            .set("name", self.server)
            .set("cluster", self.cluster.as_str())
            .set("seconds", LIFETIME.as_secs().to_string())
            .set("ca", &client.ca_pem)
            .set("certificate", &server_certificate.cert_pem)
            .set("key", server_certificate.key_pem.expose())
            .include(FUNCTIONS)
            .line("start_temporary_etcd");
        let started = self.host.run_checked(&start).await?;
        let target = ApiTarget {
            listen_address: Ipv4Addr::LOCALHOST.into(),
            port: started.value("temporary-port").and_then(|port| port.parse().ok()).unwrap_or_default(),
            running_port_lookup: None,
            tls: Some(client),
            tls_server_name: SERVER_NAME.to_owned(),
            fallback_addresses: Vec::new(),
        };
        let outcome = self.connect_and_revoke(&target, leases).await;

        let stop = Script::new("stopping the temporary etcd").set("cluster", self.cluster.as_str());
        let stopped = self.host.run_checked(&stop.include(FUNCTIONS).line("stop_temporary_etcd")).await?;
        outcome.map_err(|error| TemporaryEtcdError::LeasesRemain {
            server: self.server.to_owned(),
            error: Box::new(error),
            log_line: to_single_line(stopped.value("temporary-log").unwrap_or_default()),
        })
    }

    fn issue_certificates(&self) -> Result<(LeafCertificate, ClientTlsCredentials), CertificateError> {
        let since = clock::now() - BACKDATING;
        let ca = Ca::generate(self.cluster, CaPurpose::Clients, since)?;
        let request = |name| LeafRequest::for_client(name).with_lifetime(LIFETIME_UNTIL_CA_EXPIRES);
        let server = LeafRequest { allows_server_auth: true, ..request(SERVER_NAME) };
        let server = ca.issue(&server.with_extra_names_and_addresses(&[SERVER_NAME.to_owned()]), since)?;
        // The snapshot may have RBAC enabled.
        let client = ca.issue(&request(ETCD_ROOT_USER), since)?;
        let key_pem = Secret::new(client.key_pem.expose());
        Ok((server, ClientTlsCredentials { ca_pem: ca.cert_pem().to_owned(), cert_pem: client.cert_pem, key_pem }))
    }

    async fn connect_and_revoke(&self, target: &ApiTarget, leases: &[i64]) -> Result<(), ApiError> {
        let deadline = Instant::now() + LIFETIME;
        // It listens at once, and answers when it has read its database.
        let (api, mut alarms) = loop {
            let attempt = async {
                let api = MemberApi::connect(self.host, target, REQUEST_TIMEOUT).await?;
                api.alarms(REQUEST_TIMEOUT).await.map(|alarms| (api.clone(), alarms))
            };
            match attempt.await {
                Err(ApiError::Timeout { .. } | ApiError::NoLeader { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                outcome => break outcome?,
            }
        };

        // This alarm blocks revocations too. Only the user may end it.
        alarms.retain(|(_, alarm)| *alarm == Alarm::Corrupt);
        for (member_id, alarm) in &alarms {
            api.disarm_alarm(*member_id, *alarm, REQUEST_TIMEOUT).await?;
        }
        api.revoke_leases(leases, REQUEST_TIMEOUT).await?;
        for (member_id, alarm) in alarms {
            api.raise_alarm(member_id, alarm, REQUEST_TIMEOUT).await?;
        }
        Ok(())
    }
}
