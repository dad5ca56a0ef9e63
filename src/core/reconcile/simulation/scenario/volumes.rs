//! Members whose data is intact, and out of sight or without the files that say whose it is. No such member may lose its place in the cluster.

use super::*;
use crate::core::reconcile::simulation::history::List;

/// What happens to a server whose data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskIncident {
    /// A new machine gets its data volume.
    Volume,
    /// The same, and the previous machine runs on until the next apply has ended.
    ClonedVolume,
    /// The same with a copy of the volume that lacks entries which the member has acknowledged.
    StaleVolume,
    /// A power cut empties the token, and perhaps the member's other files.
    PowerCut,
    /// Its data disk is not mounted until the next apply has ended.
    Unmounted,
}

impl Stage {
    pub(super) async fn run_disk_incident_event(
        &mut self,
        history: usize,
        (mishap, mut servers): (DiskIncident, Servers),
        act: &Act,
    ) -> Result<(), Violation> {
        let before = self.simulation().histories[history].list().clone();
        let mishap = match mishap {
            // The provider asks only the members of etcd clusters about these. Only a quorum of others can tell that data is stale.
            DiskIncident::ClonedVolume | DiskIncident::StaleVolume if self.simulation().k3s || before.len() < 3 => {
                DiskIncident::Volume
            }
            other => other,
        };
        if mishap == DiskIncident::StaleVolume {
            servers = servers.into_iter().take(1).collect();
        }
        for server in &servers {
            strike(&mut self.simulation(), *server, mishap);
        }
        self.wait()?;
        self.act(act).await?;
        let undisturbed = act.faults.is_empty() && act.stopped.is_none() && act.killed.is_none();
        // With one call at a time, a member that is no founder waits in vain for the others.
        let is_enough =
            act.parallelism >= servers.len() && !matches!(mishap, DiskIncident::ClonedVolume | DiskIncident::Unmounted);
        self.wait()?;
        let all_run = servers.iter().all(|server| self.simulation().machines[*server].runs());
        if undisturbed && is_enough && !all_run {
            return Err(format!("one apply does not end {mishap:?} on {servers:?}"));
        }
        for server in &servers {
            end(&mut self.simulation(), *server);
        }
        let end = self.heal_and_converge().await?;
        let stays = |list: &List| {
            let kept = list
                .iter()
                .filter(|(_, one)| mishap != DiskIncident::StaleVolume || !servers.contains(&one.server));
            kept.map(|(id, _)| *id).collect::<Vec<_>>()
        };
        match self.simulation().histories[history].list() {
            now if stays(now) == stays(&before) && end == End::Converged => Ok(()),
            now => Err(format!(
                "{mishap:?} on {servers:?} ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }
}

fn strike(world: &mut Simulation, server: Server, mishap: DiskIncident) {
    (world.faults, world.unsettled) = (world.faults + 1, true);
    let Machine {
        address, place, log, ..
    } = world.machines[server];
    world.recorded.extend(log.map(|log| (server, log.ids())));
    let machine = &mut world.machines[server];
    match mishap {
        DiskIncident::Volume | DiskIncident::ClonedVolume | DiskIncident::StaleVolume => {
            *machine = Machine {
                address,
                place,
                log,
                runs_elsewhere: mishap == DiskIncident::ClonedVolume,
                set_back: log.map(|log| log.id).filter(|_| mishap == DiskIncident::StaleVolume),
                ..Machine::new()
            };
            world.note("reinstalled with its volume");
        }
        DiskIncident::PowerCut => {
            machine.go_down();
            (machine.token, machine.token_damaged) = (None, true);
            if world.chance.once_in(2) {
                (machine.files, machine.enabled) = (None, false);
            }
            boot(world, server);
            world.note("files lost in a power cut");
        }
        DiskIncident::Unmounted => {
            machine.end(Runs::Stopped);
            machine.unmounted = machine.log.take();
            world.note("disk not mounted");
        }
    }
}

/// The user does what the errors advise.
fn end(world: &mut Simulation, server: Server) {
    (world.faults, world.unsettled) = (world.faults + 1, true);
    let machine = &mut world.machines[server];
    machine.runs_elsewhere = false;
    machine.log = machine.unmounted.take().or(machine.log);
    // A later run takes it for a member that was set back, and leaves it to the user to replace that.
    if machine.is_set_back() && machine.token.is_some() {
        wipe(world, server);
    }
}
