//! The things that k3s does by itself: it founds alone, adds itself as a learner, and promotes learners.

use super::*;
use crate::core::membership::k3s::{DatastoreState, ObservedServer, ServerContents};
use crate::core::reconcile::simulation::machine::Servers;
use crate::core::reconcile::simulation::turn::name;

impl Simulation {
    /// `backend/k3s/guard.sh`, and k3s until it has data. The error is the state in which the service ends.
    pub(super) fn start_k3s(&mut self, server: Server, files: MemberSettings) -> Result<(), Process> {
        let machine = &mut self.machines[server];
        let (history, id, length) = if machine.tombstone {
            (machine.permit, machine.joining) = (None, None);
            return Err(Process::Failed);
        } else if machine.log.is_some() {
            return Ok(());
        } else if let Some(token) = machine.permit.take() {
            self.note("k3s founded");
            self.histories.push(History::new(token, &[(server, files.port)].into()));
            (self.histories.len() - 1, initial_member_id(server), 1)
        } else if machine.joining.is_some() {
            // If it can't join, systemd starts it again.
            let (history, id) = self.add_itself(server, files).ok_or(Process::Crashed)?;
            self.note("k3s joined");
            (history, id, 0)
        } else {
            return Err(Process::Failed);
        };
        self.machines[server].log = Some(Log {
            damaged: self.is_leader_damaged(history),
            history,
            id,
            length,
            minor: files.minor,
            files: Files::Readable,
            old_entries: false,
        });
        Ok(())
    }

    fn add_itself(&mut self, server: Server, files: MemberSettings) -> Option<(usize, Id)> {
        let history = (0..self.histories.len()).find(|history| self.reaches_leader(*history, server))?;
        // Without its address in the translation, the leader never reaches it.
        self.machines[self.commits_at(history)?].view.get(&server)?;
        self.add_learner(history, server, files.port);
        let mut list = self.histories[history].list().iter();
        list.find(|(_, one)| one.server == server && !one.started)
            .map(|(id, _)| (history, *id))
    }

    /// `k3s_server/stop_joining.sh`.
    pub(crate) fn stop_joining(&mut self, server: Server) {
        let machine = &mut self.machines[server];
        if self.k3s && machine.up && machine.joining.take().is_some() && machine.log.is_none() {
            machine.end(Process::Stopped);
        }
    }

    /// Now and then the leader's k3s promotes a learner that has caught up.
    pub(super) fn manage_learners(&mut self, history: usize) {
        let learner = self.histories[history]
            .list()
            .iter()
            .find(|(_, one)| !one.voter && one.started);
        if let Some((&id, _)) = learner
            && self.k3s
            && self.chance.once_in(8)
            && self.is_well(history, id)
            && self.promote(history, id)
        {
            self.note("k3s promoted");
            // It takes no turn for that.
            self.faults += 1;
        }
    }

    /// `backend/k3s/observe.sh`.
    pub(crate) fn k3s_on(&self, server: Server) -> ObservedServer {
        let machine = &self.machines[server];
        if !machine.up {
            return ObservedServer::Unreachable("down".to_owned());
        }
        ObservedServer::Reachable(ServerContents {
            cluster_id: machine.token.map(|token| token.to_string()),
            has_bootstrap_permit: machine.permit.is_some(),
            has_bootstrapped_marker: machine.has_bootstrapped_marker,
            unmounted_mount_point: machine.missing_mount(),
            data: match machine.log {
                Some(_) if machine.tombstone => DatastoreState::RemovedMemberData,
                Some(_) => DatastoreState::EtcdData,
                None => DatastoreState::Empty,
            },
            is_running: machine.runs() || machine.process == Process::Crashed,
            ..ServerContents::default()
        })
    }

    pub(crate) fn k3s_on_all(&self, servers: &Servers) -> BTreeMap<String, ObservedServer> {
        servers
            .iter()
            .map(|server| (name(*server), self.k3s_on(*server)))
            .collect()
    }
}
