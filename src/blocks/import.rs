//! Import: reads an existing cluster back from the servers that the user names.
//!
//! The user has to supply addresses and networks, since no server knows how others reach it. Everything else is on the
//! servers: the token, the domain, the options, the initial members, and the CA certificates. The CAs' private keys are
//! not.

mod foreign_cluster;
pub(crate) mod import_id;
pub(crate) mod k3s;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use crate::config::declare::object;
use crate::config::model::cluster::parse_rfc3339;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS, TLS};
use crate::config::schema::member::SCHEDULED;
use crate::config::ssh_settings::PresentedHostKeys;
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::topology::{AdvertisedClientUrlKind, raft_timing};
use crate::etcd::layout::choose_default_data_dir;
use crate::etcd::replaced_cluster::TokenDigest;
use crate::etcd::snapshot::series::Series;
use crate::etcd::urls;
use crate::etcd::{binary_version, certificates, yaml};
use crate::fleet::members::removal_outcome::object_id_for_import;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::{Host, RunError, Script, ShellFragment};
use crate::plugin::block::ImportResponse;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

/// How long to wait for the connection to a server during an import.
const IMPORT_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const READ_INSTALLED_MEMBER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("import/read_back.sh"), &[binary_version::BINARY_VERSION_FUNCTIONS]);

/// A cluster as read from its servers.
pub(crate) struct ImportedCluster {
    /// The attributes that `etcd_cluster` has and `etcd_member.cluster` takes from it.
    pub cluster_attributes: Value,
    pub members: BTreeMap<String, ImportedMember>,
    /// Whether the members advertise client URLs of a kind that `advertise_to_clients` can't express.
    pub has_unsupported_client_urls: bool,
}

impl ImportedCluster {
    /// Builds the imported cluster, and infers `advertise_to_clients` from the members' client URLs.
    fn new(mut cluster_attributes: Value, members: BTreeMap<String, ImportedMember>) -> Self {
        let urls = members
            .iter()
            .filter_map(|(server, member)| Some((server.as_str(), member.comma_separated_client_urls.as_deref()?)));
        let topology =
            crate::config::model::cluster::topology(&cluster_attributes, &Path::root(), &mut Diagnostics::new());
        let inferred_kind =
            topology.and_then(|topology| AdvertisedClientUrlKind::infer_from_urls(&topology, &urls.collect()));
        let kind = inferred_kind.unwrap_or(AdvertisedClientUrlKind::PrivateAddresses);
        // A cluster of the provider's own has no value for the default.
        let is_default =
            kind == AdvertisedClientUrlKind::Names && cluster_attributes.get(CLUSTER.adopted_from()).is_null();
        cluster_attributes.set(CLUSTER.advertise_to_clients(), (!is_default).then(|| kind.as_str()));
        let data_dir = |member: &ImportedMember| {
            let configured =
                || Some(parse_options(member.config_file_contents.as_ref()?).get("data-dir")?.as_str()?.to_owned());
            member.data_dir_if_adopted.clone().or_else(configured)
        };
        let data_dirs = Vec::from_iter(members.values().filter_map(data_dir));
        let name = cluster_attributes.known(CLUSTER.name()).unwrap_or_default();
        let default_data_dir = choose_default_data_dir(name, data_dirs.iter().map(String::as_str));
        cluster_attributes.set(CLUSTER.default_data_dir(), default_data_dir);
        Self { cluster_attributes, members, has_unsupported_client_urls: inferred_kind.is_none() }
    }
}

/// A member as read from its server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ImportedMember {
    /// The host keys of the member's server and of its bastion, as `etcd_server` pins them.
    ssh_host_keys: PresentedHostKeys,
    cluster_token: Option<ClusterTokenBuf>,
    /// The Terraform object that owns the member.
    pub owning_terraform_object: Option<TerraformObjectId>,
    pub config_file_contents: Option<String>,
    bootstrap_config_file_contents: Option<String>,
    empty_bootstrap_time: Option<String>,
    snapshot_series: Option<Series>,
    replaced_tokens: Vec<TokenDigest>,
    preferred_leader_networks: Option<BTreeSet<String>>,
    ca_pems: BTreeMap<&'static str, String>,
    /// The executable that the service starts.
    pub executable_path: Option<String>,
    /// The version that the member's executable reports.
    pub version: Option<String>,
    /// The desired data directory of a member that this provider did not create. Only such a member has this field and
    /// `extra_options_if_adopted`, which no configuration file of the provider's tells.
    pub data_dir_if_adopted: Option<String>,
    pub extra_options_if_adopted: BTreeMap<String, String>,
    /// The member's etcd ID, in hexadecimal.
    pub member_id: Option<String>,
    /// The etcd ID of the member's cluster, in hexadecimal.
    pub cluster_id: Option<String>,
    /// The member's peer URLs in the member list, separated by commas.
    pub comma_separated_peer_urls: Option<String>,
    /// The client URLs that the member advertises, separated by commas.
    pub comma_separated_client_urls: Option<String>,
    /// The names in the member's old certificate for clients that the new one will lack.
    pub server_cert_names_to_be_dropped: Vec<String>,
    /// The member's etcd options that have no effect, and are not imported.
    pub options_not_needed_in_config: Vec<String>,
    pre_adoption_service: Option<String>,
    pub snapshots_attribute: Value,
}

