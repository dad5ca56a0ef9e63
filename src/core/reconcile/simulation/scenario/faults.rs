//! The faults that hit servers and networks between and during Terraform runs.

use super::*;
use crate::reconcile::simulation::old_voters::RaftFiles;

/// A failure that the scenario injects, or the end of such a failure.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    PowerOff(ServerId),
    PowerOn(ServerId),
    /// The server goes down in the middle of the next script on it.
    CrashInNextScript(ServerId),
    /// The etcd process on the server exits, and systemd restarts it.
    EtcdCrash(ServerId),
    /// An operator stops the service.
    StopService(ServerId),
    /// The server's data directory is deleted.
    WipeData(ServerId),
    /// The server's data files are damaged, so that etcd can't read them.
    CorruptDataFiles(ServerId),
    /// The data of the first server's member overwrites that of the second server's member, as on a cloned machine.
    CopyDataFromTo(ServerId, ServerId),
    /// The servers in this bit mask are cut off from the other servers.
    NetworkPartition(u16),
    /// The route between two servers breaks. Both still reach all others.
    CutPair(ServerId, ServerId),
    HealPartition,
    /// The server's disk is full, so the next write of its view fails.
    DiskFull(ServerId),
    /// Another process takes the member's port on the server.
    PeerPortTaken(ServerId),
    /// The leader is too slow for a moment, and another voter takes its place.
    LeaderChange,
    /// The machine that runs Terraform sleeps, and the etcd on this server is stopped meanwhile.
    ProviderPause(ServerId),
    /// From now on, the machine that runs Terraform pauses during each upload, restore and replay of a log.
    PauseInEveryLongStep,
    /// An initial member starts after the others have elected a leader.
    LateInitialMember,
    /// The member on this server has been restarted twice without settling, and counts the initial voters.
    CountInitialVoters(ServerId),
    /// The settling after the last join has not finished, so all raft snapshots are from before that join.
    LoseSnapshotsSinceLastJoin,
}

impl ScenarioRunner {
    pub(super) fn inject_fault(&self, fault: Fault) {
        let simulation = &mut *self.simulation();
        simulation.log_event(|| format!("{fault:?}"));
        simulation.injected_fault_count += 1;
        simulation.members_have_events_to_process = true;
        match fault {
            Fault::PowerOff(server) => simulation.machines[server].power_off(),
            Fault::PowerOn(server) => power_on(simulation, server),
            Fault::CrashInNextScript(server) => simulation.machines[server].crashes_in_next_script = true,
            Fault::EtcdCrash(server) if simulation.machines[server].is_running() => {
                simulation.machines[server].set_process_state(ProcessState::CrashedAwaitingRestart)
            }
            Fault::StopService(server) => simulation.machines[server].set_process_state(ProcessState::Stopped),
            Fault::WipeData(server) => wipe_data(simulation, server),
            Fault::CorruptDataFiles(server) => {
                let machine = &mut simulation.machines[server];
                if let Some(data) = &mut machine.data {
                    data.file_state = DataFileState::DamagedUndetected;
                    if machine.is_running() {
                        machine.set_process_state(ProcessState::CrashedAwaitingRestart);
                    }
                }
            }
            Fault::CopyDataFromTo(from, to) => {
                let has_member = |server: ServerId| {
                    simulation.machines[server].data.is_some() && !simulation.has_copied_data(server)
                };
                let same_cluster = simulation.machines[from].token == simulation.machines[to].token;
                if from != to && has_member(from) && has_member(to) && same_cluster {
                    wipe_data(simulation, to);
                    simulation.machines[to].data = simulation.machines[from].data;
                    simulation.count_event("data copied");
                }
            }
            Fault::NetworkPartition(mask) => {
                for (server, machine) in simulation.machines.iter_mut().enumerate() {
                    machine.network_partition = u8::from(mask & (1 << server) != 0);
                }
            }
            Fault::CutPair(first, second) => simulation.cut_pair = Some((first, second)),
            Fault::HealPartition => {
                simulation.cut_pair = None;
                for machine in &mut simulation.machines {
                    machine.network_partition = 0;
                }
            }
            Fault::DiskFull(server) => simulation.machines[server].is_disk_full = true,
            Fault::PeerPortTaken(server) => simulation.machines[server].is_peer_port_taken = true,
            Fault::LeaderChange => {
                for cluster_index in 0..simulation.cluster_histories.len() {
                    if let Some(leader) = simulation.cluster_histories[cluster_index].leader {
                        simulation.move_leader(cluster_index, leader, |_| true);
                    }
                }
            }
            Fault::ProviderPause(server) => {
                simulation.pause_providers();
                simulation.machines[server].set_process_state(ProcessState::Stopped);
            }
            Fault::PauseInEveryLongStep => simulation.pauses_in_long_steps = true,
            Fault::LateInitialMember => simulation.has_late_initial_member = true,
            Fault::CountInitialVoters(server) => {
                if let Some(data) = &mut simulation.machines[server].data {
                    data.raft = RaftFiles::COUNTING_INITIAL_VOTERS;
                }
            }
            Fault::LoseSnapshotsSinceLastJoin => simulation.lose_snapshots_since_last_join(),
            Fault::EtcdCrash(_) => {}
        }
    }
}
