//! Recovers a cluster without a quorum from one member's data, or rolls one back to a snapshot. The result is a new
//! cluster with its own token. No old member can rejoin it, and no data is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::OnceLock;

use sha2::{Digest as _, Sha256};

use super::refusals;
use super::warnings;
use crate::backend::etcd::cluster::survivor_rebuild::{QuorumRecoveryBackend, move_data_aside_command};
use crate::config::model::bootstrap_phase::PHASE_BOOTSTRAPPED;
use crate::config::schema::cluster::{CLUSTER, RECOVERY, RecoveryModel};
use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::membership::data::loss_acknowledgement::{
    required_recovery_acknowledgement, token_in_rollback_acknowledgement,
};
use crate::core::membership::quorum;
use crate::core::membership::recovery::{RecoveryRefusal, RecoveryRequest};
use crate::core::reconcile::quorum_loss_recovery::{RecoveryError, StepError, recover};
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

const TOKEN_BYTES: usize = 16;

fn recovery_attribute_path() -> Path {
    CLUSTER.recovery().to_path()
}

fn decode_recovery_block(block: &Value) -> Option<RecoveryModel> {
    let recovery = block.get(CLUSTER.recovery());
    if recovery.is_null() || !recovery.is_wholly_known() {
        return None;
    }
    from_value(recovery).ok()
}

pub(super) fn validate(config: &Value) -> Option<Diagnostic> {
    let lost_field = CLUSTER.recovery().lost();
    if config.known(lost_field).is_some_and(|names| names.iter().any(Value::is_null)) {
        return Some(
            Diagnostic::error(
                "Invalid `recovery` block",
                "`lost` contains a null. List only the names of the lost servers.",
            )
            .at(lost_field),
        );
    }

    let model = decode_recovery_block(config)?;
    let cluster = config.known(CLUSTER.name())?;
    let survivor = model.survivor.as_deref();
    let lost = model.lost.unwrap_or_default();
    if survivor.is_some() == model.snapshot_file.is_some() {
        return Some(refusals::recovery_needs_one_source());
    }
    if let Some(servers) = config.known(CLUSTER.servers()) {
        if let Some(survivor) = survivor.filter(|survivor| !servers.contains_key(*survivor)) {
            return Some(refusals::recovery_survivor_missing(survivor));
        }
        if let Some(name) = lost.iter().find(|name| servers.contains_key(*name)) {
            return Some(refusals::recovery_lost_server_stays(name));
        }
    }

    // The acknowledgement of a rollback names the token, which only a plan has.
    let survivor = survivor?;
    let required_phrase = &required_recovery_acknowledgement(cluster, survivor, &lost);
    if model.accept_data_loss == *required_phrase {
        return None;
    }
    Some(refusals::recovery_loss_not_accepted(survivor, required_phrase))
}

/// Where the new cluster of a recovery or rollback gets its data.
#[derive(PartialEq, Eq)]
pub(super) enum RecoverySource {
    /// The data of the member on the server with this name.
    SurvivorServer(String),
    /// The snapshot file at this path.
    SnapshotFile(String),
}

/// A recovery or a rollback that is still to be done.
pub(super) struct PlannedRecovery {
    /// The token of the cluster that the recovery or rollback gives up.
    pub old_token: ClusterTokenBuf,
    /// The token of the cluster that the recovery or rollback creates.
    pub new_token: ClusterTokenBuf,
    /// The servers that the user has declared permanently lost.
    pub servers_declared_lost: BTreeSet<String>,
    pub source: RecoverySource,
}

impl PlannedRecovery {
    pub(super) fn is_rollback(&self) -> bool {
        matches!(self.source, RecoverySource::SnapshotFile(_))
    }

    fn operation_name(&self) -> &'static str {
        if self.is_rollback() { "rollback" } else { "recovery" }
    }
}

/// The warning that reports a completed recovery or rollback, and what is left to do. `update_succeeded` is false if
/// the cluster's update failed afterward.
pub(super) fn recovery_done_warning(cluster: &str, recovery: &PlannedRecovery, update_succeeded: bool) -> Diagnostic {
    match &recovery.source {
        RecoverySource::SurvivorServer(survivor) if update_succeeded => warnings::cluster_recovered(cluster, survivor),
        RecoverySource::SnapshotFile(snapshot_file) if update_succeeded => {
            warnings::cluster_rolled_back(cluster, snapshot_file)
        }
        RecoverySource::SurvivorServer(survivor) => {
            warnings::failed_after_recovery(cluster, format!("the data on {survivor}"))
        }
        RecoverySource::SnapshotFile(file) => warnings::failed_after_recovery(cluster, format!("the snapshot {file}")),
    }
}

