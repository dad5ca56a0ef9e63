//! The invariants that must hold whenever the provider acts. They are checked before etcd's own checks, which would
//! hide some violations.

use super::cluster_history::{ClusterHistory, MemberId, voters};
use super::etcd::{InvariantViolation, MemberSurvey, Simulation};
use super::machine::{Machine, PeerPorts, ServerId, ServerSet};
use crate::membership::quorum;
use crate::reconcile::cluster::{
    ClusterChange, ObservedClusterServers, ReconcileClusterError, ReconcileClusterOutcome,
};

impl Simulation {
    /// Checks that a move of the leadership has left no voter behind a broken route.
    pub(super) fn check_no_voter_was_stranded(&mut self, survey: &MemberSurvey) {
        let is_stranded = |id: &MemberId| !self.is_healthy(survey.cluster_index, *id);
        if self.cut_pair.is_some()
            && self.nothing_changed_since_survey(survey)
            && survey.healthy_members.keys().any(is_stranded)
        {
            self.record_violation("the move of the leader has stranded a voter".to_owned());
        }
    }

    /// Whether the survey reflects everything that has happened so far. Some invariants apply only then, since the
    /// provider is not at fault if a server fails after it was observed.
    fn nothing_changed_since_survey(&self, survey: &MemberSurvey) -> bool {
        survey.had_no_pending_events && survey.injected_fault_count_at_survey == self.injected_fault_count
    }

    /// Returns the index of the active cluster that lists this server's member, and the member's ID. Returns `None` if
    /// there is no such cluster, or if the server's data is a copy.
    fn active_cluster_index_and_member_id(&self, server: ServerId) -> Option<(usize, MemberId)> {
        let log = self.machines[server]
            .data
            .as_ref()
            .filter(|_| !self.has_copied_data(server))?;
        let of = &self.cluster_histories[log.cluster_index];
        (of.ever_had_leader && !of.is_lost_or_destroyed && of.member_list().contains_key(&log.member_id))
            .then_some((log.cluster_index, log.member_id))
    }

    /// Checks that starting or restarting a member with the data on its server does not run two processes with one
    /// member ID, which could vote twice.
    pub(super) fn check_start_invariants(
        &self,
        server: ServerId,
        survey: Option<&MemberSurvey>,
    ) -> Result<(), InvariantViolation> {
        let Some(survey) = survey.filter(|survey| self.nothing_changed_since_survey(survey)) else {
            return Ok(());
        };
        // A copy that runs and does not respond can't be told from other members. Two run already.
        let is_known =
            !self.machines[server].is_running() || survey.servers_running_on_copied_data.contains_key(&server);
        if self.has_copied_data(server) && is_known {
            return Err(format!("s{server} is started with the data of another member"));
        }
        let Some((history, id)) = self
            .active_cluster_index_and_member_id(server)
            .filter(|_| !self.machines[server].is_running())
        else {
            return Ok(());
        };
        let has_copy = |other: &Machine| {
            let log = other.data_if_running();
            log.is_some_and(|log| (log.cluster_index, log.member_id) == (history, id) && other.knows_leader)
        };
        match self.machines.iter().position(has_copy) {
            Some(other) => Err(format!(
                "s{server} is started, and s{other} runs with a copy of its data"
            )),
            None => Ok(()),
        }
    }

