//! Decides the next step of a k3s server. It restarts and joins by the same rules as every member
//! ([`crate::membership::member`]). Unlike those, it bootstraps alone, adds itself to the member list, and is
//! ready later than its etcd.

use std::collections::BTreeMap;

use super::cluster_wide_options::JoinOptionsCheck;
use super::join_ports::{ClosedPorts, PortDial};
use super::{
    K3sChangeRefusal, K3sStartRefusal, ObservedServer, OtherServerState, StartDecision, decide_start,
    start_completes_quorum,
};
use crate::membership::member::{
    self, DesiredMember, MemberListStatus, MemberRefusal, MemberRunMemory, MemberServiceState, ObservedCluster,
    ObservedMember, ReportedRole, StartMode, next_join_step, step_before_restart,
};

/// How often to observe the servers again if none has the bootstrap permit. Another process may have just taken it, and
/// be starting k3s with it.
const MAX_BOOTSTRAP_PERMIT_RETRIES: u8 = 5;

pub(crate) type Step = member::Step<Operation>;

/// The operations that exist only for k3s servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Take the cluster's turn in this process. Then observe the server, and survey the members.
    TakeTurnAndSurveyMembers,
    /// Observe the data and permits of all servers.
    ObserveAllServers,
    /// Observe whether the other servers run k3s with valid certificates.
    CheckOthersAreRunning,
    /// Dial the ports that a join needs on the running servers.
    DialRunningServers,
    /// Take the cluster's lock, and survey the members once more.
    TakeClusterLockAndSurveyMembers,
    /// Take the bootstrap permit from the named server, and start k3s with it. Only one process can take it.
    BootstrapWithPermitFrom(String),
    /// Install the files and start k3s in this mode. The second field is the progress after the start.
    InstallAndStart(StartMode, StartProgress),
    /// End the turn before k3s is ready, so that the next server can join.
    EndTurn,
    /// Wait until k3s reports that it is ready.
    AwaitReady,
    /// Record on the server that k3s was started with its current files.
    RecordStartedWithCurrentFiles,
    /// Give the cluster's turn to other servers for a moment. The field is the refusal to report if the wait times out.
    YieldTurnToOtherServers(K3sChangeRefusal),
}

/// How far a run has come with starting k3s on a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartProgress {
    /// The run has not started k3s.
    #[default]
    NotStarted,
    /// k3s was started, and gets ready without further steps.
    Started,
    /// k3s was started without data, and gets ready once its member is a voter.
    Joining,
    /// k3s was started without a quorum, and gets ready once enough other servers run.
    StartedWithoutQuorum,
    /// k3s is left running before it is ready. A server that is started later waits for the quorum.
    LeftRunningBeforeReady,
    /// k3s reported that it is ready.
    Ready,
}

/// The reason why a confirmed member list lacks a server that has data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotInMemberListReason {
    #[default]
    Removed,
    /// A member has the server's name at another address.
    ListedAtOtherAddress,
    /// The server's etcd responds as a member of another cluster.
    SplitBrain,
}

/// The inputs of the next step that are specific to a k3s server, in addition to those that every member has.
#[derive(Clone, Debug, Default)]
pub(crate) struct K3sServerFacts {
    pub server: String,
    /// The number of servers with an embedded etcd; 0 with a `datastore`.
    pub etcd_server_count: usize,
    /// Whether this run has bootstrapped the cluster.
    pub cluster_is_new: bool,
    /// How far the run has come with starting this server.
    pub start_progress: StartProgress,
    /// All servers of the cluster, by name; `None` unless they were observed since the last survey of the members.
    pub observed_servers: Option<BTreeMap<String, ObservedServer>>,
    /// The states of the other k3s servers; `None` unless they were observed since the last survey of the members.
    pub other_server_states: Option<Vec<OtherServerState>>,
    /// Whether the options of the running servers let this one join; `None` unless they were observed since the last
    /// survey of the members.
    pub join_options_check: Option<JoinOptionsCheck>,
    /// `None` unless the running servers were dialed since the last survey of the members.
    pub port_dials: Option<Vec<PortDial>>,
    /// The leader's server, if its certificates have expired, and this server has no connection to it.
    pub expired_leader: Option<String>,
    /// Why the member list lacks the server. The value has no meaning if the server is listed.
    pub not_in_member_list_reason: NotInMemberListReason,
    /// Whether the member list was read under the cluster's lock, and after the servers were observed.
    pub member_list_was_read_under_lock: bool,
    /// Whether another member is a learner, even one at an address that no server has.
    pub has_other_learner: bool,
    /// Whether there is a quorum, and no member list that most members confirm.
    pub member_list_is_unconfirmed: bool,
    /// How often the run gave its turn to others.
    pub times_yielded_to_other_servers: u8,
}

