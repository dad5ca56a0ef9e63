//! Builds the responses to Terraform for a refresh, a change or a delete of a user, a role, a key or access control.

use super::ownership_claims::{KeyOrAuthEntity, record_object_event_in_run_notes};
use super::warnings;
use super::{AccessError, CONNECT_TIMEOUT, manual_commands};
use crate::blocks::ownership::cluster_destroy_notes;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::{AUTH, entity_name};
use crate::core::membership::leaving::PlannedClusterOutcome;
use crate::fleet::run_notes::RunNoteEvent;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::plugin::block::{ApplyRequest, ApplyResponse, ReadRequest, ReadResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

/// Builds the response to a refresh. If etcd can't be read, it keeps the last known state, with an error if no server
/// of the cluster is reachable.
pub async fn refresh_response(
    connections: &Connections,
    resource_description: &str,
    request: ReadRequest,
    result: Result<Option<(Value, Vec<u8>)>, AccessError>,
) -> ReadResponse {
    let ReadRequest { state, private, .. } = request;
    // Only a refresh gets the ID of a tainted object. The plan of an object that stays overrides this note.
    record_object_event_in_run_notes(PrivateState::decode(&private).terraform_object_id.as_ref(), RunNoteEvent::Goes);

    match result {
        Ok(entity) => {
            // An entity that is gone has a null state.
            let (state, private) = entity.unwrap_or_default();
            ReadResponse { state, private, diagnostics: Diagnostics::new() }
        }
        Err(error) => {
            let diagnostic = failed_refresh_diagnostic(connections, resource_description, &state, error).await;
            let diagnostic = diagnostic.map(|diagnostic| diagnostic.at(AUTH.cluster()));
            ReadResponse { state, private, diagnostics: diagnostic.into_iter().collect() }
        }
    }
}

/// Says why etcd could not be read. `None` during a rollback, offline, or if another block has already reported the cause.
async fn failed_refresh_diagnostic(
    connections: &Connections,
    resource_description: &str,
    state: &Value,
    error: AccessError,
) -> Option<Diagnostic> {
    let session = connections.cluster_session(state.known(AUTH.cluster().token()).unwrap_or_default());
    let is_first_report = |topic| session.once_per_run.mark_reported_if_first_in_run(topic);
    match error {
        AccessError::NoQuorum(_) if session.cluster_observations.is_rolling_back() || connections.is_offline() => None,
        // The members' refreshes report the same.
        AccessError::RootCertificateExpired if !is_first_report("expired") => None,
        AccessError::NoQuorum(why) => {
            if let Some(refusal) = refuse_if_no_server_reachable(connections, state).await {
                return Some(refusal);
            }
            let cluster = state.known(AUTH.cluster().name()).unwrap_or_default();
            let warning = warnings::access_not_refreshed(cluster, why);
            is_first_report("access without a quorum").then_some(warning)
        }
        error => {
            let warning = warnings::access_not_observed(resource_description, error_as_sentence(&error));
            Some(warning)
        }
    }
}

/// Returns an error if no server of this block's cluster is reachable.
async fn refuse_if_no_server_reachable(connections: &Connections, block: &Value) -> Option<Diagnostic> {
    let cluster: ClusterModel = from_value(block.get(AUTH.cluster())).ok()?;
    unreachable::refuse_unless_any_connects(connections, &cluster.name, &cluster.servers, CONNECT_TIMEOUT).await
}

/// Builds the error of a failed create or update. It points at `cluster` if that is the cause, and else at `path`.
pub(super) fn apply_error(description: &str, path: Path, is_create: bool, error: &AccessError) -> Diagnostic {
    let outcome = match error {
        AccessError::AfterPasswordChange(_) => "was changed only in part",
        _ => "could not be created or changed",
    };
    let mut diagnostic = error_diagnostic(&format!("{description} {outcome}"), error);
    match error {
        AccessError::NoQuorum(_) => {
            diagnostic.detail += RESTORE_QUORUM_ADVICE;
            if is_create {
                diagnostic.detail += DEPENDS_ON_ADVICE;
            }
            diagnostic.at(AUTH.cluster())
        }
        AccessError::RootCertificateExpired | AccessError::InvalidCluster(_) => diagnostic.at(AUTH.cluster()),
        _ => diagnostic.at(path),
    }
}

const RESTORE_QUORUM_ADVICE: &str = " etcd itself stores keys, users and roles, so the cluster needs a quorum. Bring the members back, and run the command again.";
const DEPENDS_ON_ADVICE: &str =
    " If this apply creates the members, check that the block has `depends_on = [etcd_member.<name>]`.";

/// Runs `delete`, and builds the response. In a run that destroys the cluster it only forgets the resource, so that the
/// data that is kept is whole, and a cluster whose destroy fails keeps its keys and its access control.
pub async fn delete_or_forget(
    connections: &Connections,
    kind: &str,
    description: &str,
    request: &ApplyRequest,
    delete: impl Future<Output = Result<(), AccessError>>,
) -> ApplyResponse {
    let private = PrivateState::decode(&request.private);
    let allows_unreachable =
        private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable) || connections.allows_unreachable();
    let cluster = request.prior.get(AUTH.cluster());
    let refuse_if_unreachable = || unreachable::refuse_delete_if_unreachable(connections, cluster, allows_unreachable);
    let plan = cluster_destroy_notes::planned_cluster_outcome(cluster, &private);
    let diagnostic = if let Some(refusal) =
        cluster_destroy_notes::refuse_delete_beside_targeted_member(cluster, &private)
    {
        Some(refusal)
    } else if plan == PlannedClusterOutcome::MayBeDestroyed {
        KeyOrAuthEntity::from_block(kind, &request.prior).mark_applied_in_run_notes();
        // The members' deletes would be refused, so the state has to stay whole.
        refuse_if_unreachable().await
    } else if let Err(error) = delete.await {
        let failure = || failed_delete_diagnostic(kind, description, &request.prior, plan, allows_unreachable, &error);
        Some(refuse_if_unreachable().await.unwrap_or_else(failure))
    } else {
        None
    };
    let diagnostics = diagnostic.into_iter().map(|diagnostic| diagnostic.at(AUTH.cluster())).collect();
    ApplyResponse::for_delete(request.prior.clone(), private_state_after_failed_delete(private).encode(), diagnostics)
}

