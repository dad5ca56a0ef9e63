//! The values that are derived from a member's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::config::model::server::ServerModel;
use crate::config::schema::durations::MEMBER_RENEW_BEFORE_RANGE;
use crate::config::schema::member::{MetricsListenAddress, MetricsModel, NEVER, ScheduledSnapshotsModel};
use crate::core::membership::bootstrap::initial_etcd_ids::{
    ClusterId, MemberId, initial_cluster_id, initial_member_id,
};
use crate::core::topology::{PeerAddressError, Server, Topology};
use crate::etcd::config::harmful_values::HTTP_URLS_OPTION;
use crate::etcd::config::{QUOTA_OPTION, effective_quota_bytes};
use crate::etcd::layout::{Layout, data_dir_in_package_dir};
use crate::etcd::scheduled_snapshots;
use crate::etcd::urls;
use crate::etcd::version::VersionRefusal;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::{Survey, survey_cluster_for_member};

pub(crate) use crate::config::schema::member::{BinarySourceModel, MemberModel};

/// The option of etcd that the attribute `metrics` sets.
pub(crate) const METRICS_URLS_OPTION: &str = "listen-metrics-urls";

impl MemberModel {
    /// The attribute `snapshots`, unless it turns them off.
    pub(crate) fn configured_snapshots(&self) -> Option<&ScheduledSnapshotsModel> {
        self.snapshots.as_ref().filter(|snapshots| snapshots.schedule != NEVER)
    }

    /// The snapshots that the server is to take. The default ones are in no state, and may fail without an error.
    pub(crate) fn configured_or_default_snapshots(&self) -> Option<ScheduledSnapshotsModel> {
        if self.snapshots.is_some() {
            return self.configured_snapshots().cloned();
        }
        let schedule = scheduled_snapshots::default_schedule(&self.cluster.name, &self.server);
        Some(ScheduledSnapshotsModel {
            schedule,
            keep: Some(scheduled_snapshots::DEFAULT_DAYS_KEPT),
            directory: None,
            s3: None,
        })
    }

    /// Returns the member's backend quota in bytes: the one in `config`, or else etcd's default.
    pub(crate) fn quota_bytes(&self) -> u64 {
        let option = self.config.as_ref().and_then(|options| options.get(QUOTA_OPTION));
        effective_quota_bytes(option.map(String::as_str))
    }

    /// Returns the refusal to upgrade to 3.6 with data of etcd's v2 API, with commands for this member's server.
    pub(crate) fn v2_data_refusal(&self, layout: &Layout) -> VersionRefusal {
        let pki = layout.pki_dir();
        let port = self.server_model().map_or(0, |server| server.client_port);
        let (curl_command, scheme) = match self.cluster.tls_enabled() {
            true => (
                format!("curl --cacert {pki}/client-ca.crt --cert {pki}/operator.crt --key {pki}/operator.key"),
                "https",
            ),
            false => ("curl".to_owned(), "http"),
        };
        let http_urls = self.config.as_ref().and_then(|options| options.get(HTTP_URLS_OPTION));
        let member_url = match http_urls.and_then(|urls| urls::first_tcp_listener(urls)) {
            Some((url, _)) => url.replace("//0.0.0.0:", "//localhost:").replace("//[::]:", "//localhost:"),
            None => format!("{scheme}://localhost:{port}"),
        };
        VersionRefusal::ClusterHasV2ApiData { curl_command, member_url }
    }

    /// Queries all members of this member's cluster. `None` if none of them responds with a leader.
    pub(crate) async fn survey_cluster_members(
        &self,
        etcd_client: &EtcdClient<'_>,
        topology: &Topology,
    ) -> Option<Survey> {
        survey_cluster_for_member(etcd_client, &self.server, self.adopted_member_id(), topology).await
    }

    /// The cluster's servers, except the member's own.
    pub(crate) fn other_servers(&self) -> BTreeMap<String, ServerModel> {
        let mut servers = self.cluster.servers.clone();
        servers.remove(&self.server);
        servers
    }

