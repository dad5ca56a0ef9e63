//! What happens to servers and networks between and during the runs.

use super::*;

/// A failure, or the end of one, that the story injects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Down(Server),
    Up(Server),
    /// The server goes down in the middle of the next script on it.
    Cut(Server),
    /// Its etcd ends, and systemd starts it again.
    Crash(Server),
    /// An operator stops the service.
    Stop(Server),
    /// The data directory is gone.
    Wipe(Server),
    /// Its data is there, and etcd can't read it.
    Corrupt(Server),
    /// The data of the first one's member takes the place of the second one's, as on a machine that was cloned.
    Copy(Server, Server),
    /// The servers of these bits don't reach the others.
    Split(u16),
    Heal,
    /// A view can't be written there, once.
    Full(Server),
    /// Another process takes a port there.
    Port(Server),
    /// The leader is too slow for a moment, and another voter takes its place.
    Election,
}

impl Stage {
    pub(super) fn happen(&self, fault: Fault) {
        let world = &mut *self.simulation();
        world.log_event(|| format!("{fault:?}"));
        world.faults += 1;
        world.unsettled = true;
        match fault {
            Fault::Down(server) => world.machines[server].go_down(),
            Fault::Up(server) => boot(world, server),
            Fault::Cut(server) => world.machines[server].cut = true,
            Fault::Crash(server) if world.machines[server].runs() => world.machines[server].end(Runs::Crashed),
            Fault::Stop(server) => world.machines[server].end(Runs::Stopped),
            Fault::Wipe(server) => wipe(world, server),
            Fault::Corrupt(server) => {
                let machine = &mut world.machines[server];
                if let Some(log) = &mut machine.log {
                    log.files = Files::Damaged;
                    if machine.runs() {
                        machine.end(Runs::Crashed);
                    }
                }
            }
            Fault::Copy(from, to) => {
                let has_member = |server: Server| world.machines[server].log.is_some() && !world.is_copy(server);
                let same_cluster = world.machines[from].token == world.machines[to].token;
                if from != to && has_member(from) && has_member(to) && same_cluster {
                    wipe(world, to);
                    world.machines[to].log = world.machines[from].log;
                    world.note("data copied");
                }
            }
            Fault::Split(mask) => {
                for (server, machine) in world.machines.iter_mut().enumerate() {
                    machine.place = u8::from(mask & (1 << server) != 0);
                }
            }
            Fault::Heal => world.machines.iter_mut().for_each(|machine| machine.place = 0),
            Fault::Full(server) => world.machines[server].full = true,
            Fault::Port(server) => world.machines[server].port_taken = true,
            Fault::Election => {
                for history in 0..world.histories.len() {
                    if let Some(leader) = world.histories[history].leader {
                        world.move_leader(history, leader);
                    }
                }
            }
            Fault::Crash(_) => {}
        }
    }
}
