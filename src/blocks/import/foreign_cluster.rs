//! Observes a cluster that this provider did not create, and checks whether it can be adopted. Changes nothing.

mod certificates;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;

use super::import_id::ImportTarget;
use super::{
    ImportedCluster, ImportedMember, decode_servers, import_error, import_error_with_code, with_pinned_host_keys,
};
use crate::config::declare::object;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::{CLUSTER, TLS};
use crate::config::ssh_settings::PresentedHostKeys;
use crate::core::topology::{ClusterName, Domain};
use crate::etcd::adoptable_member::AdoptableMember;
use crate::etcd::api::{ClientTlsCredentials, Member, MemberApi, Status};
use crate::etcd::certificates::PrivateKeyPem;
use crate::etcd::version::Version;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::pre_adoption_service::{self, ObservedPreAdoptionService};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::Secret;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

/// How long a server or a member may take to respond.
const FOREIGN_MEMBER_TIMEOUT: Duration = Duration::from_secs(20);

/// The observed state of the foreign member on one server.
struct ObservedForeignServer {
    ssh_host_keys: PresentedHostKeys,
    service: ObservedPreAdoptionService,
    adoptable_member: AdoptableMember,
    version: Version,
}

/// A member's status, and the client that got it.
struct MemberStatusWithApi {
    api: MemberApi,
    status: Status,
}

/// Reads a cluster that this provider did not create from its servers and members, and checks that it can be adopted.
///
/// # Errors
///
/// If a member can't be queried or can't be adopted.
pub(super) async fn read_foreign_cluster(
    connections: &Connections,
    target: &ImportTarget,
    service: &str,
) -> Result<ImportedCluster, Diagnostics> {
    let name = target.cluster_name.as_str();
    let cluster_error = |problem: String| import_error_with_code("adoption-cluster-unfit", name, &problem);
    if service == format!("etcd-{name}.service") {
        return Err(cluster_error(format!(
            "The provider's own service for this cluster would also be called {service}. Give the cluster a different name in Terraform, both in the \
             import and in the etcd_cluster. The running etcd needs no change."
        )));
    }

    let models = decode_servers(name, &target.servers)?;
    let observations = observe_servers(connections, name, &models, service).await?;
    let uses_tls = observations.values().any(|observation| observation.adoptable_member.uses_tls);
    if observations.values().any(|observation| observation.adoptable_member.uses_tls != uses_tls) {
        return Err(cluster_error(
            "Some members use TLS, and others don't. First configure all members the same way, with the tool that manages the cluster now. Then import \
             again.".to_owned(),
        ));
    }

    let mut cluster = cluster_attributes(target, service, &observations);
    let mut foreign_certificates = certificates::ForeignCertificates::default();
    if uses_tls {
        foreign_certificates = certificates::read_certificates(connections, name, &models, &observations).await?;
        cluster.set(CLUSTER.certificate_authorities(), foreign_certificates.cas_attribute.clone());
    }

    let auth_error = || auth_enabled_error(name, &observations);
    let responses =
        query_members(connections, name, &cluster, foreign_certificates.borrowed_cert_and_key.take(), auth_error)
            .await?;
    let members = quorum_confirmed_member_list(name, &responses, auth_error).await?;

    let statuses = responses.iter().map(|(server, response)| (server.clone(), response.status.clone()));
    let problems = adoption_problems(&statuses.collect(), &members);
    if !problems.is_empty() {
        return Err(cluster_error(problems.join(" ")));
    }

    let cluster_id = responses.values().next().map_or(0, |response| response.status.cluster_id);
    let token = format!("adopted-{cluster_id:x}");
    for (server, observation) in &observations {
        if let Some(other_token) =
            observation.service.cluster_token.as_ref().filter(|other_token| other_token.as_str() != token)
        {
            return Err(cluster_error(format!(
                "Server {server} belongs to a cluster of the same name with the token {other_token:?}. Give this cluster a different name."
            )));
        }
    }
    cluster.set(CLUSTER.token(), token);

    let domain = cluster.known(CLUSTER.domain()).unwrap_or_default();
    let mut imported_members = BTreeMap::new();
    for (server, observation) in observations {
        let status = responses.get(&server).map(|response| &response.status);
        let mut member = to_imported_member(name, &server, observation, status, &members).map_err(cluster_error)?;
        member.server_cert_names_to_be_dropped =
            foreign_certificates.server_cert_names_to_be_dropped(&server, &models, domain);
        imported_members.insert(server, member);
    }
    Ok(ImportedCluster::new(cluster, imported_members))
}

