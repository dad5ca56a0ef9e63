//! The next step of a k3s server. It restarts and joins by the rules of every member ([`crate::core::membership::member`]). It founds alone, adds itself
//! to the member list, and is ready later than its etcd.

use std::collections::BTreeMap;

use super::shared::Entry;
use super::{K3sRefusal, NotNow, ObservedServer, Other, makes_quorum, start};
use crate::core::membership::member::{
    self, Cluster, Desired, Listed, MemberRefusal, Memory, Observed, ReportedRole, Service, Start, before_restart, join,
};

/// How often to look again if no server has the permit. Another process may have taken it a moment ago, and start k3s with it.
const MAX_PERMIT_RETRIES: u8 = 5;

pub type Step = member::Step<Operation>;

/// The operations that only k3s knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Take the turn in this process. Then observe the server, and ask the members.
    TakeTurn,
    /// See the data and permits of all servers.
    ObserveAllServers,
    /// See whether the other servers run, with valid certificates.
    CheckOthersAreRunning,
    /// Take the cluster's lock, and ask the members once more.
    Lock,
    /// Take the permit from this server, and start k3s with it. Only one process can take it.
    Bootstrap(String),
    /// Bring the files into place and start k3s.
    Start(Start, Progress),
    /// Wait until k3s says that it is ready.
    AwaitReady,
    /// Note on the server that k3s was started with its present files.
    NoteStarted,
    /// Give the turn to others for a moment. If the time is up, this is the reason.
    Yield(NotNow),
}

/// How far a run has brought a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// The run has not started k3s.
    #[default]
    Untouched,
    /// It gets ready by itself.
    Started,
    /// It gets ready once it is a voter.
    Joining,
    /// It gets ready once enough others run.
    WithoutQuorum,
    /// A server that is started later waits for the quorum.
    Left,
    /// k3s said that it is ready.
    Ready,
}

/// The reason why a confirmed member list lacks a server that has data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unlisted {
    #[default]
    Removed,
    /// A member has the server's name at another address.
    OtherAddress,
    /// Its etcd answers as a member of another cluster.
    Apart,
}

/// The facts about a k3s server, beside those that every member has.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub server: String,
    /// The number of servers with etcd in them. 0 with a `datastore`.
    pub members: usize,
    /// How far the run has come.
    pub progress: Progress,
    /// All servers, if they were observed since the last look at the cluster.
    pub servers: Option<BTreeMap<String, ObservedServer>>,
    /// The other servers with k3s, under the same condition.
    pub others: Option<Vec<Other>>,
    /// Whether the options of the running servers let it join, under the same condition.
    pub entry: Option<Entry>,
    /// Only of use if the member list lacks the server.
    pub unlisted: Unlisted,
    /// Whether the member list is from under the cluster's lock, and from after the servers were observed.
    pub locked: bool,
    /// Whether another member is a learner, also at an address that no server has.
    pub other_learner: bool,
    /// Whether there is a quorum, and no member list that most members confirm.
    pub in_doubt: bool,
    /// How often the run gave its turn to others.
    pub yields: u8,
}

pub fn next_step(observed: &Observed, memory: &Memory, desired: &Desired, facts: &Facts) -> Step {
    match (facts.progress, &facts.others) {
        (Progress::Untouched, _) => match (before_start(observed, memory, desired, facts), memory.cluster) {
            (step, Some(Cluster::HasLeader(_))) if needs_lock(&step) && !facts.locked => Step::Perform(Operation::Lock),
            (step, _) => step,
        },
        (Progress::Started, _) => Step::Perform(Operation::AwaitReady),
        (Progress::Joining, _) => once_it_votes(memory, Step::Perform(Operation::AwaitReady)),
        (Progress::WithoutQuorum, None) => Step::Perform(Operation::CheckOthersAreRunning),
        (Progress::WithoutQuorum, Some(others)) if makes_quorum(facts.members, others) => {
            Step::Perform(Operation::AwaitReady)
        }
        (Progress::WithoutQuorum, Some(_)) => Step::Perform(Operation::NoteStarted),
        (Progress::Left, _) => Step::Leave,
        (Progress::Ready, _) if facts.members == 0 => Step::Done,
        (Progress::Ready, _) => once_it_votes(memory, Step::Verify),
    }
}

