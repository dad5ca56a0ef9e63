//! The k3s cluster as recorded in Terraform's state: checks whether it was bootstrapped, and removes its files from its
//! servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{DecodedK3sCluster, OBSERVE_CONNECT_TIMEOUT};
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::backend::k3s::{REMOVE_K3S_FUNCTIONS, etcd_client, warn_of_undeleted_data};
use crate::config::model::k3s::K3sClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::k3s::{DatastoreState, is_bootstrapped};
use crate::core::membership::servers::location::{MachineIdentity, ServerWithObservedMachine};
use crate::core::reconcile::cleanup::{CleanupBackend, CleanupReport, LeftoverMemberPolicy, ServerFailure};
use crate::core::topology::{ClusterName, k3s_address_translation};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::{Survey, survey_cluster_for_member};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{
    ResultsByServer, errors_to_server_failures, file_name_timestamp, run_on_each_server,
};
use crate::fleet::servers::route_choice::{changed_routes_with_stored_host_keys, rerouted_servers};
use crate::fleet::servers::{cleanup_report, machine_identity};
use crate::fleet::shell_fragments::CLUSTER_TOKEN_FILE_FUNCTIONS;
use crate::host::file_system::missing_mount;
use crate::host::{MOUNT_FUNCTIONS, Script, ShellFragment, UnitProperties};

const CLEANUP_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("clear.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        MOUNT_FUNCTIONS,
        HAS_WAL_FUNCTION,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
        REMOVE_K3S_FUNCTIONS,
        super::REMOVE_ADDRESS_TRANSLATION_FUNCTION,
        crate::etcd::reconnect::REMOVE_SERVICE_SHELL_FUNCTION,
    ],
);

/// A k3s cluster as recorded in Terraform's prior state.
pub(crate) struct PriorK3sCluster {
    pub decoded_cluster: DecodedK3sCluster,
    pub is_bootstrapped: bool,
}

impl PriorK3sCluster {
    /// Gives each server its `configured` route if only that one leads to its machine, as after the loss of a bastion.
    pub(crate) async fn use_working_routes(
        &mut self,
        connections: &Connections,
        configured: &BTreeMap<String, ServerModel>,
        time_limit: Duration,
    ) {
        let DecodedK3sCluster { cluster, embedded_etcd_as_cluster_model, .. } = &mut self.decoded_cluster;
        let routes = changed_routes_with_stored_host_keys(&cluster.servers, configured);
        for (name, server) in rerouted_servers(connections, &cluster.servers, &routes, time_limit).await {
            if let Some(etcd_server) = embedded_etcd_as_cluster_model.servers.get_mut(&name) {
                etcd_server.ssh.clone_from(&server.ssh);
                etcd_server.bastion_host_key.clone_from(&server.bastion_host_key);
            }
            cluster.servers.insert(name, server);
        }
    }

    /// Returns the name of the server whose member runs on this machine. A machine may record only its member
    /// address, which is looked up.
    fn server_name_of_machine(&self, machine: &MachineIdentity) -> Option<String> {
        let installed_name = machine.installed_member_name.as_ref()?;
        let Some(address) = installed_name.strip_prefix('@') else {
            return Some(installed_name.clone());
        };
        let mut members = self
            .decoded_cluster
            .member_address_translation
            .iter()
            .flat_map(|translation| translation.member_addresses());
        let member = members.find(|(_, member_address)| member_address.to_string() == address);
        member.map(|(name, _)| name.to_string())
    }

    /// Queries all members. They are identified by the addresses in the prior state, and their servers are reached as
    /// `via_cluster` describes them.
    pub(crate) async fn survey_members(
        &self,
        connections: &Connections,
        via_cluster: &DecodedK3sCluster,
    ) -> Option<Survey> {
        let tls = etcd_client::borrow_client_certificate(connections, &via_cluster.cluster, "").await?;
        let etcd_client =
            EtcdClient::new(connections, &via_cluster.embedded_etcd_as_cluster_model, &via_cluster.topology, Some(tls));
        let etcd_client =
            etcd_client.with_address_translation(self.decoded_cluster.member_address_translation.as_ref()?);
        survey_cluster_for_member(&etcd_client, "", None, &via_cluster.topology).await
    }
}

