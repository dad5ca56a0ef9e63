//! The version of a simulated cluster, which decides the format of its members' data, and etcd's downgrade.

use std::collections::BTreeSet;

use super::super::call::Why;
use super::super::machine::{Process, Server};
use super::Simulation;
use crate::core::membership::member::{ClusterVersions, MemberVersionReport};

impl Simulation {
    /// The leader sets the cluster's version, and the members that it reaches convert their data.
    pub(super) fn agree_on_version(&mut self, history: usize) {
        if self.k3s || self.commits_at(history).is_none() {
            return;
        }
        let minor_on = |server: Server| {
            let machine = &self.machines[server];
            let follows = machine.knows_leader && machine.log.is_some_and(|log| log.history == history);
            match machine.process {
                Process::Running(files) if follows => Some(files.minor),
                _ => None,
            }
        };
        let minors: Vec<Option<u64>> = self.histories[history]
            .list()
            .values()
            .map(|one| minor_on(one.server))
            .collect();
        let of = &mut self.histories[history];
        // A member that is not reached sorts first, and keeps the version as it is.
        let (oldest, newest) = (
            minors.iter().min().copied().flatten(),
            minors.iter().max().copied().flatten(),
        );
        of.version = match of.downgrade {
            Some(target) => Some(target),
            None => of.version.max(oldest),
        };
        if oldest == of.downgrade && newest == of.downgrade {
            of.downgrade = None;
        }
        let Some(version) = of.version else { return };
        for machine in self.machines.iter_mut().filter(|machine| machine.knows_leader) {
            if let (Process::Running(files), Some(log)) = (machine.process, &mut machine.log)
                && log.history == history
            {
                log.minor = version.min(files.minor);
            }
        }
    }

    /// The answers of the members on these servers. A member that has no leader does not answer.
    pub(crate) fn versions_for(&self, own: Server, servers: &BTreeSet<Server>, from: Option<u64>) -> ClusterVersions {
        let says = |server: &Server| {
            let machine = &self.machines[*server];
            let (Process::Running(files), Some(log), true) = (machine.process, machine.log, machine.knows_leader)
            else {
                return None;
            };
            let tells = files.minor >= 6;
            Some(MemberVersionReport {
                is_changing_member: *server == own,
                running_minor: files.minor,
                storage_minor: tells.then_some(log.minor),
                downgrade_target: self.histories[log.history].downgrade.filter(|_| tells),
            })
        };
        let reports: Vec<MemberVersionReport> = servers.iter().filter_map(says).collect();
        ClusterVersions {
            unresponsive_count: servers.len() - reports.len(),
            reports,
            stopped_member_has_newer_data: from
                .is_some_and(|from| self.machines[own].log.is_some_and(|log| log.minor >= from)),
        }
    }

    /// Begins a downgrade to this minor version, or cancels one.
    pub(crate) fn set_downgrade(&mut self, own: Server, target: Option<u64>) -> Result<(), Why> {
        let history = self.machines[own].log.ok_or(Why::Unreached)?.history;
        let is_valid = target.is_none_or(|target| self.histories[history].version == Some(target + 1));
        if self.commits_at(history).is_none() || !is_valid {
            return Err(Why::Unreached);
        }
        self.note(if target.is_some() {
            "downgrade"
        } else {
            "downgrade cancelled"
        });
        self.histories[history].downgrade = target;
        self.agree_on_version(history);
        Ok(())
    }
}