    /// The peer URL that the member is to have in the member list.
    pub(crate) fn desired_peer_url(&self, topology: &Topology) -> Result<String, PeerAddressError> {
        let (name, _) = topology.find_server(&self.server)?;
        topology.stable_peer_url(name)
    }

    /// Computes the member ID and the cluster ID that the bootstrap assigns. Both are `None` for an adopted cluster,
    /// and the member ID is `None` unless this is an initial member.
    pub(crate) fn bootstrap_ids(&self, topology: &Topology) -> (Option<MemberId>, Option<ClusterId>) {
        let initial_members = self.initial_members();
        if initial_members.is_empty() {
            return (None, None);
        }
        let ids_by_server: BTreeMap<&str, MemberId> = topology
            .servers()
            .keys()
            .filter(|server| initial_members.contains(server.as_str()))
            .filter_map(|server| {
                let url = topology.stable_peer_url(server).ok()?;
                Some((server.as_str(), initial_member_id(&url, self.cluster.token())))
            })
            .collect();
        let own_id = ids_by_server.get(self.server.as_str()).copied();
        let member_ids: Vec<MemberId> = ids_by_server.into_values().collect();
        (own_id, Some(initial_cluster_id(&member_ids)))
    }

    pub fn server_model(&self) -> Option<&ServerModel> {
        self.cluster.servers.get(&self.server)
    }

    /// Returns the member's etcd ID from the state, only in an adopted cluster, whose member list may not have the
    /// member's name.
    pub fn adopted_member_id(&self) -> Option<u64> {
        self.cluster.adopted_from.as_ref()?;
        u64::from_str_radix(self.member_id.as_deref()?, 16).ok()
    }

    pub fn data_dir(&self) -> String {
        self.data_dir
            .clone()
            .or(self.cluster.default_data_dir.clone())
            .unwrap_or_else(|| data_dir_in_package_dir(&self.cluster.name))
    }

    /// Returns how long before their expiry the member's certificates are renewed.
    pub fn certificate_renewal_window(&self) -> time::Duration {
        self.renew_before.as_deref().and_then(parse_renewal_window).unwrap_or(DEFAULT_CERT_RENEWAL_WINDOW)
    }

    pub fn is_initial_member(&self) -> bool {
        self.initial_members().contains(&self.server)
    }

    pub fn initial_members(&self) -> BTreeSet<String> {
        self.cluster.initial_member_servers()
    }

    /// Whether the cluster's servers are exactly its initial members.
    pub fn servers_equal_initial_members(&self) -> bool {
        self.cluster.servers.keys().eq(&self.initial_members())
    }

    /// Returns the initial members whose servers are still in the cluster.
    pub fn remaining_initial_members(&self) -> BTreeSet<String> {
        let mut initial_members = self.initial_members();
        initial_members.retain(|initial_member| self.cluster.servers.contains_key(initial_member));
        initial_members
    }
}

impl MetricsModel {
    pub fn listen_address(self, server: &Server) -> SocketAddr {
        match self.listen {
            MetricsListenAddress::Loopback => (server.loopback_address(), self.port).into(),
            MetricsListenAddress::Private => (server.private_address, self.port).into(),
        }
    }
}

impl ScheduledSnapshotsModel {
    pub fn directory(&self, layout: &Layout) -> String {
        let default = || scheduled_snapshots::default_directory(layout.cluster());
        self.directory.clone().unwrap_or_else(default)
    }
}

/// How long before their expiry certificates are renewed, unless `renew_before` is set.
const DEFAULT_CERT_RENEWAL_WINDOW: time::Duration = time::Duration::days(60);

/// Parses a value of `renew_before`, such as `60d`.
pub(crate) fn parse_renewal_window(text: &str) -> Option<time::Duration> {
    time::Duration::try_from(MEMBER_RENEW_BEFORE_RANGE.parse(text).ok()?).ok()
}
