//! Performs the steps of a recovery from quorum loss. [`crate::core::reconcile::quorum_loss_recovery`] decides which
//! steps run, and when.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::future::join_all;

use super::server_scripts::{CREATE_CLUSTER_DIR_SCRIPT, observe};
use super::survivor_rebuild::{self, QUERY_TIMEOUT, QuorumRecoveryBackend};
use crate::core::membership::member_state::StartFailure;
use crate::core::membership::recovery::{ObservedServer, RecoveryRequest, ServerStateForRecovery};
use crate::core::membership::unmounted_disk;
use crate::core::reconcile::cleanup::ServerFailure;
use crate::core::reconcile::quorum_loss_recovery::Backend;
use crate::core::topology::{DialResult, ServerName};
use crate::etcd::api::Status;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::etcd::restore;
use crate::etcd::restore::RESTORED_CLUSTER_TOKEN_FUNCTIONS;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::local_member_list::{self, LocalMemberList};
use crate::fleet::members::{observe_service, pre_adoption_service};
use crate::fleet::servers::dialing::{DialTarget, dial_peers};
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file, run_on_each_server};
use crate::host::{FileToWrite, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, Script, ShellFragment};

const FENCE_MEMBER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("fence.sh"), &[PRIVILEGE_FUNCTIONS, READ_CONFIG_FUNCTIONS]);
const INSPECT_DATA_DIR_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("data_facts.sh"),
    &[READ_CONFIG_FUNCTIONS, RESTORED_CLUSTER_TOKEN_FUNCTIONS, MOUNT_FUNCTIONS],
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
        let asked = servers.iter().map(|name| async move {
            let own = responses.iter().find(|(one, ..)| one == name);
            let status = own.map(|(.., status)| status.clone());
            (
                name.clone(),
                (
                    status,
                    local_member_list::query_local_member_list(etcd_client, name, responses).await,
                ),
            )
        });
        join_all(asked).await.into_iter().collect()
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
        let (domain, Ok(from)) = (
            format!(".{}", self.topology.domain().as_str()),
            self.prior_cluster.server(survivor),
        ) else {
            return BTreeMap::new();
        };
        if ports.is_empty() {
            let names = addresses.keys().filter_map(|name| name.strip_suffix(&domain));
            ports.extend(names.map(|name| (name.to_owned(), from.peer_port)));
        }
        ports.retain(|name, _| !self.prior_cluster.servers.contains_key(name));
        let targets = ports.iter().filter_map(|(name, &port)| {
            let address = addresses.get(&format!("{name}{domain}"))?.parse().ok()?;
            let name = ServerName::parse(name).ok()?.to_string();
            Some(DialTarget {
                server_name: name,
                address,
                port,
            })
        });
        let dialed = dial_peers(self.connections, from, &targets.collect::<Vec<_>>()).await;
        let observed = ports.into_keys().map(|name| match dialed.get(&name) {
            Some(DialResult::Open(_)) => (name, ObservedServer::RespondingVoterNotInState),
            _ => (
                name,
                ObservedServer::Unreachable("it is a voting member, and the state does not have its server".to_owned()),
            ),
        });
        observed.collect()
    }

    /// Observes all servers of the old cluster. `after` is the new cluster's token. Voters that the state lacks are
    /// dialed from the `survivor`, or else from any server that knows its peers' addresses.
    pub(super) async fn observe_servers(
        &self,
        after: &str,
        survivor: Option<&String>,
    ) -> BTreeMap<String, ObservedServer> {
        let topology = self.topology;
        let unit = &unit_name(topology.cluster_name());
        let observed = run_on_each_server(
            self.connections,
            &self.prior_cluster.servers,
            self.connect_timeout,
            ConnectMode::FailFast,
            |name, host| async move {
                // Only this observation waits for a first start, and knows the token of a server whose token file is
                // damaged.
                let observed = observe(&host, topology, name, None).await?;
                let contents = observed.cluster_files;
                let mut member = observe_service::observe_member_service(&host, self.prior_cluster, unit)
                    .await?
                    .member_observation;
                member.cluster_token = contents.cluster_token;
                member.has_data &= contents.member_data_dir.is_some();
                let script = Script::new("checking the member's data")
                    .set("cluster", &self.prior_cluster.name)
                    .set("unit", unit);
                let of_data = host.run_checked(&script.include(INSPECT_DATA_DIR_SCRIPT)).await?;
                let old = match &self.prior_cluster.adopted_from {
                    Some(service) => {
                        pre_adoption_service::observe_pre_adoption_service(
                            &host,
                            &self.prior_cluster.name,
                            service,
                            None,
                        )
                        .await?
                    }
                    None => pre_adoption_service::ObservedPreAdoptionService::default(),
                };
                Ok((
                    ServerStateForRecovery {
                        member,
                        has_data_of_recovered_cluster: contents.member_data_dir.is_some()
                            && restore::cluster_token_of_restored_data(&of_data) == Some(after),
                        mount_point_inside_data_dir: mounts::mount_point_inside_data(&of_data),
                        revision: None,
                        adoption_is_unfinished: old
                            .is_adoption_unfinished(self.private_state.servers_done_with_adoption.contains(name)),
                        reported_voters: None,
                    },
                    observed.peer_addresses_in_hosts_file,
                ))
            },
        );
        let (observed, mut responses) = tokio::join!(observed, self.query_statuses_and_member_lists());
        let ports = responses
            .values()
            .flat_map(|(_, reported)| reported)
            .flat_map(|reported| reported.voter_peer_ports.clone())
            .collect();
        let dialer = observed.iter().find_map(|(name, observed)| {
            let (_, addresses) = observed.as_ref().ok()?;
            (survivor.map_or(!addresses.is_empty(), |survivor| survivor == name)).then_some((name, addresses))
        });
        let other_servers = match dialer {
            Some((name, addresses)) => self.dial_voters_not_in_state(name, ports, addresses).await,
            None => BTreeMap::new(),
        };
        let seen = observed.into_iter().map(|(name, outcome)| {
            let seen = match outcome {
                Ok((mut contents, _)) => match &contents.member.start_failure {
                    // Its data is not lost unless the user says so, and it can't be moved aside.
                    Some(StartFailure::DataDiskUnmounted(point)) => {
                        ObservedServer::Unreachable(unmounted_disk::unmounted_disk_advice(point))
                    }
                    _ => {
                        let (status, reported) = responses.remove(&name).unwrap_or_default();
                        contents.member.has_leader = status.as_ref().is_some_and(Status::has_leader);
                        contents.revision = status.map(|status| status.revision);
                        contents.reported_voters = reported.map(|reported| reported.membership_report);
                        ObservedServer::Reachable(contents)
                    }
                },
                Err(error) => ObservedServer::Unreachable(error.to_string()),
            };
            (name, seen)
        });
        seen.chain(other_servers).collect()
    }

    /// Stops the members of these servers permanently, moves their data aside, and writes the new `token`, after the
    /// rollback `record` if there is one. Returns the servers on which that failed.
    pub(super) async fn stop_members_and_move_data_aside(
        &self,
        fenced: &BTreeSet<String>,
        token: &str,
        record: Option<&FileToWrite>,
    ) -> BTreeMap<String, ServerFailure> {
        let mut servers = self.prior_cluster.servers.clone();
        servers.retain(|name, _| fenced.contains(name));
        let directory = format!("/etc/etcd/{}", self.prior_cluster.name);
        let script = Script::new("stopping the member of the old cluster")
            .set("cluster", &self.prior_cluster.name)
            .set("stamp", file_name_timestamp())
            .set("directory", &directory)
            .include(PRIVILEGE_FUNCTIONS)
            .line(CREATE_CLUSTER_DIR_SCRIPT);
        let script = record
            .into_iter()
            .fold(script, Script::write_file)
            .include(FENCE_MEMBER_SCRIPT)
            .write_file(&root_only_one_line_file(format!("{directory}/token"), token));
        let script = &script;
        let done = run_on_each_server(
            self.connections,
            &servers,
            self.connect_timeout,
            ConnectMode::FailFast,
            |_, host| async move { host.run_checked(script).await.map(drop) },
        );
        let failed = done
            .await
            .into_iter()
            .filter_map(|(name, outcome)| Some((name, outcome.err()?.into())));
        failed.collect()
    }
}

#[async_trait]
impl Backend for QuorumRecoveryBackend<'_> {
    type WalReplayProcess = survivor_rebuild::WalReplayProcess;

    async fn observe(&self, desired: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        self.observe_servers(&desired.new_token, Some(&desired.survivor)).await
    }

    async fn stop_members_and_rename_data(
        &self,
        desired: &RecoveryRequest,
        fenced: &BTreeSet<String>,
    ) -> BTreeMap<String, ServerFailure> {
        self.stop_members_and_move_data_aside(fenced, &desired.new_token, None)
            .await
    }

    async fn replay_survivor_wal(&self, desired: &RecoveryRequest) -> Result<Self::WalReplayProcess, String> {
        survivor_rebuild::replay_raft_log(self, desired).await
    }

    async fn rebuild_from_survivor(
        &self,
        desired: &RecoveryRequest,
        reader: Self::WalReplayProcess,
    ) -> Result<(), String> {
        survivor_rebuild::rebuild_as_single_member_cluster(self, desired, reader).await
    }

    async fn wait_until_survivor_leads(&self, desired: &RecoveryRequest) -> Result<(), String> {
        survivor_rebuild::wait_for_leader(self, &desired.survivor).await
    }
}