/// The refusal for a cluster that has authentication enabled, and does not accept the provider as root.
fn auth_enabled_error(cluster_name: &str, servers: &BTreeMap<String, ObservedForeignServer>) -> Diagnostics {
    let mut members = servers.values().map(|server| &server.adoptable_member);
    let ignores_common_names = members.any(|member| member.uses_tls && !member.client_cert_auth);
    let problem = if ignores_common_names { PASSWORD_AUTH_REFUSAL_MESSAGE } else { AUTH_ENABLED_REFUSAL_MESSAGE };
    import_error_with_code("adoption-access-control", cluster_name, problem)
}

async fn observe_servers(
    connections: &Connections,
    cluster_name: &str,
    models: &BTreeMap<String, ServerModel>,
    service: &str,
) -> Result<BTreeMap<String, ObservedForeignServer>, Diagnostics> {
    let results = run_on_each_server(connections, models, FOREIGN_MEMBER_TIMEOUT, |_, host| async move {
        let observation =
            pre_adoption_service::observe_pre_adoption_service(&host, cluster_name, service, None).await?;
        Ok((PresentedHostKeys::from_host_with_machine_revision(&host).await?, observation))
    })
    .await;
    let mut observations = BTreeMap::new();
    let mut diagnostics = Diagnostics::new();
    for (server, outcome) in results {
        let refuse = |reason: &str| import_error(cluster_name, &format!("Server {server}: {reason}."));
        match outcome {
            Err(error) => {
                let errors = refuse(&format!("it could not be queried: {error}"));
                diagnostics.append(errors.with_default_code("import-unreached"));
            }
            Ok((ssh_host_keys, observed_service)) => {
                match observed_service.member_and_version_if_adoptable(service, &models[&server]) {
                    Err(refusal) => {
                        let code = refusal.first_blocker_code.unwrap_or("adoption-member-unfit");
                        diagnostics.append(refuse(&refusal.reasons).with_default_code(code));
                    }
                    Ok((adoptable_member, version)) => {
                        let foreign_server = ObservedForeignServer {
                            ssh_host_keys,
                            service: observed_service,
                            adoptable_member,
                            version,
                        };
                        observations.insert(server, foreign_server);
                    }
                }
            }
        }
    }
    if diagnostics.has_errors() {
        return Err(diagnostics);
    }
    Ok(observations)
}

/// Returns the cluster's attributes as far as they follow from its servers, without the token and the CAs.
fn cluster_attributes(
    target: &ImportTarget,
    service: &str,
    observations: &BTreeMap<String, ObservedForeignServer>,
) -> Value {
    let host_keys = observations.iter().map(|(name, server)| (name, &server.ssh_host_keys));
    let servers = with_pinned_host_keys(&target.servers, host_keys);
    let domain = ClusterName::parse(&target.cluster_name).map(|name| Domain::default_for_cluster(&name).to_string());
    let first_member = observations.values().next().map(|observation| &observation.adoptable_member);
    let tls = if first_member.is_some_and(|foreign_member| foreign_member.uses_tls) {
        Value::Null
    } else {
        object!(TLS { enabled: false })
    };
    object!(CLUSTER {
        name: target.cluster_name.as_str(),
        servers,
        tls,
        domain: domain.ok(),
        heartbeat_interval: first_member.map(|foreign_member| i64::from(foreign_member.heartbeat_interval_ms)),
        election_timeout: first_member.map(|foreign_member| i64::from(foreign_member.election_timeout_ms)),
        founders: Vec::new(),
        certificate_authorities: Value::Null,
        adopted_from: service
    })
}