/// The start of a stopped server needs none. An alarm may keep etcd from granting it.
fn needs_lock(step: &Step) -> bool {
    matches!(
        step,
        Step::SetAside
            | Step::RemoveOld
            | Step::PromoteOther
            | Step::MoveLeader
            | Step::Perform(Operation::Start(Start::Restart | Start::Join, _))
    )
}

fn once_it_votes(memory: &Memory, then: Step) -> Step {
    match memory.reported_role {
        None => Step::AwaitHealth,
        Some(ReportedRole::Learner) => Step::Promote,
        Some(ReportedRole::Voter) => then,
    }
}

fn begin(start: Start, then: Progress) -> Step {
    Step::Perform(Operation::Start(start, then))
}

fn refuse(why: NotNow) -> Step {
    Step::Refuse(MemberRefusal::K3s(why))
}

fn before_start(observed: &Observed, memory: &Memory, desired: &Desired, facts: &Facts) -> Step {
    let Some(cluster) = memory.cluster else {
        return Step::Perform(Operation::TakeTurn);
    };
    if observed.data == member::Data::Deleted {
        return Step::Refuse(MemberRefusal::WalDeleted);
    }
    let runs = observed.service == Service::Running;
    if facts.members == 0 {
        return match (runs, observed.restart_needed) {
            (false, _) => begin(Start::Bootstrap, Progress::Started),
            (true, true) => begin(Start::Restart, Progress::Started),
            (true, false) => Step::Perform(Operation::AwaitReady),
        };
    }
    if facts.in_doubt {
        return refuse(NotNow::InDoubt);
    }
    if runs && observed.restart_needed && observed.data == member::Data::Member {
        return unusable_data(cluster, memory, facts).unwrap_or_else(|| restart(observed, memory, desired, facts));
    }
    let Some(servers) = &facts.servers else {
        return Step::Perform(Operation::ObserveAllServers);
    };
    match start(&desired.token, &facts.server, servers) {
        super::Start::Refuse(server, why @ K3sRefusal::NoPermit) if facts.yields < MAX_PERMIT_RETRIES => {
            Step::Perform(Operation::Yield(NotNow::InTheWay(server, why)))
        }
        super::Start::Refuse(server, why) => refuse(NotNow::InTheWay(server, why)),
        super::Start::Await(founder) => Step::Perform(Operation::Yield(NotNow::BootstrapInProgress(founder))),
        super::Start::Bootstrap(holder) => Step::Perform(Operation::Bootstrap(holder)),
        super::Start::SetAside => Step::SetAside,
        super::Start::Join(_) => enter(memory, desired, facts),
        super::Start::Resume => unusable_data(cluster, memory, facts).unwrap_or_else(|| match (runs, cluster) {
            (true, Cluster::HasLeader(_)) => once_it_votes(memory, Step::Verify),
            // It must not keep the turn from the servers that would make the quorum.
            (true, Cluster::NoQuorum) => Step::Refuse(MemberRefusal::NoQuorum),
            (false, Cluster::HasLeader(_)) => begin(Start::Resume, Progress::Started),
            (false, Cluster::NoQuorum) => begin(Start::Resume, Progress::WithoutQuorum),
        }),
    }
}

/// The step for a server that can't continue with its data. Without a quorum, nothing proves that its member was removed.
fn unusable_data(cluster: Cluster, memory: &Memory, facts: &Facts) -> Option<Step> {
    // Two processes would have one ID, and vote twice.
    if memory.copied.is_some() {
        return Some(Step::Refuse(MemberRefusal::Copied));
    }
    if !matches!(cluster, Cluster::HasLeader(lives) if lives.own == Listed::Not) {
        return None;
    }
    match facts.unlisted {
        Unlisted::OtherAddress => None,
        Unlisted::Apart => Some(refuse(NotNow::Apart)),
        Unlisted::Removed => Some(Step::SetAside),
    }
}

