//! Performs the steps of a recovery on simulated servers, for the production code in
//! [`crate::reconcile::quorum_loss_recovery`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::cluster_history::{ClusterHistory, MemberEntry, initial_member_id, voters};
use super::etcd::Simulation;
use super::machine::{MemberData, ProcessState, ServerId, ServerSet};
use super::provider_process::{parse_server_names, server_name};
use super::shared_simulation::SharedSimulation;
use crate::membership::recovery::voters_without_leader::MembersOwnVoterReport;
use crate::membership::recovery::{ObservedServer, RecoveryRequest, ServerStateForRecovery};
use crate::reconcile::cleanup::{FailureCause, ServerFailure};
use crate::reconcile::quorum_loss_recovery::{Backend, StepError, WalReplay};

pub(super) struct RecoveryBackend<'a> {
    pub simulation: &'a SharedSimulation,
    pub servers: ServerSet,
    pub lost_servers: ServerSet,
    pub survivor: ServerId,
    /// The cluster that lost its quorum, as an index into `Simulation::cluster_histories`.
    pub old_cluster_index: usize,
    pub new_token: u32,
}

impl Simulation {
    /// Returns what the member on `server` reports about the voters in its own member list, or `None` if it is not
    /// running. It simulates the query in `fleet/members/local_member_list.rs`.
    pub(super) fn query_own_voter_report(&self, server: ServerId) -> Option<MembersOwnVoterReport> {
        let data = self.machines[server].data_if_running()?;
        if data.log_length == 0 {
            return Some(MembersOwnVoterReport::NoLogEntryApplied);
        }
        let list = self.cluster_histories[data.cluster_index].member_list_at_log_length(data.log_length);
        Some(if list.get(&data.member_id).is_none_or(|entry| entry.is_voter) {
            MembersOwnVoterReport::Voters(voters(list).map(|(_, entry)| server_name(entry.server)).collect())
        } else {
            MembersOwnVoterReport::IsLearner
        })
    }
}

impl RecoveryBackend<'_> {
    /// Returns the servers that are not lost, and have intact data of the old cluster.
    pub(super) fn servers_with_intact_old_cluster_data(&self, simulation: &Simulation) -> ServerSet {
        let has_data = |server: &ServerId| {
            simulation.machines[*server].intact_data().is_some_and(|data| data.cluster_index == self.old_cluster_index)
        };
        self.servers.difference(&self.lost_servers).copied().filter(has_data).collect()
    }

    pub(super) async fn observe_servers(&self) -> BTreeMap<String, ObservedServer> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let observe = |server: ServerId| match &simulation.machines[server] {
            machine if !self.servers.contains(&server) && machine.is_running() => {
                ObservedServer::RespondingVoterNotInState
            }
            machine if self.servers.contains(&server) && machine.is_up => {
                ObservedServer::Reachable(ServerStateForRecovery {
                    adoption_is_unfinished: machine.has_foreign_service || machine.has_adoption_marker,
                    member: machine.observe_member(),
                    reported_voters: simulation.query_own_voter_report(server),
                    revision: None,
                    // The members on odd servers give no status without a quorum, like etcd 3.4.
                    commit_index: machine.data_if_running().filter(|_| server.is_multiple_of(2)).map(commit_index),
                    mount_point_inside_data_dir: None,
                    read_only_disk: None,
                    db_file_bytes: None,
                    free_bytes: None,
                    has_data_of_recovered_cluster: machine
                        .data
                        .is_some_and(|data| data.cluster_index != self.old_cluster_index),
                })
            }
            _ => ObservedServer::Unreachable("down".to_owned()),
        };

        let reports: Vec<MembersOwnVoterReport> =
            self.servers.iter().filter_map(|server| simulation.query_own_voter_report(*server)).collect();
        let voters = parse_server_names(reports.iter().filter_map(MembersOwnVoterReport::voters).flatten());
        self.servers.union(&voters).map(|server| (server_name(*server), observe(*server))).collect()
    }

    /// Restarts the member on `server`, and returns its commit index, unless its data is rebuilt.
    async fn replay_log(&self, server: ServerId) -> Result<Option<u64>, StepError> {
        let restart = |simulation: &mut Simulation| {
            simulation.run_long_step("log replayed for a recovery");
            let is_old =
                simulation.machines[server].data.is_some_and(|data| data.cluster_index == self.old_cluster_index);
            if is_old && let Err(violation) = simulation.restart_service(server) {
                simulation.record_violation(violation);
            }
        };
        self.run_script(server, restart).await?;
        let machine = &self.simulation.lock().machines[server];
        if machine.data.is_some_and(|data| data.cluster_index != self.old_cluster_index) {
            return Ok(None);
        }
        let data = machine.data_if_running().ok_or_else(|| StepError::backend("it does not start"))?;
        Ok(Some(commit_index(data)))
    }

    /// Simulates a script on `server`. The server may go down before the script has any effect, or before it reports
    /// its result.
    pub(super) async fn run_script(
        &self,
        server: ServerId,
        script: impl FnOnce(&mut Simulation),
    ) -> Result<(), StepError> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        if !simulation.machines[server].is_up {
            return Err(StepError::backend("down"));
        }
        if !simulation.machines[server].crashes_in_next_script || simulation.rng.one_in(2) {
            script(&mut simulation);
        }
        simulation.crash_if_scheduled(server).map_err(|_| StepError::backend("went down"))
    }
}

