//! A cluster's configuration. `etcd_member` takes the same, through its `cluster`.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::schema::durations::MEMBER_CERT_LIFETIME_RANGE;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::leadership::LeaderPreference;
use crate::core::topology::{
    ClusterName, Domain, PeerAddressError, Scheme, Server, Topology, TopologyError, raft_timing,
};
use crate::etcd::certificates::{ExpiringSerials, RevocationSettings, Serial};
use crate::etcd::replaced_cluster::TokenDigest;
use crate::etcd::snapshot::series::Series;

use super::serials::serials_of_entries;
use super::server::{self, ServerModel};
use crate::config::field::Field;
use crate::config::schema::cluster::CLUSTER;
pub use crate::config::schema::cluster::{CaModel, ClusterCas, ClusterModel, RestoreModel, TlsModel};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The key that deduplicates the warning that this server was not written to. The cluster's update warns, or else the
/// member's.
pub fn unwritten_server_warning_dedup_key(server: &str) -> String {
    format!("{server} was not written to")
}

/// The `bump_revision` of a restore that sets none.
const DEFAULT_REVISION_BUMP: u64 = 1_000_000_000;

impl RestoreModel {
    pub fn revision_bump(&self) -> u64 {
        self.bump_revision.unwrap_or(DEFAULT_REVISION_BUMP)
    }
}

impl CaModel {
    /// The certificates that members and clients trust, in PEM.
    pub fn trusted_certificates_pem(&self) -> &str {
        self.trusted.as_deref().unwrap_or(&self.certificate)
    }
}

impl std::fmt::Debug for CaModel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Authority(key: {})", self.private_key.is_some())
    }
}

/// Parses a time in RFC 3339. `None` if it is malformed.
pub fn parse_rfc3339(text: &str) -> Option<time::OffsetDateTime> {
    time::OffsetDateTime::parse(text, &time::format_description::well_known::Rfc3339).ok()
}

/// Parses `tls.certificate_lifetime`. `None` if it is malformed or out of range.
pub fn parse_certificate_lifetime(text: &str) -> Option<time::Duration> {
    let lifetime = MEMBER_CERT_LIFETIME_RANGE.parse(text).ok()?;
    lifetime.try_into().ok()
}

impl ClusterModel {
    /// `None` if a `cluster` argument lacks it.
    pub fn series(&self) -> Option<Series> {
        Series::parse(self.snapshot_series.as_deref()?)
    }

    /// The tokens that recoveries and rollbacks have replaced. The cluster's own is never among them, since its members
    /// would stop each other.
    pub fn replaced_tokens(&self) -> impl Iterator<Item = TokenDigest> {
        let own = TokenDigest::new(&self.name, self.token());
        let digests = self.replaced_tokens.iter().flatten().flatten().filter_map(|text| TokenDigest::parse(text));
        digests.filter(move |digest| *digest != own)
    }

    /// How long the members' certificates are valid. `None` if they last as long as their CA.
    pub fn certificate_lifetime(&self) -> Option<time::Duration> {
        parse_certificate_lifetime(self.tls.as_ref()?.certificate_lifetime.as_deref()?)
    }

    /// The certificates in `tls.extra_client_cas`, in PEM that etcd can read.
    pub fn extra_client_cas(&self) -> Vec<String> {
        let pems = self.tls.iter().flat_map(|tls| tls.extra_client_cas.iter().flatten().flatten());
        pems.map(|pem| crate::input::normalize_whitespace(pem)).collect()
    }

    /// The additional DNS names and addresses in the certificates that members present to clients, in lowercase.
    pub fn extra_certificate_names(&self) -> Vec<String> {
        let names = self.tls.iter().flat_map(|tls| tls.extra_names.iter().flatten().flatten());
        names.map(|name| name.to_ascii_lowercase()).collect()
    }

    /// The servers of the initial members, which bootstrap the cluster: `founders`, or all servers if that is not set.
    pub fn initial_member_servers(&self) -> BTreeSet<String> {
        match &self.founders {
            Some(founders) => founders.iter().cloned().collect(),
            None => self.servers.keys().cloned().collect(),
        }
    }

    pub fn leader_networks(&self) -> BTreeSet<&str> {
        self.leader_networks.iter().flatten().flatten().map(String::as_str).collect()
    }

    pub fn leader_preference(&self) -> LeaderPreference {
        let networks = self.leader_networks();
        let servers = self.servers.iter().filter(|(_, server)| networks.contains(server.network.as_str()));
        let round_trips = self.measured.as_ref().and_then(|measured| measured.majority_round_trip_ms.clone());
        LeaderPreference {
            preferred_servers: servers.map(|(name, _)| name.clone()).collect(),
            round_trip_to_majority_ms: round_trips.unwrap_or_default(),
        }
    }

    pub fn closes_silent_connections(&self) -> bool {
        self.close_silent_connections.unwrap_or(true)
    }