/// The recovery or rollback that is still to be done, if any. A recovery from a survivor is done once the state has the
/// same `recovery`. A rollback is done once the state's token differs from the one in `accept_data_loss`.
pub(super) fn pending_recovery(prior: &Value, planned: &Value) -> Option<PlannedRecovery> {
    let model = decode_recovery_block(planned)?;
    let old_token = prior.known(CLUSTER.token())?;
    let servers_declared_lost = model.lost.unwrap_or_default();
    let source = match (model.survivor, model.snapshot_file) {
        (Some(survivor), _) => {
            // Another wording of `accept_data_loss` confirms the same recovery.
            let is_done = |prior_model: RecoveryModel| {
                prior_model.survivor.as_ref() == Some(&survivor)
                    && prior_model.lost.unwrap_or_default() == servers_declared_lost
            };
            if decode_recovery_block(prior).is_some_and(is_done) {
                return None;
            }
            RecoverySource::SurvivorServer(survivor)
        }
        (None, file) => {
            let acknowledged_token =
                token_in_rollback_acknowledgement(&model.accept_data_loss, prior.known(CLUSTER.name())?);
            if acknowledged_token != Some(old_token) {
                return None;
            }
            RecoverySource::SnapshotFile(file?)
        }
    };
    let new_token = match planned.known(CLUSTER.token()) {
        // The user has configured the new token, or the plan has set it.
        Some(token) if token != old_token => token.to_owned(),
        _ => derive_new_token(old_token, &source),
    };
    Some(PlannedRecovery { old_token: old_token.to_owned(), new_token, servers_declared_lost, source })
}

/// Derives the new cluster's token from the old token and the survivor's name. All snapshots give the same token. A
/// repeated run therefore recognizes the work of an interrupted one, even if another server was lost in between.
pub(super) fn derive_new_token(old_token: &ClusterToken, source: &RecoverySource) -> ClusterTokenBuf {
    let source = match source {
        RecoverySource::SurvivorServer(survivor) => survivor,
        // No server has such a name.
        RecoverySource::SnapshotFile(_) => "a snapshot",
    };
    let digest = Sha256::digest(format!("{old_token}\n{source}"));
    data_encoding::HEXLOWER.encode(&digest[..TOKEN_BYTES]).into()
}

/// Plans a pending recovery or rollback, if there is one: sets the new token and the single initial member, and checks
/// the survivor and the lost servers.
pub(super) fn plan_recovery(
    prior: &Value,
    planned: &mut Value,
    config: &Value,
) -> (Option<PlannedRecovery>, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    if prior.is_null() && !planned.get(CLUSTER.recovery()).is_null() {
        diagnostics.push(refusals::recovery_no_cluster());
    }
    let Some(recovery) = pending_recovery(prior, planned) else {
        return (None, diagnostics);
    };
    check_servers(prior, planned, &recovery, &mut diagnostics);

    let configured_token = config.known(CLUSTER.token());
    if configured_token.is_some_and(|token| recovery.old_token == token) {
        diagnostics.push(refusals::recovery_same_token());
    } else {
        planned.set(CLUSTER.token(), recovery.new_token.as_str());
    }
    let initial_members = match &recovery.source {
        RecoverySource::SurvivorServer(survivor) => Value::List(vec![survivor.as_str().into()]),
        // The apply chooses the first server.
        RecoverySource::SnapshotFile(_) => Value::Unknown,
    };
    planned.set(CLUSTER.founders(), initial_members);
    // The state may predate the start of the members. The survivor's server shows whether it has data to continue from.
    planned.set(CLUSTER.founding(), PHASE_BOOTSTRAPPED);
    (Some(recovery), diagnostics)
}

