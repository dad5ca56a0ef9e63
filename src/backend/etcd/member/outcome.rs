//! The result of a member's create or update: its IDs, and its ownership claim in the cluster.

use std::collections::BTreeMap;

use time::OffsetDateTime;

use super::apply_context::MemberApplyContext;
use super::data::ownership::DataAcceptedWithoutToken;
use super::peers::verify::PeerVerificationReport;
use crate::core::membership::bootstrap::initial_etcd_ids::{ClusterId, MemberId};
use crate::etcd::api::Status;
use crate::etcd::reconnect::ObservedReconnectService;
use crate::etcd::release::Arch;
use crate::fleet::members::ownership_claim::OwnershipClaimInEtcd;
use crate::fleet::members::survey::QUERY_TIMEOUT;

pub(crate) struct MemberApplyOutcome {
    /// The member's ID, if it was reported or can be computed.
    pub member_id: Option<MemberId>,
    /// The cluster's ID, if it was reported or can be computed.
    pub cluster_id: Option<ClusterId>,
    /// Whether the member has responded as part of a quorum.
    pub responded_with_quorum: bool,
    /// The status that the member reported, if it responded.
    pub status: Option<Status>,
    pub rendered_etcd_config: String,
    /// The SHA-256 of the member's binary.
    pub binary_checksum: Option<String>,
    /// The CPU architecture of the member's server, if etcd is built for it.
    pub arch: Option<Arch>,
    /// The member's certificates in PEM, by file name without extension.
    pub certificate_pems_by_name: BTreeMap<String, String>,
    pub certificate_expiry: BTreeMap<&'static str, OffsetDateTime>,
    pub peer_verification: PeerVerificationReport,
    /// Warnings about the moved peers that the member could not reconnect to.
    pub peer_redial_warnings: Vec<String>,
    /// The data that the member runs with, if this run accepted it by its IDs although the token was missing.
    pub data_accepted_without_token: Option<DataAcceptedWithoutToken>,
    /// The last observation of the service that closes silent connections.
    pub reconnect_service_state: ObservedReconnectService,
    pub lacks_etcdctl: bool,
    pub has_kubeadm: bool,
    pub snapshot_drive_fault: Option<super::observation::timers::SnapshotDriveFault>,
    /// A snapshot of an earlier cluster that was in the bucket when this cluster was bootstrapped empty.
    pub earlier_cluster_snapshot_url: Option<String>,
    pub has_untested_bucket: bool,
    /// Why the server could not write to its bucket, if that did not stop the apply.
    pub bucket_test_failure: Option<String>,
    /// Whether the alarm `CORRUPT` is raised for a member that the cluster does not list.
    pub has_stale_corrupt_alarm: bool,
}

impl MemberApplyContext<'_> {
    /// Stores in etcd which Terraform object owns the member, for times when its server can't be reached.
    pub(super) async fn record_owner_in_etcd(&self, status: Option<&Status>) {
        let member = &self.decoded.member;
        let Ok(etcd_client) = self.etcd_client() else { return };
        let id = match status {
            Some(status) => Some(status.member_id),
            None => self.query_status_requiring_leader(etcd_client).await.ok().map(|current| current.member_id),
        };
        let claim = OwnershipClaimInEtcd { cluster: &member.cluster.name, server: &member.server };
        if let (Some(id), Ok(api)) = (id, etcd_client.member_api(&member.server, QUERY_TIMEOUT).await) {
            claim.record_owner(&api, id, self.ownership_claim.terraform_object_id()).await;
        }
    }
}
