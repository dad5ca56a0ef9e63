//! Recovers a cluster without a quorum from one member's data, or rolls one back to a snapshot. The result is a new
//! cluster with its own token. No old member can rejoin it, and no data is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

use super::refusals::ClusterRefusal;
use super::warnings::Warning;
use crate::backend::etcd::cluster::survivor_rebuild::QuorumRecoveryBackend;
use crate::config::model::bootstrap_phase::PHASE_BOOTSTRAPPED;
use crate::config::schema::cluster::{CLUSTER, RECOVERY, RecoveryModel};
use crate::core::membership::data_loss_acknowledgement::{
    is_recovery_acknowledged, required_recovery_acknowledgement, token_in_rollback_acknowledgement,
};
use crate::core::membership::quorum;
use crate::core::membership::recovery::{RecoveryRefusal, RecoveryRequest};
use crate::core::reconcile::quorum_loss_recovery::{RecoveryError, recover};
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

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
    let lost = CLUSTER.recovery().lost();
    if config.known(lost).is_some_and(|names| names.iter().any(Value::is_null)) {
        return Some(
            Diagnostic::error(
                "Invalid `recovery` block",
                "`lost` contains a null. List only the names of the lost servers.",
            )
            .at(lost),
        );
    }
    let model = decode_recovery_block(config)?;
    let cluster = config.known(CLUSTER.name())?;
    let survivor = model.survivor.as_deref();
    let lost = model.lost.unwrap_or_default();
    if survivor.is_some() == model.snapshot_file.is_some() {
        return Some(ClusterRefusal::RecoveryNeedsSurvivorOrSnapshot.into());
    }
    if let Some(servers) = config.known(CLUSTER.servers()) {
        if let Some(survivor) = survivor.filter(|survivor| !servers.contains_key(*survivor)) {
            return Some(ClusterRefusal::RecoverySurvivorNotInServers { survivor }.into());
        }
        if let Some(name) = lost.iter().find(|name| servers.contains_key(*name)) {
            return Some(ClusterRefusal::RecoveryLostServerStillListed { server: name }.into());
        }
    }
    // The acknowledgement of a rollback names the token, which only a plan has.
    let survivor = survivor?;
    let required_phrase = &required_recovery_acknowledgement(cluster, survivor, &lost);
    let accepted = is_recovery_acknowledged(&model.accept_data_loss, cluster, survivor, &lost);
    (!accepted).then(|| {
        ClusterRefusal::RecoveryLossNotAccepted {
            survivor,
            required_phrase,
        }
        .into()
    })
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
    pub old_token: String,
    /// The token of the cluster that the recovery or rollback creates.
    pub new_token: String,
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

/// The warning that reports a completed recovery or rollback, and what is left to do. `is_whole` is false if the
/// cluster's update failed afterward.
pub(super) fn recovery_done_warning(cluster: &str, recovery: &PlannedRecovery, is_whole: bool) -> Diagnostic {
    match (&recovery.source, is_whole) {
        (RecoverySource::SurvivorServer(survivor), true) => Warning::ClusterRecovered { cluster, survivor }.into(),
        (RecoverySource::SnapshotFile(snapshot_file), true) => {
            Warning::ClusterRolledBack { cluster, snapshot_file }.into()
        }
        (RecoverySource::SurvivorServer(survivor), false) => {
            let data_source_description = format!("the data on {survivor}");
            Warning::RecoveredButLaterStepFailed {
                cluster,
                data_source_description,
            }
            .into()
        }
        (RecoverySource::SnapshotFile(file), false) => {
            let data_source_description = format!("the snapshot {file}");
            Warning::RecoveredButLaterStepFailed {
                cluster,
                data_source_description,
            }
            .into()
        }
    }
}

/// The recovery or rollback that is still to be done, if any. A recovery from a survivor is done once the state has the
/// same `recovery`. A rollback is done once the state's token differs from the one in `accept_data_loss`.
pub(super) fn pending_recovery(prior: &Value, planned: &Value) -> Option<PlannedRecovery> {
    let model = decode_recovery_block(planned)?;
    let before = prior.known(CLUSTER.token())?;
    let servers_declared_lost = model.lost.unwrap_or_default();
    let source = match (model.survivor, model.snapshot_file) {
        (Some(survivor), _) => {
            // Another wording of `accept_data_loss` confirms the same recovery.
            let is_done = |done: RecoveryModel| {
                done.survivor.as_ref() == Some(&survivor) && done.lost.unwrap_or_default() == servers_declared_lost
            };
            (!decode_recovery_block(prior).is_some_and(is_done)).then_some(RecoverySource::SurvivorServer(survivor))?
        }
        (None, file) => {
            let given_up = token_in_rollback_acknowledgement(&model.accept_data_loss, prior.known(CLUSTER.name())?);
            RecoverySource::SnapshotFile(file.filter(|_| given_up == Some(before))?)
        }
    };
    let new_token = match planned.known(CLUSTER.token()) {
        // The user has configured the new token, or the plan has set it.
        Some(token) if token != before => token.to_owned(),
        _ => derive_new_token(before, &source),
    };
    Some(PlannedRecovery {
        old_token: before.to_owned(),
        new_token,
        servers_declared_lost,
        source,
    })
}