/// Checks the survivor and the lost servers against the servers of the state and of the plan.
fn check_servers(prior: &Value, planned: &Value, recovery: &PlannedRecovery, diagnostics: &mut Diagnostics) {
    let server_names = |block: &Value| {
        block.known(CLUSTER.servers()).map(|servers| servers.keys().cloned().collect::<BTreeSet<String>>())
    };
    let (Some(prior_servers), Some(planned_servers)) = (server_names(prior), server_names(planned)) else {
        return;
    };

    if let RecoverySource::SurvivorServer(server) = &recovery.source {
        // A server that is not lost may be a new machine under an old name. What became of the old machine is not
        // known here.
        let voter_count = prior_servers.union(&recovery.servers_declared_lost).count();
        let quorum_size = quorum(voter_count);
        if voter_count > quorum_size {
            let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
            let lost_servers = (recovery.servers_declared_lost.len() >= quorum_size)
                .then(|| recovery.servers_declared_lost.iter().map(String::as_str).collect());
            diagnostics.push(warnings::recovery_leaves_quorum(cluster, lost_servers));
        }
        if !prior_servers.contains(server) {
            diagnostics.push(refusals::recovery_unknown_server(server));
        }
    }
    if let Some(name) =
        prior_servers.difference(&planned_servers).find(|name| !recovery.servers_declared_lost.contains(*name))
    {
        diagnostics.push(refusals::recovery_leaving_server_unnamed(name));
    }
}

/// Runs a recovery: observes all servers, checks that it is safe, stops the rest of the old cluster, and starts the new
/// cluster from the survivor's data. Safe to repeat.
pub(super) async fn recover_from_survivor(
    backend: &QuorumRecoveryBackend<'_>,
    planned: &PlannedRecovery,
    survivor: &str,
) -> Diagnostics {
    let request = RecoveryRequest {
        old_token: planned.old_token.clone(),
        new_token: planned.new_token.clone(),
        survivor: survivor.to_owned(),
        servers_declared_lost: planned.servers_declared_lost.clone(),
        previously_removed_servers: backend.private_state.servers_removed_by_updates.clone(),
    };
    let failure = |error| errors(&backend.prior_cluster.name, planned, &error, Attempt::First);
    let cluster = match backend.cluster_with_working_routes(&request).await {
        Ok(cluster) => cluster,
        Err(refusals) => return failure(RecoveryError::Refused(refusals)),
    };
    let backend =
        QuorumRecoveryBackend { prior_cluster: &cluster, revision_was_not_bumped: OnceLock::new(), ..*backend };
    let session = backend.connections.cluster_session(&request.old_token);
    recover(&backend, &request, &session.pauses).await.map_or_else(failure, |()| success_warnings(&backend))
}

pub(super) fn success_warnings(backend: &QuorumRecoveryBackend<'_>) -> Diagnostics {
    let mut warnings = Diagnostics::new();
    if backend.revision_was_not_bumped.get().is_some() {
        warnings.push(warnings::revision_not_bumped());
    }
    warnings
}

#[derive(Clone, Copy)]
pub(super) enum Attempt {
    First,
    /// An earlier attempt of the rollback has begun to stop the members.
    Continued,
}

impl Attempt {
    /// The summary of an error that came before this attempt stopped a member.
    fn summary(self, cluster: &str, planned: &PlannedRecovery) -> String {
        let outcome = match self {
            Self::First => "was not started",
            Self::Continued => "is still unfinished",
        };
        format!("The {} of cluster {cluster} {outcome}", planned.operation_name())
    }

