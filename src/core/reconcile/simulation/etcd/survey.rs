//! The answers of the members when all of them are asked.

use super::super::machine::{Machine, Process, Server, Servers};
use super::{Simulation, Survey};

impl Simulation {
    /// Whether a listed member answers with other members than the survey has.
    pub(crate) fn is_any_list_old(&self, survey: &Survey) -> bool {
        let machines = survey.list.values().map(|one| &self.machines[one.server]);
        let mut logs = machines.filter(|machine| machine.up).filter_map(Machine::running_log);
        logs.any(|log| {
            self.histories[log.history]
                .list_at(log.length)
                .keys()
                .ne(survey.list.keys())
        })
    }

    /// All members on `servers` are asked, by a member on `own`.
    pub(crate) fn survey(&self, servers: &Servers, own: Server) -> Option<Survey> {
        let asked = servers.iter().map(|server| (*server, &self.machines[*server]));
        let (copies, answers): (Vec<_>, Vec<_>) = asked
            .filter(|(_, machine)| machine.up && machine.knows_leader)
            .filter_map(|(server, machine)| Some((server, machine, machine.running_log()?)))
            .partition(|(server, ..)| self.is_copy(*server));
        // A member's own list may be old; one that a quorum confirms is not.
        let confirmed = answers.iter().find(|(server, _, log)| {
            let votes = self.histories[log.history]
                .list_at(log.length)
                .get(&log.id)
                .is_some_and(|one| one.voter);
            votes && self.reaches_leader(log.history, *server)
        });
        let history = confirmed?.2.history;
        let list = self.histories[history].list().clone();
        let minor = |machine: &Machine| match machine.process {
            Process::Running(wanted) => wanted.minor,
            _ => 0,
        };
        Some(Survey {
            history,
            own: list.iter().find(|(_, one)| one.server == own).map(|(id, _)| *id),
            list,
            leader: self.histories[history].leader,
            copies: copies.iter().map(|(server, _, log)| (*server, log.id)).collect(),
            healthy: answers
                .iter()
                .map(|(_, machine, log)| (log.id, minor(machine)))
                .collect(),
            connected: self.histories[history]
                .list()
                .iter()
                .filter(|(id, one)| !servers.contains(&one.server) && self.is_well(history, **id))
                .map(|(id, _)| *id)
                .collect(),
            settled: !self.unsettled,
            faults: self.faults,
        })
    }
}