/// Derives the new cluster's token from the old token and the survivor's name. All snapshots give the same token. A
/// repeated run therefore recognizes the work of an interrupted one, even if another server was lost in between.
pub(super) fn derive_new_token(before: &str, source: &RecoverySource) -> String {
    let source = match source {
        RecoverySource::SurvivorServer(survivor) => survivor,
        // No server has such a name.
        RecoverySource::SnapshotFile(_) => "a snapshot",
    };
    let digest = Sha256::digest(format!("{before}\n{source}"));
    data_encoding::HEXLOWER.encode(&digest[..16])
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
        diagnostics.push(ClusterRefusal::RecoveryOfNewCluster.into());
    }
    let Some(recovery) = pending_recovery(prior, planned) else {
        return (None, diagnostics);
    };
    let names = |block: &Value| {
        block
            .known(CLUSTER.servers())
            .map(|servers| servers.keys().cloned().collect::<BTreeSet<String>>())
    };
    if let (Some(before), Some(after)) = (names(prior), names(planned)) {
        if let RecoverySource::SurvivorServer(server) = &recovery.source {
            // A server that is not lost may be a new machine under an old name. What became of the old machine is not
            // known here.
            let all = before.union(&recovery.servers_declared_lost).count();
            let needed = quorum(all);
            if all > needed {
                let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
                let lost_servers = (recovery.servers_declared_lost.len() >= needed)
                    .then(|| recovery.servers_declared_lost.iter().map(String::as_str).collect());
                diagnostics.push(Warning::OldMachinesMayFormQuorum { cluster, lost_servers }.into());
            }
            if !before.contains(server) {
                diagnostics.push(ClusterRefusal::RecoveryUnknownServer { server }.into());
            }
        }
        if let Some(name) = before
            .difference(&after)
            .find(|name| !recovery.servers_declared_lost.contains(*name))
        {
            diagnostics.push(ClusterRefusal::RemovedServerNotDeclaredLost { server: name }.into());
        }
    }
    let own = config.known(CLUSTER.token());
    if own.is_some_and(|token| token == recovery.old_token) {
        diagnostics.push(ClusterRefusal::RecoveryKeepsOldToken.into());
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

/// Runs a recovery: observes all servers, checks that it is safe, stops the rest of the old cluster, and starts the new
/// cluster from the survivor's data. Safe to repeat.
pub(super) async fn recover_from_survivor(
    recovering: &QuorumRecoveryBackend<'_>,
    planned: &PlannedRecovery,
    survivor: &str,
) -> Diagnostics {
    let desired = RecoveryRequest {
        old_token: planned.old_token.clone(),
        new_token: planned.new_token.clone(),
        survivor: survivor.to_owned(),
        servers_declared_lost: planned.servers_declared_lost.clone(),
        previously_removed_servers: recovering.private_state.servers_removed_by_updates.clone(),
    };
    match recover(recovering, &desired).await {
        Ok(()) => success_warnings(recovering),
        Err(error) => errors(&recovering.prior_cluster.name, planned, &error, Attempt::First),
    }
}

pub(super) fn success_warnings(recovering: &QuorumRecoveryBackend<'_>) -> Diagnostics {
    let not_bumped = recovering.revision_was_not_bumped.get();
    not_bumped
        .map(|()| Warning::RecoveryRevisionNotBumped.into())
        .into_iter()
        .collect()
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
        RecoveryError::StoppingOldMembersFailed(failed) => failed
            .iter()
            .map(|(name, failure)| member_not_stopped_error(planned, name, &failure.message))
            .collect(),
        RecoveryError::RestoreFailed(why) => {
            let state = attempt.state("No member was stopped, and the cluster keeps its data.");
            let text = format!("{why}. {state} Correct the cause and run `terraform apply` again.");
            let error = Diagnostic::error(attempt.summary(cluster, planned), text);
            error.at(CLUSTER.recovery().snapshot_file()).into()
        }
        RecoveryError::SurvivorStepFailed(why) => step_failed_error(cluster, planned, why).into(),
    };
    errors.with_default_code(loop_error.into())
}

