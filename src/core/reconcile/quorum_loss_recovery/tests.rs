use parking_lot::Mutex;

use super::*;
use crate::membership::data::damage::DataDamage;
use crate::membership::member_state::{MemberObservation, StartFailure};
use crate::membership::recovery::ServerStateForRecovery;

#[derive(Clone, Copy)]
enum Member {
    /// The indexes in its status, and in its log after a restart.
    Running {
        status: u64,
        log: u64,
    },
    Stopped {
        log: u64,
    },
    FailsToStart,
    Damaged,
    WithoutData,
    Rebuilt,
}
use Member::*;

/// The servers a, b and c of seven, of which a is the survivor.
struct Servers {
    members: BTreeMap<&'static str, Member>,
    steps: Mutex<Vec<String>>,
}

impl Servers {
    fn start(&self, server: &str) -> Option<u64> {
        self.steps.lock().push(format!("start {server}"));
        match self.members[server] {
            Running { log, .. } | Stopped { log } => Some(log),
            _ => None,
        }
    }
}

impl Backend for Servers {
    type WalReplayProcess = ();

    async fn observe(&self, request: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        let observe = |member: Member| ServerStateForRecovery {
            member: MemberObservation {
                cluster_token: Some("old".into()),
                has_data: !matches!(member, WithoutData),
                start_failure: matches!(member, Damaged).then_some(StartFailure::DataDamaged(DataDamage::CorruptFiles)),
                ..MemberObservation::default()
            },
            commit_index: if let Running { status, .. } = member { Some(status) } else { None },
            has_data_of_recovered_cluster: matches!(member, Rebuilt),
            ..ServerStateForRecovery::default()
        };
        let lost = request.servers_declared_lost.iter();
        let members = self.members.iter();
        lost.map(|name| (name.clone(), ObservedServer::Unreachable("off".into())))
            .chain(members.map(|(name, member)| ((*name).to_owned(), ObservedServer::Reachable(observe(*member)))))
            .collect()
    }

    async fn stop_members_and_rename_data(
        &self,
        _: &RecoveryRequest,
        _: &BTreeSet<String>,
    ) -> BTreeMap<String, ServerFailure> {
        self.steps.lock().push("move data".into());
        BTreeMap::new()
    }

    async fn start_and_read_commit_indexes(
        &self,
        _: &RecoveryRequest,
        names: &BTreeSet<String>,
    ) -> BTreeMap<String, Result<u64, StepError>> {
        names
            .iter()
            .map(|name| (name.clone(), self.start(name).ok_or_else(|| StepError::backend("it exits"))))
            .collect()
    }

    async fn replay_survivor_wal(&self, _: &RecoveryRequest) -> Result<WalReplay<()>, StepError> {
        Ok(WalReplay { process: (), commit_index: self.start("a") })
    }

    async fn rebuild_from_survivor(&self, _: &RecoveryRequest, (): ()) -> Result<(), StepError> {
        Ok(())
    }

    async fn wait_until_survivor_leads(&self, _: &RecoveryRequest) -> Result<(), StepError> {
        Ok(())
    }
}

/// The steps of a recovery, and then its refusals.
async fn steps(members: [Member; 3]) -> String {
    let servers = Servers { members: ["a", "b", "c"].into_iter().zip(members).collect(), steps: Mutex::default() };
    let request = RecoveryRequest {
        old_token: "old".into(),
        new_token: "new".into(),
        survivor: "a".into(),
        servers_declared_lost: ["d", "e", "f", "g"].map(String::from).into(),
        previously_removed_servers: BTreeSet::new(),
    };
    let outcome = recover(&servers, &request, &PauseCounter::default()).await;
    let mut steps = servers.steps.into_inner();
    if let Err(RecoveryError::Refused(refusals)) = outcome {
        steps.extend(refusals.iter().map(|(server, reasons)| match &reasons[0] {
            RecoveryRefusal::AheadOfSurvivor { best_server, .. } => format!("{server} is ahead: take {best_server}"),
            other => format!("{server}: {}", <&str>::from(other)),
        }));
    }
    steps.join(", ")
}

const fn running(index: u64) -> Member {
    Running { status: index, log: index - 1 }
}

#[tokio::test]
async fn a_survivor_that_is_behind_is_refused_before_any_data_moves() {
    assert_eq!(steps([running(10), running(20), running(10)]).await, "b is ahead: take b");
    assert_eq!(
        steps([running(10), running(20), Stopped { log: 30 }]).await,
        "start c, b is ahead: take c, c is ahead: take c"
    );
    assert_eq!(steps([Stopped { log: 10 }, running(11), WithoutData]).await, "start a, b is ahead: take b");
}

#[tokio::test]
async fn a_survivor_that_is_level_or_ahead_recovers_although_its_restart_lowers_its_index() {
    assert_eq!(steps([running(10), running(10), WithoutData]).await, "start a, move data");
    assert_eq!(steps([Stopped { log: 10 }, Stopped { log: 10 }, running(5)]).await, "start b, start a, move data");
}

#[tokio::test]
async fn data_whose_index_cannot_be_read_is_not_given_up() {
    assert_eq!(
        steps([running(10), FailsToStart, Damaged]).await,
        "start b, b: recovery-index-unreadable, c: recovery-index-unreadable"
    );
}

#[tokio::test]
async fn nothing_is_compared_with_a_survivor_that_is_rebuilt() {
    assert_eq!(steps([Rebuilt, running(20), FailsToStart]).await, "start a, move data");
}
