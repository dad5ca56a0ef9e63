//! Performs the steps of a recovery from quorum loss. [`crate::core::reconcile::quorum_loss_recovery`] decides which
//! steps run, and when.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::server_scripts::{CREATE_CLUSTER_DIR_SCRIPT, observe};
use super::survivor_rebuild::{self, QuorumRecoveryBackend};
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::data::unmounted_disk;
use crate::core::membership::member_state::StartFailure;
use crate::core::membership::recovery::{ObservedServer, RecoveryRequest, ServerStateForRecovery};
use crate::core::reconcile::cleanup::ServerFailure;
use crate::core::reconcile::quorum_loss_recovery::{Backend, StepError, WalReplay};
use crate::core::topology::{DialResult, ServerName};
use crate::etcd::api::Status;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::etcd::restore::{self, RESTORED_CLUSTER_TOKEN_FUNCTIONS};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::free_disk_space::{MEASURE_FREE_SPACE_SCRIPT, reported_bytes};
use crate::fleet::members::local_member_list::{self, LocalMemberList};
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::members::{observe_service, pre_adoption_service};
use crate::fleet::servers::dialing::{DialTarget, dial_peers};
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file, run_on_each_server};
use crate::host::file_system::faults;
use crate::host::{FileToWrite, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ShellFragment};

const FENCE_MEMBER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("fence.sh"), &[PRIVILEGE_FUNCTIONS, READ_CONFIG_FUNCTIONS]);
const INSPECT_DATA_DIR_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("data_facts.sh"),
    &[
        READ_CONFIG_FUNCTIONS,
        RESTORED_CLUSTER_TOKEN_FUNCTIONS,
        MOUNT_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        faults::SHELL_FUNCTIONS,
    ],
);