/// Only a restart renews k3s' certificates. If they have expired on several servers, no quorum can answer before that.
fn restart(observed: &Observed, memory: &Memory, desired: &Desired, facts: &Facts) -> Step {
    let renew = begin(Start::Restart, Progress::WithoutQuorum);
    match before_restart(memory, desired) {
        None => begin(Start::Restart, Progress::Started),
        Some(Step::Refuse(MemberRefusal::NoQuorum)) if observed.expired => renew,
        Some(refusal @ Step::Refuse(MemberRefusal::Restart { .. })) if observed.expired => match &facts.others {
            None => Step::Perform(Operation::CheckOthersAreRunning),
            Some(others) if others.contains(&Other::Expired) => renew,
            Some(_) => refusal,
        },
        Some(Step::Refuse(MemberRefusal::Unlisted)) => refuse(NotNow::OtherAddress),
        Some(step) => step,
    }
}

fn enter(memory: &Memory, desired: &Desired, facts: &Facts) -> Step {
    let starts = Step::Install(Start::Join);
    match (join(memory, desired, starts.clone()), facts.entry.clone()) {
        // k3s promotes learners by itself, so one that does not answer may vote by now.
        (Step::RemoveOther, _) => refuse(NotNow::UnresponsiveLearner),
        (step, _) if step != starts => step,
        _ if facts.other_learner => refuse(NotNow::UnresponsiveLearner),
        (_, Some(Entry::Await(other, options))) => Step::Perform(Operation::Yield(NotNow::Differs(other, options))),
        (_, Some(Entry::Differs(other, options))) => refuse(NotNow::Differs(other, options)),
        (_, Some(Entry::Open) | None) => begin(Start::Join, Progress::Joining),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::member::{ClusterWithLeader, PeerUrl};

    /// A cluster with two other voters.
    fn cluster_with_leader(own: Listed, healthy: usize) -> Cluster {
        Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 2,
            healthy,
            leads: false,
            minors: None,
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        })
    }

    /// The step of a server that is to be restarted.
    fn step(cluster: Cluster, expired: bool, facts: Facts) -> Step {
        let observed = Observed {
            expired,
            ..Observed::to_be_restarted("")
        };
        let memory = Memory {
            cluster: Some(cluster),
            ..Memory::default()
        };
        next_step(&observed, &memory, &Desired::default(), &Facts { members: 3, ..facts })
    }

    #[test]
    fn only_expired_certificates_allow_a_restart_without_a_quorum() {
        let beside = |other| Facts {
            others: Some(vec![Other::Well, other]),
            locked: true,
            ..Facts::default()
        };
        let (renews, weak) = (
            begin(Start::Restart, Progress::WithoutQuorum),
            cluster_with_leader(Listed::Voter, 1),
        );
        assert_eq!(step(Cluster::NoQuorum, true, Facts::default()), renews);
        assert_eq!(step(weak, true, beside(Other::Expired)), renews);
        let doubt = Facts {
            in_doubt: true,
            ..Facts::default()
        };
        for refused in [
            step(Cluster::NoQuorum, false, Facts::default()),
            step(Cluster::NoQuorum, true, doubt),
            step(weak, true, beside(Other::Stopped)),
            step(weak, false, beside(Other::Expired)),
        ] {
            assert!(matches!(refused, Step::Refuse(_)), "{refused:?}");
        }
    }

    #[test]
    fn data_is_moved_aside_only_if_a_quorum_confirms_the_removal_twice() {
        let step = |unlisted, locked| {
            step(
                cluster_with_leader(Listed::Not, 2),
                false,
                Facts {
                    unlisted,
                    locked,
                    ..Facts::default()
                },
            )
        };
        assert_eq!(step(Unlisted::Removed, false), Step::Perform(Operation::Lock));
        assert_eq!(step(Unlisted::Removed, true), Step::SetAside);
        assert_eq!(step(Unlisted::Apart, true), refuse(NotNow::Apart));
        assert_eq!(step(Unlisted::OtherAddress, true), refuse(NotNow::OtherAddress));
    }
}