    /// Checks that a running member may be restarted: no earlier restart has failed, the lock is held, the others keep
    /// the quorum, and the voters' data agrees. `survey` is the last survey of the members.
    pub(super) fn check_restart_invariants(
        &mut self,
        server: ServerId,
        survey: Option<&MemberSurvey>,
        process: u32,
        locked: bool,
    ) -> Result<(), InvariantViolation> {
        // An option that stops one member may stop all of them.
        if let Some(lost) = self
            .machines
            .iter()
            .position(|one| one.process_whose_restart_failed == Some(process))
        {
            return Err(format!("s{server} is restarted after s{lost} did not come back"));
        }
        let Some((history, id)) = self.active_cluster_index_and_member_id(server) else {
            return Ok(());
        };
        let list = self.cluster_histories[history].member_list();
        if !list.get(&id).is_some_and(|own| own.is_voter) {
            return Ok(());
        }
        if !locked {
            return Err(format!("s{server} is restarted out of its turn"));
        }
        if !survey.is_some_and(|survey| self.nothing_changed_since_survey(survey)) {
            return Ok(());
        }
        let others: Vec<MemberId> = voters(list)
            .map(|(other, _)| other)
            .filter(|other| *other != id)
            .collect();
        let healthy = others.iter().filter(|other| self.is_healthy(history, **other)).count();
        let all = others.len() + 1;
        if let [one, other] = others[..]
            && let Some((from, to)) = self.cut_pair
            && [[from, to], [to, from]].contains(&[list[&one].server, list[&other].server])
        {
            return Err(format!(
                "s{server} is restarted, and the other two don't reach each other"
            ));
        }
        if healthy < quorum(all) && (self.must_keep_three_voters || all > 2 || healthy < others.len()) {
            return Err(format!(
                "s{server} is restarted, and {healthy} of {all} voters stay healthy"
            ));
        }
        // etcd's check at the start would end it.
        if let (damaged, voters) = self.corrupt_voters_and_total()
            && (1..voters).contains(&damaged.len())
        {
            return Err(format!("s{server} is restarted, and the data of {damaged:?} differs"));
        }
        if self.cluster_histories[history].leader == Some(id) && healthy > 0 {
            self.count_event("leader restarted");
        }
        self.count_event("restart");
        Ok(())
    }

    /// Checks that a member may be removed from the member list: the lock is held, and the remaining voters have a
    /// healthy quorum.
    pub(super) fn check_removal_invariants(
        &mut self,
        history: usize,
        id: MemberId,
        survey: &MemberSurvey,
        locked: bool,
    ) -> Result<(), InvariantViolation> {
        let list = self.cluster_histories[history].member_list();
        let Some(own) = list.get(&id).copied() else {
            return Ok(());
        };
        if !locked {
            return Err(format!("the member of s{} is taken out by who has no turn", own.server));
        }
        if !own.is_voter {
            self.count_event("learner removed");
            return Ok(());
        }
        let rest: Vec<MemberId> = voters(list)
            .map(|(other, _)| other)
            .filter(|other| *other != id)
            .collect();
        let healthy = rest.iter().filter(|other| self.is_healthy(history, **other)).count();
        if self.nothing_changed_since_survey(survey) && healthy < quorum(rest.len()) {
            return Err(format!(
                "s{} is taken out, and {healthy} of {} voters stay healthy",
                own.server,
                rest.len()
            ));
        }
        self.count_event("voter removed");
        Ok(())
    }

    /// Checks that the cluster's lock is held when a member's peer URLs are changed.
    pub(super) fn check_peer_url_update_invariants(
        &self,
        server: ServerId,
        locked: bool,
    ) -> Result<(), InvariantViolation> {
        match locked {
            true => Ok(()),
            false => Err(format!("s{server} gets another peer URL out of its turn")),
        }
    }

    /// Checks that a learner may be added or promoted: the lock is held, and the cluster has at most one learner.
    pub(super) fn check_join_invariants(
        &mut self,
        history: usize,
        survey: &MemberSurvey,
        locked: bool,
    ) -> Result<(), InvariantViolation> {
        if !locked {
            return Err("a member is added or promoted by who has no turn".to_owned());
        }
        let list = self.cluster_histories[history].member_list();
        if self.nothing_changed_since_survey(survey) && list.values().filter(|one| !one.is_voter).count() > 1 {
            return Err("a second learner".to_owned());
        }
        Ok(())
    }

    /// Returns the servers of all members in the member list of the active cluster.
    pub(super) fn servers_in_active_member_list(&self) -> ServerSet {
        let lives = self
            .cluster_histories
            .iter()
            .filter(|of| of.ever_had_leader && !of.is_lost_or_destroyed);
        lives
            .flat_map(|of| of.member_list().values())
            .map(|one| one.server)
            .collect()
    }

    /// Checks that a member's data may be moved aside: the member is not in an active cluster's member list, unless the
    /// whole cluster is being destroyed.
    pub(super) fn check_data_removal_invariants(&mut self, server: ServerId) -> Result<(), InvariantViolation> {
        match self.active_cluster_index_and_member_id(server) {
            Some((history, _)) if self.is_destroying_cluster => {
                self.cluster_histories[history].is_lost_or_destroyed = true;
                Ok(())
            }
            Some(_) => Err(format!(
                "the data of s{server} is moved away, and it is in the member list"
            )),
            None => Ok(()),
        }
    }

