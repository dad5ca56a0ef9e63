//! Performs the steps of a recovery. [`crate::core::reconcile::recover`] says which and when.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use futures::future::join_all;

use super::servers::{CREATE_CLUSTER_DIR_SCRIPT, observe};
use super::survivor::{self, QUERY_TIMEOUT, RecoveryBackend};
use crate::core::membership::member_state::StartFailure;
use crate::core::membership::recovery::{ObservedServer, RecoveryRequest, ServerContents};
use crate::core::membership::unmounted_disk;
use crate::core::reconcile::cleanup::ServerFailure;
use crate::core::reconcile::recover::Backend;
use crate::core::topology::{DialResult, ServerName};
use crate::etcd::api::Status;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::unit_name;
use crate::etcd::restore;
use crate::etcd::restore::RESTORED_FOR_FUNCTIONS;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::local_member_list::{self, LocalMemberList};
use crate::fleet::members::{foreign_service, observe_service};
use crate::fleet::servers::dialing::{DialTarget, dial_peers};
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_file, run_on_each_server};
use crate::host::{FileSpec, Fragment, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, Script};

const FENCE_SCRIPT: Fragment =
    Fragment::commands(include_str!("fence.sh"), &[PRIVILEGE_FUNCTIONS, READ_CONFIG_FUNCTIONS]);
const INSPECT_DATA_DIR_SCRIPT: Fragment = Fragment::commands(
    include_str!("data_facts.sh"),
    &[READ_CONFIG_FUNCTIONS, RESTORED_FOR_FUNCTIONS, MOUNT_FUNCTIONS],
);

