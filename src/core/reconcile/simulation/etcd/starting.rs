//! The start of a service: the guard, and then etcd itself.

use super::*;
use crate::core::reconcile::simulation::call::Why;

impl Simulation {
    /// A start of the service: `etcd/unit/guard.sh`, and then etcd itself.
    pub(crate) fn start(&mut self, server: Server) -> Result<(), Violation> {
        let machine = &self.machines[server];
        let Some(files) = machine.files.filter(|_| machine.up) else {
            return Ok(());
        };
        self.unsettled = true;
        self.connect_again(server);
        let joins = self.k3s && self.machines[server].log.is_none();
        if self.k3s {
            if let Err(process) = self.start_k3s(server, files) {
                self.machines[server].end(process);
                return Ok(());
            }
        } else if self.machines[server].log.is_none() {
            if let Some(listed) = self.machines[server].joining.take() {
                self.machines[server].permit = None;
                self.machines[server].log = self.join(server, &listed, files);
            } else if self.machines[server].bootstrap_peers.is_empty() || self.machines[server].alone {
                // A permit without the configuration for it waits for that.
                self.machines[server].end(Process::Failed);
                return Ok(());
            } else if let Some(token) = self.machines[server].permit.take() {
                self.machines[server].log = self.bootstrap_member(server, token, files)?;
            }
        }
        let machine = &mut self.machines[server];
        if machine.runs_elsewhere {
            return Err(format!(
                "s{server} starts, and its previous machine runs the same member"
            ));
        }
        if machine.is_set_back() {
            machine.end(Process::Failed);
            return Ok(());
        }
        // The joining permit of k3s stays until a start with data.
        (machine.permit, machine.joining) = (None, machine.joining.take().filter(|_| joins));
        let Some(log) = &mut machine.log else {
            machine.end(Process::Failed);
            return Ok(());
        };
        if log.files != Files::Readable {
            log.files = Files::Failed;
            machine.end(Process::Failed);
            return Ok(());
        }
        let of = &self.histories[log.history];
        let listed = of
            .list()
            .get(&log.id)
            .filter(|own| own.server == server && of.led && !of.over);
        if listed.is_some_and(|own| !own.is_dialled_at(files.port)) {
            return Err(format!(
                "s{server} starts at port {}, and the others dial it elsewhere",
                files.port
            ));
        }
        let unreadable = files.minor < log.minor || (files.minor >= 7 && log.old_entries);
        if unreadable || self.unfit.contains(&files.options) {
            machine.end(Process::Failed);
            return Ok(());
        }
        if self.k3s {
            log.minor = files.minor;
        }
        log.old_entries |= files.minor <= 5;
        machine.end(Process::Running(files));
        Ok(())
    }

    /// `restore.sh`: the data is made of the snapshot before the first start, beside the unused permit.
    pub(crate) fn restore(&mut self, server: Server) -> Result<(), Violation> {
        let machine = &self.machines[server];
        match (machine.log, machine.permit, machine.files) {
            (None, Some(token), Some(files)) if machine.alone => self.restore_alone(server, token, files)?,
            (None, Some(token), Some(files)) if machine.restores => {
                self.machines[server].log = self.bootstrap_member(server, token, files)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// The data of a rollback's first member.
    pub(crate) fn restore_alone(&mut self, server: Server, token: u32, files: MemberSettings) -> Result<(), Violation> {
        let votes = |machine: &Machine| machine.log.is_some() && !machine.lost;
        if let Some(other) = self.machines.iter().position(votes) {
            return Err(format!(
                "s{server} begins a cluster, and s{other} can still vote in another one"
            ));
        }
        self.histories.iter_mut().for_each(|of| of.over = true);
        self.machines[server].log = Some(Log {
            damaged: false,
            files: Files::Readable,
            history: self.histories.len(),
            id: initial_member_id(server),
            length: 1,
            minor: files.minor,
            old_entries: false,
        });
        self.histories.push(History::new(token, &[(server, files.port)].into()));
        Ok(())
    }

    /// The middle of a script. Fails if the server goes down there.
    pub(crate) fn survives(&mut self, server: Server) -> Result<(), Why> {
        if !self.machines[server].cut {
            return Ok(());
        }
        self.machines[server].go_down();
        self.faults += 1;
        self.unsettled = true;
        Err(Why::Unreached)
    }

    pub(crate) fn restart(&mut self, server: Server) -> Result<(), Violation> {
        if let Some(log) = self.machines[server].running_log().copied()
            && self.histories[log.history].leader == Some(log.id)
            && !self.is_copy(server)
        {
            self.histories[log.history].leader = None;
        }
        self.machines[server].end(Process::Stopped);
        self.start(server)
    }

    /// `existing`: the first member that answers has exactly the list that this one was given.
    fn join(&mut self, server: Server, listed: &List, files: MemberSettings) -> Option<Log> {
        let mut peers = listed.values().filter(|one| self.are_connected(server, one.server));
        let peer = peers.find_map(|one| self.machines[one.server].running_log())?;
        let history = peer.history;
        let list = self.histories[history].list_at(peer.length);
        let own = list.iter().find(|(_, one)| one.server == server);
        // It starts with no other peer URL than the list has (`advertiseMatchesCluster`).
        let id = *own
            .filter(|(_, one)| list.keys().eq(listed.keys()) && one.urls == url(files.port))?
            .0;
        self.note("join");
        Some(Log {
            damaged: self.is_leader_damaged(history),
            files: Files::Readable,
            history,
            id,
            length: 0,
            minor: files.minor,
            old_entries: false,
        })
    }

    /// `new`, with the founding permit.
    fn bootstrap_member(
        &mut self,
        server: Server,
        token: u32,
        files: MemberSettings,
    ) -> Result<Option<Log>, Violation> {
        let machine = &self.machines[server];
        if machine.restores != self.restores || machine.restores && !machine.snapshot {
            return Err(format!("s{server} founds without the data that it is to have"));
        }
        let founders = machine.bootstrap_peers.clone();
        let same = |of: &History| of.token == token && of.initial_members == founders && !of.over;
        let id = initial_member_id(server);
        let history = match self.histories.iter().position(same) {
            Some(history) => history,
            None => {
                self.histories.push(History::new(token, &founders));
                self.histories.len() - 1
            }
        };
        let of = &self.histories[history];
        if of.led && of.list().get(&id).is_some_and(|own| own.started) {
            return Err(format!("s{server} founds, and has founded before"));
        }
        self.note("found");
        Ok(Some(Log {
            damaged: false,
            files: Files::Readable,
            history,
            id,
            length: 1,
            minor: files.minor,
            old_entries: files.minor <= 5,
        }))
    }
}
