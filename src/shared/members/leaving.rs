//! The errors and messages of a member's leaving, for both etcd and k3s.

use std::sync::Arc;
use std::time::Duration;

use super::down::{not_well, who_is_down};
use super::etcd_client::EtcdClient;
use super::hand_over::hand_over;
use super::list_changes::Unlisted;
use super::survey::Survey;
use super::turn::TurnError;
use crate::etcd::api::ApiError;
use crate::host::{Host, Output, RunError};
use crate::membership::incarnation::Incarnation;
use crate::membership::leaving::Leaving;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::reconcile::leave::Obstacle;
use crate::reconcile::limits::Limits;
use crate::reconcile::session::Session;
use crate::shared::model::cluster::ClusterModel;
use crate::shared::model::server::ServerModel;
use crate::shared::ownership::claim::Owner;
use crate::shared::servers::connections::{ConnectionError, Connections};
use crate::shared::servers::mounted;
use crate::shared::warnings::Warning;

const REACH: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum StepError {
    /// The server can't be asked for.
    Connections(ConnectionError),
    /// The cluster's lock could not be taken.
    Turn(TurnError),
    /// Something is mounted in a folder that would be deleted; the text says which.
    Mounted(String),
    /// The member list does not show the change.
    Unlisted(Unlisted),
    /// The cluster does not say to which object the member belongs.
    Owner(ApiError),
    Run(RunError),
}

/// The state of a server after its member left.
#[derive(Debug)]
pub enum Departed {
    /// Nothing is left to say.
    Gone,
    /// The server was not reached. `was_last`: the member is still in its member list.
    Unreached { was_last: bool, error: String },
    /// These mounts kept the files from being deleted.
    Mounted(Vec<String>),
    /// The member still runs, because its cluster may stay.
    Runs,
    /// The last member is stopped, and its data stays.
    Rests,
}

impl Departed {
    pub fn unreached(how: &Leaving, error: &ConnectionError) -> Self {
        Self::Unreached {
            was_last: matches!(how, Leaving::Rest | Leaving::LeaveRunning),
            error: error.to_string(),
        }
    }

    /// The outcome of a script that deletes files.
    pub fn of_removal(output: &Output) -> Self {
        let mounted = mounted::read(output);
        if mounted.is_empty() {
            Self::Gone
        } else {
            Self::Mounted(mounted)
        }
    }
}

impl From<RunError> for StepError {
    fn from(error: RunError) -> Self {
        Self::Run(error)
    }
}

/// Connects to the server of a member that leaves, or says why it can't be reached: then its member leaves all the same.
///
/// # Errors
/// If Terraform asked to stop, or the connection is not configured.
pub async fn reach(
    connections: &Connections,
    server: &ServerModel,
    limits: &Limits,
) -> Result<Result<Host, ConnectionError>, StepError> {
    match connections.connect(server, limits.remaining().min(REACH), false).await {
        Err(error) if connections.stopped() || !matches!(error, ConnectionError::Connect(_)) => {
            Err(StepError::Connections(error))
        }
        reached => Ok(reached),
    }
}

/// Moves the leadership away from a member that leaves. A failure costs an election and nothing more.
pub async fn try_to_hand_over(etcd_client: Option<&EtcdClient<'_>>, survey: &Survey) {
    let Some(etcd_client) = etcd_client else { return };
    if let Err(error) = hand_over(etcd_client, survey).await {
        tracing::debug!(%error, "the leader could not be moved");
    }
}

/// The diagnostics of a delete that left `what` running for another Terraform object. `reached`: whether its server was reachable.
pub fn left_to_successor(what: &str, server: &str, reached: bool) -> Diagnostics {
    tracing::info!(
        server,
        "it belongs to a newer object of Terraform's, and stays as it is"
    );
    // Only this process or a server that is down can have said so late. An object that this process made is in the state.
    let owner = if reached { Owner::Successor } else { Owner::Another };
    owner.remark(what, server).into_iter().collect()
}

/// Whether the file `object` of a server says that no object has the member there: its delete left it running. `leave_running` in
/// `remove_member.sh` and `k3s/remove.sh` writes that, as one word. So every object takes the member for another one's until it has claimed it.
pub fn was_left_running(object: &str) -> bool {
    object.starts_with("left")
}

/// The object of a member that is imported, as its server has it.
pub fn imported(object: &str) -> Option<Incarnation> {
    Incarnation::parse(object).filter(|_| !was_left_running(object))
}

/// A warning that `what` still runs on `server` since its cluster may stay. None if this process gave it for the cluster before.
pub fn still_runs(session: &Session, what: &str, server: &str, cluster: &str) -> Option<Diagnostic> {
    let first = session.says_first("members still run");
    first.then(|| Warning::MembersStillRun { what, server, cluster }.into())
}

/// The end of a refusal that waits for other members: those that are not healthy, and why.
pub async fn not_healthy<'a>(
    obstacle: &Obstacle<StepError>,
    (connections, cluster, unit): (&Connections, &ClusterModel, &str),
    etcd_client: impl Future<Output = Option<Arc<EtcdClient<'a>>>>,
) -> String {
    if !matches!(obstacle, Obstacle::Refused(refusal) if refusal.is_for_others()) {
        return String::new();
    }
    let etcd_client = etcd_client.await;
    let standing = who_is_down(etcd_client.as_deref(), connections, cluster, unit).await;
    not_well(&standing.down)
}

/// Says why a member did not leave, and what to do.
pub fn explain(obstacle: &Obstacle<StepError>) -> String {
    let turn =
        |error: &dyn std::fmt::Display| format!("Nothing was changed: {error}. Try again, or raise timeouts.delete.");
    match obstacle {
        Obstacle::Refused(refusal) => format!("Nothing was changed: {refusal}."),
        Obstacle::Late(late) => turn(late),
        Obstacle::Stopped => ConnectionError::Stopped.to_string(),
        Obstacle::Superseded => "Nothing was changed: it belongs to another resource object.".to_owned(),
        Obstacle::Step(StepError::Turn(error)) => turn(error),
        Obstacle::Step(StepError::Connections(error)) => error.to_string(),
        Obstacle::Step(StepError::Mounted(detail)) => detail.clone(),
        Obstacle::Step(StepError::Unlisted(unlisted)) => unlisted.of_removal(),
        Obstacle::Step(StepError::Owner(error)) => {
            format!("Nothing was changed. The cluster did not say which resource object has it ({error}). Apply again.")
        }
        Obstacle::Step(StepError::Run(error)) => error.to_string(),
    }
}
