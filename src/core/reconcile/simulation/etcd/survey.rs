//! The simulated survey, which queries all members at once.

use super::super::machine::{Machine, ProcessState, ServerId, ServerSet};
use super::{MemberSurvey, Simulation};

impl Simulation {
    /// Whether any listed member that is running has a member list that differs from the survey's.
    pub(crate) fn any_peer_has_stale_member_list(&self, survey: &MemberSurvey) -> bool {
        let machines = survey.member_list.values().map(|one| &self.machines[one.server]);
        let mut logs = machines
            .filter(|machine| machine.is_up)
            .filter_map(Machine::data_if_running);
        logs.any(|log| {
            self.cluster_histories[log.cluster_index]
                .member_list_at_log_length(log.log_length)
                .keys()
                .ne(survey.member_list.keys())
        })
    }

    /// Queries the members on `servers`, on behalf of the member on `own`. Returns `None` if no voter that is part of a
    /// quorum responds.
    pub(crate) fn survey_members(&self, servers: &ServerSet, own: ServerId) -> Option<MemberSurvey> {
        let asked = servers.iter().map(|server| (*server, &self.machines[*server]));
        let (copies, answers): (Vec<_>, Vec<_>) = asked
            .filter(|(_, machine)| machine.is_up && machine.knows_leader)
            .filter_map(|(server, machine)| Some((server, machine, machine.data_if_running()?)))
            .partition(|(server, ..)| self.has_copied_data(*server));
        // A member's own list may be old; one that a quorum confirms is not.
        let confirmed = answers.iter().find(|(server, _, log)| {
            let votes = self.cluster_histories[log.cluster_index]
                .member_list_at_log_length(log.log_length)
                .get(&log.member_id)
                .is_some_and(|one| one.is_voter);
            votes && self.reaches_leader(log.cluster_index, *server)
        });
        let cluster_index = confirmed?.2.cluster_index;
        let member_list = self.cluster_histories[cluster_index].member_list().clone();
        let minor = |machine: &Machine| match machine.process_state {
            ProcessState::Running(desired) => desired.minor_version,
            _ => 0,
        };
        Some(MemberSurvey {
            cluster_index,
            own_id: member_list.iter().find(|(_, one)| one.server == own).map(|(id, _)| *id),
            member_list,
            cut_pair: self
                .cut_pair
                .filter(|(one, other)| one != other && servers.contains(one) && servers.contains(other)),
            leader: self.cluster_histories[cluster_index].leader,
            servers_running_on_copied_data: copies.iter().map(|(server, _, log)| (*server, log.member_id)).collect(),
            healthy_members: answers
                .iter()
                .map(|(_, machine, log)| (log.member_id, minor(machine)))
                .collect(),
            unqueried_connected_members: self.cluster_histories[cluster_index]
                .member_list()
                .iter()
                .filter(|(id, one)| !servers.contains(&one.server) && self.is_healthy(cluster_index, **id))
                .map(|(id, _)| *id)
                .collect(),
            had_no_pending_events: !self.members_have_events_to_process,
            injected_fault_count_at_survey: self.injected_fault_count,
        })
    }
}
