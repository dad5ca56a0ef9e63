//! What Terraform is told about a refresh, a change or a delete of a user, a role, a key or access control.

use super::{AccessError, QUESTION};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::schema::access::AUTH;
use crate::config::warnings::Warning;
use crate::fleet::servers::blind;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyResponse, ReadRequest, ReadResponse};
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
        Err(AccessError::Expired) if !says_expired_first(connections, &before) => (before, Diagnostics::new()),
        Err(error) => {
            let blind = match &error {
                AccessError::NoQuorum(_) => refuse_blind(connections, &before).await,
                _ => None,
            };
            let why = sentence(&error);
            let said = blind.unwrap_or_else(|| Warning::AccessNotObserved { what, why }.into());
            (before, said.at(AUTH.cluster()).into())
        }
    };
    ReadResponse {
        state,
        private,
        diagnostics,
    }
}

/// The members' refreshes have the same to say.
fn says_expired_first(connections: &Connections, block: &Value) -> bool {
    let token = block.known(AUTH.cluster().token()).unwrap_or_default();
    connections.session(token).once.claim_message("expired")
}

/// An error, if no server of this block's cluster is reached.
async fn refuse_blind(connections: &Connections, block: &Value) -> Option<Diagnostic> {
    let cluster: ClusterModel = from_value(block.get(AUTH.cluster())).ok()?;
    blind::refuse_alone(connections, &cluster.name, &cluster.servers, QUESTION * 3).await
}

/// Builds the response to a change. `state` is the current state.
pub fn changed(what: &str, state: Value, private: Vec<u8>, outcome: Result<(), (Path, AccessError)>) -> ApplyResponse {
    let diagnostics = match outcome {
        Ok(()) => Diagnostics::new(),
        Err((path, error)) => {
            let of_cluster = matches!(
                error,
                AccessError::NoQuorum(_) | AccessError::Expired | AccessError::Cluster(_)
            );
            let path = if of_cluster { AUTH.cluster().to_path() } else { path };
            let summary = format!("{what} could not be created or changed");
            Diagnostic::error(summary, sentence(&error))
                .at(path)
                .coded(error.code())
                .into()
        }
    };
    ApplyResponse {
        state,
        private,
        diagnostics,
    }
}

/// Builds the response to a delete. Where the cluster goes too, it takes its users and roles with it, whether it answers or not.
pub fn deleted(what: &str, prior: Value, private: &[u8], outcome: Result<(), AccessError>) -> ApplyResponse {
    let private = PrivateState::read(private);
    let (state, diagnostics) = match outcome {
        Ok(()) => (Value::Null, Diagnostics::new()),
        Err(error @ (AccessError::NoQuorum(_) | AccessError::Expired)) if !private.has(Note::ClusterStays) => {
            let why = sentence(&error);
            (Value::Null, Diagnostic::from(Warning::AccessLeft { what, why }).into())
        }
        Err(error) => {
            let said = Diagnostic::error(format!("{what} could not be removed"), sentence(&error));
            (prior, said.at(AUTH.cluster()).coded(error.code()).into())
        }
    };
    ApplyResponse {
        state,
        private: PrivateState::of(private.object).write(),
        diagnostics,
    }
}

/// Builds the error of a data source.
pub fn unread(what: &str, error: &AccessError) -> Diagnostic {
    Diagnostic::error(format!("{what} can't be read"), sentence(error)).coded(error.code())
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