pub(crate) fn next_step(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    facts: &K3sServerFacts,
) -> Step {
    match (next_step_by_progress(observed, memory, desired, facts), &facts.expired_leader) {
        (
            Step::AwaitHealth
            | Step::PerformOperation(Operation::AwaitReady)
            | Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { .. }),
            Some(leader),
        ) => refusal_step(K3sChangeRefusal::LeaderCertificatesExpired(leader.clone())),
        (step, _) => step,
    }
}

fn next_step_by_progress(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    facts: &K3sServerFacts,
) -> Step {
    match (facts.start_progress, &facts.other_server_states) {
        (StartProgress::NotStarted, _) => {
            let step = next_step_before_start(observed, memory, desired, facts);
            let has_leader = matches!(memory.observed_cluster, Some(ObservedCluster::HasLeader(_)));
            if has_leader && needs_cluster_lock(&step) && !facts.member_list_was_read_under_lock {
                return Step::PerformOperation(Operation::TakeClusterLockAndSurveyMembers);
            }
            step
        }
        (StartProgress::Started, _) => Step::PerformOperation(Operation::AwaitReady),
        // A k3s that fails late takes its vote along, which only a cluster without data can risk.
        (StartProgress::Joining, _) if facts.cluster_is_new => {
            promote_to_voter_then(memory, Step::PerformOperation(Operation::EndTurn))
        }
        (StartProgress::Joining, _) => promote_to_voter_then(memory, Step::PerformOperation(Operation::AwaitReady)),
        (StartProgress::StartedWithoutQuorum, None) => Step::PerformOperation(Operation::CheckOthersAreRunning),
        (StartProgress::StartedWithoutQuorum, Some(others))
            if start_completes_quorum(facts.etcd_server_count, others) =>
        {
            Step::PerformOperation(Operation::AwaitReady)
        }
        (StartProgress::StartedWithoutQuorum, Some(_)) => {
            Step::PerformOperation(Operation::RecordStartedWithCurrentFiles)
        }
        (StartProgress::LeftRunningBeforeReady, _) => Step::FinishWithoutAwaitingQuorum,
        (StartProgress::Ready, _) if facts.etcd_server_count == 0 => Step::Done,
        (StartProgress::Ready, _) => promote_to_voter_then(memory, Step::VerifyPeerConnections),
    }
}

/// Whether a step needs the cluster's lock. The start of a stopped server does not, since an alarm may keep etcd from
/// granting the lock.
fn needs_cluster_lock(step: &Step) -> bool {
    matches!(
        step,
        Step::MoveRemovedMemberDataAside
            | Step::RemoveMemberThatLostData
            | Step::PromoteOtherLearner
            | Step::MoveLeader
            | Step::PerformOperation(Operation::InstallAndStart(StartMode::Restart | StartMode::Join, _))
    )
}

fn promote_to_voter_then(memory: &MemberRunMemory, next: Step) -> Step {
    match memory.reported_role {
        None => Step::AwaitHealth,
        Some(ReportedRole::Learner) => Step::PromoteToVoter,
        Some(ReportedRole::Voter) => next,
    }
}

fn install_and_start_step(mode: StartMode, progress: StartProgress) -> Step {
    Step::PerformOperation(Operation::InstallAndStart(mode, progress))
}

fn refusal_step(refusal: K3sChangeRefusal) -> Step {
    Step::Refuse(MemberRefusal::K3s(refusal))
}