/// Returns the part of a private state that is kept after a failed delete: the object's ID, and the flags about a key's
/// value.
pub(super) fn private_state_after_failed_delete(private: PrivateState) -> PrivateState {
    let flags = [PrivateFlag::StateHasExactKeyValue, PrivateFlag::KeyValueIsConfiguredAsBase64]
        .into_iter()
        .filter(|flag| private.has_flag(*flag));
    flags.fold(PrivateState::with_only_object_id(private.terraform_object_id.clone()), PrivateState::with_flag)
}

fn failed_delete_diagnostic(
    kind: &str,
    resource_description: &str,
    prior: &Value,
    plan: PlannedClusterOutcome,
    allows_unreachable: bool,
    error: &AccessError,
) -> Diagnostic {
    let cluster = prior.known(AUTH.cluster().name()).unwrap_or_default();
    let why = error_as_sentence(error);
    let removal_command =
        manual_commands::removal_command(cluster, kind, entity_name(prior).as_str().unwrap_or_default());
    let mut diagnostic = error_diagnostic(&format!("{resource_description} could not be removed"), error);
    let repair_advice = match error {
        AccessError::ServersOfOtherCluster => {
            "Its state has the cluster's token from before a recovery or a restore. Put the block back with the current `cluster`, and apply. Then \
             remove the block, and apply again."
        }
        _ if !error.is_cluster_outage() => return diagnostic,
        _ => {
            "Bring a majority of the members back, and run the command again. If the members are healthy, and this apply also changes how \
             Terraform reaches their servers, put the block back, apply, and remove the block in a second apply."
        }
    };
    let destroy_advice = match plan {
        PlannedClusterOutcome::Unknown if allows_unreachable => {
            return warnings::access_may_remain(resource_description, why, removal_command);
        }
        PlannedClusterOutcome::Unknown => {
            "\n\nThe provider can't tell whether this run destroys the cluster too. If it does, plan and apply again with ETCD_ALLOW_UNREACHABLE=true."
        }
        PlannedClusterOutcome::MayBeDestroyed | PlannedClusterOutcome::Stays => "",
    };
    diagnostic.detail += &format!(
        " The resource stays in the state. {repair_advice}{destroy_advice}\n\nTo stop managing the resource instead, run `terraform state rm` with its address. \
         It then remains in etcd until you run this on a server of the cluster:\n\n  {removal_command}"
    );
    diagnostic
}

/// Builds the error of a data source that could not read from etcd.
pub fn data_source_error(description: &str, error: &AccessError) -> Diagnostic {
    let mut diagnostic = error_diagnostic(&format!("{description} can't be read"), error);
    if matches!(error, AccessError::NoQuorum(_)) {
        diagnostic.detail = diagnostic.detail + RESTORE_QUORUM_ADVICE + DEPENDS_ON_ADVICE;
    }
    diagnostic
}

/// Builds an error diagnostic with this summary, and with the code and the message of `error`.
pub fn error_diagnostic(summary: &str, error: &AccessError) -> Diagnostic {
    Diagnostic::error(summary, error_as_sentence(error)).with_default_code(error.code())
}

fn error_as_sentence(error: &AccessError) -> String {
    let text = error.to_string();
    if matches!(error, AccessError::EtcdApiFailed(_)) {
        // It begins with the member's name.
        return format!("{text}.");
    }
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_uppercase().to_string());
    format!("{}{}.", first.unwrap_or_default(), letters.as_str())
}
