//! The trait that performs the steps of bringing a member up.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;

use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::{ListedPeerUrls, ObservedMember, ReportedRole, StartMode};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::ports::{Fleet, RemoveMember};

/// The result of checking the connections between members.
pub enum PeerConnectivity<V, L> {
    /// Every directed pair is connected.
    Connected(V),
    /// Some are not, or it could not be seen.
    Missing(L),
}

/// Performs the steps that every kind of member has. It decides nothing.
#[async_trait]
pub trait Backend: RemoveMember + Fleet {
    /// The observed state of the member's server.
    type ServerObservation: Send + Sync;
    type Status: Send + Sync;
    /// Why the member does not answer as one of a cluster with a leader.
    type NotReadyReason: Send;
    /// The result of a successful check of the connections between members.
    type Verification: Send;
    /// The connections that such a check found missing.
    type MissingConnections: Send;

    /// Looks at the member's server. Changes nothing.
    async fn observe(&self) -> Result<Self::ServerObservation, Self::Error>;
    /// The same for the decision.
    fn decision_input(&self, seen: &Self::ServerObservation) -> ObservedMember;
    /// The object of Terraform's that the member belongs to.
    fn owning_object(&self, seen: &Self::ServerObservation) -> Option<TerraformObjectId>;
    /// Writes down on its server that the member belongs to the object that Terraform creates or changes. `now`: the one that it belongs to.
    /// Returns whether it belonged to another one, or to none.
    async fn claim_ownership(&self, now: Option<&TerraformObjectId>) -> Result<bool, Self::Error>;
    /// Has the cluster know the same, for a time when the member's server can't be asked. Without a quorum it can't.
    async fn record_owner_in_cluster(&self, status: Option<&Self::Status>);
    /// Gives the member back to the object that it belonged to before. Terraform keeps that one if a create fails.
    async fn restore_owner(&self, before: Option<&TerraformObjectId>);
    /// Whether Terraform asked to stop in the middle of a step, and left the member running.
    fn was_interrupted_while_running(&self, error: &Self::Error) -> bool;

    /// Which peer URLs it has of this member.
    fn listed_peer_urls(&self, survey: &Self::Survey) -> ListedPeerUrls;
    /// The ID that the data of a member has that does not run, if it can be read.
    fn member_id_in_data(&self, seen: &Self::ServerObservation) -> Option<u64>;
    /// Whether the member's data is another server's member's, or another server runs with it.
    fn detect_copied_data(&self, seen: &Self::ServerObservation, survey: Option<&Self::Survey>) -> Option<DataDamage>;

    /// The error for a server that still differs after the files were written again and again.
    fn persistent_drift_error(&self, seen: &Self::ServerObservation) -> Self::Error;
    /// Brings all files into place, and starts the member so.
    async fn install_and_start(
        &self,
        seen: &Self::ServerObservation,
        start: StartMode,
        survey: Option<&Self::Survey>,
    ) -> Result<Self::ServerObservation, Self::Error>;
    /// Whether another listed member answers with other members than the survey has. Asked only before [`StartMode::Join`].
    async fn is_any_member_list_stale(&self, _survey: &Self::Survey) -> bool {
        false
    }
    /// Stops the member, and sets its data aside.
    async fn move_data_aside(&self) -> Result<(), Self::Error>;

    /// Asks for a learner's promotion until the member list has it as a voter.
    async fn promote_to_voter(&self, survey: &Self::Survey, id: u64) -> Result<(), Self::Error>;

    /// Asks the member for itself. With `caught_up`, a voter has to have applied all that the cluster has committed.
    async fn query_status(&self, caught_up: bool) -> Result<Result<Self::Status, Self::NotReadyReason>, Self::Error>;
    /// The same for the decision.
    fn reported_role(&self, status: &Self::Status) -> ReportedRole;
    /// Whether it answers as another server's member.
    async fn detect_wrong_identity(&self, status: &Self::Status) -> Option<DataDamage>;
    async fn is_running(&self) -> Result<bool, Self::Error>;
    /// Whether the member's process has ended because its log lacks entries that it had acknowledged. Asked only about data from another machine.
    async fn exited_with_stale_log(&self) -> bool {
        false
    }
    /// Whether so many voters can't start that no quorum can come about. This run may still repair the members of `mending`.
    async fn is_quorum_blocked(&self, _mending: &BTreeSet<String>) -> bool {
        false
    }
    /// The member's process has ended while the run waited for it.
    async fn exited_error(&self) -> Self::Error;
    /// The member did not answer for so long.
    async fn no_response_error(&self, waited: Duration, last: Self::NotReadyReason) -> Self::Error;

    /// Looks whether every member reaches every other one, as far as they are in `scope`, this one included. `last`: the connections that the
    /// previous check found missing.
    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<Self::MissingConnections>,
    ) -> Result<PeerConnectivity<Self::Verification, Self::MissingConnections>, Self::Error>;
    /// The members did not connect for so long.
    async fn not_connected_error(&self, waited: Duration, last: Self::MissingConnections) -> Self::Error;
}
