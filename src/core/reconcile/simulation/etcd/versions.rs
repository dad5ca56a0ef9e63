//! The version of a simulated cluster, which decides the format of its members' data, and etcd's downgrade.

use std::collections::BTreeSet;

use super::super::call_outcome::CallError;
use super::super::machine::{ProcessState, ServerId};
use super::Simulation;
use crate::membership::member::{ClusterVersions, MemberVersionReport};

impl Simulation {
    /// Simulates how the leader sets the cluster's version, and how the members that it reaches convert their data to
    /// that version.
    pub(super) fn update_cluster_version(&mut self, history: usize) {
        if self.is_k3s || self.leader_with_quorum(history).is_none() {
            return;
        }
        let minor_on = |server: ServerId| {
            let machine = &self.machines[server];
            let follows = machine.knows_leader && machine.data.is_some_and(|log| log.cluster_index == history);
            match machine.process_state {
                ProcessState::Running(files) if follows => Some(files.minor_version),
                _ => None,
            }
        };
        let minors: Vec<Option<u64>> = self.cluster_histories[history]
            .member_list()
            .values()
            .map(|one| minor_on(one.server))
            .collect();
        let of = &mut self.cluster_histories[history];
        // A member that is not reached sorts first, and keeps the version as it is.
        let oldest = minors.iter().min().copied().flatten();
        let newest = minors.iter().max().copied().flatten();
        of.storage_minor_version = match of.downgrade_target_minor {
            Some(target) => Some(target),
            None => of.storage_minor_version.max(oldest),
        };
        if oldest == of.downgrade_target_minor && newest == of.downgrade_target_minor {
            of.downgrade_target_minor = None;
        }
        let Some(version) = of.storage_minor_version else {
            return;
        };
        for machine in self.machines.iter_mut().filter(|machine| machine.knows_leader) {
            if let (ProcessState::Running(files), Some(log)) = (machine.process_state, &mut machine.data)
                && log.cluster_index == history
            {
                log.storage_minor_version = version.min(files.minor_version);
            }
        }
    }

    /// Returns the versions that the members on these servers report. A member without a leader does not respond.
    pub(crate) fn query_member_versions(
        &self,
        own: ServerId,
        servers: &BTreeSet<ServerId>,
        from: Option<u64>,
    ) -> ClusterVersions {
        let report = |server: &ServerId| {
            let machine = &self.machines[*server];
            let (ProcessState::Running(files), Some(log), true) =
                (machine.process_state, machine.data, machine.knows_leader)
            else {
                return None;
            };
            let tells = files.minor_version >= 6;
            Some(MemberVersionReport {
                is_from_member_being_changed: *server == own,
                running_minor: files.minor_version,
                storage_minor_version: tells.then_some(log.storage_minor_version),
                downgrade_target_minor: self.cluster_histories[log.cluster_index]
                    .downgrade_target_minor
                    .filter(|_| tells),
            })
        };
        let reports: Vec<MemberVersionReport> = servers.iter().filter_map(report).collect();
        ClusterVersions {
            unresponsive_count: servers.len() - reports.len(),
            reports,
            stopped_member_has_newer_format: from.is_some_and(|from| {
                self.machines[own]
                    .data
                    .is_some_and(|log| log.storage_minor_version >= from)
            }),
        }
    }

    /// Starts a downgrade of the cluster to the minor version `target`, or cancels the downgrade if `target` is `None`.
    pub(crate) fn begin_or_cancel_downgrade(&mut self, own: ServerId, target: Option<u64>) -> Result<(), CallError> {
        let history = self.machines[own].data.ok_or(CallError::Unreachable)?.cluster_index;
        let is_valid =
            target.is_none_or(|target| self.cluster_histories[history].storage_minor_version == Some(target + 1));
        if self.leader_with_quorum(history).is_none() || !is_valid {
            return Err(CallError::Unreachable);
        }
        self.count_event(if target.is_some() {
            "downgrade"
        } else {
            "downgrade cancelled"
        });
        self.cluster_histories[history].downgrade_target_minor = target;
        self.update_cluster_version(history);
        Ok(())
    }
}
