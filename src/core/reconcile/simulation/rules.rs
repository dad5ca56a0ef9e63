//! The invariants that must hold whenever the provider acts. They are checked before etcd's own checks, which would hide some violations.

use super::etcd::{Simulation, Survey, Violation};
use super::history::{History, Id, voters};
use super::machine::{Machine, Ports, Server, Servers};
use crate::core::membership::quorum;
use crate::core::reconcile::cluster::{Change, ClusterOutcome, ObservedFleet, ReconcileClusterError};

impl Simulation {
    /// Whether a decision rests on all that has happened. The provider is not at fault if a server fails after it was observed.
    fn is_current(&self, survey: &Survey) -> bool {
        survey.settled && survey.faults == self.faults
    }

    /// The clusters that a member of this server is one of, with its ID there.
    fn active_membership(&self, server: Server) -> Option<(usize, Id)> {
        let log = self.machines[server].log.as_ref().filter(|_| !self.is_copy(server))?;
        let of = &self.histories[log.history];
        (of.led && !of.over && of.list().contains_key(&log.id)).then_some((log.history, log.id))
    }

    /// Before a member is started or restarted with the data that its server has. Two processes with one ID can vote twice.
    pub(super) fn may_start(&self, server: Server, survey: Option<&Survey>) -> Result<(), Violation> {
        let Some(survey) = survey.filter(|survey| self.is_current(survey)) else {
            return Ok(());
        };
        // One that runs and does not answer can't be told from others. Two run already.
        let is_known = !self.machines[server].runs() || survey.copies.contains_key(&server);
        if self.is_copy(server) && is_known {
            return Err(format!("s{server} is started with the data of another member"));
        }
        let Some((history, id)) = self.active_membership(server).filter(|_| !self.machines[server].runs()) else {
            return Ok(());
        };
        let has_copy = |other: &Machine| {
            let log = other.running_log();
            log.is_some_and(|log| (log.history, log.id) == (history, id) && other.knows_leader)
        };
        match self.machines.iter().position(has_copy) {
            Some(other) => Err(format!(
                "s{server} is started, and s{other} runs with a copy of its data"
            )),
            None => Ok(()),
        }
    }

    /// Before a running member is restarted. `survey`: the other members' last answers.
    pub(super) fn may_restart(
        &mut self,
        server: Server,
        survey: Option<&Survey>,
        process: u32,
        locked: bool,
    ) -> Result<(), Violation> {
        // An option that stops one member may stop all of them.
        if let Some(lost) = self.machines.iter().position(|one| one.lost_by == Some(process)) {
            return Err(format!("s{server} is restarted after s{lost} did not come back"));
        }
        let Some((history, id)) = self.active_membership(server) else {
            return Ok(());
        };
        let list = self.histories[history].list();
        if !list.get(&id).is_some_and(|own| own.voter) {
            return Ok(());
        }
        if !locked {
            return Err(format!("s{server} is restarted out of its turn"));
        }
        if !survey.is_some_and(|survey| self.is_current(survey)) {
            return Ok(());
        }
        let others: Vec<Id> = voters(list)
            .map(|(other, _)| other)
            .filter(|other| *other != id)
            .collect();
        let well = others.iter().filter(|other| self.is_well(history, **other)).count();
        let all = others.len() + 1;
        if well < quorum(all) && (self.keeps_three || all > 2 || well < others.len()) {
            return Err(format!(
                "s{server} is restarted, and {well} of {all} voters stay healthy"
            ));
        }
        // etcd's check at the start would end it.
        if let (damaged, voters) = self.damaged()
            && (1..voters).contains(&damaged.len())
        {
            return Err(format!("s{server} is restarted, and the data of {damaged:?} differs"));
        }
        if self.histories[history].leader == Some(id) && well > 0 {
            self.note("leader restarted");
        }
        self.note("restart");
        Ok(())
    }

    /// Before a member is taken out of the list.
    pub(super) fn may_remove(
        &mut self,
        history: usize,
        id: Id,
        survey: &Survey,
        locked: bool,
    ) -> Result<(), Violation> {
        let list = self.histories[history].list();
        let Some(own) = list.get(&id).copied() else {
            return Ok(());
        };
        if !locked {
            return Err(format!("the member of s{} is taken out by who has no turn", own.server));
        }
        if !own.voter {
            self.note("learner removed");
            return Ok(());
        }
        let rest: Vec<Id> = voters(list)
            .map(|(other, _)| other)
            .filter(|other| *other != id)
            .collect();
        let well = rest.iter().filter(|other| self.is_well(history, **other)).count();
        if self.is_current(survey) && well < quorum(rest.len()) {
            return Err(format!(
                "s{} is taken out, and {well} of {} voters stay healthy",
                own.server,
                rest.len()
            ));
        }
        self.note("voter removed");
        Ok(())
    }

