//! etcd's configuration file, by minor version.
//!
//! With a configuration file etcd ignores its flags and environment, and silently ignores keys that it doesn't know.
//! So everything that a member needs is in the file, and what users add is checked here first ([`user_option_checks`]).

pub mod dry_run;
pub mod harmful_values;
pub mod known_options_table;
pub mod needs_restart;
mod typed_values;
pub mod user_option_checks;
mod user_options_from_file;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::Value;

pub use user_option_checks::{OptionError, check_and_convert_option, reason_if_reserved_for_provider};
pub use user_options_from_file::{option_as_flag_value, user_options_in_config_file};

use super::version::{MinorVersion, Version};
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::host::ShellFragment;

/// The shell functions `config_read KEY FILE`, `config_value KEY FILE`, `read_data_dir ETC` and `locate_data CLUSTER`,
/// which read values and the data directory from a member's configuration file.
pub const READ_CONFIG_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("config/value.sh"), &[super::wal::HAS_WAL_FUNCTION]);

/// The option of etcd that limits the size of its database.
pub const QUOTA_OPTION: &str = "quota-backend-bytes";

/// The quota in bytes that a value of [`QUOTA_OPTION`] results in. etcd uses 2 GiB if it is unset or 0.
#[must_use]
pub fn effective_quota_bytes(option: Option<&str>) -> u64 {
    let bytes = option.and_then(|text| text.parse().ok());
    bytes.filter(|bytes| *bytes != 0).unwrap_or(2 << 30)
}

/// The paths on the server of the certificates, keys and trusted CA for peer connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerTlsFiles {
    /// The certificate that the member presents to peers that dial it.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// The certificate without names that the member presents to peers that it dials. Not read before 3.5, where the
    /// member presents `cert_file` in both directions.
    pub outgoing_cert_file: PathBuf,
    pub outgoing_key_file: PathBuf,
    pub trusted_ca_file: PathBuf,
}

/// The paths on the server of the certificate, key and trusted CA for client connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTlsFiles {
    /// The certificate that the member presents to clients.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    pub trusted_ca_file: PathBuf,
}

/// Everything that goes into one member's configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberConfig {
    pub name: String,
    pub data_dir: PathBuf,
    /// The URLs that the member listens on for peers; hosts must be IP addresses.
    pub listen_peer_urls: Vec<String>,
    /// The URLs that the member listens on for clients; hosts must be IP addresses or `localhost`.
    pub listen_client_urls: Vec<String>,
    /// The peer URLs that the member advertises to the cluster. They have its stable name, and so are the same text on
    /// every server.
    pub initial_advertise_peer_urls: Vec<String>,
    /// The client URLs that the member advertises.
    pub advertise_client_urls: Vec<String>,
    pub initial_cluster: String,
    /// Whether the member bootstraps a new cluster or belongs to an existing one.
    pub initial_cluster_state: InitialClusterState,
    pub initial_cluster_token: ClusterTokenBuf,
    /// The TLS files for peer connections; `None` for plain text.
    pub peer_tls: Option<PeerTlsFiles>,
    /// The TLS files for client connections; `None` for plain text.
    pub client_tls: Option<ClientTlsFiles>,
    /// The path of the certificate revocation list, if there is one.
    pub crl_file: Option<PathBuf>,
    /// Milliseconds between the leader's heartbeats.
    pub heartbeat_interval_ms: u32,
    /// Milliseconds without a heartbeat after which a follower starts an election.
    pub election_timeout_ms: u32,
    /// The user's additional options, by etcd's names, with their values as written.
    pub extra_options: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitialClusterState {
    /// The member bootstraps the cluster together with the other initial members.
    New,
    Existing,
}

impl InitialClusterState {
    fn as_str(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Existing => "existing",
        }
    }
}

/// A configuration that etcd wouldn't start with, or wouldn't obey.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// A listen URL has a host name, but etcd listens only on IP addresses.
    #[error("{option} has {url:?}: etcd can listen only on IP addresses")]
    ListenUrlHostIsNotAnIp {
        /// etcd's name of the option.
        option: &'static str,
        url: String,
    },
    /// The heartbeat interval and the election timeout violate etcd's limits.
    #[error(
        "election_timeout is {election_ms} ms and heartbeat_interval {heartbeat_ms} ms. The heartbeat must be at least 1 ms. The election timeout \
         must be at least five heartbeats, and at most 50000 ms"
    )]
    InvalidRaftTiming { heartbeat_ms: u32, election_ms: u32 },
    #[error(transparent)]
    InvalidOption(#[from] OptionError),
}