fn next_step_before_start(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    facts: &K3sServerFacts,
) -> Step {
    let Some(cluster) = memory.observed_cluster else {
        return Step::PerformOperation(Operation::TakeTurnAndSurveyMembers);
    };
    if observed.data_dir_state == member::DataDirState::RunningWithDeletedWal {
        return Step::Refuse(MemberRefusal::WalDeleted);
    }

    let is_running = observed.service_state == MemberServiceState::Running;
    if facts.etcd_server_count == 0 {
        return match (is_running, observed.restart_needed) {
            (false, _) => install_and_start_step(StartMode::Bootstrap, StartProgress::Started),
            (true, true) => install_and_start_step(StartMode::Restart, StartProgress::Started),
            (true, false) => Step::PerformOperation(Operation::AwaitReady),
        };
    }
    if facts.member_list_is_unconfirmed {
        return refusal_step(K3sChangeRefusal::MemberListUnconfirmedByMajority);
    }
    if is_running && observed.restart_needed && observed.data_dir_state == member::DataDirState::MemberData {
        return step_for_unusable_data(cluster, memory, facts)
            .unwrap_or_else(|| next_restart_step(observed, memory, desired, facts));
    }

    let Some(servers) = &facts.observed_servers else {
        return Step::PerformOperation(Operation::ObserveAllServers);
    };
    match decide_start(&desired.cluster_token, &facts.server, servers) {
        StartDecision::Refuse(server, refusal @ K3sStartRefusal::NoBootstrapPermit)
            if facts.times_yielded_to_other_servers < MAX_BOOTSTRAP_PERMIT_RETRIES =>
        {
            Step::PerformOperation(Operation::YieldTurnToOtherServers(K3sChangeRefusal::StartRefusedBecauseOfServer(
                server, refusal,
            )))
        }
        StartDecision::Refuse(server, refusal) => {
            refusal_step(K3sChangeRefusal::StartRefusedBecauseOfServer(server, refusal))
        }
        StartDecision::WaitForBootstrapBy(initial_member) => Step::PerformOperation(
            Operation::YieldTurnToOtherServers(K3sChangeRefusal::BootstrapInProgress(initial_member)),
        ),
        StartDecision::BootstrapWithPermitFrom(holder) => {
            Step::PerformOperation(Operation::BootstrapWithPermitFrom(holder))
        }
        StartDecision::MoveRemovedMemberDataAside => Step::MoveRemovedMemberDataAside,
        StartDecision::JoinThrough(_) => next_step_to_join_k3s(memory, desired, facts),
        StartDecision::ResumeWithData => {
            step_for_unusable_data(cluster, memory, facts).unwrap_or_else(|| match (is_running, cluster) {
                (true, ObservedCluster::HasLeader(_)) => promote_to_voter_then(memory, Step::VerifyPeerConnections),
                // It must not keep the turn from the servers that would make the quorum.
                (true, ObservedCluster::NoQuorum) => Step::Refuse(MemberRefusal::NoQuorumForRestart),
                (false, ObservedCluster::HasLeader(_)) => {
                    install_and_start_step(StartMode::ResumeWithData, StartProgress::Started)
                }
                (false, ObservedCluster::NoQuorum) => {
                    install_and_start_step(StartMode::ResumeWithData, StartProgress::StartedWithoutQuorum)
                }
            })
        }
    }
}

/// The step for a server that can't continue with its data. Without a quorum, nothing proves that its member was
/// removed.
fn step_for_unusable_data(cluster: ObservedCluster, memory: &MemberRunMemory, facts: &K3sServerFacts) -> Option<Step> {
    // Two processes would have one ID, and vote twice.
    if memory.copied_data_damage.is_some() {
        return Some(Step::Refuse(MemberRefusal::DataCopiedBetweenServers));
    }
    let ObservedCluster::HasLeader(cluster) = cluster else {
        return None;
    };
    if cluster.own_member_list_status != MemberListStatus::NotListed {
        return None;
    }
    match facts.not_in_member_list_reason {
        NotInMemberListReason::ListedAtOtherAddress => None,
        NotInMemberListReason::SplitBrain => Some(refusal_step(K3sChangeRefusal::SplitBrain)),
        NotInMemberListReason::Removed => Some(Step::MoveRemovedMemberDataAside),
    }
}