/// Reads the cluster to import from its servers, whether this provider created it or it is to be adopted.
///
/// # Errors
///
/// If it can't be imported.
pub(crate) async fn read_cluster(
    connections: &Connections,
    target: &import_id::ImportTarget,
) -> Result<ImportedCluster, Diagnostics> {
    match &target.pre_adoption_service {
        Some(service) => foreign_cluster::read_foreign_cluster(connections, target, service).await,
        None => read_provider_made_cluster(connections, &target.cluster_name, &target.servers).await,
    }
}

/// Runs `query` on each of the import's servers, and returns the results by server name.
///
/// # Errors
///
/// If a server does not respond.
pub(crate) async fn query_all_servers<T, F>(
    connections: &Connections,
    cluster_name: &str,
    servers: &Value,
    query: impl Fn(Host) -> F,
) -> Result<BTreeMap<String, T>, Diagnostics>
where
    F: Future<Output = Result<T, RunError>>,
{
    let models = decode_servers(cluster_name, servers)?;
    let results = run_on_each_server(connections, &models, IMPORT_CONNECT_TIMEOUT, |_, host| query(host)).await;
    let mut answers = BTreeMap::new();
    let mut diagnostics = Diagnostics::new();
    for (server, outcome) in results {
        match outcome {
            Ok(answer) => {
                answers.insert(server, answer);
            }
            Err(error) => {
                let problem = format!("Server {server} could not be queried: {error}");
                diagnostics.append(import_error_with_code("import-unreached", cluster_name, &problem));
            }
        }
    }
    if diagnostics.has_errors() {
        return Err(diagnostics);
    }
    Ok(answers)
}

fn decode_servers(cluster_name: &str, servers: &Value) -> Result<BTreeMap<String, ServerModel>, Diagnostics> {
    let mut models = BTreeMap::new();
    for (key, server) in servers.as_map().into_iter().flatten() {
        let model: ServerModel = from_value(server).map_err(|error| import_error(cluster_name, &error.to_string()))?;
        models.insert(key.clone(), model);
    }
    Ok(models)
}

/// Returns `servers` with the host keys that they presented, as `etcd_server` pins them.
pub(crate) fn with_pinned_host_keys<'k>(
    servers: &Value,
    keys: impl Iterator<Item = (&'k String, &'k PresentedHostKeys)>,
) -> Value {
    let mut pinned_servers = servers.clone();
    for (server, keys) in keys {
        let mut entry = servers.entry(server).clone();
        keys.pin_in_state(&mut entry);
        pinned_servers.set_entry(server, entry);
    }
    pinned_servers
}

/// Builds the import response for a member or a k3s server. Its private state records the Terraform object that owns
/// it.
pub(crate) fn member_import_response(
    result: Result<(Value, Option<TerraformObjectId>), Diagnostics>,
) -> ImportResponse {
    match result {
        Ok((state, owner)) => {
            let private = PrivateState::with_only_object_id(owner).with_flag(PrivateFlag::UnchangedSinceImport);
            ImportResponse { state, private: private.encode(), diagnostics: Diagnostics::new() }
        }
        Err(errors) => Err(errors).into(),
    }
}

/// A member's attribute `snapshots`, from the files on its server.
fn snapshots_attribute(schedule: Option<&str>, keep: Option<&str>, directory: Option<&str>) -> Value {
    let (Some(schedule), Some(keep), Some(directory)) =
        (schedule, keep.and_then(|keep| keep.parse::<i64>().ok()), directory)
    else {
        return Value::Null;
    };
    object!(SCHEDULED {
        schedule,
        keep,
        directory,
        // No server has the bucket's key in a form that a state could hold.
        s3: Value::Null
    })
}