impl Backend for RecoveryBackend<'_> {
    type WalReplayProcess = ();

    async fn observe(&self, _: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        self.observe_servers().await
    }

    async fn stop_members_and_rename_data(
        &self,
        _: &RecoveryRequest,
        names: &BTreeSet<String>,
    ) -> BTreeMap<String, ServerFailure> {
        let mut failures = BTreeMap::new();
        for server in parse_server_names(names) {
            let script = self.run_script(server, |simulation| {
                let history = &simulation.cluster_histories[self.old_cluster_index];
                let with_data = self.servers_with_intact_old_cluster_data(simulation);
                let has_own_data = |(id, entry): &(_, &MemberEntry)| {
                    with_data.contains(&entry.server)
                        && simulation.machines[entry.server].data.is_some_and(|data| data.member_id == *id)
                };
                if voters(history.member_list()).filter(has_own_data).count() >= history.quorum_size() {
                    simulation.record_violation(format!("s{server} is fenced, and a quorum still has its data"));
                }
                let old_index = |server: ServerId| {
                    let data = simulation.machines[server].intact_data();
                    data.filter(|data| data.cluster_index == self.old_cluster_index).map(commit_index)
                };
                if old_index(server).zip(old_index(self.survivor)).is_some_and(|(own, survivors)| own > survivors) {
                    simulation.record_violation(format!("s{server} is fenced, and is ahead of the survivor"));
                }
                let machine = &mut simulation.machines[server];
                machine.set_process_state(ProcessState::Stopped);
                machine.is_service_enabled = false;
                machine.data = None;
                machine.token = Some(self.new_token);
            });
            if let Err(error) = script.await {
                failures.insert(server_name(server), connection_lost(&error));
            }
        }
        failures
    }

    async fn start_and_read_commit_indexes(
        &self,
        _: &RecoveryRequest,
        names: &BTreeSet<String>,
    ) -> BTreeMap<String, Result<u64, StepError>> {
        let mut indexes = BTreeMap::new();
        for server in parse_server_names(names) {
            let index = self
                .replay_log(server)
                .await
                .and_then(|index| index.ok_or_else(|| StepError::backend("it has other data")));
            indexes.insert(server_name(server), index);
        }
        indexes
    }

    async fn replay_survivor_wal(&self, _: &RecoveryRequest) -> Result<WalReplay<()>, StepError> {
        Ok(WalReplay { process: (), commit_index: self.replay_log(self.survivor).await? })
    }

    async fn rebuild_from_survivor(&self, _: &RecoveryRequest, _: ()) -> Result<(), StepError> {
        let survivor = self.survivor;
        self.run_script(survivor, |simulation| {
            if let Some(other) =
                self.servers_with_intact_old_cluster_data(simulation).iter().find(|other| **other != survivor)
            {
                simulation.record_violation(format!(
                    "s{survivor} is recovered, and s{other} can still vote in the old cluster"
                ));
            }
            let machine = &mut simulation.machines[survivor];
            if let Some((data, settings)) = machine.data.zip(machine.installed_settings)
                && data.cluster_index == self.old_cluster_index
            {
                machine.data = Some(MemberData {
                    cluster_index: simulation.cluster_histories.len(),
                    member_id: initial_member_id(survivor),
                    log_length: 1,
                    raft: Default::default(),
                    ..data
                });
                machine.token = Some(self.new_token);
                simulation.cluster_histories[self.old_cluster_index].is_lost_or_destroyed = true;
                simulation
                    .cluster_histories
                    .push(ClusterHistory::new(self.new_token, &[(survivor, settings.peer_port)].into()));
            }
            if let Err(violation) = simulation.restart_service(survivor) {
                simulation.record_violation(violation);
            }
        })
        .await
    }

    async fn wait_until_survivor_leads(&self, _: &RecoveryRequest) -> Result<(), StepError> {
        tokio::time::sleep(Duration::from_secs(20)).await;
        if !self.simulation.lock().machines[self.survivor].knows_leader {
            return Err(StepError::backend("no leader"));
        }
        Ok(())
    }
}

fn commit_index(data: &MemberData) -> u64 {
    data.log_length as u64
}

pub(super) fn connection_lost(error: &StepError) -> ServerFailure {
    ServerFailure { cause: FailureCause::ConnectionLost, message: error.to_string() }
}