/// The next step of a server that needs a restart. Only a restart renews k3s' certificates, so it goes ahead without a
/// quorum if they have expired on several servers.
fn next_restart_step(
    observed: &ObservedMember,
    memory: &MemberRunMemory,
    desired: &DesiredMember,
    facts: &K3sServerFacts,
) -> Step {
    let renewal_step = install_and_start_step(StartMode::Restart, StartProgress::StartedWithoutQuorum);
    let leads =
        matches!(memory.observed_cluster, Some(ObservedCluster::HasLeader(cluster)) if cluster.this_member_leads);
    match step_before_restart(memory, desired) {
        None => install_and_start_step(StartMode::Restart, StartProgress::Started),
        Some(Step::Refuse(MemberRefusal::NoQuorumForRestart)) if observed.certificate_has_expired => renewal_step,
        Some(refusal @ Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { .. } | MemberRefusal::BridgesCut(_)))
            if observed.certificate_has_expired =>
        {
            match &facts.other_server_states {
                None => Step::PerformOperation(Operation::CheckOthersAreRunning),
                Some(others) if others.contains(&OtherServerState::CertificatesExpired) => renewal_step,
                Some(others)
                    if leads
                        && matches!(refusal, Step::Refuse(MemberRefusal::RestartWouldLoseQuorum { .. }))
                        && others.iter().filter(|other| **other == OtherServerState::Running).count() + 1
                            == facts.etcd_server_count =>
                {
                    refusal_step(K3sChangeRefusal::LeaderCertificatesExpired(facts.server.clone()))
                }
                Some(_) => refusal,
            }
        }
        Some(Step::Refuse(MemberRefusal::RunningButNotInMemberList)) => {
            refusal_step(K3sChangeRefusal::ListedAtOtherAddress)
        }
        Some(step) => step,
    }
}

