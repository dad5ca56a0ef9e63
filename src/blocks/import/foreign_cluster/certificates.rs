//! The trusted CAs and the peer identities of a cluster that this provider did not create.

use std::collections::BTreeMap;

use super::{FOREIGN_MEMBER_TIMEOUT, ObservedForeignServer};
use crate::blocks::import::import_error_with_code;
use crate::config::declare::object;
use crate::config::field::Field;
use crate::config::model::cluster::CaModel;
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::{CA, CLUSTER_CAS};
use crate::etcd::certificates::{count_certificates, parse};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::shell_fragments::REPORT_FILE_AS_PROCESS_USER_FUNCTION;
use crate::host::{Host, RunError, Script, Secret};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// The CAs and member certificates that were read from the servers of a foreign cluster.
#[derive(Default)]
pub(super) struct ForeignCertificates {
    /// The cluster's CAs in the form of the attribute `certificate_authorities`, without keys.
    pub cas_attribute: Value,
    /// One member's certificate and key, borrowed to query all members.
    pub borrowed_cert_and_key: Option<(String, Secret)>,
    /// The certificate that each member presents to clients, by server name.
    serving_cert_pems_by_server: BTreeMap<String, String>,
}

/// Reads the CAs and the members' certificates from the servers.
///
/// # Errors
///
/// Unless all servers have the same single peer CA and the same single client CA.
pub(super) async fn read_certificates(
    connections: &Connections,
    cluster_name: &str,
    models: &BTreeMap<String, ServerModel>,
    observations: &BTreeMap<String, ObservedForeignServer>,
) -> Result<ForeignCertificates, Diagnostics> {
    let files_by_server = run_on_each_server(connections, models, FOREIGN_MEMBER_TIMEOUT, |server, host| {
        read_files(host, &observations[server])
    })
    .await;

    let mut certificates = ForeignCertificates::default();
    // Compare the certificates, not their text: one certificate may be formatted in several ways.
    let mut peer_cas = BTreeMap::new();
    let mut client_cas = BTreeMap::new();
    for (server, files) in files_by_server {
        let files = files.map_err(|error| {
            let problem = format!("Server {server} could not be queried: {error}.");
            import_error_with_code("import-unreached", cluster_name, &problem)
        })?;

        if !files.unreadable_paths.is_empty() {
            let problem = format!(
                "Server {server}: the user that the member runs as can't read {}. Give that user or one of its groups read access, and import again.",
                files.unreadable_paths.join(", ")
            );
            return Err(import_error_with_code("adoption-member-unfit", cluster_name, &problem));
        }

        for (purpose, pem, cas) in
            [("peers", files.peer_ca, &mut peer_cas), ("clients", files.client_ca, &mut client_cas)]
        {
            let ca = pem.as_deref().and_then(single_ca_fingerprint_and_pem);
            let (fingerprint, pem) = ca.ok_or_else(|| unsupported_ca_file_error(cluster_name, &server, purpose))?;
            cas.entry(fingerprint).or_insert(pem);
        }
        if let Some(certificate) = &files.certificate {
            certificates.serving_cert_pems_by_server.insert(server, certificate.clone());
        }
        if certificates.borrowed_cert_and_key.is_none() {
            certificates.borrowed_cert_and_key = files.certificate.zip(files.key);
        }
    }

    let peer = shared_ca_value(cluster_name, CLUSTER_CAS.peer(), &peer_cas)?;
    let client = shared_ca_value(cluster_name, CLUSTER_CAS.client(), &client_cas)?;
    certificates.cas_attribute = object!(CLUSTER_CAS { peer, client });
    Ok(certificates)
}

/// The contents of a member's certificate files, in PEM.
struct MemberFiles {
    peer_ca: Option<String>,
    client_ca: Option<String>,
    certificate: Option<String>,
    key: Option<Secret>,
    /// The files that the member's user can't read.
    unreadable_paths: Vec<String>,
}