impl QuorumRecoveryBackend<'_> {
    /// Returns each member's status and its own member list, by server. A part that the member did not return is
    /// `None`.
    async fn query_statuses_and_member_lists(&self) -> BTreeMap<String, (Option<Status>, Option<LocalMemberList>)> {
        let Ok(etcd_client) =
            &client_with_borrowed_certificate(self.connections, self.prior_cluster, self.topology, QUERY_TIMEOUT * 2)
                .await
        else {
            return BTreeMap::new();
        };
        let servers: Vec<String> = self.prior_cluster.servers.keys().cloned().collect();
        let responses = &etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
        let queries = servers.iter().map(|name| async move {
            let status = match responses.iter().find(|(server, ..)| server == name) {
                Some((_, api, status)) if api.may_have_leader(status, QUERY_TIMEOUT).await => Some(status.clone()),
                Some((.., status)) => Some(Status { leader_id: 0, ..status.clone() }),
                None => None,
            };
            let member_list = local_member_list::query_local_member_list(etcd_client, name, responses).await;
            (name.clone(), (status, member_list))
        });
        join_all(queries).await.into_iter().collect()
    }

    /// Checks whether the voters whose servers the state lacks are alive. The provider has no login for them, so the
    /// survivor dials them at the `addresses` of its hosts file. If no member returns a member list, each name in that
    /// file counts as a voter.
    async fn dial_voters_not_in_state(
        &self,
        survivor: &str,
        mut ports: BTreeMap<String, u16>,
        addresses: &BTreeMap<String, String>,
    ) -> BTreeMap<String, ObservedServer> {
        let Ok(dialer) = self.prior_cluster.server(survivor) else {
            return BTreeMap::new();
        };
        let domain = format!(".{}", self.topology.domain().as_str());
        if ports.is_empty() {
            let names = addresses.keys().filter_map(|name| name.strip_suffix(&domain));
            ports.extend(names.map(|name| (name.to_owned(), dialer.peer_port)));
        }
        ports.retain(|name, _| !self.prior_cluster.servers.contains_key(name));

        let targets = ports.iter().filter_map(|(name, &port)| {
            let address = addresses.get(&format!("{name}{domain}"))?.parse().ok()?;
            let name = ServerName::parse(name).ok()?.to_string();
            Some(DialTarget { server_name: name, address, port })
        });
        let dial_results = dial_peers(self.connections, dialer, &targets.collect::<Vec<_>>()).await;
        let voters = ports.into_keys().map(|name| match dial_results.get(&name) {
            Some(DialResult::Open(_)) => (name, ObservedServer::RespondingVoterNotInState),
            _ => (
                name,
                ObservedServer::Unreachable("it is a voting member, and the state does not have its server".to_owned()),
            ),
        });
        voters.collect()
    }

    /// Observes all servers of the old cluster. Voters that the state lacks are
    /// dialed from the `survivor`, or else from any server that knows its peers' addresses.
    pub(super) async fn observe_servers(
        &self,
        new_token: &ClusterToken,
        survivor: Option<&String>,
    ) -> BTreeMap<String, ObservedServer> {
        let observations = run_on_each_server(
            self.connections,
            &self.prior_cluster.servers,
            self.connect_timeout,
            |name, host| async move { self.observe_server(&host, name, new_token).await },
        );
        let (observations, mut responses) = tokio::join!(observations, self.query_statuses_and_member_lists());

        let member_lists = responses.values().flat_map(|(_, member_list)| member_list);
        let ports = member_lists.flat_map(|list| list.voter_peer_ports.clone()).collect();
        let dialer = observations.iter().find_map(|(name, observation)| {
            let (_, addresses) = observation.as_ref().ok()?;
            let is_dialer = match survivor {
                Some(survivor) => survivor == name,
                None => !addresses.is_empty(),
            };
            is_dialer.then_some((name, addresses))
        });
        let unknown_voters = match dialer {
            Some((name, addresses)) => self.dial_voters_not_in_state(name, ports, addresses).await,
            None => BTreeMap::new(),
        };

        let servers = observations.into_iter().map(|(name, observation)| {
            let (status, member_list) = responses.remove(&name).unwrap_or_default();
            let server = match observation {
                Ok((state, _)) => with_member_responses(state, status, member_list),
                Err(error) => ObservedServer::Unreachable(error.to_string()),
            };
            (name, server)
        });
        servers.chain(unknown_voters).collect()
    }

    /// Returns what scripts show of a server's member, and the peers' addresses in its hosts file.
    async fn observe_server(
        &self,
        host: &Host,
        name: &str,
        new_token: &ClusterToken,
    ) -> Result<(ServerStateForRecovery, BTreeMap<String, String>), RunError> {
        let cluster = self.prior_cluster;
        let unit = &unit_name(self.topology.cluster_name());
        // Only this observation waits for a first start, and knows the token of a server whose token file is damaged.
        let observation = observe(host, self.topology, name, None).await?;
        let files = observation.cluster_files;
        let mut member = observe_service::observe_member_service(host, cluster, unit).await?.member_observation;
        member.cluster_token = files.cluster_token;
        member.has_data &= files.member_data_dir.is_some();

        let script = Script::new("checking the member's data").set("cluster", &cluster.name).set("unit", unit);
        let data_facts =
            host.run_checked(&script.include(INSPECT_DATA_DIR_SCRIPT).include(MEASURE_FREE_SPACE_SCRIPT)).await?;
        let old_service = match &cluster.adopted_from {
            Some(service) => {
                pre_adoption_service::observe_pre_adoption_service(host, &cluster.name, service, None).await?
            }
            None => pre_adoption_service::ObservedPreAdoptionService::default(),
        };

        let state = ServerStateForRecovery {
            member,
            has_data_of_recovered_cluster: files.member_data_dir.is_some()
                && restore::cluster_token_of_restored_data(&data_facts) == Some(new_token),
            mount_point_inside_data_dir: mounts::mount_point_inside_data(&data_facts),
            read_only_disk: faults::read_only_disk(&data_facts),
            db_file_bytes: data_facts.value("database").and_then(|size| size.parse().ok()),
            free_bytes: reported_bytes(&data_facts, "free")
                .map(|free| free.saturating_add(reported_bytes(&data_facts, "reclaimable").unwrap_or(0))),
            revision: None,
            commit_index: None,
            adoption_is_unfinished: old_service
                .is_adoption_unfinished(self.private_state.servers_done_with_adoption.contains(name)),
            reported_voters: None,
        };
        Ok((state, observation.peer_addresses_in_hosts_file))
    }

    /// Stops the members of these servers permanently, moves their data aside, and writes the new `token`, after the
    /// rollback `record` if there is one. Returns the servers on which that failed.
    pub(super) async fn stop_members_and_move_data_aside(
        &self,
        names: &BTreeSet<String>,
        token: &ClusterToken,
        record: Option<&FileToWrite>,
    ) -> BTreeMap<String, ServerFailure> {
        let mut servers = self.prior_cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let directory = format!("/etc/etcd/{}", self.prior_cluster.name);
        let mut script = Script::new("stopping the member of the old cluster")
            .set("cluster", &self.prior_cluster.name)
            .set("stamp", file_name_timestamp())
            .set("directory", &directory)
            .include(PRIVILEGE_FUNCTIONS)
            .line(CREATE_CLUSTER_DIR_SCRIPT);
        if let Some(record) = record {
            script = script.write_file(record);
        }
        let script = &script
            .include(FENCE_MEMBER_SCRIPT)
            .write_file(&root_only_one_line_file(format!("{directory}/token"), token));

        let results = run_on_each_server(self.connections, &servers, self.connect_timeout, |_, host| async move {
            host.run_checked(script).await.map(drop)
        });
        let failures = results.await.into_iter().filter_map(|(name, outcome)| Some((name, outcome.err()?.into())));
        failures.collect()
    }
}