    /// Checks that a bootstrap permit may be written: the cluster never had an observed quorum, and no other active
    /// cluster still has data. Two runs may issue the same permit.
    pub(super) fn check_bootstrap_invariants(
        &self,
        token: u32,
        initial_members: &PeerPorts,
    ) -> Result<(), InvariantViolation> {
        if self.tokens_with_observed_quorum.contains(&token) {
            return Err("a cluster that had a quorum is founded again".to_owned());
        }
        let held = |history: usize| {
            let mut logs = self.machines.iter().filter_map(|machine| machine.data.as_ref());
            logs.any(|log| log.cluster_index == history)
        };
        let of = self.cluster_histories.iter().enumerate();
        let same = |of: &ClusterHistory| of.token == token && of.initial_members == *initial_members;
        let mut led =
            of.filter(|(history, of)| of.ever_had_leader && !of.is_lost_or_destroyed && held(*history) && !same(of));
        match led.next() {
            Some((_, of)) => Err(format!(
                "permits to found are left beside the cluster of {:?}",
                of.initial_members
            )),
            None => Ok(()),
        }
    }

    /// Checks that the views, and the permits if `permits` is true, may be written to the servers. `observations` is
    /// the observed state of the servers, and `previous` has the cluster's servers before the change.
    pub(super) fn check_peer_address_write_invariants(
        &mut self,
        change: &ClusterChange,
        observations: Option<&ObservedClusterServers>,
        permits: bool,
        previous: Option<&ServerSet>,
    ) -> Result<(), InvariantViolation> {
        let leaving: ServerSet = previous
            .into_iter()
            .flatten()
            .copied()
            .filter(|server| !change.desired_servers.contains_key(&format!("s{server}")))
            .collect();
        // A server without data may leave while no quorum responds. Its member never started, or can't come back.
        let holds_data = |server: &&ServerId| self.machines[**server].data.is_some();
        if let Some(server) = self
            .servers_in_active_member_list()
            .intersection(&leaving)
            .find(holds_data)
        {
            return Err(format!(
                "s{server} leaves the map, and its member is in the member list"
            ));
        }
        let Some(observations) = observations else {
            let known = !permits
                && leaving.is_empty()
                && change.new_or_moved_servers.is_empty()
                && change.servers_with_new_peer_port.is_empty();
            return known
                .then_some(())
                .ok_or("views are written before the servers were observed".to_owned());
        };
        for (name, observation) in &observations.desired_servers {
            let Ok(observation) = observation else {
                if permits {
                    return Err(format!("permits are left, and {name} was not reached"));
                }
                continue;
            };
            if observation
                .machine
                .installed_member_name
                .as_ref()
                .is_some_and(|member| member != name)
            {
                return Err(format!(
                    "views lead to the machine of {:?} for {name}",
                    observation.machine.installed_member_name
                ));
            }
            let is_clean = observation.cluster_files.member_data_dir.is_none() && !observation.member_is_running;
            if permits && !is_clean {
                return Err(format!("permits are left, and {name} holds data"));
            }
            let tried = (change.new_or_moved_servers.contains(name) && is_clean)
                || change.servers_with_new_peer_port.contains(name);
            if tried && !observation.cluster_files.ports_in_use.is_empty() {
                return Err(format!("the port of {name} is taken, and its view is written"));
            }
        }
        if permits {
            self.count_event("permits");
            self.count_event(if self.bootstraps_from_snapshot {
                "founded from a snapshot"
            } else {
                "founded empty"
            });
        }
        Ok(())
    }

    /// Logs the outcome of a cluster's create or update, and counts the kind of its refusal for the coverage checks.
    pub(super) fn log_and_count_cluster_outcome(&mut self, done: &ReconcileClusterOutcome<()>) {
        self.log_event(|| {
            format!(
                "cluster: {:?}, not written: {:?}",
                done.error, done.write_failures_by_server
            )
        });
        match &done.error {
            Some(ReconcileClusterError::ServerRemovalRefused(_)) => self.count_event("kept in the map"),
            Some(ReconcileClusterError::AddressesLeadToWrongMachines(_)) => self.count_event("misplaced"),
            Some(ReconcileClusterError::NewPeerAddressUnreachable(_)) => self.count_event("closed path refused"),
            Some(ReconcileClusterError::WouldAbandonQuorumOnOldMachines(_)) => {
                self.count_event("empty machines refused")
            }
            Some(ReconcileClusterError::PreflightFailed) => self.count_event("port taken"),
            _ => {}
        }
    }
}
