//! Scenarios in which a member's data is intact, but is not mounted or lacks the files that identify its cluster. No
//! such member may be removed from the cluster.

use super::*;
use crate::reconcile::simulation::history::MemberEntries;

/// An incident that hits a server, but that its data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskIncident {
    /// The server's data volume is attached to a new machine.
    VolumeMovedToNewMachine,
    /// A new machine gets a clone of the server's data volume, and the previous machine keeps running until the next
    /// apply has ended.
    ClonedVolume,
    /// A new machine gets an outdated copy of the server's data volume, which lacks entries that the member has
    /// acknowledged.
    StaleVolume,
    /// A power failure empties the token file, and perhaps the member's other configuration files.
    PowerFailure,
    /// The server's data disk is not mounted until the next apply has ended.
    Unmounted,
}

impl ScenarioRunner {
    pub(super) async fn run_disk_incident_event(
        &mut self,
        history: usize,
        (incident, mut servers): (DiskIncident, ServerSet),
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let before = self.simulation().cluster_histories[history].member_list().clone();
        let incident = match incident {
            // The provider checks for these only in etcd clusters. Only a quorum of other members can tell that data is
            // stale.
            DiskIncident::ClonedVolume | DiskIncident::StaleVolume if self.simulation().is_k3s || before.len() < 3 => {
                DiskIncident::VolumeMovedToNewMachine
            }
            other => other,
        };
        if incident == DiskIncident::StaleVolume {
            servers = servers.into_iter().take(1).collect();
        }
        for server in &servers {
            inject_disk_incident(&mut self.simulation(), *server, incident);
        }
        self.let_cluster_settle()?;
        self.apply_step(scenario_step).await?;
        let undisturbed = scenario_step.faults.is_empty()
            && scenario_step.interrupted_at_step.is_none()
            && scenario_step.killed_at_step.is_none();
        // With one call at a time, a member that is not an initial member waits in vain for the others.
        let is_enough = scenario_step.parallelism >= servers.len()
            && !matches!(incident, DiskIncident::ClonedVolume | DiskIncident::Unmounted);
        self.let_cluster_settle()?;
        let all_run = servers
            .iter()
            .all(|server| self.simulation().machines[*server].is_running());
        if undisturbed && is_enough && !all_run {
            return Err(format!("one apply does not end {incident:?} on {servers:?}"));
        }
        for server in &servers {
            resolve_disk_incident(&mut self.simulation(), *server);
        }
        let end = self.heal_and_converge().await?;
        let stays = |list: &MemberEntries| {
            let kept = list
                .iter()
                .filter(|(_, one)| incident != DiskIncident::StaleVolume || !servers.contains(&one.server));
            kept.map(|(id, _)| *id).collect::<Vec<_>>()
        };
        match self.simulation().cluster_histories[history].member_list() {
            now if stays(now) == stays(&before) && end == ApplyOutcome::Converged => Ok(()),
            now => Err(format!(
                "{incident:?} on {servers:?} ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }
}

fn inject_disk_incident(simulation: &mut Simulation, server: ServerId, incident: DiskIncident) {
    (simulation.fault_count, simulation.has_unsettled_changes) = (simulation.fault_count + 1, true);
    let Machine {
        address,
        network_partition,
        data: log,
        ..
    } = simulation.machines[server];
    simulation.ids_in_state.extend(log.map(|log| (server, log.ids())));
    let machine = &mut simulation.machines[server];
    match incident {
        DiskIncident::VolumeMovedToNewMachine | DiskIncident::ClonedVolume | DiskIncident::StaleVolume => {
            *machine = Machine {
                address,
                network_partition,
                data: log,
                old_machine_runs_member: incident == DiskIncident::ClonedVolume,
                member_with_stale_log: log
                    .map(|log| log.member_id)
                    .filter(|_| incident == DiskIncident::StaleVolume),
                ..Machine::new()
            };
            simulation.count_event("reinstalled with its volume");
        }
        DiskIncident::PowerFailure => {
            machine.go_down();
            (machine.token, machine.token_file_is_damaged) = (None, true);
            if simulation.rng.one_in(2) {
                (machine.installed_settings, machine.is_service_enabled) = (None, false);
            }
            power_on(simulation, server);
            simulation.count_event("files lost in a power cut");
        }
        DiskIncident::Unmounted => {
            machine.set_process_state(ProcessState::Stopped);
            machine.data_on_unmounted_disk = machine.data.take();
            simulation.count_event("disk not mounted");
        }
    }
}

/// Ends a disk incident on a server as the error messages advise: stops the old machine, mounts the disk, and wipes
/// stale data.
fn resolve_disk_incident(simulation: &mut Simulation, server: ServerId) {
    (simulation.fault_count, simulation.has_unsettled_changes) = (simulation.fault_count + 1, true);
    let machine = &mut simulation.machines[server];
    machine.old_machine_runs_member = false;
    machine.data = machine.data_on_unmounted_disk.take().or(machine.data);
    // A later run treats it as a member with a stale log, and leaves its replacement to the user.
    if machine.has_stale_log() && machine.token.is_some() {
        wipe_data(simulation, server);
    }
}
