//! Entries in the hosts files that belong to no server in the state. A newer state may have added their members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::OBSERVE_CONNECT_TIMEOUT;
use super::cleanup::PriorCluster;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::outdated_state::keeps_unknown_servers_hosts_entry;
use crate::core::topology::{ServerName, Topology};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::survey::survey_cluster_for_member;
use crate::fleet::servers::connections::{ConnectMode, Connections};
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::Script;
use crate::host::hosts_file::{self, BlockEntry};

/// Returns those of `names` that must stay in the hosts files, because the cluster may have members with these names.
/// The members are queried only if a name is in the cluster's domain and belongs to no server of `topology`.
pub(crate) async fn host_names_of_possible_members(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    names: BTreeSet<String>,
) -> BTreeSet<String> {
    let domain = format!(".{}", topology.domain().as_str());
    let server = |name: &str| ServerName::parse(name.strip_suffix(&domain)?).ok();
    let mut other_servers = names;
    other_servers.retain(|name| server(name).is_some_and(|server| !topology.servers().contains_key(&server)));
    if other_servers.is_empty() {
        return other_servers;
    }
    let survey = match client_with_borrowed_certificate(connections, cluster, topology, OBSERVE_CONNECT_TIMEOUT).await {
        Ok(etcd_client) => survey_cluster_for_member(&etcd_client, "", None, topology).await,
        Err(_) => None,
    };
    let list = survey.map(|survey| survey.member_list);
    other_servers.retain(|name| {
        server(name).is_some_and(|server| keeps_unknown_servers_hosts_entry(server.as_str(), list.as_ref()))
    });
    other_servers
}

/// Returns, for each server of `cluster`, the lines that must stay in its block of the hosts file in addition to those
/// of its view.
pub(super) async fn hosts_lines_of_possible_members(
    connections: &Connections,
    (cluster, topology): (&ClusterModel, &Topology),
    before: &PriorCluster,
    within: Duration,
) -> BTreeMap<String, Vec<String>> {
    let script = &hosts_file::with_block_delimiter_variables(
        Script::new("reading the cluster's names"),
        topology.cluster_name(),
    )
    .line(hosts_file::REPORT_BLOCK_SCRIPT);
    let reported = run_on_each_server(
        connections,
        &cluster.servers,
        within,
        ConnectMode::FailFast,
        |_, host| async move { host.run_checked(script).await },
    )
    .await;
    let own = topology.server_names_by_stable_dns_name();
    let names = reported
        .values()
        .flatten()
        .flat_map(BlockEntry::parse_all)
        .map(|line| line.member_host_name.to_owned());
    let names = names.filter(|name| !own.contains_key(name.as_str())).collect();
    let kept = host_names_of_possible_members(connections, &before.cluster, &before.topology, names).await;
    let render = |line: BlockEntry<'_>| {
        let address: IpAddr = line
            .address
            .parse()
            .ok()
            .filter(|_| kept.contains(line.member_host_name))?;
        let is_plain = |name: &&str| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
        };
        let name = line
            .resolved_from_dns_name
            .filter(is_plain)
            .map(|name| format!(" # {name}"))
            .unwrap_or_default();
        Some(format!("{address} {}{name}", line.member_host_name))
    };
    let reached = reported
        .iter()
        .filter_map(|(server, reported)| Some((server, reported.as_ref().ok()?)));
    reached
        .map(|(server, reported)| {
            (
                server.clone(),
                BlockEntry::parse_all(reported).filter_map(render).collect(),
            )
        })
        .collect()
}
