//! Recovers a cluster without a quorum from one member's data, as a new cluster with its own token. No old member can rejoin it, and no data is
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

use super::refusals::ClusterRefusal;
use super::warnings::Warning;
use crate::backend::etcd::cluster::survivor::Recovering;
use crate::config::model::founding::FOUNDED;
use crate::config::schema::cluster::{CLUSTER, RECOVERY, RecoveryModel};
use crate::core::membership::consent::{acknowledgement, is_acknowledged};
use crate::core::membership::quorum;
use crate::core::membership::recovery::{RecoveryRefusal, Wanted};
use crate::core::reconcile::recover::{Obstacle, recover};
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::put_away;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};

fn at() -> Path {
    CLUSTER.recovery().to_path()
}

fn model_of(block: &Value) -> Option<RecoveryModel> {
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
    let model = model_of(config)?;
    let cluster = config.known(CLUSTER.name())?;
    let survivor = model.survivor.as_str();
    if let Some(servers) = config.known(CLUSTER.servers()) {
        if !servers.contains_key(survivor) {
            return Some(ClusterRefusal::RecoverySurvivorMissing { survivor }.into());
        }
        if let Some(name) = model.lost.iter().find(|name| servers.contains_key(*name)) {
            return Some(ClusterRefusal::RecoveryLostServerStays { name }.into());
        }
    }
    let phrase = &acknowledgement(cluster, &model.survivor, &model.lost);
    let accepted = is_acknowledged(&model.accept_data_loss, cluster, survivor, &model.lost);
    (!accepted).then(|| ClusterRefusal::RecoveryLossNotAccepted { survivor, phrase }.into())
}

pub(super) struct Planned {
    wanted: Wanted,
}

impl Planned {
    /// The servers that are gone for good.
    pub(super) fn lost(&self) -> &BTreeSet<String> {
        &self.wanted.lost
    }

    /// The token of the cluster that lost its quorum.
    pub(super) fn before(&self) -> &str {
        &self.wanted.before
    }
}

/// Says that the cluster is recovered, and what is left to do. `is_whole`: the cluster's update went through afterwards.
pub(super) fn is_made(cluster: &str, recovery: &Planned, is_whole: bool) -> Diagnostic {
    let survivor = &recovery.wanted.survivor;
    match is_whole {
        true => Warning::ClusterRecovered { cluster, survivor }.into(),
        false => Warning::Recovered { cluster, survivor }.into(),
    }
}

/// The recovery to plan or apply, if any. A recovery that is already in the state is done.
pub(super) fn of(prior: &Value, planned: &Value) -> Option<Planned> {
    let model = model_of(planned)?;
    // Another wording of `accept_data_loss` confirms the same recovery.
    let is_done = |done: RecoveryModel| done.survivor == model.survivor && done.lost == model.lost;
    if prior.is_null() || model_of(prior).is_some_and(is_done) {
        return None;
    }
    let before = prior.known(CLUSTER.token())?.to_owned();
    let after = match planned.known(CLUSTER.token()) {
        // The user's own, or that of the plan.
        Some(token) if token != before => token.to_owned(),
        _ => next_token(&before, &model),
    };
    let wanted = Wanted {
        before,
        after,
        survivor: model.survivor,
        lost: model.lost,
    };
    Some(Planned { wanted })
}

/// The same for the same survivor: a recovery that was cut off is found again by it, if another server was lost meanwhile too.
fn next_token(before: &str, model: &RecoveryModel) -> String {
    let digest = Sha256::digest(format!("{before}\n{}", model.survivor));
    data_encoding::HEXLOWER.encode(&digest[..16])
}