/// Returns each server of the cluster with its location and, if it was reached, the identity of its machine.
pub(crate) fn server_locations_and_machines(
    decoded: &DecodedK3sCluster,
    prior: Option<&PriorK3sCluster>,
    observations: &ResultsByServer<K3sServerObservation>,
) -> BTreeMap<String, ServerWithObservedMachine> {
    let is_new = |name: &str| prior.is_none_or(|prior| !prior.decoded_cluster.cluster.servers.contains_key(name));
    machine_identity::server_locations_and_machines(&decoded.topology, is_new, |name| {
        let observation = observations.get(name)?.as_ref().ok()?;
        let mut machine = observation.machine_identity.clone();
        let has_member =
            observation.k3s_state.is_running || observation.k3s_state.datastore_state == DatastoreState::EtcdData;
        let is_in_cluster = observation.k3s_state.cluster_id.as_deref() == Some(decoded.cluster.id());
        machine.installed_member_name =
            prior.filter(|_| has_member && is_in_cluster).and_then(|prior| prior.server_name_of_machine(&machine));
        Some(machine)
    })
}

/// Returns whether the cluster was bootstrapped, or `None` if its servers give no evidence. Queries the servers unless
/// this run knows that it was, since another run may have bootstrapped it.
pub(crate) async fn query_is_bootstrapped(connections: &Connections, cluster: &K3sClusterModel) -> Option<bool> {
    let session = connections.cluster_session(cluster.id());
    if session.cluster_observations.is_bootstrapped() == Some(true) {
        return Some(true);
    }
    let observations =
        run_on_each_server(connections, &cluster.servers, OBSERVE_CONNECT_TIMEOUT, |_, host| async move {
            observe::observe(&host, cluster).await
        });
    is_bootstrapped(&observe::to_decision_input(&observations.await))
        .inspect(|bootstrapped| session.cluster_observations.record_bootstrapped(*bootstrapped))
}

/// A service that needs the address translation, and the servers that run it.
pub(crate) struct ServiceUsingAddressTranslation {
    pub service: String,
    pub running_on_servers: Vec<String>,
}

/// Returns the service other than k3s that still uses the address translation, and its servers. All servers are checked
/// before any cleanup, since a server without the translation would lose its peers.
pub(crate) async fn find_service_using_translation(
    connections: &Connections,
    cluster: &K3sClusterModel,
    timeout: Duration,
) -> Option<ServiceUsingAddressTranslation> {
    let service = cluster.service_name();
    if service == "k3s.service" || cluster.datastore.is_some() {
        return None;
    }
    let script = &Script::new("looking for the service on the translation")
        .set("unit", service)
        .line("tell unit.ActiveState \"$(service_value ActiveState \"$unit\")\"");
    let outputs =
        run_on_each_server(
            connections,
            &cluster.servers,
            timeout,
            |_, host| async move { host.run_checked(script).await },
        )
        .await;
    let running_on_servers = outputs
        .into_iter()
        .filter(|(_, output)| output.as_ref().is_ok_and(|output| !UnitProperties::for_main_unit(output).is_stopped()));
    let running_on_servers: Vec<String> = running_on_servers.map(|(name, _)| name).collect();
    (!running_on_servers.is_empty())
        .then(|| ServiceUsingAddressTranslation { service: service.to_owned(), running_on_servers })
}

/// The backend that removes the files of a k3s cluster in the state from its servers.
pub(crate) struct K3sClusterCleanup<'a> {
    pub connections: &'a Connections,
    /// Whether the cluster was bootstrapped. `None` if the state does not settle that.
    pub is_bootstrapped_if_known: Option<bool>,
    pub cluster: &'a K3sClusterModel,
    /// Whether other servers keep the cluster, so that the cleaned ones must not keep its credentials.
    pub cluster_lives_on: bool,
    pub connect_timeout: Duration,
}

impl CleanupBackend for K3sClusterCleanup<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        match self.is_bootstrapped_if_known {
            None => query_is_bootstrapped(self.connections, self.cluster).await,
            Some(is_bootstrapped) => Some(is_bootstrapped),
        }
    }

    async fn remove_cluster_files(
        &self,
        names: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        let table = ClusterName::parse(&self.cluster.name).map(|name| k3s_address_translation::nft_table_name(&name));
        let policy_argument = match policy {
            LeftoverMemberPolicy::RefuseIfRunningOrHasData => "refuse",
            LeftoverMemberPolicy::RefuseIfRunningAndManaged => "aside",
            LeftoverMemberPolicy::StopAndMoveDataAside => "take",
        };
        let script = &Script::new("taking the cluster off the server")
            .set("cluster", &self.cluster.name)
            .set("id", self.cluster.id())
            .set("table", table.unwrap_or_default())
            .set("stamp", file_name_timestamp())
            .set("data", policy_argument)
            .set("lives_on", if self.cluster_lives_on { "yes" } else { "no" })
            .include(CLEANUP_SCRIPT);
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let reports = run_on_each_server(self.connections, &servers, self.connect_timeout, |name, host| async move {
            let output = host.run_checked(script).await?;
            warn_of_undeleted_data(self.connections, name, &output);
            Ok(cleanup_report::parse_cleanup_report(&output))
        });
        errors_to_server_failures(reports.await)
    }
}
