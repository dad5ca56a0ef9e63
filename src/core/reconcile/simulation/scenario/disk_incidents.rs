//! Members whose data is intact, and out of sight or without the files that say whose it is. No such member may lose its place in the cluster.

use super::*;
use crate::core::reconcile::simulation::history::MemberEntries;

/// What happens to a server whose data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskIncident {
    /// A new machine gets its data volume.
    VolumeMovedToNewMachine,
    /// The same, and the previous machine runs on until the next apply has ended.
    ClonedVolume,
    /// The same with a copy of the volume that lacks entries which the member has acknowledged.
    StaleVolume,
    /// A power cut empties the token, and perhaps the member's other files.
    PowerFailure,
    /// Its data disk is not mounted until the next apply has ended.
    Unmounted,
}

impl ScenarioRunner {
    pub(super) async fn run_disk_incident_event(
        &mut self,
        history: usize,
        (mishap, mut servers): (DiskIncident, ServerSet),
        act: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let before = self.simulation().cluster_histories[history].member_list().clone();
        let mishap = match mishap {
            // The provider asks only the members of etcd clusters about these. Only a quorum of others can tell that data is stale.
            DiskIncident::ClonedVolume | DiskIncident::StaleVolume if self.simulation().is_k3s || before.len() < 3 => {
                DiskIncident::VolumeMovedToNewMachine
            }
            other => other,
        };
        if mishap == DiskIncident::StaleVolume {
            servers = servers.into_iter().take(1).collect();
        }
        for server in &servers {
            inject_disk_incident(&mut self.simulation(), *server, mishap);
        }
        self.let_cluster_settle()?;
        self.apply_step(act).await?;
        let undisturbed = act.faults.is_empty() && act.interrupted_at_step.is_none() && act.killed_at_step.is_none();
        // With one call at a time, a member that is no founder waits in vain for the others.
        let is_enough =
            act.parallelism >= servers.len() && !matches!(mishap, DiskIncident::ClonedVolume | DiskIncident::Unmounted);
        self.let_cluster_settle()?;
        let all_run = servers
            .iter()
            .all(|server| self.simulation().machines[*server].is_running());
        if undisturbed && is_enough && !all_run {
            return Err(format!("one apply does not end {mishap:?} on {servers:?}"));
        }
        for server in &servers {
            resolve_disk_incident(&mut self.simulation(), *server);
        }
        let end = self.heal_and_converge().await?;
        let stays = |list: &MemberEntries| {
            let kept = list
                .iter()
                .filter(|(_, one)| mishap != DiskIncident::StaleVolume || !servers.contains(&one.server));
            kept.map(|(id, _)| *id).collect::<Vec<_>>()
        };
        match self.simulation().cluster_histories[history].member_list() {
            now if stays(now) == stays(&before) && end == ApplyOutcome::Converged => Ok(()),
            now => Err(format!(
                "{mishap:?} on {servers:?} ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }
}

fn inject_disk_incident(world: &mut Simulation, server: ServerId, mishap: DiskIncident) {
    (world.fault_count, world.has_unsettled_changes) = (world.fault_count + 1, true);
    let Machine {
        address,
        network_partition,
        data,
        ..
    } = world.machines[server];
    world.ids_in_state.extend(data.map(|data| (server, data.ids())));
    let machine = &mut world.machines[server];
    match mishap {
        DiskIncident::VolumeMovedToNewMachine | DiskIncident::ClonedVolume | DiskIncident::StaleVolume => {
            *machine = Machine {
                address,
                network_partition,
                data,
                old_machine_runs_member: mishap == DiskIncident::ClonedVolume,
                member_with_stale_log: data
                    .map(|data| data.member_id)
                    .filter(|_| mishap == DiskIncident::StaleVolume),
                ..Machine::new()
            };
            world.count_event("reinstalled with its volume");
        }
        DiskIncident::PowerFailure => {
            machine.go_down();
            (machine.token, machine.token_file_is_damaged) = (None, true);
            if world.rng.one_in(2) {
                (machine.installed_settings, machine.is_service_enabled) = (None, false);
            }
            power_on(world, server);
            world.count_event("files lost in a power cut");
        }
        DiskIncident::Unmounted => {
            machine.set_process_state(Runs::Stopped);
            machine.data_on_unmounted_disk = machine.data.take();
            world.count_event("disk not mounted");
        }
    }
}

/// The user does what the errors advise.
fn resolve_disk_incident(world: &mut Simulation, server: ServerId) {
    (world.fault_count, world.has_unsettled_changes) = (world.fault_count + 1, true);
    let machine = &mut world.machines[server];
    machine.old_machine_runs_member = false;
    machine.data = machine.data_on_unmounted_disk.take().or(machine.data);
    // A later run takes it for a member that was set back, and leaves it to the user to replace that.
    if machine.has_stale_log() && machine.token.is_some() {
        wipe_data(world, server);
    }
}