/// Checks the heartbeat interval and the election timeout against etcd's limits (`embed/config.go`, `Validate`).
///
/// # Errors
///
/// [`ConfigError::InvalidRaftTiming`].
pub fn check_raft_timing(heartbeat_ms: u32, election_ms: u32) -> Result<(), ConfigError> {
    const MIN_HEARTBEATS_PER_ELECTION: u64 = 5;
    const MAX_ELECTION_MS: u32 = 50_000;

    let is_valid = heartbeat_ms >= 1
        && u64::from(election_ms) >= MIN_HEARTBEATS_PER_ELECTION * u64::from(heartbeat_ms)
        && election_ms <= MAX_ELECTION_MS;
    if is_valid {
        return Ok(());
    }
    Err(ConfigError::InvalidRaftTiming { heartbeat_ms, election_ms })
}

/// Renders a member's configuration file for this etcd version. The same input always gives the same bytes.
///
/// # Errors
///
/// Every [`ConfigError`] that the configuration has.
pub fn render(config: &MemberConfig, version: &Version) -> Result<String, Vec<ConfigError>> {
    let user_options = validate(config, version)?;
    let minor = version.nearest_known_minor();
    let mut file = YamlWriter::default();
    put_member_options(&mut file, config);
    put_tls_sections(&mut file, config, minor);
    put_default_and_user_options(&mut file, config, user_options, minor);
    Ok(format!(
        "# Managed by Terraform (terraform-provider-etcd) for etcd {minor}. Changes made here are overwritten.\n{}",
        file.to_text()
    ))
}

