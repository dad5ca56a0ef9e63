//! The context of one create or update of a member. [`MemberApplyContext::run`] in `reconcile_backend/run.rs` is the
//! entry point.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::DecodedMember;
use super::binary::ExpectedBinary;
use super::certificates_of_apply::CertificatesOfApply;
use super::diagnosis::Diagnosis;
use super::errors::{DesiredFilesError, MemberApplyError};
use super::peers::address_changes::AddressChanges;
use super::peers::member_list::MemberListEditor;
use super::peers::reachability::PeerDialer;
use super::peers::verify::PeerVerifier;
use super::versions::change::VersionInspector;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::server::ServerModel;
use crate::core::membership::member::ClusterAndMemberId;
use crate::core::membership::member::join_and_restart_order::PriorAndPlannedClusterSize;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::deadline::Deadline;
use crate::etcd::certificates::{ExpiringSerials, Serial};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::ownership_claim::OwnershipClaim;
use crate::fleet::servers::connections::Connections;
use crate::host::Host;

/// What Terraform's state had of a member before this change.
#[derive(Default)]
pub(crate) struct PriorMember {
    pub ids: Option<ClusterAndMemberId>,
    /// The member's server as the prior state has it, if it was reached at a different address.
    pub server_at_old_address: Option<ServerModel>,
}

/// The certificates that Terraform's state has of a member's machine.
pub(crate) struct MachineCertificates {
    pub installed: BTreeSet<Serial>,
    /// All that were issued, except the peer certificates, since the old member may still run.
    pub to_revoke: ExpiringSerials,
}

/// What the plan, and the refresh before it, ask of an apply.
pub(crate) struct PlannedChange {
    pub changes_tls_revoked: bool,
    /// Whether neither the user nor an adoption chooses the data directory.
    pub uses_default_data_dir: bool,
    /// Whether to verify afterward that every member is connected to every other one.
    pub verify_peer_connections: bool,
    /// Whether the plan, which had observed this machine, promised that the member does not restart.
    pub promised_no_restart: bool,
    pub repairs_permissions: bool,
    pub was_found_unsettled: bool,
    /// Whether the plan changes `snapshots.s3` of an existing member, and no recovery or rollback gives it a new cluster.
    pub changes_bucket: bool,
    /// Whether the plan gives a running member a place for snapshots that has none yet.
    pub needs_first_snapshot: bool,
    /// Whether the last refresh found that the member's data belongs to the member of another server.
    pub may_have_another_members_data: bool,
    pub prior_and_planned_cluster_size: PriorAndPlannedClusterSize,
    /// Set if the member may be on a new machine after this apply.
    pub possible_old_machine: Option<MachineCertificates>,
}

/// The inputs and shared state of one create or update of a member.
pub(crate) struct MemberApplyContext<'a> {
    pub connections: &'a Connections,
    pub decoded: &'a DecodedMember,
    pub plan: PlannedChange,
    pub ca_keys: &'a CaKeys,
    pub certificates_of_apply: &'a CertificatesOfApply,
    /// Whether the member is already in Terraform's state, so that this is an update.
    pub exists_in_terraform_state: bool,
    pub prior_member: PriorMember,
    /// Whether the state records that the member has been part of a quorum of this cluster.
    pub was_ever_in_quorum: bool,
    /// Whether the apply writes to the snapshot directory, and has not waited for its drive yet.
    pub has_to_wake_snapshot_drive: AtomicBool,
    /// The checksum and source of the binary that the member is to run.
    pub expected_binary: ExpectedBinary,
    /// The changed addresses of the member and its peers.
    pub address_changes: AddressChanges,
    /// The time by which the whole create or update must be done.
    pub deadline: Deadline,
    /// The claim of the Terraform object that is to own the member.
    pub ownership_claim: &'a OwnershipClaim,
    /// The etcd client for the cluster's members, created on first use.
    pub etcd_client: OnceLock<EtcdClient<'a>>,
    /// Notified when the member is about to start together with the other initial members.
    pub bootstrap_start_notifier: Notify,
}

impl MemberApplyContext<'_> {
    pub(crate) fn cluster_session(&self) -> Arc<ClusterSession> {
        self.connections.cluster_session(self.decoded.member.cluster.token())
    }

    /// Returns the etcd client, which uses one certificate and one connection to each member for the whole run.
    pub(crate) fn etcd_client(&self) -> Result<&EtcdClient<'_>, MemberApplyError> {
        if let Some(etcd_client) = self.etcd_client.get() {
            return Ok(etcd_client);
        }
        let cas = self.decoded.member.cluster.certificate_authorities.as_ref();
        let tls = cas
            .map(|cas| self.ca_keys.issue_provider_client_certificate(cas))
            .transpose()
            .map_err(DesiredFilesError::from)?;
        let etcd_client = EtcdClient::new(self.connections, &self.decoded.member.cluster, &self.decoded.topology, tls);
        // Initial members query each other at the same time, and must not queue behind one connection.
        Ok(self.etcd_client.get_or_init(|| match self.exists_in_terraform_state {
            true => etcd_client.with_shared_connections(),
            false => etcd_client,
        }))
    }

    pub(super) fn forget_own_connections(&self) {
        if self.exists_in_terraform_state
            && let Ok(etcd_client) = self.etcd_client()
        {
            etcd_client.forget_connections(&self.decoded.member.server);
        }
    }

    pub(super) fn member_list_editor(&self) -> Result<MemberListEditor<'_>, MemberApplyError> {
        Ok(MemberListEditor {
            connections: self.connections,
            member: &self.decoded.member,
            topology: &self.decoded.topology,
            etcd_client: self.etcd_client()?,
            deadline: self.deadline.at(),
        })
    }

    pub(super) fn peer_dialer(&self) -> PeerDialer<'_> {
        PeerDialer { connections: self.connections, member: &self.decoded.member, topology: &self.decoded.topology }
    }

    pub(super) fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis {
            connections: self.connections,
            member: &self.decoded.member,
            layout: &self.decoded.layout,
            etcd_client: self.etcd_client().ok(),
            exists_in_terraform_state: self.exists_in_terraform_state,
        }
    }

    pub(super) fn peer_verifier(&self) -> Result<PeerVerifier<'_>, MemberApplyError> {
        Ok(PeerVerifier {
            connections: self.connections,
            member: &self.decoded.member,
            topology: &self.decoded.topology,
            layout: &self.decoded.layout,
            etcd_client: self.etcd_client()?,
            address_changes: &self.address_changes,
            is_new_member: !self.exists_in_terraform_state,
            is_new_to_cluster: !self.exists_in_terraform_state || !self.was_ever_in_quorum,
        })
    }

    pub(super) fn version_inspector<'s>(&'s self, host: &'s Host) -> VersionInspector<'s> {
        VersionInspector { etcd_client: self.etcd_client().ok(), host, decoded: self.decoded }
    }

    pub(super) fn time_remaining(&self) -> Duration {
        self.deadline.time_remaining()
    }
}