async fn read_files(host: Host, server: &ObservedForeignServer) -> Result<MemberFiles, RunError> {
    let files = &server.adoptable_member.certificate_files;
    let script = Script::new("reading the CA certificates")
        .set("peer", &files.peer_ca_file)
        .set("client", &files.client_ca_file)
        .set("certificate", &files.cert_file)
        .set("key", &files.key_file)
        .set("main", server.service.process_id.as_deref().unwrap_or("0"))
        .include(REPORT_FILE_AS_PROCESS_USER_FUNCTION)
        .line("tell_process_file peer \"$peer\"; tell_process_file client \"$client\"")
        .line("tell_process_file certificate \"$certificate\"; tell_process_file key \"$key\"");
    let output = host.run_checked(&script).await?;
    let text = |key: &str| output.multiline_value(key).map(str::to_owned);
    Ok(MemberFiles {
        peer_ca: text("peer"),
        client_ca: text("client"),
        certificate: text("certificate"),
        key: text("key").map(Secret::new),
        unreadable_paths: output.values("unreadable").map(str::to_owned).collect(),
    })
}

fn unsupported_ca_file_error(cluster_name: &str, server: &str, purpose: &str) -> Diagnostics {
    let problem = format!(
        "Server {server}: the member's trusted-ca-file for {purpose} has to contain exactly one CA certificate. The file is missing, has \
         several certificates, or has a certificate that is not a CA's. Correct that file first, and import again."
    );
    import_error_with_code("adoption-unsupported-authority", cluster_name, &problem)
}

/// The attribute for the CA of this kind. Fails unless all members trust the same one.
fn shared_ca_value(
    cluster_name: &str,
    kind: Field<CaModel>,
    pems_by_fingerprint: &BTreeMap<String, String>,
) -> Result<Value, Diagnostics> {
    let [certificate] = pems_by_fingerprint.values().collect::<Vec<_>>()[..] else {
        let problem = format!(
            "The members trust different {kind} CAs. All members have to trust the same CA. This step changed nothing. Compare the \
            members' CA files (`peer-trusted-ca-file` for peers, `trusted-ca-file` for clients) with `openssl x509 -noout -fingerprint -in FILE`. \
            With the tool that manages the cluster now, give all members the same CA and certificates from that CA. Then import again."
        );
        return Err(import_error_with_code("adoption-unsupported-authority", cluster_name, &problem));
    };
    Ok(object!(CA { certificate: certificate.as_str(), trusted: certificate.as_str(), private_key: Value::Null }))
}

/// Returns the fingerprint and the text of the CA certificate in a PEM file. `None` unless the file has exactly one
/// certificate, and that is a CA.
fn single_ca_fingerprint_and_pem(text: &str) -> Option<(String, String)> {
    let info = parse(text).ok()?;
    let is_single = count_certificates(text) == 1;
    (is_single && info.is_ca).then(|| (info.fingerprint, text.to_owned()))
}

impl ForeignCertificates {
    /// Returns the names and addresses in the member's old certificate for clients that the provider's new certificate
    /// will lack.
    pub(super) fn server_cert_names_to_be_dropped(
        &self,
        server: &str,
        servers: &BTreeMap<String, ServerModel>,
        domain: &str,
    ) -> Vec<String> {
        let Some(info) = self.serving_cert_pems_by_server.get(server).and_then(|text| parse(text).ok()) else {
            return Vec::new();
        };

        let mut kept_names =
            vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned(), format!("{server}.{domain}")];
        // Installers put all addresses into one certificate. A client that dials another server's address gets that
        // server's certificate.
        kept_names.extend(servers.values().map(|model| model.private_address.clone()));
        kept_names.extend(servers.values().filter_map(|model| model.public_address.clone()));
        let addresses = info.ip_addresses.iter().map(ToString::to_string);
        let mut names: Vec<String> = info.dns_names.iter().cloned().chain(addresses).collect();
        names.retain(|name| !kept_names.contains(name));
        names
    }
}