    /// Describes the cluster after such an error. `untouched` is the text for a first attempt.
    fn state(self, untouched: &'static str) -> &'static str {
        match self {
            Self::First => untouched,
            Self::Continued => {
                "An earlier apply has begun to stop the members and to rename their data, so keep `recovery`."
            }
        }
    }
}

/// The errors of a failed recovery or rollback.
pub(super) fn errors(
    cluster: &str,
    planned: &PlannedRecovery,
    loop_error: &RecoveryError,
    attempt: Attempt,
) -> Diagnostics {
    let errors: Diagnostics = match loop_error {
        RecoveryError::Refused(reasons) => refusal_errors(cluster, planned, reasons, attempt),
        RecoveryError::StoppingOldMembersFailed(failures) => {
            failures.iter().map(|(name, failure)| member_not_stopped_error(planned, name, &failure.message)).collect()
        }
        RecoveryError::RestoreFailed(cause) => {
            let state = attempt.state("No member was stopped, and the cluster keeps its data.");
            let text = format!("{cause}. {state} Correct the cause and run `terraform apply` again.");
            let error = Diagnostic::error(attempt.summary(cluster, planned), text);
            error.at(CLUSTER.recovery().snapshot_file()).into()
        }
        RecoveryError::SurvivorStepFailed(cause) => step_failed_error(cluster, planned, cause).into(),
    };
    errors.with_default_code(loop_error.into())
}

/// The error for a step that failed on the first server of the new cluster.
fn step_failed_error(cluster: &str, planned: &PlannedRecovery, error: &StepError) -> Diagnostic {
    let (summary, state, attribute) = match &planned.source {
        RecoverySource::SurvivorServer(name) => (
            format!("The recovery of cluster {cluster} from server {name} did not finish"),
            "The survivor's data was not deleted",
            CLUSTER.recovery().survivor(),
        ),
        RecoverySource::SnapshotFile(_) => (
            format!("The rollback of cluster {cluster} did not finish"),
            "All old members are stopped, and their data is renamed",
            CLUSTER.recovery().snapshot_file(),
        ),
    };
    let operation = planned.operation_name();
    let text = format!(
        "{error}. {state}. Correct the cause and run `terraform apply` again: the {operation} continues from this step."
    );
    Diagnostic::error(summary, text).at(attribute)
}

fn member_not_stopped_error(planned: &PlannedRecovery, name: &str, reason: &str) -> Diagnostic {
    let (scope, state) = if planned.is_rollback() {
        ("all", "The other members may be stopped already, with their data renamed")
    } else {
        ("all other", "The survivor's data was not changed")
    };
    let operation = planned.operation_name();
    let text = format!(
        "A {operation} stops {scope} members of the old cluster. The member on {name} could not be stopped: {reason}. {state}. Correct the cause and run \
         `terraform apply` again."
    );
    Diagnostic::error(format!("Cannot stop the member on server {name} for the {operation}"), text)
        .at(CLUSTER.servers().entry_path(name))
}

fn refusal_errors(
    cluster: &str,
    planned: &PlannedRecovery,
    reasons: &BTreeMap<String, Vec<RecoveryRefusal>>,
    attempt: Attempt,
) -> Diagnostics {
    let errors = reasons.iter().map(|(server, reasons)| {
        let mut text = String::new();
        for reason in reasons {
            let _ = writeln!(text, "Server {server} {reason}.");
        }
        match cluster_layout(cluster).filter(|_| reasons.iter().any(RecoveryRefusal::protects_newer_writes)) {
            Some(layout) => text.push_str(&give_up_data_advice(&layout, server)),
            None => text.push_str(attempt.state("This step changed nothing on any server.")),
        }
        if let Some(advice) = reasons.iter().find_map(|reason| other_cluster_data_advice(cluster, server, reason)) {
            text.push_str(&advice);
        }
        let attribute = match reasons.first() {
            Some(
                RecoveryRefusal::ServerDeclaredLostResponds
                | RecoveryRefusal::Unreachable(_)
                | RecoveryRefusal::UnknownServerDeclaredLost,
            ) => RECOVERY.lost().untyped(),
            _ if planned.is_rollback() => RECOVERY.snapshot_file().untyped(),
            _ => RECOVERY.survivor().untyped(),
        };
        Diagnostic::error(attempt.summary(cluster, planned), text)
            .at(recovery_attribute_path().join(attribute))
            .with_default_code(reasons.first().map(Into::into))
    });
    errors.collect()
}

fn cluster_layout(cluster: &str) -> Option<Layout> {
    Layout::new(&ClusterName::parse(cluster).ok()?, None).ok()
}

/// The advice for a server whose data may be newer than the survivor's.
fn give_up_data_advice(layout: &Layout, server: &str) -> String {
    format!(
        "This step moved no data. It restarted only members that reported no commit index, to read it from their logs. Those run with the \
         recovery's options, and without their metrics port. If you give the recovery up, restart the members one at a time, as root on each \
         server:\n\n  {}\n\nTo go on without the data on {server}, and lose the writes that only it has, run as root on {server}:\n\n  {}\n\nThen apply again. The command moves the data aside, \
         and does not delete it.",
        manual_commands::restart_on_any_init_system(&format!("etcd-{}", layout.cluster())),
        move_data_aside_command(layout)
    )
}

/// The advice for a server that holds data of another cluster, or data without a token. `None` for any other refusal.
fn other_cluster_data_advice(cluster: &str, server: &str, reason: &RecoveryRefusal) -> Option<String> {
    let RecoveryRefusal::BelongsToOtherCluster(token) = reason else {
        return None;
    };
    let layout = cluster_layout(cluster)?;
    let token_advice = match token {
        Some(_) => String::new(),
        None => format!(
            "If the data belongs to this cluster, write the cluster's `token` into /etc/etcd/{cluster}/token on {server}, and apply again. \
             `terraform state show` of the etcd_cluster prints the token. "
        ),
    };
    Some(format!(
        "\n\n{token_advice}If the data on {server} is not needed, run as root on {server}:\n\n  {}\n\nThen apply again. The command moves the data aside, and does not \
         delete it.",
        manual_cleanup::cleanup_command(&layout)
    ))
}

#[cfg(test)]
mod tests;