/// Queries the status of every member.
async fn query_members(
    connections: &Connections,
    cluster_name: &str,
    cluster: &Value,
    borrowed_cert_and_key: Option<(String, Secret)>,
    auth_error: impl Fn() -> Diagnostics,
) -> Result<BTreeMap<String, MemberStatusWithApi>, Diagnostics> {
    let mut diagnostics = Diagnostics::new();
    let topology = model::topology(cluster, &Path::root(), &mut diagnostics);
    let model: ClusterModel = from_value(cluster).map_err(|error| import_error(cluster_name, &error.to_string()))?;
    let Some(topology) = topology else {
        diagnostics.append(import_error(cluster_name, "These servers can't form a cluster."));
        return Err(diagnostics);
    };

    let tls = client_credentials(connections, &model, borrowed_cert_and_key)?;
    let etcd_client = EtcdClient::new(connections, &model, &topology, tls);
    let queries = model.servers.keys().map(|server| etcd_client.query_status(server, FOREIGN_MEMBER_TIMEOUT));

    let mut responses = BTreeMap::new();
    for (server, outcome) in model.servers.keys().zip(join_all(queries).await) {
        match outcome {
            Ok((api, status)) => {
                responses.insert(server.clone(), MemberStatusWithApi { api, status });
            }
            Err(EtcdClientError::EtcdApiFailed(error)) if error.is_auth_failure() => return Err(auth_error()),
            Err(error) => {
                let problem = format!(
                    "The member on server {server} does not answer: {error}. All members have to be healthy. Repair that member, and import \
                        again."
                );
                diagnostics.append(import_error_with_code("adoption-member-unresponsive", cluster_name, &problem));
            }
        }
    }
    if diagnostics.has_errors() {
        return Err(diagnostics);
    }
    Ok(responses)
}

/// The provider's client certificate: issued by the CA if its key is known, and else borrowed from a member.
fn client_credentials(
    connections: &Connections,
    model: &ClusterModel,
    borrowed_cert_and_key: Option<(String, Secret)>,
) -> Result<Option<ClientTlsCredentials>, Diagnostics> {
    let name = &model.name;
    let keys =
        CaKeys { client: connections.ca_keys(name).client_private_key.map(PrivateKeyPem::new), ..CaKeys::default() };
    let tls = match (&model.certificate_authorities, &keys.client) {
        (None, _) => None,
        (Some(cas), Some(_)) => {
            let credentials = keys.issue_provider_client_certificate(cas);
            Some(credentials.map_err(|error| import_error(name, &error.to_string()))?)
        }
        (Some(cas), None) => borrowed_cert_and_key.map(|(cert_pem, key_pem)| ClientTlsCredentials {
            ca_pem: cas.client.trusted_certificates_pem().to_owned(),
            cert_pem,
            key_pem,
        }),
    };
    Ok(tls)
}

/// The member list, confirmed by a quorum.
async fn quorum_confirmed_member_list(
    cluster_name: &str,
    responses: &BTreeMap<String, MemberStatusWithApi>,
    auth_error: impl Fn() -> Diagnostics,
) -> Result<Vec<Member>, Diagnostics> {
    let unsuitable_error = |problem: &str| import_error_with_code("adoption-cluster-unfit", cluster_name, problem);
    let Some(response) = responses.values().find(|response| !response.status.is_learner) else {
        return Err(unsuitable_error(
            "The cluster has no voting member among these servers. List the servers of all members in `servers` of the import.",
        ));
    };
    let members = match response.api.confirm_quorum(FOREIGN_MEMBER_TIMEOUT).await {
        Ok(()) => response.api.members(FOREIGN_MEMBER_TIMEOUT).await,
        Err(error) => Err(error),
    };
    members.map_err(|error| {
        if error.is_auth_failure() {
            auth_error()
        } else {
            unsuitable_error(&format!("The cluster has no quorum, or does not return its member list: {error}. Repair the cluster, and import again."))
        }
    })
}

const AUTH_ENABLED_REFUSAL_MESSAGE: &str = "The cluster has authentication (RBAC) enabled (etcdctl auth enable), and the provider has no certificate for the user \
    root. Set the private key of the cluster's client CA in the provider (certificate_authorities), so that the provider can issue that certificate.";