/// Reads a cluster that this provider created from all of its servers.
async fn read_provider_made_cluster(
    connections: &Connections,
    name: &str,
    servers: &Value,
) -> Result<ImportedCluster, Diagnostics> {
    let members = query_all_servers(connections, name, servers, |host| async move {
        let script = Script::new("reading back what the server knows of the cluster")
            .set("cluster", name)
            .include(READ_INSTALLED_MEMBER_SCRIPT);
        let output = host.run_checked(&script).await?;
        let text = |key: &str| output.value(key).filter(|text| !text.is_empty()).map(str::to_owned);
        let file_contents = |key: &str| output.multiline_value(key).map(str::to_owned);
        let ca = |kind: &'static str| Some((kind, file_contents(kind)?));
        let peer_certificate = file_contents("peer").and_then(|pem| certificates::parse(&pem).ok());
        let peer_names = peer_certificate.iter().flat_map(|certificate| &certificate.dns_names);
        let replaced_tokens = peer_names.filter_map(|name| TokenDigest::from_dns_name(name)).collect();
        Ok(ImportedMember {
            replaced_tokens,
            ssh_host_keys: PresentedHostKeys::from_host_with_machine_revision(&host).await?,
            cluster_token: text("token").map(Into::into),
            owning_terraform_object: output.value("object").and_then(object_id_for_import),
            config_file_contents: file_contents("config"),
            comma_separated_client_urls: file_contents("config")
                .and_then(|text| Some(parse_options(&text).get("advertise-client-urls")?.as_str()?.to_owned())),
            bootstrap_config_file_contents: file_contents("founding"),
            empty_bootstrap_time: text("founded-empty").filter(|time| parse_rfc3339(time).is_some()),
            snapshot_series: output.value("series").and_then(Series::parse),
            ca_pems: ["peer-ca", "client-ca"].into_iter().filter_map(ca).collect(),
            preferred_leader_networks: text("leader-networks").and_then(|json| serde_json::from_str(&json).ok()),
            executable_path: text("binary"),
            version: text("version"),
            pre_adoption_service: text("adopted-from").filter(|name| import_id::is_valid_service_name(name)),
            snapshots_attribute: snapshots_attribute(
                output.value("snapshots.schedule"),
                output.value("snapshots.keep"),
                output.value("snapshots.directory"),
            ),
            ..ImportedMember::default()
        })
    })
    .await?;
    let cluster = merge_into_cluster_attributes(name, servers, &members)
        .map_err(|problem| import_error_with_code("import-cluster-unusable", name, &problem))?;
    Ok(ImportedCluster::new(cluster, members))
}

/// Builds the error that `subject` can't be imported, with `problem` as its detail.
pub(crate) fn import_error(subject: &str, problem: &str) -> Diagnostics {
    Diagnostic::error(format!("{subject} can't be imported"), problem).into()
}

/// Builds an import error with a code, for a problem with the servers rather than with the user's import ID.
pub(crate) fn import_error_with_code(code: &'static str, subject: &str, problem: &str) -> Diagnostics {
    import_error(subject, problem).with_default_code(code)
}

/// Combines what the servers reported into the cluster's attributes. The error says why they are not one cluster.
fn merge_into_cluster_attributes(
    name: &str,
    servers: &Value,
    members: &BTreeMap<String, ImportedMember>,
) -> Result<Value, String> {
    let token = shared_token(name, members)?;
    let first_config = members
        .iter()
        .find_map(|(server, member)| Some((server, parse_options(member.config_file_contents.as_ref()?))));
    let Some((server, options)) = first_config else {
        return Err(format!(
            "None of the servers {} has a member of the cluster {name:?}. The servers have the cluster's token, but no member's configuration. Check \
             that `servers` of the import lists the servers that run the members.",
            server_list(members)
        ));
    };

    let (scheme, domain) = peer_scheme_and_domain(server, &options)?;
    let cas = cas_attribute(members)?;
    let (tls, cas) =
        if scheme == "https" { (Value::Null, cas) } else { (object!(TLS { enabled: false }), Value::Null) };

    let number = |key: &str, default: u32| {
        let number = options.get(key).and_then(serde_json::Value::as_i64);
        Value::from(number.unwrap_or_else(|| i64::from(default)))
    };
    let adopted_from = members.values().find_map(|member| member.pre_adoption_service.clone());
    // An adopted cluster has no initial members.
    let founders = match adopted_from {
        Some(_) => Vec::new(),
        None => initial_members(members).into_iter().map(Value::from).collect(),
    };
    let servers =
        with_pinned_host_keys(servers, members.iter().map(|(server, member)| (server, &member.ssh_host_keys)));
    let leader_networks = members.values().find_map(|member| member.preferred_leader_networks.clone());
    let replaced_tokens = BTreeSet::from_iter(members.values().flat_map(|member| &member.replaced_tokens));
    let replaced_tokens = Vec::from_iter(replaced_tokens.into_iter().map(|digest| Value::from(digest.as_str())));
    Ok(object!(CLUSTER {
        replaced_tokens: (!replaced_tokens.is_empty()).then_some(Value::List(replaced_tokens)),
        leader_networks: leader_networks.map(|names| Value::List(names.into_iter().map(Value::from).collect())),
        name,
        servers,
        tls,
        token,
        domain,
        heartbeat_interval: number("heartbeat-interval", raft_timing::ETCD_DEFAULT_TIMING.heartbeat_interval_ms),
        election_timeout: number("election-timeout", raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms),
        founders,
        founded_empty_at: members.values().filter_map(|member| member.empty_bootstrap_time.clone()).max(),
        snapshot_series: members.values().find_map(|member| Some(member.snapshot_series?.to_string())),
        certificate_authorities: cas,
        adopted_from
    }))
}

