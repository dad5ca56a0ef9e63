//! A member that is up: its IDs, and its claim in the cluster.

use std::collections::BTreeMap;

use time::OffsetDateTime;

use super::apply_context::MemberApply;
use super::data_ownership::AcceptedData;
use super::verify::PeerVerification;
use crate::core::membership::identity::{ClusterId, MemberId, initial_cluster_id, initial_member_id};
use crate::etcd::api::Status;
use crate::etcd::reconnect::ObservedReconnect;
use crate::etcd::release::Arch;
use crate::fleet::members::ownership_claim::ClaimInEtcd;
use crate::fleet::members::survey::QUERY_TIMEOUT;

pub(crate) struct MemberOutcome {
    /// Its ID, as far as it can be known.
    pub member_id: Option<MemberId>,
    /// The ID of its cluster, as far as it can be known.
    pub cluster_id: Option<ClusterId>,
    /// Whether it has answered as one of a quorum.
    pub responded_with_quorum: bool,
    /// That answer.
    pub status: Option<Status>,
    pub configuration: String,
    /// The SHA-256 of its program.
    pub binary_checksum: Option<String>,
    /// The processor of its server, if etcd is built for it.
    pub arch: Option<Arch>,
    /// Its certificates in PEM, by file.
    pub certificates: BTreeMap<String, String>,
    pub certificate_expiry: BTreeMap<&'static str, OffsetDateTime>,
    pub verification: PeerVerification,
    /// Messages about the moved peers that it could not connect to again.
    pub redial_warnings: Vec<String>,
    /// The data that it runs with, if this run accepted that by its IDs.
    pub accepted_data: Option<AcceptedData>,
    /// The last observation of the service for silent connections.
    pub reconnect_service: ObservedReconnect,
    pub lacks_etcdctl: bool,
    /// The mount point for its snapshots, if nothing is mounted there.
    pub unmounted_snapshot_mount: Option<String>,
}

impl MemberApply<'_> {
    /// The IDs that the founding gives it and its cluster.
    pub(super) fn bootstrap_ids(&self) -> (Option<MemberId>, Option<ClusterId>) {
        let founders = self.member.initial_members();
        if founders.is_empty() {
            // The provider can't compute the IDs of a cluster that was made by other means.
            return (None, None);
        }
        let servers = self
            .topology
            .servers()
            .keys()
            .filter(|server| founders.iter().any(|name| name == server.as_str()));
        let ids: BTreeMap<&str, MemberId> = servers
            .filter_map(|server| {
                let url = self.topology.peer_url(server).ok()?;
                Some((server.as_str(), initial_member_id(&url, self.member.cluster.token())))
            })
            .collect();
        let all: Vec<MemberId> = ids.values().copied().collect();
        (
            ids.get(self.member.server.as_str()).copied(),
            Some(initial_cluster_id(&all)),
        )
    }

    /// Has the cluster know to which object the member belongs, for a time when its server can't be asked.
    pub(super) async fn record_owner_in_cluster(&self, status: Option<&Status>) {
        let Ok(etcd_client) = self.etcd_client() else { return };
        let id = match status {
            Some(status) => Some(status.member_id),
            None => self
                .healthy_status(etcd_client, false)
                .await
                .ok()
                .map(|now| now.member_id),
        };
        let in_cluster = ClaimInEtcd {
            cluster: &self.member.cluster.name,
            server: &self.member.server,
        };
        if let (Some(id), Ok(api)) = (id, etcd_client.member_api(&self.member.server, QUERY_TIMEOUT).await) {
            in_cluster
                .record_owner(&api, id, self.ownership_claim.object_id())
                .await;
        }
    }
}