/// Checks the configuration, and returns the user's options with their types.
fn validate<'a>(config: &'a MemberConfig, version: &Version) -> Result<BTreeMap<&'a str, Value>, Vec<ConfigError>> {
    let mut errors = Vec::new();
    for (option, urls) in
        [("listen-peer-urls", &config.listen_peer_urls), ("listen-client-urls", &config.listen_client_urls)]
    {
        errors.extend(urls.iter().filter(|url| !is_valid_listen_url(url)).map(|url| {
            let url = url.clone();
            ConfigError::ListenUrlHostIsNotAnIp { option, url }
        }));
    }
    errors.extend(check_raft_timing(config.heartbeat_interval_ms, config.election_timeout_ms).err());
    let mut user_options = BTreeMap::new();
    for (key, value) in &config.extra_options {
        match check_and_convert_option(key, value, version) {
            Ok(value) => {
                user_options.insert(key.as_str(), value);
            }
            Err(error) => errors.push(error.into()),
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(user_options)
}

fn put_member_options(file: &mut YamlWriter, config: &MemberConfig) {
    file.put("name", config.name.as_str().into());
    file.put("data-dir", path_to_value(&config.data_dir));
    file.put("listen-peer-urls", config.listen_peer_urls.join(",").into());
    file.put("listen-client-urls", config.listen_client_urls.join(",").into());
    file.put("initial-advertise-peer-urls", config.initial_advertise_peer_urls.join(",").into());
    file.put("advertise-client-urls", config.advertise_client_urls.join(",").into());
    file.put("initial-cluster", config.initial_cluster.as_str().into());
    file.put("initial-cluster-state", config.initial_cluster_state.as_str().into());
    file.put("initial-cluster-token", config.initial_cluster_token.as_str().into());
    file.put("heartbeat-interval", config.heartbeat_interval_ms.into());
    file.put("election-timeout", config.election_timeout_ms.into());
}

/// The options of a configuration file as JSON, or the file's text if it can't be parsed. Terraform prints a changed text
/// whole, but folds what stays the same in JSON. JSON is YAML, so whatever reads the file reads this too.
#[must_use]
pub fn options_as_json(file: &str) -> String {
    super::yaml::parse_options(file).map_or_else(|_| file.to_owned(), |options| Value::Object(options).to_string())
}

/// Whether a member with this configuration file checks a certificate revocation list.
#[must_use]
pub fn names_revocation_list(configuration: &str) -> bool {
    let options = super::yaml::parse_options(configuration).unwrap_or_default();
    options.get("ClientTLSInfo").is_some_and(|section| section.get("CRLFile").is_some())
}

fn put_tls_sections(file: &mut YamlWriter, config: &MemberConfig, minor: MinorVersion) {
    if let Some(tls) = &config.peer_tls {
        file.put_section("peer-transport-security", peer_security_section(tls, minor));
    }
    if let Some(tls) = &config.client_tls {
        file.put_section("client-transport-security", client_security_section(tls));
    }
    // There is no option for it in the file. But etcd reads into the structure that its flags are kept in too, and this
    // is that structure's name (seen with 3.4 to 3.7).
    if let Some(crl_file) = &config.crl_file {
        for side in ["ClientTLSInfo", "PeerTLSInfo"] {
            file.put_section(side, vec![("CRLFile", path_to_value(crl_file))]);
        }
    }
}

fn put_default_and_user_options(
    file: &mut YamlWriter,
    config: &MemberConfig,
    mut user_options: BTreeMap<&str, Value>,
    minor: MinorVersion,
) {
    for (key, default) in provider_default_options(minor) {
        let value = match user_options.remove(key) {
            Some(user_value) if key == FEATURE_GATES_OPTION => merge_feature_gates(&user_value, &default),
            Some(user_value) => user_value,
            None => default,
        };
        file.put(key, value);
    }
    let implies_mode = needs_explicit_compaction_mode(&config.extra_options, minor);
    if implies_mode {
        user_options.remove(COMPACTION_MODE_OPTION);
    }
    for (key, value) in user_options {
        file.put(key, value);
    }
    if implies_mode {
        file.lines.push(IMPLIED_COMPACTION_MODE_LINE.to_owned());
    }
}

/// Collects the lines of etcd's configuration file in order. Every string is quoted: etcd reads YAML 1.1, where a plain
/// `no` is false, `on` is true and `2001-01-01` a date, which would change a member's name. Libraries that write YAML
/// 1.2 don't quote these.
#[derive(Default)]
struct YamlWriter {
    lines: Vec<String>,
}

type Section = Vec<(&'static str, Value)>;

impl YamlWriter {
    fn put(&mut self, key: &str, value: Value) {
        self.lines.push(yaml_line(key, &value));
    }

    fn put_section(&mut self, key: &str, section: Section) {
        self.lines.push(format!("{key}:\n"));
        let lines = section.iter().map(|(key, value)| format!("  {}", yaml_line(key, value)));
        self.lines.extend(lines);
    }

    fn to_text(&self) -> String {
        self.lines.concat()
    }
}

/// Formats `key: value` as one line. The value is written as JSON, whose strings, numbers and booleans mean the same in
/// YAML 1.1.
fn yaml_line(key: &str, value: &Value) -> String {
    match value {
        Value::Array(entries) => {
            let entries: Vec<String> = entries.iter().map(Value::to_string).collect();
            format!("{key}: [{}]\n", entries.join(", "))
        }
        value => format!("{key}: {value}\n"),
    }
}

pub const FEATURE_GATES_OPTION: &str = "feature-gates";
pub const COMPACTION_MODE_OPTION: &str = "auto-compaction-mode";
pub const COMPACTION_RETENTION_OPTION: &str = "auto-compaction-retention";
/// The line that sets the compaction mode if the user gave only a retention. By its YAML comment an import knows that
/// the user did not set the mode.
const IMPLIED_COMPACTION_MODE_LINE: &str = "auto-compaction-mode: \"periodic\" # the default\n";
/// The option that enables etcd's JSON gateway. In etcd 3.4 it is on by default only with flags, and not with a
/// configuration file.
pub const GRPC_GATEWAY_OPTION: &str = "enable-grpc-gateway";

/// Whether the user set a compaction retention without a mode, for an etcd older than 3.6. There only the flag for the
/// mode has a default, so with such a file etcd exits or never compacts.
fn needs_explicit_compaction_mode(user_options: &BTreeMap<String, String>, minor: MinorVersion) -> bool {
    let value_of = |key: &str| user_options.get(key).map_or("", String::as_str);
    minor < MinorVersion::V3_6
        && value_of(COMPACTION_MODE_OPTION).is_empty()
        && !["", "0"].contains(&value_of(COMPACTION_RETENTION_OPTION))
}

/// The provider's default options that differ from etcd's. The user's options override them.
fn provider_default_options(minor: MinorVersion) -> Vec<(&'static str, Value)> {
    match minor {
        // Off by default there: without pre-vote a member that comes back from a partition makes the leader step down.
        // The old logger writes no JSON.
        MinorVersion::V3_4 => vec![
            ("pre-vote", true.into()),
            ("logger", "zap".into()),
            ("log-outputs", Value::Array(vec!["stderr".into()])),
        ],
        MinorVersion::V3_5 => vec![
            ("experimental-initial-corrupt-check", true.into()),
            ("experimental-compact-hash-check-enabled", true.into()),
        ],
        MinorVersion::V3_6 | MinorVersion::V3_7 => {
            vec![(FEATURE_GATES_OPTION, "CompactHashCheck=true,InitialCorruptCheck=true".into())]
        }
    }
}

/// A rendered configuration, with which a start does not compare the member's data with that of its peers.
#[must_use]
pub fn without_initial_corrupt_check(rendered: &str) -> String {
    let switch_off = |line: &str| match line.split_once(':') {
        Some((FEATURE_GATES_OPTION, _)) => line.replace("InitialCorruptCheck=true", "InitialCorruptCheck=false"),
        Some(("experimental-initial-corrupt-check", _)) => line.replace("true", "false"),
        _ => line.to_owned(),
    };
    rendered.split_inclusive('\n').map(switch_off).collect()
}

/// The value that the provider writes for an option that the user leaves out.
#[must_use]
pub fn provider_default_for_option(key: &str, version: &Version) -> Option<Value> {
    let defaults = provider_default_options(version.nearest_known_minor());
    defaults.into_iter().find(|(option, _)| *option == key).map(|(_, value)| value)
}

/// Merges the user's feature gates with the provider's defaults, sorted by name. The user's settings win.
fn merge_feature_gates(user_value: &Value, defaults: &Value) -> Value {
    let mut gates = BTreeMap::new();
    for text in [defaults, user_value].into_iter().filter_map(Value::as_str) {
        for (gate, setting) in text.split(',').filter_map(|entry| entry.split_once('=')) {
            gates.insert(gate.trim(), setting.trim());
        }
    }
    let entries: Vec<String> = gates.iter().map(|(gate, setting)| format!("{gate}={setting}")).collect();
    entries.join(",").into()
}

fn peer_security_section(tls: &PeerTlsFiles, minor: MinorVersion) -> Section {
    let mut security = vec![("cert-file", path_to_value(&tls.cert_file)), ("key-file", path_to_value(&tls.key_file))];
    if minor >= MinorVersion::V3_5 {
        security.push(("client-cert-file", path_to_value(&tls.outgoing_cert_file)));
        security.push(("client-key-file", path_to_value(&tls.outgoing_key_file)));
    }
    security.push(("trusted-ca-file", path_to_value(&tls.trusted_ca_file)));
    security.push(("client-cert-auth", true.into()));
    security
}

fn client_security_section(tls: &ClientTlsFiles) -> Section {
    vec![
        ("cert-file", path_to_value(&tls.cert_file)),
        ("key-file", path_to_value(&tls.key_file)),
        ("trusted-ca-file", path_to_value(&tls.trusted_ca_file)),
        ("client-cert-auth", true.into()),
    ]
}

fn path_to_value(path: &std::path::Path) -> Value {
    path.to_string_lossy().into_owned().into()
}

/// Whether etcd can listen on this URL: etcd's `checkBindURLs`, without the Unix sockets that the provider never uses.
fn is_valid_listen_url(url: &str) -> bool {
    let Some(authority) = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")) else {
        return false;
    };
    authority.parse::<std::net::SocketAddr>().is_ok()
        || authority.strip_prefix("localhost:").is_some_and(|port| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests;