/// Refines the plan of a recovery: another token, and one founder.
pub(super) fn refine(prior: &Value, planned: &mut Value, config: &Value) -> (Option<Planned>, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    if prior.is_null() && !planned.get(CLUSTER.recovery()).is_null() {
        diagnostics.push(ClusterRefusal::RecoveryNoCluster.into());
    }
    let Some(recovery) = of(prior, planned) else {
        return (None, diagnostics);
    };
    let names = |block: &Value| {
        block
            .known(CLUSTER.servers())
            .map(|servers| servers.keys().cloned().collect::<BTreeSet<String>>())
    };
    if let (Some(before), Some(after)) = (names(prior), names(planned)) {
        let wanted = &recovery.wanted;
        // A server that is not lost may be a new machine under an old name. Nothing here knows what became of the old one.
        let all = before.union(&wanted.lost).count();
        let needed = quorum(all);
        if all > needed {
            let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
            let lost = (wanted.lost.len() >= needed).then(|| wanted.lost.iter().map(String::as_str).collect());
            diagnostics.push(Warning::RecoveryLeavesQuorum { cluster, lost }.into());
        }
        if !before.contains(&wanted.survivor) {
            let name = wanted.survivor.as_str();
            diagnostics.push(ClusterRefusal::RecoveryUnknownServer { name }.into());
        }
        if let Some(name) = before.difference(&after).find(|name| !wanted.lost.contains(*name)) {
            diagnostics.push(ClusterRefusal::RecoveryLeavingServerUnnamed { name }.into());
        }
    }
    let own = config.known(CLUSTER.token());
    if own.is_some_and(|token| token == recovery.wanted.before) {
        diagnostics.push(ClusterRefusal::RecoverySameToken.into());
    } else {
        planned.set(CLUSTER.token(), recovery.wanted.after.as_str());
    }
    let founders = vec![Value::from(recovery.wanted.survivor.as_str())];
    planned.set(CLUSTER.founders(), Value::List(founders));
    // The state may be from before its members came. Whether the survivor has data to go on from its server says.
    planned.set(CLUSTER.founding(), FOUNDED);
    (Some(recovery), diagnostics)
}

/// Looks at all servers, decides, stops what is left of the old cluster, and has the survivor go on. Safe to repeat.
pub(super) async fn run(recovering: &Recovering<'_>, planned: &Planned) -> Diagnostics {
    let Err(obstacle) = recover(recovering, &planned.wanted).await else {
        let warning = recovering
            .not_bumped
            .get()
            .map(|()| super::warnings::Warning::RevisionNotBumped.into());
        return warning.into_iter().collect();
    };
    let errors: Diagnostics = match &obstacle {
        Obstacle::Refused(reasons) => refusals(&recovering.before.name, reasons),
        Obstacle::NotFenced(failed) => failed
            .iter()
            .map(|(name, failure)| not_ready(name, &failure.why))
            .collect(),
        Obstacle::Survivor(why) => failed(recovering, &planned.wanted, why),
    };
    errors.coded(obstacle.into())
}

/// The error for a step that failed on the survivor.
fn failed(recovering: &Recovering<'_>, wanted: &Wanted, why: &str) -> Diagnostics {
    let (cluster, name) = (&recovering.before.name, &wanted.survivor);
    let text = format!(
        "{why}. The survivor's data was not deleted. Correct the cause and run `terraform apply` again: the recovery continues from this step."
    );
    let summary = format!("The recovery of cluster {cluster} from server {name} did not finish");
    Diagnostic::error(summary, text)
        .at(CLUSTER.recovery().survivor())
        .into()
}

fn not_ready(name: &str, why: &str) -> Diagnostic {
    let text = format!(
        "A recovery stops all other members of the old cluster. The member on {name} could not be stopped: {why}. The survivor's data was not \
         changed. Correct the cause and run `terraform apply` again."
    );
    Diagnostic::error(
        format!("Cannot stop the member on server {name} for the recovery"),
        text,
    )
    .at(CLUSTER.servers().entry(name))
}

fn refusals(cluster: &str, reasons: &BTreeMap<String, Vec<RecoveryRefusal>>) -> Diagnostics {
    let refused = reasons.iter().map(|(server, reasons)| {
        let mut text = String::new();
        for reason in reasons {
            let _ = writeln!(text, "Server {server} {reason}.");
        }
        text.push_str("This step changed nothing on any server.");
        if let Some(way) = reasons.iter().find_map(|reason| of_another(cluster, server, reason)) {
            text.push_str(&way);
        }
        let attribute = match reasons.first() {
            Some(RecoveryRefusal::Answers | RecoveryRefusal::Unreached(_) | RecoveryRefusal::UnknownServer) => {
                RECOVERY.lost().any()
            }
            _ => RECOVERY.survivor().any(),
        };
        Diagnostic::error(format!("The recovery of cluster {cluster} was not started"), text)
            .at(at().join(attribute))
            .coded(reasons.first().map(Into::into))
    });
    refused.collect()
}

/// The next step for a server that holds data of another cluster, or data without a token.
fn of_another(cluster: &str, server: &str, reason: &RecoveryRefusal) -> Option<String> {
    let RecoveryRefusal::OtherCluster(token) = reason else {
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
        put_away::command(&layout)
    ))
}

#[cfg(test)]
mod tests {
    use super::super::plan;
    use super::*;