/// Completes the state of a reachable server with the responses of its member.
fn with_member_responses(
    mut state: ServerStateForRecovery,
    status: Option<Status>,
    member_list: Option<LocalMemberList>,
) -> ObservedServer {
    // Its data is not lost unless the user says so, and it can't be moved aside.
    if let Some(StartFailure::DataDiskUnmounted(mount_point)) = &state.member.start_failure {
        return ObservedServer::Unreachable(unmounted_disk::unmounted_disk_advice(mount_point));
    }
    state.member.has_leader = status.as_ref().is_some_and(Status::has_leader);
    // After a start, etcd reports 0 until it applies an entry.
    state.commit_index = status.as_ref().map(|status| status.raft_index).filter(|index| *index > 0);
    state.revision = status.map(|status| status.revision);
    state.reported_voters = member_list.map(|list| list.membership_report);
    ObservedServer::Reachable(state)
}

impl Backend for QuorumRecoveryBackend<'_> {
    type WalReplayProcess = survivor_rebuild::WalReplayProcess;

    async fn observe(&self, request: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        self.observe_servers(&request.new_token, Some(&request.survivor)).await
    }

    async fn stop_members_and_rename_data(
        &self,
        request: &RecoveryRequest,
        names: &BTreeSet<String>,
    ) -> BTreeMap<String, ServerFailure> {
        self.stop_members_and_move_data_aside(names, &request.new_token, None).await
    }

    async fn start_and_read_commit_indexes(
        &self,
        request: &RecoveryRequest,
        names: &BTreeSet<String>,
    ) -> BTreeMap<String, Result<u64, StepError>> {
        let starts = names.iter().map(|name| async move {
            (name.clone(), survivor_rebuild::start_and_read_commit_index(self, request, name).await)
        });
        join_all(starts).await.into_iter().collect()
    }

    async fn replay_survivor_wal(
        &self,
        request: &RecoveryRequest,
    ) -> Result<WalReplay<Self::WalReplayProcess>, StepError> {
        survivor_rebuild::replay_raft_log(self, request).await
    }

    async fn rebuild_from_survivor(
        &self,
        request: &RecoveryRequest,
        replay: Self::WalReplayProcess,
    ) -> Result<(), StepError> {
        survivor_rebuild::rebuild_as_single_member_cluster(self, request, replay).await
    }

    async fn wait_until_survivor_leads(&self, request: &RecoveryRequest) -> Result<(), StepError> {
        survivor_rebuild::wait_for_leader(self, &request.survivor).await
    }
}
