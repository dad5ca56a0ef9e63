//! Scenarios in which a member's data is intact, but is not mounted or lacks the files that identify its cluster. No
//! such member may be removed from the cluster.

use super::*;
use crate::reconcile::simulation::cluster_history::MemberEntries;

/// An incident that hits a server, but that its data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskIncidentWithIntactData {
    /// The server's data volume is attached to a new machine.
    VolumeMovedToNewMachine,
    /// A new machine gets a clone of the server's data volume, and the previous machine keeps running until the next
    /// apply has ended.
    VolumeClonedWhileOldMachineRuns,
    /// A new machine gets an outdated copy of the server's data volume, which lacks entries that the member has
    /// acknowledged.
    OutdatedVolumeCopyOnNewMachine,
    /// A power failure empties the token file, and perhaps the member's other configuration files.
    PowerFailureEmptiesTokenFile,
    /// The server's data disk is not mounted until the next apply has ended.
    DataDiskUnmounted,
}

impl ScenarioRunner {
    pub(super) async fn run_disk_incident_event(
        &mut self,
        history: usize,
        (incident, mut servers): (DiskIncidentWithIntactData, ServerSet),
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let before = self.simulation().cluster_histories[history].member_list().clone();
        let incident = match incident {
            // The provider checks for these only in etcd clusters. Only a quorum of other members can tell that data is
            // stale.
            DiskIncidentWithIntactData::VolumeClonedWhileOldMachineRuns
            | DiskIncidentWithIntactData::OutdatedVolumeCopyOnNewMachine
                if self.simulation().is_k3s || before.len() < 3 =>
            {
                DiskIncidentWithIntactData::VolumeMovedToNewMachine
            }
            other => other,
        };
        if incident == DiskIncidentWithIntactData::OutdatedVolumeCopyOnNewMachine {
            servers = servers.into_iter().take(1).collect();
        }
        for server in &servers {
            inject_disk_incident(&mut self.simulation(), *server, incident);
        }
        self.let_cluster_settle()?;
        self.run_scenario_step(scenario_step).await?;
        let undisturbed = scenario_step.faults_with_ticks.is_empty()
            && scenario_step.interrupt_terraform_at_tick.is_none()
            && scenario_step.kill_terraform_at_tick.is_none();
        // With one call at a time, a member that is not an initial member waits in vain for the others.
        let is_enough = scenario_step.parallelism >= servers.len()
            && !matches!(
                incident,
                DiskIncidentWithIntactData::VolumeClonedWhileOldMachineRuns
                    | DiskIncidentWithIntactData::DataDiskUnmounted
            );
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
        let end = self.remove_faults_and_converge().await?;
        let stays = |list: &MemberEntries| {
            let kept = list.iter().filter(|(_, one)| {
                incident != DiskIncidentWithIntactData::OutdatedVolumeCopyOnNewMachine || !servers.contains(&one.server)
            });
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

fn inject_disk_incident(simulation: &mut Simulation, server: ServerId, incident: DiskIncidentWithIntactData) {
    (
        simulation.injected_fault_count,
        simulation.members_have_events_to_process,
    ) = (simulation.injected_fault_count + 1, true);
    let Machine {
        address_generation,
        network_partition,
        data: log,
        ..
    } = simulation.machines[server];
    simulation
        .state_ids_of_members_without_token
        .extend(log.map(|log| (server, log.cluster_and_member_id())));
    let machine = &mut simulation.machines[server];
    match incident {
        DiskIncidentWithIntactData::VolumeMovedToNewMachine
        | DiskIncidentWithIntactData::VolumeClonedWhileOldMachineRuns
        | DiskIncidentWithIntactData::OutdatedVolumeCopyOnNewMachine => {
            *machine = Machine {
                address_generation,
                network_partition,
                data: log,
                replaced_machine_still_runs_member: incident
                    == DiskIncidentWithIntactData::VolumeClonedWhileOldMachineRuns,
                member_id_lacking_acked_entries: log
                    .map(|log| log.member_id)
                    .filter(|_| incident == DiskIncidentWithIntactData::OutdatedVolumeCopyOnNewMachine),
                ..Machine::new()
            };
            simulation.count_event("reinstalled with its volume");
        }
        DiskIncidentWithIntactData::PowerFailureEmptiesTokenFile => {
            machine.power_off();
            (machine.token, machine.token_file_is_damaged) = (None, true);
            if simulation.rng.one_in(2) {
                (machine.installed_settings, machine.is_service_enabled) = (None, false);
            }
            power_on(simulation, server);
            simulation.count_event("files lost in a power cut");
        }
        DiskIncidentWithIntactData::DataDiskUnmounted => {
            machine.set_process_state(ProcessState::Stopped);
            machine.data_on_unmounted_disk = machine.data.take();
            simulation.count_event("disk not mounted");
        }
    }
}

/// Ends a disk incident on a server as the error messages advise: stops the old machine, mounts the disk, and wipes
/// stale data.
fn resolve_disk_incident(simulation: &mut Simulation, server: ServerId) {
    (
        simulation.injected_fault_count,
        simulation.members_have_events_to_process,
    ) = (simulation.injected_fault_count + 1, true);
    let machine = &mut simulation.machines[server];
    machine.replaced_machine_still_runs_member = false;
    machine.data = machine.data_on_unmounted_disk.take().or(machine.data);
    // A later run treats it as a member with a stale log, and leaves its replacement to the user.
    if machine.log_lacks_acknowledged_entries() && machine.token.is_some() {
        wipe_data(simulation, server);
    }
}
