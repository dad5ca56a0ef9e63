//! The trait that performs the steps of bringing a member up.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;

use crate::membership::damage::Damage;
use crate::membership::incarnation::Incarnation;
use crate::membership::member::{Answer, MemberRefusal, Observed, PeerUrl, Start};
use crate::membership::member_list::MemberList;
use crate::reconcile::limits::Limits;
use crate::reconcile::turn::Lock;

/// The result of checking the connections between members.
pub enum Links<V, L> {
    /// Every directed pair is connected.
    Connected(V),
    /// Some are not, or it could not be seen.
    Missing(L),
}

/// Performs the steps that every kind of member has. It decides nothing.
#[async_trait]
pub trait Backend: Sync {
    /// The observed state of the member's server.
    type Seen: Send + Sync;
    /// The members' answers, with a client for further requests.
    type Survey: Send + Sync;
    type Lock: Lock;
    type Status: Send + Sync;
    /// Why the member does not answer as one of a cluster with a leader.
    type NoAnswer: Send;
    /// The result of a successful check of the connections between members.
    type Verified: Send;
    /// The connections that such a check found missing.
    type Lacks: Send;
    /// Why a step could not be performed.
    type Error: Send;

    /// Looks at the member's server. Changes nothing.
    async fn observe(&self) -> Result<Self::Seen, Self::Error>;
    /// The same for the decision.
    fn observed(&self, seen: &Self::Seen) -> Observed;
    /// The object of Terraform's that the member belongs to.
    fn owner(&self, seen: &Self::Seen) -> Option<Incarnation>;
    /// Writes down on its server that the member belongs to the object that Terraform creates or changes. `now`: the one that it belongs to.
    /// Returns whether it belonged to another one, or to none.
    async fn claim(&self, now: Option<&Incarnation>) -> Result<bool, Self::Error>;
    /// Has the cluster know the same, for a time when the member's server can't be asked. Without a quorum it can't.
    async fn tell_cluster(&self, status: Option<&Self::Status>);
    /// Gives the member back to the object that it belonged to before. Terraform keeps that one if a create fails.
    async fn give_back(&self, before: Option<&Incarnation>);
    /// Whether Terraform asked to stop in the middle of a step, and left the member running.
    fn left_running(&self, error: &Self::Error) -> bool;

    /// Asks all members. `None` if no member answers as one that has a leader.
    async fn survey(&self) -> Result<Option<Self::Survey>, Self::Error>;
    /// The member list that a quorum confirms.
    fn list(&self, survey: &Self::Survey) -> MemberList;
    /// Which peer URLs it has of this member.
    fn peer_url(&self, survey: &Self::Survey) -> PeerUrl;
    /// The ID that the data of a member has that does not run, if it can be read.
    fn data_id(&self, seen: &Self::Seen) -> Option<u64>;
    /// Whether the member's data is another server's member's, or another server runs with it.
    fn copied(&self, seen: &Self::Seen, survey: Option<&Self::Survey>) -> Option<Damage>;
    async fn lock(&self, survey: &Self::Survey, limits: &Limits) -> Result<Self::Lock, Self::Error>;

    /// The error for a server that still differs after the files were written again and again.
    fn still_differs(&self, seen: &Self::Seen) -> Self::Error;
    /// Brings all files into place, and starts the member so.
    async fn install(
        &self,
        seen: &Self::Seen,
        start: Start,
        survey: Option<&Self::Survey>,
    ) -> Result<Self::Seen, Self::Error>;
    /// Stops the member, and sets its data aside.
    async fn set_aside(&self) -> Result<(), Self::Error>;

    /// Moves the leadership away from the member, if it leads. A failure costs an election and nothing more.
    async fn hand_over(&self, survey: &Self::Survey);
    /// Has the others close their connections to the member, if it does not answer.
    async fn close_stale_connections(&self, survey: &Self::Survey);
    /// Asks for a member's removal until the member list no longer has it.
    async fn remove(&self, survey: &Self::Survey, id: u64) -> Result<(), Self::Error>;
    /// Asks for a learner's promotion until the member list has it as a voter.
    async fn promote(&self, survey: &Self::Survey, id: u64) -> Result<(), Self::Error>;

    /// Asks the member for itself. With `caught_up`, a voter has to have applied all that the cluster has committed.
    async fn ask(&self, caught_up: bool) -> Result<Result<Self::Status, Self::NoAnswer>, Self::Error>;
    /// The same for the decision.
    fn answer(&self, status: &Self::Status) -> Answer;
    /// Whether it answers as another server's member.
    async fn answers_as_another(&self, status: &Self::Status) -> Option<Damage>;
    async fn runs(&self) -> Result<bool, Self::Error>;
    /// The member's process has ended while the run waited for it.
    async fn has_ended(&self) -> Self::Error;
    /// The member did not answer for so long.
    async fn no_answer_error(&self, waited: Duration, last: Self::NoAnswer) -> Self::Error;

    /// Looks whether every member reaches every other one, as far as they are in `scope`, this one included. `last`: the connections that the
    /// previous check found missing.
    async fn links(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<Self::Lacks>,
    ) -> Result<Links<Self::Verified, Self::Lacks>, Self::Error>;
    /// The members did not connect for so long.
    async fn is_unconnected(&self, waited: Duration, last: Self::Lacks) -> Self::Error;

    /// The member begins to wait, as this may pass by itself. Returns whether those that are missing stay so: their servers are not reached, or
    /// their services do not run and are not to be started by this run (`coming`).
    async fn waits_in_vain(&self, refusal: &MemberRefusal, coming: &BTreeSet<String>) -> bool;
    /// Mends what may keep members from getting well, and would for minutes.
    async fn mend(&self);
}