fn next_step_to_join_k3s(memory: &MemberRunMemory, desired: &DesiredMember, facts: &K3sServerFacts) -> Step {
    let join_step = Step::InstallAndStart(StartMode::Join);
    let step = next_join_step(memory, desired, join_step.clone());
    // k3s promotes learners by itself, so one that does not respond may vote by now.
    if step == Step::RemoveAbandonedVoterOrLearner || (step == join_step && facts.has_other_learner) {
        return refusal_step(K3sChangeRefusal::UnresponsiveLearner);
    }
    if step != join_step {
        return step;
    }

    match facts.join_options_check.clone() {
        Some(JoinOptionsCheck::WaitForOthersToRestart(server, options)) => Step::PerformOperation(
            Operation::YieldTurnToOtherServers(K3sChangeRefusal::ClusterWideOptionsDiffer(server, options)),
        ),
        Some(JoinOptionsCheck::OptionsDiffer(server, options)) => {
            refusal_step(K3sChangeRefusal::ClusterWideOptionsDiffer(server, options))
        }
        Some(JoinOptionsCheck::OptionsMatch) | None => {
            match facts.port_dials.as_deref().map(ClosedPorts::preventing_join) {
                None => Step::PerformOperation(Operation::DialRunningServers),
                // Another resource of this apply may still open the firewall.
                Some(Some(closed)) => {
                    Step::PerformOperation(Operation::YieldTurnToOtherServers(K3sChangeRefusal::PortsClosed(closed)))
                }
                Some(None) => install_and_start_step(StartMode::Join, StartProgress::Joining),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::cluster_token::ClusterToken;
    use crate::membership::member::{ClusterWithLeader, ListedPeerUrls};

    /// A cluster with two other voters.
    fn cluster_with_leader(own_member_list_status: MemberListStatus, healthy_other_voters: usize) -> ObservedCluster {
        ObservedCluster::HasLeader(ClusterWithLeader {
            own_member_list_status,
            other_voters: 2,
            healthy_other_voters,
            this_member_leads: false,
            other_members_minor_version_range: None,
            other_learner_state: None,
            has_abandoned_initial_voter: false,
            no_peer_has_stable_name_url: false,
            manually_added_unstarted_voter_id: None,
            own_listed_peer_urls: ListedPeerUrls::OnlyDesired,
        })
    }

    /// The step of a server that is to be restarted.
    fn next_step_when_restart_needed(
        cluster: ObservedCluster,
        certificate_has_expired: bool,
        facts: K3sServerFacts,
    ) -> Step {
        let observed = ObservedMember {
            certificate_has_expired,
            ..ObservedMember::running_and_needing_restart(ClusterToken::new(""))
        };
        let memory = MemberRunMemory { observed_cluster: Some(cluster), ..MemberRunMemory::default() };
        next_step(&observed, &memory, &DesiredMember::default(), &K3sServerFacts { etcd_server_count: 3, ..facts })
    }

    #[test]
    fn only_expired_certificates_allow_a_restart_without_a_quorum() {
        let beside = |other| K3sServerFacts {
            other_server_states: Some(vec![OtherServerState::Running, other]),
            member_list_was_read_under_lock: true,
            ..K3sServerFacts::default()
        };
        let renews = install_and_start_step(StartMode::Restart, StartProgress::StartedWithoutQuorum);
        let weak = cluster_with_leader(MemberListStatus::Voter, 1);
        assert_eq!(next_step_when_restart_needed(ObservedCluster::NoQuorum, true, K3sServerFacts::default()), renews);
        assert_eq!(next_step_when_restart_needed(weak, true, beside(OtherServerState::CertificatesExpired)), renews);
        let doubt = K3sServerFacts { member_list_is_unconfirmed: true, ..K3sServerFacts::default() };
        for refused in [
            next_step_when_restart_needed(ObservedCluster::NoQuorum, false, K3sServerFacts::default()),
            next_step_when_restart_needed(ObservedCluster::NoQuorum, true, doubt),
            next_step_when_restart_needed(weak, true, beside(OtherServerState::Stopped)),
            next_step_when_restart_needed(weak, false, beside(OtherServerState::CertificatesExpired)),
        ] {
            assert!(matches!(refused, Step::Refuse(_)), "{refused:?}");
        }
    }

    #[test]
    fn only_in_a_bootstrap_does_a_new_voter_end_its_turn_before_it_is_ready() {
        let step = |cluster_is_new, reported_role| {
            let start_progress = StartProgress::Joining;
            let facts = K3sServerFacts { etcd_server_count: 3, cluster_is_new, start_progress, ..Default::default() };
            let memory = MemberRunMemory { reported_role, ..MemberRunMemory::default() };
            next_step(
                &ObservedMember::running_and_needing_restart(ClusterToken::new("")),
                &memory,
                &DesiredMember::default(),
                &facts,
            )
        };
        assert_eq!(step(true, None), Step::AwaitHealth);
        assert_eq!(step(true, Some(ReportedRole::Learner)), Step::PromoteToVoter);
        assert_eq!(step(true, Some(ReportedRole::Voter)), Step::PerformOperation(Operation::EndTurn));
        assert_eq!(step(false, Some(ReportedRole::Voter)), Step::PerformOperation(Operation::AwaitReady));
    }

    #[test]
    fn data_is_moved_aside_only_if_a_quorum_confirms_the_removal_twice() {
        let step = |not_in_member_list_reason, member_list_was_read_under_lock| {
            next_step_when_restart_needed(
                cluster_with_leader(MemberListStatus::NotListed, 2),
                false,
                K3sServerFacts {
                    not_in_member_list_reason,
                    member_list_was_read_under_lock,
                    ..K3sServerFacts::default()
                },
            )
        };
        assert_eq!(
            step(NotInMemberListReason::Removed, false),
            Step::PerformOperation(Operation::TakeClusterLockAndSurveyMembers)
        );
        assert_eq!(step(NotInMemberListReason::Removed, true), Step::MoveRemovedMemberDataAside);
        assert_eq!(step(NotInMemberListReason::SplitBrain, true), refusal_step(K3sChangeRefusal::SplitBrain));
        assert_eq!(
            step(NotInMemberListReason::ListedAtOtherAddress, true),
            refusal_step(K3sChangeRefusal::ListedAtOtherAddress)
        );
    }
}