impl RecoveryBackend<'_> {
    /// Each member's status, and what it says of the membership.
    async fn query_members(&self) -> BTreeMap<String, (Option<Status>, Option<LocalMemberList>)> {
        let Ok(etcd_client) =
            &client_with_borrowed_certificate(self.connections, self.prior_cluster, self.topology, QUERY_TIMEOUT * 2)
                .await
        else {
            return BTreeMap::new();
        };
        let servers: Vec<String> = self.prior_cluster.servers.keys().cloned().collect();
        let answers = &etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
        let asked = servers.iter().map(|name| async move {
            let own = answers.iter().find(|(one, ..)| one == name);
            let status = own.map(|(.., status)| status.clone());
            (
                name.clone(),
                (
                    status,
                    local_member_list::query_local_member_list(etcd_client, name, answers).await,
                ),
            )
        });
        join_all(asked).await.into_iter().collect()
    }

    /// The voters that the state lacks. There is no login for them, so the survivor dials them at the `addresses` of its hosts file. If no member
    /// gives a list, each name there counts as a voter.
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
            Some(DialTarget { name, address, port })
        });
        let dialled = dial_peers(self.connections, from, &targets.collect::<Vec<_>>()).await;
        let seen = ports.into_keys().map(|name| match dialled.get(&name) {
            Some(DialResult::Open(_)) => (name, ObservedServer::LiveVoterNotInState),
            _ => (
                name,
                ObservedServer::Unreachable("it is a voting member, and the state does not have its server".to_owned()),
            ),
        });
        seen.collect()
    }

    /// Observes all servers. `after` is the new cluster's token. The `survivor`, or else any server that knows its peers, dials unknown voters.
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
            false,
            |name, host| async move {
                // Only this look waits for a first start, and knows the token of a server whose file is damaged.
                let observed = observe(&host, topology, name, None).await?;
                let holding = observed.contents;
                let mut member = observe_service::observe_member_service(&host, self.prior_cluster, unit)
                    .await?
                    .member;
                member.cluster_token = holding.cluster_token;
                member.has_data &= holding.member_data_dir.is_some();
                let script = Script::new("checking the member's data")
                    .set("cluster", &self.prior_cluster.name)
                    .set("unit", unit);
                let of_data = host.run_checked(&script.include(INSPECT_DATA_DIR_SCRIPT)).await?;
                let old = match &self.prior_cluster.adopted_from {
                    Some(service) => {
                        foreign_service::observe_foreign_service(&host, &self.prior_cluster.name, service, None).await?
                    }
                    None => foreign_service::ObservedForeignService::default(),
                };
                Ok((
                    ServerContents {
                        member,
                        has_recovered_data: holding.member_data_dir.is_some()
                            && restore::restored_for_token(&of_data) == Some(after),
                        nested_mount_point: mounts::mount_point_inside_data(&of_data),
                        revision: None,
                        adoption_is_unfinished: old
                            .is_adoption_unfinished(self.private_state.adopted_servers.contains(name)),
                        membership_report: None,
                    },
                    observed.peer_addresses,
                ))
            },
        );
        let (observed, mut answers) = tokio::join!(observed, self.query_members());
        let ports = answers
            .values()
            .flat_map(|(_, told)| told)
            .flat_map(|told| told.voter_peer_ports.clone())
            .collect();
        let dialer = observed.iter().find_map(|(name, seen)| {
            let (_, addresses) = seen.as_ref().ok()?;
            (survivor.map_or(!addresses.is_empty(), |survivor| survivor == name)).then_some((name, addresses))
        });
        let strangers = match dialer {
            Some((name, addresses)) => self.dial_voters_not_in_state(name, ports, addresses).await,
            None => BTreeMap::new(),
        };
        let seen = observed.into_iter().map(|(name, outcome)| {
            let seen = match outcome {
                Ok((mut holding, _)) => match &holding.member.start_failure {
                    // Its data is not lost unless the user says so, and it can't be set aside.
                    Some(StartFailure::DataDiskUnmounted(point)) => {
                        ObservedServer::Unreachable(unmounted_disk::advice(point))
                    }
                    _ => {
                        let (status, told) = answers.remove(&name).unwrap_or_default();
                        holding.member.has_leader = status.as_ref().is_some_and(Status::has_leader);
                        holding.revision = status.map(|status| status.revision);
                        holding.membership_report = told.map(|told| told.report);
                        ObservedServer::Reachable(holding)
                    }
                },
                Err(error) => ObservedServer::Unreachable(error.to_string()),
            };
            (name, seen)
        });
        seen.chain(strangers).collect()
    }

    /// Stops the members of these servers for good, renames their data, and gives the servers the new `token`. A `record` is written first.
    pub(super) async fn fence_members(
        &self,
        fenced: &BTreeSet<String>,
        token: &str,
        record: Option<&FileSpec>,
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
            .include(FENCE_SCRIPT)
            .write_file(&root_only_file(format!("{directory}/token"), token));
        let script = &script;
        let done = run_on_each_server(
            self.connections,
            &servers,
            self.connect_timeout,
            false,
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
impl Backend for RecoveryBackend<'_> {
    type LogReplayProcess = survivor::LogReplayProcess;

    async fn observe(&self, wanted: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        self.observe_servers(&wanted.new_token, Some(&wanted.survivor)).await
    }

    async fn fence(&self, wanted: &RecoveryRequest, fenced: &BTreeSet<String>) -> BTreeMap<String, ServerFailure> {
        self.fence_members(fenced, &wanted.new_token, None).await
    }

    async fn replay_survivor_log(&self, wanted: &RecoveryRequest) -> Result<Self::LogReplayProcess, String> {
        survivor::replay_log(self, wanted).await
    }

    async fn rebuild_from_survivor(
        &self,
        wanted: &RecoveryRequest,
        reader: Self::LogReplayProcess,
    ) -> Result<(), String> {
        survivor::rebuild_data(self, wanted, reader).await
    }

    async fn wait_until_survivor_leads(&self, wanted: &RecoveryRequest) -> Result<(), String> {
        survivor::wait_for_leader(self, &wanted.survivor).await
    }
}
