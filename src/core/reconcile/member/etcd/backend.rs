//! What the loop needs of a server with standalone etcd, beyond what k3s has too.

use std::collections::BTreeSet;

use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::member::{ClusterVersions, DataOwnershipEvidence};
use crate::reconcile::member;

/// Performs the operations that are specific to standalone etcd. Implementations do the I/O and make no decisions.
pub trait Backend: member::Backend {
    /// Puts the etcd binary that a restart needs on the server, if it is missing. Returns the new observation of the
    /// server, or `None` if there was nothing to do.
    fn fetch_binary_if_missing(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Option<Self::ServerObservation>, Self::Error>> + Send;
    /// Whether the member's log holds entries that the desired etcd version can't read.
    fn log_is_unreadable_by_desired_version(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Returns the minor version of etcd that the member runs, or ran last. Implementations must find it even if the
    /// member does not respond.
    fn current_minor_version(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Option<u64>, Self::Error>> + Send;
    /// Queries the versions of all members. For a downgrade, `downgrade_from` is the minor version that this member is
    /// downgraded from.
    fn query_member_versions(
        &self,
        downgrade_from: Option<u64>,
    ) -> impl Future<Output = Result<ClusterVersions, Self::Error>> + Send;
    /// Enables the cluster's downgrade to the desired version if `begins` is true, and otherwise cancels the downgrade
    /// in progress.
    fn begin_or_cancel_downgrade(&self, begins: bool) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Has the server take a snapshot, if it takes scheduled ones already. Returns whether it did.
    fn take_snapshot_before_upgrade(&self) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Fails if the server can't write to its new bucket.
    fn test_bucket(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Reads the token of each of these servers that responds. Fails if none does.
    fn read_cluster_tokens(
        &self,
        servers: &BTreeSet<String>,
    ) -> impl Future<Output = Result<Vec<Option<ClusterTokenBuf>>, Self::Error>> + Send;
    /// Adds the certificates that the other servers refuse to the member's desired files, and compares those again.
    fn read_revocations_of_peers(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Self::ServerObservation, Self::Error>> + Send;
    /// Revokes the leases that the server lists, and deletes that list from all servers. The inner error is one that
    /// another attempt may not have.
    fn revoke_restored_leases(
        &self,
    ) -> impl Future<Output = Result<Result<(), Self::NotReadyReason>, Self::Error>> + Send;
    /// Queries other machines about the member whose data is on this server.
    fn query_data_ownership(
        &self,
        observation: &Self::ServerObservation,
        survey: Option<&Self::MemberSurvey>,
    ) -> impl Future<Output = Result<DataOwnershipEvidence, Self::Error>> + Send;
    /// Makes the member's system user the owner of the data, and writes the cluster's token. `has_quorum` is true if a
    /// quorum has confirmed the IDs in the data.
    fn chown_data_and_write_cluster_token(
        &self,
        observation: &Self::ServerObservation,
        has_quorum: bool,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
    fn renew_certificates(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Self::ServerObservation, Self::Error>> + Send;
    /// Stops the member, and leaves its data and files in place.
    fn stop(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Makes the member reconnect to its peers at their current addresses.
    fn redial_peers_at_new_addresses(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Stops the service that ran the member before its adoption, and starts the provider's service with the same data.
    fn adopt_from_foreign_service(
        &self,
        observation: &Self::ServerObservation,
        survey: Option<&Self::MemberSurvey>,
    ) -> impl Future<Output = Result<Self::ServerObservation, Self::Error>> + Send;
    /// Returns the member to the service that ran it before the adoption. `Ok` holds the error that reports the failed
    /// adoption to the user. Fails if the member's peer URL may have changed already.
    fn revert_adoption(
        &self,
        observation: &Self::ServerObservation,
    ) -> impl Future<Output = Result<Self::Error, Self::Error>> + Send;
    /// Changes the member's peer URL to the one with its host name, if the other members can connect to it by that
    /// name. Returns whether the URL changed.
    fn set_stable_name_peer_url_if_reachable(
        &self,
        survey: &Self::MemberSurvey,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Restores the peer URLs that the member had in `survey`.
    fn restore_peer_urls(&self, survey: &Self::MemberSurvey) -> impl Future<Output = ()> + Send;
    /// Records on the server that the member's adoption is complete.
    fn mark_adoption_complete(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// The servers of the healthy members that refuse a connection from this server to their peer port.
    fn peers_refusing_connection(&self, survey: &Self::MemberSurvey) -> impl Future<Output = Vec<String>> + Send;
    /// Whether this member refuses connections to its peer port from a server that has no healthy member.
    fn peer_port_refuses_joining_servers(&self, survey: &Self::MemberSurvey) -> impl Future<Output = bool> + Send;
    /// Adds the member as a learner, and waits until the others can resolve its name.
    fn add_learner(&self, survey: &Self::MemberSurvey) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Whether the member says that it leads. That is only a hint, which no quorum has confirmed.
    fn leads_by_own_status(&self) -> impl Future<Output = bool> + Send;
    /// Adds the desired peer URL to the member's entry in the member list, and keeps the existing URLs.
    fn add_peer_url(&self, survey: &Self::MemberSurvey) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Makes the desired peer URL the only one in the member's entry in the member list.
    fn remove_old_peer_urls(&self, survey: &Self::MemberSurvey)
    -> impl Future<Output = Result<(), Self::Error>> + Send;
}
