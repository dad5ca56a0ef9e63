//! The trait that performs the steps of bringing a member up.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;

use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::{ListedPeerUrls, ObservedMember, ReportedRole, StartMode};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::ports::{Fleet, RemoveMember};

/// The result of checking the connections between members.
pub enum Pairs<V, L> {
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
    type Verified: Send;
    /// The connections that such a check found missing.
    type MissingPairs: Send;

    /// Looks at the member's server. Changes nothing.
    async fn observe(&self) -> Result<Self::ServerObservation, Self::Error>;
    /// The same for the decision.
    fn observed(&self, seen: &Self::ServerObservation) -> ObservedMember;
    /// The object of Terraform's that the member belongs to.
    fn owner(&self, seen: &Self::ServerObservation) -> Option<TerraformObjectId>;
    /// Writes down on its server that the member belongs to the object that Terraform creates or changes. `now`: the one that it belongs to.
    /// Returns whether it belonged to another one, or to none.
    async fn claim(&self, now: Option<&TerraformObjectId>) -> Result<bool, Self::Error>;
    /// Has the cluster know the same, for a time when the member's server can't be asked. Without a quorum it can't.
    async fn record_owner_in_cluster(&self, status: Option<&Self::Status>);
    /// Gives the member back to the object that it belonged to before. Terraform keeps that one if a create fails.
    async fn restore_owner(&self, before: Option<&TerraformObjectId>);
    /// Whether Terraform asked to stop in the middle of a step, and left the member running.
    fn left_running(&self, error: &Self::Error) -> bool;

    /// Which peer URLs it has of this member.
    fn peer_url(&self, survey: &Self::Survey) -> ListedPeerUrls;
    /// The ID that the data of a member has that does not run, if it can be read.
    fn data_id(&self, seen: &Self::ServerObservation) -> Option<u64>;
    /// Whether the member's data is another server's member's, or another server runs with it.
    fn copied(&self, seen: &Self::ServerObservation, survey: Option<&Self::Survey>) -> Option<DataDamage>;

    /// The error for a server that still differs after the files were written again and again.
    fn still_differs_error(&self, seen: &Self::ServerObservation) -> Self::Error;
    /// Brings all files into place, and starts the member so.
    async fn install(
        &self,
        seen: &Self::ServerObservation,
        start: StartMode,
        survey: Option<&Self::Survey>,
    ) -> Result<Self::ServerObservation, Self::Error>;
    /// Whether another listed member answers with other members than the survey has. Asked only before [`StartMode::Join`].
    async fn is_any_list_old(&self, _survey: &Self::Survey) -> bool {
        false
    }
    /// Stops the member, and sets its data aside.
    async fn set_aside(&self) -> Result<(), Self::Error>;

    /// Asks for a learner's promotion until the member list has it as a voter.
    async fn promote(&self, survey: &Self::Survey, id: u64) -> Result<(), Self::Error>;

    /// Asks the member for itself. With `caught_up`, a voter has to have applied all that the cluster has committed.
    async fn query_status(&self, caught_up: bool) -> Result<Result<Self::Status, Self::NotReadyReason>, Self::Error>;
    /// The same for the decision.
    fn reported_role(&self, status: &Self::Status) -> ReportedRole;
    /// Whether it answers as another server's member.
    async fn detect_wrong_identity(&self, status: &Self::Status) -> Option<DataDamage>;
    async fn runs(&self) -> Result<bool, Self::Error>;
    /// Whether the member's process has ended because its log lacks entries that it had acknowledged. Asked only about data from another machine.
    async fn was_set_back(&self) -> bool {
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
    async fn pairs(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<Self::MissingPairs>,
    ) -> Result<Pairs<Self::Verified, Self::MissingPairs>, Self::Error>;
    /// The members did not connect for so long.
    async fn not_connected_error(&self, waited: Duration, last: Self::MissingPairs) -> Self::Error;
}