/// The refusal for a cluster whose clients authenticate by password. The order of its steps matters: with
/// `client-cert-auth`, the gateway refuses every certificate that has a common name.
const PASSWORD_AUTH_REFUSAL_MESSAGE: &str = "The cluster has authentication (RBAC) enabled, and its members run without client-cert-auth, so only passwords log in. The \
    provider logs in as root with a certificate, which needs that option. This step changed nothing. Take these steps in this order:\n\n\
    1. Give each client of etcd's HTTP gateway, such as Patroni, a certificate without a common name. It keeps its password. With client-cert-auth, \
    the gateway refuses a certificate that has a common name.\n\
    2. Check who else has a certificate of this CA. With client-cert-auth, a certificate logs in as the user of its common name, without a password.\n\
    3. Turn client-cert-auth on for clients, and restart the members one at a time.\n\
    4. Set the private key of the client CA in the provider (certificate_authorities), and import again.";

/// Returns a message for each problem that prevents adopting the members one at a time.
fn adoption_problems(statuses: &BTreeMap<String, Status>, members: &[Member]) -> Vec<String> {
    let mut problems = Vec::new();
    let cluster_ids: BTreeSet<u64> = statuses.values().map(|status| status.cluster_id).collect();
    if cluster_ids.len() > 1 {
        let list = statuses.iter().map(|(server, status)| format!("{server} is in {:x}", status.cluster_id));
        problems.push(format!(
            "These servers are members of different clusters: {}. List only the servers of one cluster in `servers` of the import.",
            list.collect::<Vec<_>>().join(", ")
        ));
        return problems;
    }

    for (server, status) in statuses {
        if !status.has_leader() {
            problems.push(format!(
                "The member on server {server} has no leader. Bring back its connection to a quorum first."
            ));
        }
        if status.is_learner {
            problems.push(format!(
                "The member on server {server} is a learner. Promote it first, with `etcdctl member promote`."
            ));
        }
        if !status.errors.is_empty() {
            problems.push(format!(
                "The member on server {server} reports: {}. Correct that first.",
                status.errors.join(", ")
            ));
        }
    }

    let member_ids: BTreeSet<u64> = statuses.values().map(|status| status.member_id).collect();
    if member_ids.len() < statuses.len() {
        problems
            .push("Two of these servers are the same member. Check that each server has its own address.".to_owned());
    }
    for member in members.iter().filter(|member| !member_ids.contains(&member.id)) {
        problems.push(format!(
            "The cluster has a member {:x} ({}, {}) that runs on none of these servers. Add its server to `servers`, or remove the member with etcdctl.",
            member.id,
            if member.name.is_empty() { "never started" } else { &member.name },
            member.peer_urls.join(",")
        ));
    }
    problems
}

fn to_imported_member(
    cluster: &str,
    server: &str,
    observation: ObservedForeignServer,
    status: Option<&Status>,
    members: &[Member],
) -> Result<ImportedMember, String> {
    let name = ClusterName::parse(cluster).map_err(|error| error.to_string())?;
    let data_dir = observation.service.data_dir.data_dir_for_import(&name);
    let data_dir = data_dir.map_err(|reason| format!("Server {server}: {reason}."))?;
    let list_entry = members.iter().find(|member| Some(member.id) == status.map(|status| status.member_id));
    Ok(ImportedMember {
        ssh_host_keys: observation.ssh_host_keys,
        executable_path: observation.service.executable_path,
        version: Some(observation.version.to_string()),
        data_dir_if_adopted: Some(data_dir),
        extra_options_if_adopted: observation.adoptable_member.config_attribute_options,
        options_not_needed_in_config: observation.adoptable_member.options_not_needed_in_config,
        member_id: status.map(|status| format!("{:x}", status.member_id)),
        cluster_id: status.map(|status| format!("{:x}", status.cluster_id)),
        comma_separated_peer_urls: list_entry.map(|member| member.peer_urls.join(",")),
        comma_separated_client_urls: list_entry.map(|member| member.client_urls.join(",")),
        ..ImportedMember::default()
    })
}

#[cfg(test)]
mod tests;
