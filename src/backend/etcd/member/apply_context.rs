//! The context of one create or update of a member. [`MemberApply::run`] in `perform.rs` is the entry. The traits of that file name each
//! operation of the loop, and call the method that performs it. Those methods are in one file for each subject.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::binary::ExpectedBinary;
use super::errors::DesiredFilesError;
use super::errors::MemberApplyError;
use super::model::MemberModel;
use super::moved_peers::AddressChanges;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::server::ServerModel;
use crate::core::membership::member::ClusterAndMemberId;
use crate::core::reconcile::session::Session;
use crate::core::topology::Topology;
use crate::etcd::layout::Layout;
use crate::etcd::version::Version;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::ownership_claim::OwnershipClaim;
use crate::fleet::servers::connections::Connections;

/// What the state had of a member before this change.
#[derive(Default)]
pub(crate) struct PriorMember {
    pub ids: Option<ClusterAndMemberId>,
    /// Its server, if that was reached at another address.
    pub server_at_old_address: Option<ServerModel>,
}

/// The inputs for bringing a member up.
pub(crate) struct MemberApply<'a> {
    pub connections: &'a Connections,
    pub decoded: &'a super::DecodedMember,
    /// This and the next three are the parts of `decoded`.
    pub member: &'a MemberModel,
    pub topology: &'a Topology,
    pub layout: &'a Layout,
    pub version: &'a Version,
    pub ca_keys: &'a CaKeys,
    /// Whether to see that every directed pair is connected.
    pub verify_peer_connections: bool,
    /// Whether the state has it already.
    pub exists_in_state: bool,
    pub prior: PriorMember,
    /// Whether the state remembers it as one of a quorum of this cluster.
    pub had_quorum: bool,
    /// Whether a plan that had inspected this machine promised that the member does not restart.
    pub plan_promised_no_restart: bool,
    /// Whether the last refresh saw that its data is another server's member's.
    pub may_have_copied_data: bool,
    /// The checksum and origin of its program.
    pub expected_binary: ExpectedBinary,
    /// The addresses that have changed.
    pub address_changes: AddressChanges,
    pub cluster_size: crate::core::membership::ordering::ClusterSize,
    /// All of it must be done by then.
    pub deadline: Instant,
    /// The object that is to have it.
    pub ownership_claim: &'a OwnershipClaim,
    /// The client for the members, once that is needed.
    pub etcd_client: OnceLock<EtcdClient<'a>>,
    /// Says that the member is about to start with the other founders.
    pub bootstrap_signal: Notify,
    /// A snapshot of an earlier cluster that the bucket had when this one was founded empty.
    pub earlier_cluster_snapshot: OnceLock<String>,
}

impl MemberApply<'_> {
    pub(crate) fn session(&self) -> Arc<Session> {
        self.connections.session(self.member.cluster.token())
    }

    pub(super) fn own_peer_url(&self) -> Result<String, MemberApplyError> {
        let (name, _) = self.topology.find_server(&self.member.server)?;
        Ok(self.topology.peer_url(name)?)
    }

    /// One certificate and one connection to each member for the whole run.
    pub(crate) fn etcd_client(&self) -> Result<&EtcdClient<'_>, MemberApplyError> {
        if let Some(etcd_client) = self.etcd_client.get() {
            return Ok(etcd_client);
        }
        let authorities = self.member.cluster.certificate_authorities.as_ref();
        let tls = authorities
            .map(|all| self.ca_keys.issue_provider_certificate(all))
            .transpose()
            .map_err(DesiredFilesError::from)?;
        let etcd_client = EtcdClient::new(self.connections, &self.member.cluster, self.topology, tls);
        Ok(self.etcd_client.get_or_init(|| etcd_client))
    }

    pub(super) fn time_remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}
