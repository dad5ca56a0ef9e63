//! What happens to servers and networks between and during the runs.

use super::*;

/// A failure, or the end of one, that the story injects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    PowerOff(ServerId),
    PowerOn(ServerId),
    /// The server goes down in the middle of the next script on it.
    CrashInNextScript(ServerId),
    /// Its etcd ends, and systemd starts it again.
    EtcdCrash(ServerId),
    /// An operator stops the service.
    StopService(ServerId),
    /// The data directory is gone.
    WipeData(ServerId),
    /// Its data is there, and etcd can't read it.
    CorruptDataFiles(ServerId),
    /// The data of the first one's member takes the place of the second one's, as on a machine that was cloned.
    CopyData(ServerId, ServerId),
    /// The servers of these bits don't reach the others.
    NetworkPartition(u16),
    HealPartition,
    /// A view can't be written there, once.
    DiskFull(ServerId),
    /// Another process takes a port there.
    PortTaken(ServerId),
    /// The leader is too slow for a moment, and another voter takes its place.
    LeaderChange,
}

impl ScenarioRunner {
    pub(super) fn inject_fault(&self, fault: Fault) {
        let world = &mut *self.simulation();
        world.log_event(|| format!("{fault:?}"));
        world.fault_count += 1;
        world.has_unsettled_changes = true;
        match fault {
            Fault::PowerOff(server) => world.machines[server].go_down(),
            Fault::PowerOn(server) => power_on(world, server),
            Fault::CrashInNextScript(server) => world.machines[server].crashes_in_next_script = true,
            Fault::EtcdCrash(server) if world.machines[server].is_running() => {
                world.machines[server].set_process_state(Runs::Crashed)
            }
            Fault::StopService(server) => world.machines[server].set_process_state(Runs::Stopped),
            Fault::WipeData(server) => wipe_data(world, server),
            Fault::CorruptDataFiles(server) => {
                let machine = &mut world.machines[server];
                if let Some(log) = &mut machine.data {
                    log.file_state = DataFileState::DamagedUndetected;
                    if machine.is_running() {
                        machine.set_process_state(Runs::Crashed);
                    }
                }
            }
            Fault::CopyData(from, to) => {
                let has_member =
                    |server: ServerId| world.machines[server].data.is_some() && !world.has_copied_data(server);
                let same_cluster = world.machines[from].token == world.machines[to].token;
                if from != to && has_member(from) && has_member(to) && same_cluster {
                    wipe_data(world, to);
                    world.machines[to].data = world.machines[from].data;
                    world.count_event("data copied");
                }
            }
            Fault::NetworkPartition(mask) => {
                for (server, machine) in world.machines.iter_mut().enumerate() {
                    machine.network_partition = u8::from(mask & (1 << server) != 0);
                }
            }
            Fault::HealPartition => world
                .machines
                .iter_mut()
                .for_each(|machine| machine.network_partition = 0),
            Fault::DiskFull(server) => world.machines[server].is_disk_full = true,
            Fault::PortTaken(server) => world.machines[server].is_peer_port_taken = true,
            Fault::LeaderChange => {
                for history in 0..world.cluster_histories.len() {
                    if let Some(leader) = world.cluster_histories[history].leader {
                        world.move_leader(history, leader);
                    }
                }
            }
            Fault::EtcdCrash(_) => {}
        }
    }
}
