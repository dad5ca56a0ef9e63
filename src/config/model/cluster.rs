//! A cluster's configuration. `etcd_member` takes the same, through its `cluster`.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::membership::leadership::LeaderPreference;
use crate::etcd::certificates::Serial;

use super::server::{self, ServerModel};
use crate::config::field::Field;
use crate::config::schema::cluster::{CLUSTER, TLS};
pub use crate::config::schema::cluster::{CaModel, ClusterCas, ClusterModel, RestoreModel, TlsModel};
use crate::core::topology::{ClusterName, Domain, PeerAddressError, Scheme, Topology, raft_timing};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The key that deduplicates the warning that this server was not written to. The cluster's update warns, or else the
/// member's.
pub fn unwritten_server_warning_dedup_key(server: &str) -> String {
    format!("{server} was not written to")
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
    time::Duration::try_from(
        crate::config::schema::durations::MEMBER_CERT_LIFETIME_RANGE
            .parse(text)
            .ok()?,
    )
    .ok()
}

impl ClusterModel {
    /// The cluster's name as it appears in snapshot file names, and the time before which snapshots with that name
    /// belong to an earlier cluster.
    pub fn name_and_empty_bootstrap_time(&self) -> (&str, Option<time::OffsetDateTime>) {
        (&self.name, self.founded_empty_at.as_deref().and_then(parse_rfc3339))
    }

    /// How long the members' certificates are valid. `None` if they last as long as their CA.
    pub fn certificate_lifetime(&self) -> Option<time::Duration> {
        parse_certificate_lifetime(self.tls.as_ref()?.certificate_lifetime.as_deref()?)
    }

    /// The additional DNS names and addresses in the certificates that members present to clients, in lowercase.
    pub fn extra_certificate_names(&self) -> Vec<String> {
        let names = self
            .tls
            .iter()
            .flat_map(|tls| tls.extra_names.iter().flatten().flatten());
        names.map(|name| name.to_ascii_lowercase()).collect()
    }

    /// The servers of the initial members, which bootstrap the cluster: `founders`, or all servers if that is not set.
    pub fn initial_member_servers(&self) -> BTreeSet<String> {
        let named = self.founders.as_ref().map(|names| names.iter().cloned().collect());
        named.unwrap_or_else(|| self.servers.keys().cloned().collect())
    }

    pub fn leader_networks(&self) -> BTreeSet<&str> {
        self.leader_networks
            .iter()
            .flatten()
            .flatten()
            .map(String::as_str)
            .collect()
    }

    pub fn leader_preference(&self) -> LeaderPreference {
        let networks = self.leader_networks();
        let servers = self
            .servers
            .iter()
            .filter(|(_, server)| networks.contains(server.network.as_str()));
        let to_majority = self
            .measured
            .as_ref()
            .and_then(|measured| measured.majority_round_trip_ms.clone());
        LeaderPreference {
            preferred_servers: servers.map(|(name, _)| name.clone()).collect(),
            round_trip_to_majority_ms: to_majority.unwrap_or_default(),
        }
    }

    pub fn closes_silent_connections(&self) -> bool {
        self.close_silent_connections.unwrap_or(true)
    }

    /// How long a connection between members may receive nothing before it counts as silent.
    pub fn silent_connection_timeout_ms(&self) -> u32 {
        raft_timing::peer_connection_idle_timeout_ms(
            self.election_timeout
                .unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.election_timeout_ms),
        )
    }

    pub fn tls_enabled(&self) -> bool {
        self.tls.as_ref().and_then(|tls| tls.enabled).unwrap_or(true)
    }

    /// The serial numbers of the certificates in `tls.revoked`.
    pub fn revoked_serials(&self) -> BTreeSet<Serial> {
        let listed = self.tls.iter().flat_map(|tls| tls.revoked.iter().flatten());
        listed.flatten().filter_map(|text| Serial::parse(text).ok()).collect()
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
    pub fn token(&self) -> &str {
        self.token.as_deref().unwrap_or_default()
    }
}

/// Builds the topology of a cluster block or of a member's `cluster`, and adds errors to `diagnostics` below the path
/// `at`. `None` while a needed value is unknown, or if there are errors.
pub fn topology(block: &Value, at: &Path, diagnostics: &mut Diagnostics) -> Option<Topology> {
    let name = parse_name_attribute(block, CLUSTER.name(), at, diagnostics, ClusterName::parse);
    let servers_at = at.join(CLUSTER.servers());
    let mut servers = Vec::new();
    let mut complete = block.known(CLUSTER.servers()).is_some();
    for (key, value) in block.known(CLUSTER.servers()).into_iter().flatten() {
        let server_at = servers_at.key(key);
        match server::to_topology_server(value, &server_at, diagnostics) {
            Some(server) => servers.push((key.clone(), server)),
            None => complete = false,
        }
    }
    let scheme = match block.get(CLUSTER.tls()) {
        Value::Unknown => return None,
        tls if tls.get(TLS.enabled()).is_unknown() => return None,
        tls if tls.known(TLS.enabled()) == Some(false) => Scheme::Http,
        _ => Scheme::Https,
    };
    let domain = match block.get(CLUSTER.domain()) {
        Value::String(_) => parse_name_attribute(block, CLUSTER.domain(), at, diagnostics, Domain::parse)?,
        // Only a plan has it unknown, and only where the configuration leaves it to the default.
        _ => Domain::default_for_cluster(name.as_ref()?),
    };
    if !complete {
        return None;
    }
    let keys: BTreeMap<String, String> = servers
        .iter()
        .map(|(key, server)| (server.name.as_str().to_owned(), key.clone()))
        .collect();
    let misnamed: Vec<_> = servers
        .iter()
        .filter(|(key, server)| key != server.name.as_str())
        .cloned()
        .collect();
    match Topology::new(
        name?,
        domain,
        scheme,
        servers.into_iter().map(|(_, server)| server).collect(),
    ) {
        Ok(topology) => {
            for (key, server) in &misnamed {
                diagnostics.push(
                    Diagnostic::error(
                        "A server's key is not its name",
                        format!(
                            "The server under the key {key:?} is named {:?}. Use the server's name as its key, since members and addresses are \
                             looked up by name.",
                            server.name.as_str()
                        ),
                    )
                    .at(servers_at.key(key)),
                );
            }
            misnamed.is_empty().then_some(topology)
        }
        Err(errors) => {
            for error in errors {
                let path = error.server_and_field().map_or_else(
                    || servers_at.clone(),
                    |(server, field)| {
                        let name = server.as_str();
                        servers_at
                            .key(keys.get(name).map_or(name, String::as_str))
                            .join(server::attribute_for_topology_field(field))
                    },
                );
                diagnostics.push(Diagnostic::error("These servers can't form a cluster", error.to_string()).at(path));
            }
            None
        }
    }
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
    name: Field<String>,
    at: &Path,
    diagnostics: &mut Diagnostics,
    parse: impl Fn(&str) -> Result<T, crate::core::topology::NameError>,
) -> Option<T> {
    match parse(block.known(name)?) {
        Ok(parsed) => Some(parsed),
        Err(error) => {
            diagnostics.push(Diagnostic::error(format!("Invalid {name}"), error.to_string()).at(at.join(name)));
            None
        }
    }
}