    fn block(survivor: &str, lost: &[&str], phrase: &str, servers: &[&str]) -> Value {
        let servers = servers
            .iter()
            .map(|name| ((*name).to_owned(), Value::from(*name)))
            .collect();
        let lost = lost.iter().map(|name| Value::from(*name)).collect();
        Value::object([
            ("name", "main".into()),
            ("token", "t".into()),
            ("founding", FOUNDED.into()),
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

    const PHRASE: &str = "Recover main from a, and lose the writes that only b, c had";

    #[test]
    fn both_wordings_confirm_one_recovery() {
        let released = block(
            "a",
            &["b", "c"],
            "main goes on from a, and what only b, c had is lost",
            &["a"],
        );
        let plain = block("a", &["c", "b"], PHRASE, &["a"]);
        assert_eq!((validate(&released), validate(&plain)), (None, None));
        assert!(of(&released, &plain).is_none() && of(&plain, &released).is_none());
        assert!(of(&plain, &block("a", &["d"], "", &["a"])).is_some());
    }

    #[test]
    fn it_is_done_only_with_the_right_phrase() {
        let wrong = |survivor, lost: &[&str], phrase, servers: &[&str]| {
            validate(&block(survivor, lost, phrase, servers)).map(|diagnostic| diagnostic.path)
        };
        assert_eq!(wrong("a", &["c", "b"], PHRASE, &["a", "d"]), None);
        let at = |name| Some(Some(at().attribute(name)));
        assert_eq!(wrong("a", &["b", "c"], "yes", &["a"]), at("accept_data_loss"));
        assert_eq!(wrong("a", &["b"], PHRASE, &["a"]), at("accept_data_loss"));
        assert_eq!(wrong("a", &["b", "c"], PHRASE, &["a", "b"]), at("lost"));
        assert_eq!(wrong("a", &["b", "c"], PHRASE, &["d"]), at("survivor"));
    }

    #[test]
    fn a_null_among_the_lost_servers_is_refused() {
        let mut config = block("a", &["b", "c"], PHRASE, &["a"]);
        config.set(CLUSTER.recovery().lost(), vec![Value::Null]);
        assert!(validate(&config).is_some());
    }

    #[test]
    fn the_same_recovery_has_the_same_token_and_happens_once() {
        let mut prior = block("a", &[], "", &["a", "b", "c"]);
        prior.set("recovery", Value::Null);
        let planned = || {
            let mut planned = block("a", &["b", "c"], PHRASE, &["a", "d"]);
            let (recovery, diagnostics) = refine(&prior, &mut planned, &Value::object([("token", Value::Null)]));
            assert!(!diagnostics.has_errors() && recovery.is_some(), "{diagnostics:?}");
            planned
        };
        let first = planned();
        assert_eq!(first, planned());
        assert_ne!(first.get("token"), prior.get("token"));
        assert_eq!(first.get("founders"), &Value::List(vec!["a".into()]));
        assert_eq!(
            of(&prior, &first).unwrap().wanted.after,
            first.get("token").as_str().unwrap()
        );
        assert!(of(&first, &first).is_none(), "it has been made");
        let mut removed = first.clone();
        removed.set("recovery", Value::Null);
        assert!(of(&first, &removed).is_none());
    }

    #[test]
    fn a_token_of_the_users_own_is_another_one_afterwards() {
        let mut prior = block("a", &[], "", &["a", "b", "c"]);
        prior.set("recovery", Value::Null);
        for (token, complaints) in [("t", 1), ("u", 0)] {
            let mut planned = block("a", &["b", "c"], PHRASE, &["a"]);
            planned.set("token", token);
            let config = planned.clone();
            let refounding = plan::refuse_refounding(&prior, &planned, false);
            let (_, diagnostics) = refine(&prior, &mut planned, &config);
            assert!(diagnostics.iter().any(|one| one.code == Some("recovery-leaves-quorum")));
            assert_eq!(
                refounding.iter().chain(diagnostics.iter()).count(),
                complaints + 1,
                "{token}"
            );
        }
    }

    #[test]
    fn a_leaving_server_has_to_be_named() {
        let mut prior = block("a", &[], "", &["a", "b", "c", "e"]);
        prior.set("recovery", Value::Null);
        let mut planned = block("a", &["b", "c"], PHRASE, &["a", "d"]);
        let (_, diagnostics) = refine(&prior, &mut planned, &Value::Null);
        let refusal = diagnostics
            .iter()
            .find(|one| one.detail.contains("\"e\" is removed from"));
        assert_eq!(refusal.unwrap().code, Some("recovery-leaving-server-unnamed"));
    }
}
