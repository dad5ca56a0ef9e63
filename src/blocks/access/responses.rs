//! What Terraform is told about a refresh, a change or a delete of a user, a role, a key or access control.

use super::warnings::Warning;
use super::{AccessError, QUESTION, by_hand};
use crate::blocks::ownership::cluster_fate;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::private_state::PrivateState;
use crate::config::schema::access::{AUTH, name_of};
use crate::config::warnings;
use crate::core::membership::leaving::ClusterPlan;
use crate::etcd::api::ApiError;
use crate::fleet::servers::blind;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse, ReadRequest, ReadResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

/// The answer to a refresh. It is an error if no server of the cluster is reached.
pub async fn looked(
    connections: &Connections,
    what: &str,
    request: ReadRequest,
    found: Result<Option<(Value, Vec<u8>)>, AccessError>,
) -> ReadResponse {
    let (before, mut private) = (request.state, request.private);
    let (state, diagnostics) = match found {
        Ok(found) => {
            let (state, private_state) = found.unwrap_or_default();
            private = private_state;
            (state, Diagnostics::new())
        }
        // The members' refreshes have the same to say.
        Err(AccessError::Expired) if !says_first(connections, &before, "expired") => (before, Diagnostics::new()),
        Err(AccessError::NoQuorum(why)) => {
            let said = refuse_blind(connections, &before).await.or_else(|| {
                let cluster = before.known(AUTH.cluster().name()).unwrap_or_default();
                let warning = Warning::NotRefreshed { cluster, why };
                says_first(connections, &before, "access without a quorum").then(|| warning.into())
            });
            (
                before,
                said.map(|said: Diagnostic| said.at(AUTH.cluster()))
                    .into_iter()
                    .collect(),
            )
        }
        Err(error) => {
            let why = sentence(&error);
            let said = Diagnostic::from(Warning::NotObserved { what, why });
            (before, said.at(AUTH.cluster()).into())
        }
    };
    ReadResponse {
        state,
        private,
        diagnostics,
    }
}

fn says_first(connections: &Connections, block: &Value, message: &str) -> bool {
    let token = block.known(AUTH.cluster().token()).unwrap_or_default();
    connections.session(token).once.claim_message(message)
}

/// An error, if no server of this block's cluster is reached.
async fn refuse_blind(connections: &Connections, block: &Value) -> Option<Diagnostic> {
    let cluster: ClusterModel = from_value(block.get(AUTH.cluster())).ok()?;
    blind::refuse_alone(connections, &cluster.name, &cluster.servers, QUESTION * 3).await
}

/// Builds the response to a change. `state` is the current state.
pub(super) fn changed(
    (what, creates): (&str, bool),
    state: Value,
    private: Vec<u8>,
    outcome: Result<(), (Path, AccessError)>,
) -> ApplyResponse {
    let failed = outcome.err().map(|(path, error)| {
        let of_cluster = matches!(
            error,
            AccessError::NoQuorum(_) | AccessError::Expired | AccessError::Cluster(_)
        );
        let mut said = failure(&format!("{what} could not be created or changed"), &error);
        if matches!(error, AccessError::NoQuorum(_)) {
            said.detail += REPAIR;
            said.detail += if creates { ORDER } else { "" };
        }
        said.at(if of_cluster { AUTH.cluster().to_path() } else { path })
    });
    ApplyResponse {
        state,
        private,
        diagnostics: failed.into_iter().collect(),
    }
}

const REPAIR: &str = " etcd itself stores keys, users and roles, so the cluster needs a quorum. Bring the members back, and run the command again.";
const ORDER: &str = " If this apply creates the members, check that the block has `depends_on = [etcd_member.<name>]`.";

/// Builds the response to a delete. If the cluster does not answer, the resource is forgotten only if the cluster goes too, or may go.
pub fn deleted((kind, what): (&str, &str), request: ApplyRequest, outcome: Result<(), AccessError>) -> ApplyResponse {
    let private = PrivateState::read(&request.private);
    let said = outcome.err().map(|error| {
        let (prior, why) = (&request.prior, sentence(&error));
        let cluster = prior.known(AUTH.cluster().name()).unwrap_or_default();
        if let AccessError::OtherCluster(servers) = &error {
            return warnings::Warning::NotDeletedFromOtherCluster { what, servers }.into();
        }
        let mut failed = failure(&format!("{what} could not be removed"), &error);
        if !is_outage(&error) {
            return failed.at(AUTH.cluster());
        }
        let command = by_hand::remove(cluster, kind, name_of(prior).as_str().unwrap_or_default());
        let said = match cluster_fate::of(prior.get(AUTH.cluster()), &private) {
            ClusterPlan::Goes => Warning::Left { what, why }.into(),
            ClusterPlan::Unknown => Warning::MayRemain { what, why, command }.into(),
            ClusterPlan::Stays => {
                failed.detail += &format!(
                    " This run does not destroy the cluster {cluster}, so the resource stays in the state. Bring a majority of the members back, and \
                     run the command again.\n\nTo stop managing the resource instead, run `terraform state rm` with its address. It then remains in \
                     etcd until you run this on a server of the cluster:\n\n  {command}"
                );
                failed
            }
        };
        said.at(AUTH.cluster())
    });
    let private = PrivateState::of(private.object).write();
    ApplyResponse::deleted(request.prior, private, said.into_iter().collect())
}

/// Whether the cluster could not be asked, or lost its quorum meanwhile.
fn is_outage(error: &AccessError) -> bool {
    matches!(
        error,
        AccessError::NoQuorum(_)
            | AccessError::Expired
            | AccessError::Api(ApiError::NoLeader { .. } | ApiError::Timeout { .. } | ApiError::Unreachable { .. })
    )
}

/// Builds the error of a data source.
pub fn unread(what: &str, error: &AccessError) -> Diagnostic {
    let mut said = failure(&format!("{what} can't be read"), error);
    if matches!(error, AccessError::NoQuorum(_)) {
        said.detail = said.detail + REPAIR + ORDER;
    }
    said
}

/// An error with the code and the text of its cause.
pub fn failure(summary: &str, error: &AccessError) -> Diagnostic {
    Diagnostic::error(summary, sentence(error)).coded(error.code())
}

fn sentence(error: &AccessError) -> String {
    let text = error.to_string();
    if matches!(error, AccessError::Api(_)) {
        // It begins with the member's name.
        return format!("{text}.");
    }
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_uppercase().to_string());
    format!("{}{}.", first.unwrap_or_default(), letters.as_str())
}
