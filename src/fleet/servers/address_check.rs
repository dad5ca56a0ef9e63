//! Whether a public address leads to the member that it is for. The machine may not have it on an interface, and the provider may log in by
//! another way: then only another server can tell, by the certificate that is shown there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;

use super::connections::Connections;
use super::dialing::{self, DialTarget};
use crate::config::model::server::ServerModel;
use crate::core::membership::server_location::LocationError;
use crate::core::topology::{DialResult, Topology};
use crate::etcd::member_probe::identify_member_at;
use crate::host::Script;

/// How long opening a connection may take, in seconds, and how long the handshake may.
const DIAL_TIMEOUT_SECONDS: u64 = 5;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster whose members are looked for.
pub struct MemberIdentifier<'a> {
    pub connections: &'a Connections,
    /// The servers as they are to be.
    pub servers: &'a BTreeMap<String, ServerModel>,
    /// The servers that connect, and the addresses that they connect to.
    pub topology: &'a Topology,
    /// The authority of the certificates that members show to peers.
    pub peer_ca_pem: &'a str,
    /// Names that the certificate of one member alone is for, and its server.
    pub servers_by_certificate_name: BTreeMap<String, String>,
    /// The servers that were reached, and whether the member of each runs there.
    pub is_running_by_reachable_server: BTreeMap<String, bool>,
}

impl MemberIdentifier<'_> {
    /// Those of the servers `moved` at whose public address another server's member answers. Addresses that don't answer are not judged.
    pub async fn find_misdirected_addresses(&self, moved: &BTreeSet<String>) -> BTreeMap<String, Vec<LocationError>> {
        let runs = moved
            .iter()
            .filter(|name| self.is_running_by_reachable_server.get(*name) == Some(&true));
        join_all(runs.map(|name| self.check_public_address(name)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn check_public_address(&self, name: &str) -> Option<(String, Vec<LocationError>)> {
        let (_, server) = self.topology.find_server(name).ok()?;
        let mut viewers = self.topology.servers().iter().filter(|(viewer, there)| {
            there.network != server.network && self.is_running_by_reachable_server.contains_key(viewer.as_str())
        });
        let viewer = viewers.next()?.0.as_str();
        let place = self.topology.peer_endpoint_from(viewer, name).ok()?.socket_addr()?;
        let connected = self
            .connections
            .connect(self.servers.get(viewer)?, QUERY_TIMEOUT, false);
        let host = connected.await.ok()?;
        let target = DialTarget {
            name: name.to_owned(),
            address: place.ip().into(),
            port: place.port(),
        };
        let script = dialing::add_dial_steps(Script::new("dialling a server"), &[target], DIAL_TIMEOUT_SECONDS, 1);
        let dialled = dialing::parse_dial_results(&host.run_checked(&script).await.ok()?, DIAL_TIMEOUT_SECONDS);
        if !matches!(dialled.get(name), Some(DialResult::Open(_))) {
            return None;
        }
        let other = self
            .identify_server_at(viewer, place)
            .await
            .filter(|other| other != name)?;
        Some((
            name.to_owned(),
            vec![LocationError::OtherMemberResponds(place.ip(), other)],
        ))
    }

    /// The server whose member answers `viewer` at `place`. The port has to be known to be open: a silent one would hold up the SSH connection.
    pub async fn identify_server_at(&self, viewer: &str, place: SocketAddr) -> Option<String> {
        let connected = self
            .connections
            .connect(self.servers.get(viewer)?, QUERY_TIMEOUT, false);
        let names: Vec<String> = self.servers_by_certificate_name.keys().cloned().collect();
        let answers =
            identify_member_at(&connected.await.ok()?, place, self.peer_ca_pem, &names, QUERY_TIMEOUT).await?;
        self.servers_by_certificate_name.get(&answers).cloned()
    }
}