    /// Before a member's peer URLs are changed.
    pub(super) fn may_update(&self, server: Server, locked: bool) -> Result<(), Violation> {
        match locked {
            true => Ok(()),
            false => Err(format!("s{server} gets another peer URL out of its turn")),
        }
    }

    /// Before a learner is added, or made a voter.
    pub(super) fn may_add(&mut self, history: usize, survey: &Survey, locked: bool) -> Result<(), Violation> {
        if !locked {
            return Err("a member is added or promoted by who has no turn".to_owned());
        }
        let list = self.histories[history].list();
        if self.is_current(survey) && list.values().filter(|one| !one.voter).count() > 1 {
            return Err("a second learner".to_owned());
        }
        Ok(())
    }

    /// The servers of all members in the list of the cluster that lives.
    pub(super) fn listed(&self) -> Servers {
        let lives = self.histories.iter().filter(|of| of.led && !of.over);
        lives.flat_map(|of| of.list().values()).map(|one| one.server).collect()
    }

    /// Before a member's data is moved away.
    pub(super) fn may_take_data(&mut self, server: Server) -> Result<(), Violation> {
        match self.active_membership(server) {
            Some((history, _)) if self.teardown => {
                self.histories[history].over = true;
                Ok(())
            }
            Some(_) => Err(format!(
                "the data of s{server} is moved away, and it is in the member list"
            )),
            None => Ok(()),
        }
    }

    /// Before a permit is left on a server. Two runs may issue the same one.
    pub(super) fn check_bootstrap_invariants(&self, token: u32, founders: &Ports) -> Result<(), Violation> {
        if self.had_quorum.contains(&token) {
            return Err("a cluster that had a quorum is founded again".to_owned());
        }
        let held = |history: usize| {
            let mut logs = self.machines.iter().filter_map(|machine| machine.log.as_ref());
            logs.any(|log| log.history == history)
        };
        let of = self.histories.iter().enumerate();
        let same = |of: &History| of.token == token && of.initial_members == *founders;
        let mut led = of.filter(|(history, of)| of.led && !of.over && held(*history) && !same(of));
        match led.next() {
            Some((_, of)) => Err(format!(
                "permits to found are left beside the cluster of {:?}",
                of.initial_members
            )),
            None => Ok(()),
        }
    }

    /// Before views are written. `look`: the observed state of the servers. `previous`: the cluster's previous servers.
    pub(super) fn may_write(
        &mut self,
        change: &Change,
        look: Option<&ObservedFleet>,
        permits: bool,
        previous: Option<&Servers>,
    ) -> Result<(), Violation> {
        let leaving: Servers = previous
            .into_iter()
            .flatten()
            .copied()
            .filter(|server| !change.servers.contains_key(&format!("s{server}")))
            .collect();
        // A server without data may leave while no quorum answers. Its member never started, or can't come back.
        let holds_data = |server: &&Server| self.machines[**server].log.is_some();
        if let Some(server) = self.listed().intersection(&leaving).find(holds_data) {
            return Err(format!(
                "s{server} leaves the map, and its member is in the member list"
            ));
        }
        let Some(look) = look else {
            let known = !permits && leaving.is_empty() && change.fresh.is_empty() && change.moved.is_empty();
            return known
                .then_some(())
                .ok_or("views are written before the servers were observed".to_owned());
        };
        for (name, seen) in &look.staying {
            let Ok(seen) = seen else {
                if permits {
                    return Err(format!("permits are left, and {name} was not reached"));
                }
                continue;
            };
            if seen.machine.member_name.as_ref().is_some_and(|member| member != name) {
                return Err(format!(
                    "views lead to the machine of {:?} for {name}",
                    seen.machine.member_name
                ));
            }
            let is_clean = seen.holding.member_data_dir.is_none() && !seen.runs;
            if permits && !is_clean {
                return Err(format!("permits are left, and {name} holds data"));
            }
            let tried = (change.fresh.contains(name) && is_clean) || change.moved.contains(name);
            if tried && !seen.holding.ports_in_use.is_empty() {
                return Err(format!("the port of {name} is taken, and its view is written"));
            }
        }
        if permits {
            self.note("permits");
            self.note(if self.restores {
                "founded from a snapshot"
            } else {
                "founded empty"
            });
        }
        Ok(())
    }

    /// Notes what came of a change of the cluster.
    pub(super) fn cluster_changed(&mut self, done: &ClusterOutcome<()>) {
        self.log_event(|| format!("cluster: {:?}, not written: {:?}", done.error, done.failed));
        match &done.error {
            Some(ReconcileClusterError::ServerRemovalRefused(_)) => self.note("kept in the map"),
            Some(ReconcileClusterError::Misplaced(_)) => self.note("misplaced"),
            Some(ReconcileClusterError::NewPathClosed(_)) => self.note("closed path refused"),
            Some(ReconcileClusterError::QuorumOnOldMachines(_)) => self.note("empty machines refused"),
            Some(ReconcileClusterError::Preflight) => self.note("port taken"),
            _ => {}
        }
    }
}