    /// How long a connection between members may receive nothing before it counts as silent.
    pub fn silent_connection_timeout_ms(&self) -> u32 {
        raft_timing::peer_connection_idle_timeout_ms(
            self.election_timeout.unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms),
        )
    }

    pub fn tls_enabled(&self) -> bool {
        self.tls.as_ref().and_then(|tls| tls.enabled).unwrap_or(true)
    }

    pub fn revocation_settings(&self) -> RevocationSettings {
        let serials = |list: &Option<Vec<Option<String>>>| {
            serials_of_entries(list.iter().flatten().flatten().map(String::as_str))
        };
        let settings =
            |tls: &TlsModel| RevocationSettings { revoked: serials(&tls.revoked), unrevoked: serials(&tls.unrevoked) };
        self.tls.as_ref().map(settings).unwrap_or_default()
    }

    /// The numbers that the configuration alone revokes.
    pub fn revoked_serials(&self) -> BTreeSet<Serial> {
        self.revocation_settings().list(&ExpiringSerials::default()).configured
    }

    /// The cluster's server with this name.
    ///
    /// # Errors
    ///
    /// If the cluster has no such server.
    pub fn server(&self, name: &str) -> Result<&ServerModel, PeerAddressError> {
        self.servers.get(name).ok_or_else(|| PeerAddressError::UnknownServer {
            name: name.to_owned(),
            known_servers: self.servers.keys().cloned().collect::<Vec<_>>().join(", "),
        })
    }

    /// The cluster token; empty only while it is not known yet.
    pub fn token(&self) -> &ClusterToken {
        self.token.as_deref().unwrap_or_default()
    }
}

/// Whether a cluster block, or a member's `cluster`, has TLS. `None` while that is not known.
pub fn uses_tls(block: &Value) -> Option<bool> {
    let enabled = block.get(CLUSTER.tls().enabled());
    let is_known = !block.is_unknown() && !block.get(CLUSTER.tls()).is_unknown() && !enabled.is_unknown();
    is_known.then(|| enabled.as_bool().unwrap_or(true))
}

/// Builds the topology of a cluster block or of a member's `cluster`, and adds errors to `diagnostics` below the path
/// `path`. `None` while a needed value is unknown, or if there are errors.
pub fn topology(block: &Value, path: &Path, diagnostics: &mut Diagnostics) -> Option<Topology> {
    let name = parse_name_attribute(block, CLUSTER.name(), path, diagnostics, ClusterName::parse);
    let servers_path = path.join(CLUSTER.servers());
    let servers = parse_servers(block.get(CLUSTER.servers()), &servers_path, diagnostics);
    let scheme = if uses_tls(block)? { Scheme::Https } else { Scheme::Http };
    let domain = match block.get(CLUSTER.domain()) {
        Value::Null => Domain::default_for_cluster(name.as_ref()?),
        _ => parse_name_attribute(block, CLUSTER.domain(), path, diagnostics, Domain::parse)?,
    };
    let servers = servers?;

    match Topology::new(name?, domain, scheme, servers.values().cloned().collect()) {
        Ok(topology) => {
            let errors = check_server_keys(&servers, &servers_path);
            if errors.is_empty() {
                return Some(topology);
            }
            diagnostics.append(errors);
        }
        Err(errors) => {
            for error in errors {
                let error_path = path_of_error(&error, &servers, &servers_path);
                diagnostics
                    .push(Diagnostic::error("These servers can't form a cluster", error.to_string()).at(error_path));
            }
        }
    }
    None
}

/// Parses a cluster's `servers`, by key, and reports the errors of all. `None` if any is unknown or invalid.
fn parse_servers<'a>(
    attribute: &'a Value,
    path: &Path,
    diagnostics: &mut Diagnostics,
) -> Option<BTreeMap<&'a str, Server>> {
    let values = attribute.as_map()?;
    let mut servers = BTreeMap::new();
    for (key, value) in values {
        if let Some(server) = server::to_topology_server(value, &path.key(key), diagnostics) {
            servers.insert(key.as_str(), server);
        }
    }
    (servers.len() == values.len()).then_some(servers)
}

/// Refuses each server whose key in `servers` is not its name.
fn check_server_keys(servers: &BTreeMap<&str, Server>, servers_path: &Path) -> Diagnostics {
    let mut errors = Diagnostics::new();
    for (&key, server) in servers {
        if key != server.name.as_str() {
            let detail = format!(
                "The server under the key {key:?} is named {:?}. Use the server's name as its key, since members and \
                 addresses are looked up by name.",
                server.name.as_str()
            );
            errors.push(Diagnostic::error("A server's key is not its name", detail).at(servers_path.key(key)));
        }
    }
    errors
}

/// The attribute that an error is about. If several servers have its name, that of the last one.
fn path_of_error(error: &TopologyError, servers: &BTreeMap<&str, Server>, servers_path: &Path) -> Path {
    let Some((name, field)) = error.server_and_field() else {
        return servers_path.clone();
    };
    let entry = servers.iter().rfind(|(_, server)| server.name.as_str() == name.as_str());
    let key = entry.map_or(name.as_str(), |(key, _)| key);
    servers_path.key(key).join(server::attribute_for_topology_field(field))
}

/// Builds the topology of a block's `cluster` argument, as [`topology`] does.
pub fn topology_of_cluster_argument(
    block: &Value,
    cluster: Field<ClusterModel>,
    diagnostics: &mut Diagnostics,
) -> Option<Topology> {
    topology(block.get(cluster), &cluster.to_path(), diagnostics)
}

fn parse_name_attribute<T>(
    block: &Value,
    field: Field<String>,
    path: &Path,
    diagnostics: &mut Diagnostics,
    parse: impl Fn(&str) -> Result<T, crate::core::topology::NameError>,
) -> Option<T> {
    match parse(block.known(field)?) {
        Ok(parsed) => Some(parsed),
        Err(error) => {
            diagnostics.push(Diagnostic::error(format!("Invalid {field}"), error.to_string()).at(path.join(field)));
            None
        }
    }
}
