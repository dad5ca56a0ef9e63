//! The result of a member's create or update: its IDs, and its ownership claim in the cluster.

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
    /// The member's ID, if it was reported or can be computed.
    pub member_id: Option<MemberId>,
    /// The cluster's ID, if it was reported or can be computed.
    pub cluster_id: Option<ClusterId>,
    /// Whether the member has responded as part of a quorum.
    pub responded_with_quorum: bool,
    /// The status that the member reported, if it responded.
    pub status: Option<Status>,
    pub configuration: String,
    /// The SHA-256 of the member's binary.
    pub binary_checksum: Option<String>,
    /// The CPU architecture of the member's server, if etcd is built for it.
    pub arch: Option<Arch>,
    /// The member's certificates in PEM, by file name.
    pub certificates: BTreeMap<String, String>,
    pub certificate_expiry: BTreeMap<&'static str, OffsetDateTime>,
    pub verification: PeerVerification,
    /// Warnings about the moved peers that the member could not reconnect to.
    pub redial_warnings: Vec<String>,
    /// The data that the member runs with, if this run accepted it by its IDs although the token was missing.
    pub accepted_data: Option<AcceptedData>,
    /// The last observation of the service that closes silent connections.
    pub reconnect_service: ObservedReconnect,
    pub lacks_etcdctl: bool,
    /// The mount point of the member's snapshot directory, if nothing is mounted there.
    pub unmounted_snapshot_mount: Option<String>,
}

impl MemberApply<'_> {
    /// Computes the member ID and the cluster ID that the bootstrap assigns. Both are `None` for an adopted cluster,
    /// and the member ID is `None` unless this is an initial member.
    pub(super) fn bootstrap_ids(&self) -> (Option<MemberId>, Option<ClusterId>) {
        let initial_members = self.member.initial_members();
        if initial_members.is_empty() {
            // The provider can't compute the IDs of a cluster that was made by other means.
            return (None, None);
        }
        let servers = self
            .topology
            .servers()
            .keys()
            .filter(|server| initial_members.iter().any(|name| name == server.as_str()));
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

    /// Stores in etcd which Terraform object owns the member, for times when its server can't be reached.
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