/// The one cluster token that the servers have. The error is the explanation for the user.
fn shared_token(name: &str, members: &BTreeMap<String, ImportedMember>) -> Result<String, String> {
    let tokens: BTreeSet<&ClusterTokenBuf> =
        members.values().filter_map(|member| member.cluster_token.as_ref()).collect();
    match tokens.into_iter().collect::<Vec<_>>()[..] {
        [token] => Ok(token.to_string()),
        [] => Err(format!(
            "None of the servers {} has /etc/etcd/{name}/token, so this provider created no cluster {name:?} there. To create a new cluster, run \
             `terraform apply` without an import. To import a cluster that was created by other means, set adopted_from to the service that runs \
             its members.",
            server_list(members)
        )),
        _ => {
            let descriptions = members
                .iter()
                .filter_map(|(server, member)| Some(format!("{server} has {}", member.cluster_token.as_ref()?)));
            Err(format!(
                "The servers belong to different clusters of this name: {}. List only the servers that share one token in `servers` of the import.",
                descriptions.collect::<Vec<_>>().join(", ")
            ))
        }
    }
}

fn server_list<T>(servers: &BTreeMap<String, T>) -> String {
    servers.keys().cloned().collect::<Vec<_>>().join(", ")
}

/// Takes apart a member's peer URL, `<scheme>://<server>.<domain>:<port>`. The error is the explanation for the user.
fn peer_scheme_and_domain(server: &str, options: &yaml::Options) -> Result<(&'static str, String), String> {
    let text = |key: &str| options.get(key).and_then(serde_json::Value::as_str);
    let url = text("initial-advertise-peer-urls").unwrap_or_default();
    let host = urls::dns_name(url).unwrap_or_default();
    let Some(domain) = host.strip_prefix(&format!("{server}.")) else {
        return Err(format!(
            "The member on server {server} has the peer URL {url:?}, but this provider puts the member's name into each peer URL. Check that the key \
             of each server in `servers` is the server's name."
        ));
    };
    Ok((if urls::is_https(url) == Some(true) { "https" } else { "http" }, domain.to_owned()))
}

/// The attribute `certificate_authorities`, without keys. The error is the explanation for the user.
fn cas_attribute(members: &BTreeMap<String, ImportedMember>) -> Result<Value, String> {
    let ca = |kind: &'static str| {
        let certificate = members.values().find_map(|member| member.ca_pems.get(kind));
        let certificate = certificate.map(String::as_str);
        object!(CA { certificate, trusted: certificate, private_key: Value::Null })
    };

    let has_several_cas = |text: &String| certificates::count_certificates(text) > 1;
    if members.values().flat_map(|member| member.ca_pems.values()).any(has_several_cas) {
        return Err(
            "The members trust more than one CA, because a CA rotation was in progress when the state was lost. No file records which step the \
             rotation had reached, so the cluster can't be imported. Restore a backup of the state."
                .to_owned(),
        );
    }
    Ok(object!(CLUSTER_CAS { peer: ca("peer-ca"), client: ca("client-ca") }))
}

/// Returns the initial members according to the bootstrap configuration, or else all members.
fn initial_members(members: &BTreeMap<String, ImportedMember>) -> Vec<String> {
    let bootstrap_config = members
        .values()
        .find_map(|member| member.bootstrap_config_file_contents.as_ref())
        .map(|text| parse_options(text));
    let initial_cluster = bootstrap_config.as_ref().and_then(|options| options.get("initial-cluster")?.as_str());
    let mut names: Vec<String> = match initial_cluster {
        Some(text) => {
            text.split(',').filter_map(|entry| entry.split_once('=')).map(|(name, _url)| name.to_owned()).collect()
        }
        None => members.keys().cloned().collect(),
    };
    names.sort();
    names
}

fn parse_options(text: &str) -> yaml::Options {
    yaml::parse_options(text).unwrap_or_default()
}

#[cfg(test)]
mod tests;
