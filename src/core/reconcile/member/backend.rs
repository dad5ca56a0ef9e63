//! The trait that performs the steps of reconciling a member.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::membership::data::damage::DataDamage;
use crate::membership::member::{ListedPeerUrls, ObservedMember, ReportedRole, StartMode};
use crate::membership::terraform::object_id::TerraformObjectId;
use crate::reconcile::backend_traits::{ClusterServerScripts, RemoveMember};
use crate::reconcile::pauses::PauseWatch;

/// The result of checking the connections between members.
pub enum PeerConnectivity<V, L> {
    /// Every member is connected to every other member, in both directions.
    Connected(V),
    /// Some connections between members are missing, or could not be checked.
    ConnectionsMissing(L),
}

/// Performs the steps that etcd and k3s members have in common. Implementations do the I/O and make no decisions.
pub trait Backend: RemoveMember + ClusterServerScripts {
    /// The observed state of the member's server.
    type ServerObservation: Send + Sync;
    type MemberStatus: Send + Sync;
    /// Why the member does not respond as part of a cluster that has a leader.
    type NotReadyReason: Send;
    /// The result of a successful check of the connections between members.
    type PeerConnectionVerification: Send;
    /// The connections between members that a check found missing.
    type MissingConnections: Send;

    /// Observes the member's server without changing anything.
    fn observe_server(&self) -> impl Future<Output = Result<Self::ServerObservation, Self::Error>> + Send;
    /// Converts the backend's observation of the server into the form that the decision code takes.
    fn to_observed_member(&self, observation: &Self::ServerObservation) -> ObservedMember;
    /// Returns the Terraform object that owns the member according to its server, if any.
    fn owning_terraform_object(&self, observation: &Self::ServerObservation) -> Option<TerraformObjectId>;
    /// Records on the member's server that the Terraform object being created or updated owns the member.
    /// Returns `true` if the member had another owner, or none.
    fn record_owner_on_server(
        &self,
        current_owner: Option<&TerraformObjectId>,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Records the member's owner in the cluster too, for times when the member's server is unreachable. This has no
    /// effect without a quorum.
    fn record_owner_in_etcd(&self, status: Option<&Self::MemberStatus>) -> impl Future<Output = ()> + Send;
    /// Gives the member back to the Terraform object that owned it earlier, since Terraform keeps that object if a
    /// create fails.
    fn restore_previous_owner_on_server(
        &self,
        previous_owner: Option<&TerraformObjectId>,
    ) -> impl Future<Output = ()> + Send;
    /// Whether `error` means that Terraform interrupted a step and that the member was left running.
    fn is_interrupt_with_member_running(&self, error: &Self::Error) -> bool;

    /// Returns how the member's peer URLs in the surveyed member list compare with the desired one.
    fn listed_peer_urls(&self, survey: &Self::MemberSurvey) -> ListedPeerUrls;
    /// Returns the member ID stored in the data of a stopped member, or `None` if it can't be read.
    fn member_id_in_data(&self, observation: &Self::ServerObservation) -> Option<u64>;
    /// Returns the problem if this server has the data of another server's member, or if another server runs with this
    /// member's data.
    fn detect_copied_data(
        &self,
        observation: &Self::ServerObservation,
        survey: Option<&Self::MemberSurvey>,
    ) -> Option<DataDamage>;

    /// Builds the error for a server that still differs from the desired state after its files were written several
    /// times.
    fn persistent_drift_error(&self, observation: &Self::ServerObservation) -> Self::Error;
    /// Writes all of the member's files, and starts the member as `mode` specifies. Returns the new observation of the
    /// server. A restart has a `watch`: if that shows a pause when the script is ready, this returns `None` instead.
    fn install_and_start(
        &self,
        observation: &Self::ServerObservation,
        mode: StartMode,
        survey: Option<&Self::MemberSurvey>,
        watch: Option<&PauseWatch>,
    ) -> impl Future<Output = Result<Option<Self::ServerObservation>, Self::Error>> + Send;
    /// Whether another listed member reports a member list that differs from the survey's. The loop calls this only
    /// before [`StartMode::Join`].
    fn any_peer_has_stale_member_list(&self, _survey: &Self::MemberSurvey) -> impl Future<Output = bool> + Send {
        async move { false }
    }
    /// Stops the member, and moves its data aside.
    fn stop_and_move_data_aside(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Requests the promotion of a learner, and retries until the member list shows it as a voter.
    fn promote_to_voter(
        &self,
        survey: &Self::MemberSurvey,
        id: u64,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Queries the member's own status. The inner error says why the member is not ready. If `must_catch_up` is true, a
    /// voter is ready only once it has applied everything that the cluster has committed.
    fn query_status(
        &self,
        must_catch_up: bool,
    ) -> impl Future<Output = Result<Result<Self::MemberStatus, Self::NotReadyReason>, Self::Error>> + Send;
    /// Extracts from the member's status what the decision code needs: whether the member is a voter or a learner.
    fn reported_role(&self, status: &Self::MemberStatus) -> ReportedRole;
    /// Returns the problem if the member's status shows the identity of another server's member.
    fn detect_other_servers_member_id(
        &self,
        status: &Self::MemberStatus,
    ) -> impl Future<Output = Option<DataDamage>> + Send;
    fn is_running(&self) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Whether the member's process exited because its log lacks entries that it had acknowledged. The loop calls this
    /// only for data that came from another machine.
    fn exited_for_missing_log_entries(&self) -> impl Future<Output = bool> + Send {
        async move { false }
    }
    /// Whether so many voters are unable to start that no quorum is possible. `repairable` names the members that this
    /// run may still repair.
    fn too_many_voters_cannot_start(&self, _repairable: &BTreeSet<String>) -> impl Future<Output = bool> + Send {
        async move { false }
    }
    /// Builds the error for a member whose process exited while the loop was waiting for it.
    fn process_exited_error(&self) -> impl Future<Output = Self::Error> + Send;
    /// Builds the error for a member that did not respond within the time `waited`.
    fn no_response_error(
        &self,
        waited: Duration,
        reason: Self::NotReadyReason,
    ) -> impl Future<Output = Self::Error> + Send;

    /// Checks whether each member in `scope`, and this member, reaches all the others. `missing` has the connections
    /// that the previous check found missing.
    fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        missing: Option<Self::MissingConnections>,
    ) -> impl Future<
        Output = Result<PeerConnectivity<Self::PeerConnectionVerification, Self::MissingConnections>, Self::Error>,
    > + Send;
    /// Builds the error for members that did not connect to each other within the time `waited`.
    fn peers_not_connected_error(
        &self,
        waited: Duration,
        missing: Self::MissingConnections,
    ) -> impl Future<Output = Self::Error> + Send;
}