/// The error for a step that failed on the first server of the new cluster.
fn step_failed_error(cluster: &str, planned: &PlannedRecovery, why: &str) -> Diagnostic {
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
    let noun = planned.operation_name();
    let text = format!(
        "{why}. {state}. Correct the cause and run `terraform apply` again: the {noun} continues from this step."
    );
    Diagnostic::error(summary, text).at(attribute)
}

fn member_not_stopped_error(planned: &PlannedRecovery, name: &str, why: &str) -> Diagnostic {
    let (which, state) = match planned.is_rollback() {
        true => (
            "all",
            "The other members may be stopped already, with their data renamed",
        ),
        false => ("all other", "The survivor's data was not changed"),
    };
    let noun = planned.operation_name();
    let text = format!(
        "A {noun} stops {which} members of the old cluster. The member on {name} could not be stopped: {why}. {state}. Correct the cause and run \
         `terraform apply` again."
    );
    Diagnostic::error(format!("Cannot stop the member on server {name} for the {noun}"), text)
        .at(CLUSTER.servers().entry_path(name))
}

fn refusal_errors(
    cluster: &str,
    planned: &PlannedRecovery,
    reasons: &BTreeMap<String, Vec<RecoveryRefusal>>,
    attempt: Attempt,
) -> Diagnostics {
    let refused = reasons.iter().map(|(server, reasons)| {
        let mut text = String::new();
        for reason in reasons {
            let _ = writeln!(text, "Server {server} {reason}.");
        }
        text.push_str(attempt.state("This step changed nothing on any server."));
        if let Some(way) = reasons
            .iter()
            .find_map(|reason| other_cluster_data_advice(cluster, server, reason))
        {
            text.push_str(&way);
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
    refused.collect()
}

/// The advice for a server that holds data of another cluster, or data without a token. `None` for any other refusal.
fn other_cluster_data_advice(cluster: &str, server: &str, reason: &RecoveryRefusal) -> Option<String> {
    let RecoveryRefusal::BelongsToOtherCluster(token) = reason else {
        return None;
    };
    let layout = ClusterName::parse(cluster)
        .ok()
        .and_then(|name| Layout::new(&name, None).ok())?;
    let ours = match token {
        Some(_) => String::new(),
        None => format!(
            "If the data belongs to this cluster, write the cluster's `token` into /etc/etcd/{cluster}/token on {server}, and apply again. \
             `terraform state show` of the etcd_cluster prints the token. "
        ),
    };
    Some(format!(
        "\n\n{ours}If the data on {server} is not needed, run as root on {server}:\n\n  {}\n\nThen apply again. The command moves the data aside, and does not \
         delete it.",
        manual_cleanup::cleanup_command(&layout)
    ))
}

#[cfg(test)]
mod tests {
    use super::super::planned_attributes;
    use super::*;

    fn cluster_with_recovery(survivor: &str, lost: &[&str], phrase: &str, servers: &[&str]) -> Value {
        let servers = servers
            .iter()
            .map(|name| ((*name).to_owned(), Value::from(*name)))
            .collect();
        let lost = lost.iter().map(|name| Value::from(*name)).collect();
        Value::object([
            ("name", "main".into()),
            ("token", "t".into()),
            ("founding", PHASE_BOOTSTRAPPED.into()),
            ("servers", Value::Map(servers)),
            (
                "recovery",
                Value::object([
                    ("survivor", survivor.into()),
                    ("lost", Value::List(lost)),
                    ("accept_data_loss", phrase.into()),
                ]),
            ),
        ])
    }

    const DATA_LOSS_ACKNOWLEDGEMENT: &str = "Recover main from a, and lose the writes that only b, c had";

    #[test]
    fn both_acknowledgement_wordings_confirm_the_same_recovery() {
        let released = cluster_with_recovery(
            "a",
            &["b", "c"],
            "main goes on from a, and what only b, c had is lost",
            &["a"],
        );
        let plain = cluster_with_recovery("a", &["c", "b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
        assert_eq!((validate(&released), validate(&plain)), (None, None));
        assert!(pending_recovery(&released, &plain).is_none() && pending_recovery(&plain, &released).is_none());
        assert!(pending_recovery(&plain, &cluster_with_recovery("a", &["d"], "", &["a"])).is_some());
    }

    #[test]
    fn a_recovery_needs_the_right_acknowledgement() {
        let wrong = |survivor, lost: &[&str], phrase, servers: &[&str]| {
            validate(&cluster_with_recovery(survivor, lost, phrase, servers)).map(|diagnostic| diagnostic.path)
        };
        assert_eq!(wrong("a", &["c", "b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]), None);
        let at = |name| Some(Some(recovery_attribute_path().attribute(name)));
        assert_eq!(wrong("a", &["b", "c"], "yes", &["a"]), at("accept_data_loss"));
        assert_eq!(
            wrong("a", &["b"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]),
            at("accept_data_loss")
        );
        assert_eq!(
            wrong("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "b"]),
            at("lost")
        );
        assert_eq!(
            wrong("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["d"]),
            at("survivor")
        );
    }

    #[test]
    fn a_null_among_the_lost_servers_is_refused() {
        let mut config = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
        config.set(CLUSTER.recovery().lost(), vec![Value::Null]);
        assert!(validate(&config).is_some());
    }

    #[test]
    fn the_same_recovery_has_the_same_token_and_happens_once() {
        let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c"]);
        prior.set("recovery", Value::Null);
        let planned = || {
            let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]);
            let (recovery, diagnostics) = plan_recovery(&prior, &mut planned, &Value::object([("token", Value::Null)]));
            assert!(!diagnostics.has_errors() && recovery.is_some(), "{diagnostics:?}");
            planned
        };
        let first = planned();
        assert_eq!(first, planned());
        assert_ne!(first.get("token"), prior.get("token"));
        assert_eq!(first.get("founders"), &Value::List(vec!["a".into()]));
        assert_eq!(
            pending_recovery(&prior, &first).unwrap().new_token,
            first.get("token").as_str().unwrap()
        );
        assert!(pending_recovery(&first, &first).is_none(), "it has been made");
        let mut removed = first.clone();
        removed.set("recovery", Value::Null);
        assert!(pending_recovery(&first, &removed).is_none());
    }

    #[test]
    fn a_configured_token_has_to_change_for_a_recovery() {
        let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c"]);
        prior.set("recovery", Value::Null);
        for (token, complaints) in [("t", 1), ("u", 0)] {
            let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a"]);
            planned.set("token", token);
            let config = planned.clone();
            let refounding = planned_attributes::check_cluster_identity_unchanged(&prior, &planned, false);
            let (_, diagnostics) = plan_recovery(&prior, &mut planned, &config);
            assert!(diagnostics.iter().any(|one| one.code == Some("recovery-leaves-quorum")));
            assert_eq!(
                refounding.iter().chain(diagnostics.iter()).count(),
                complaints + 1,
                "{token}"
            );
        }
    }

    #[test]
    fn a_rollback_runs_only_while_the_state_has_the_acknowledged_token() {
        let mut planned = cluster_with_recovery("a", &[], "", &["a"]);
        let consent = "Roll back main to the snapshot, and lose all later writes of the cluster with the token t";
        let recovery = Value::object([("snapshot_file", "a.db".into()), ("accept_data_loss", consent.into())]);
        planned.set("recovery", recovery);
        let prior = planned.clone();
        assert_eq!(validate(&planned), None);
        let (recovery, _) = plan_recovery(&prior, &mut planned, &Value::Null);
        assert!(recovery.is_some_and(|recovery| recovery.is_rollback() && recovery.new_token != "t"));
        let mut imported = planned.clone();
        imported.set("recovery", Value::Null);
        assert!(pending_recovery(&planned, &planned).is_none() && pending_recovery(&imported, &planned).is_none());
        planned.set(CLUSTER.recovery().survivor(), "a");
        assert_eq!(validate(&planned).unwrap().code, Some("recovery-needs-one-source"));
    }

    #[test]
    fn a_removed_server_has_to_be_listed_as_lost() {
        let mut prior = cluster_with_recovery("a", &[], "", &["a", "b", "c", "e"]);
        prior.set("recovery", Value::Null);
        let mut planned = cluster_with_recovery("a", &["b", "c"], DATA_LOSS_ACKNOWLEDGEMENT, &["a", "d"]);
        let (_, diagnostics) = plan_recovery(&prior, &mut planned, &Value::Null);
        let refusal = diagnostics
            .iter()
            .find(|one| one.detail.contains("\"e\" is removed from"));
        assert_eq!(refusal.unwrap().code, Some("recovery-leaving-server-unnamed"));
    }
}
