//! Plans and applies the attribute `addresses` when private addresses change. The decision is in
//! [`crate::core::membership::k3s::member_addresses`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::decode_cluster;
use super::refusals;
use super::warnings;
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::member_addresses::{MemberPresence, retained_member_addresses};
use crate::core::topology::K3sAddressTranslation;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

fn member_addresses(decoded: &DecodedK3sCluster) -> BTreeMap<String, Ipv4Addr> {
    let members = decoded.member_address_translation.iter().flat_map(K3sAddressTranslation::member_addresses);
    members.map(|(name, address)| (name.to_string(), *address)).collect()
}

fn addresses_to_value(addresses: &BTreeMap<String, Ipv4Addr>) -> Value {
    let entries = addresses.iter().map(|(name, address)| (name.clone(), address.to_string().into()));
    Value::Map(entries.collect())
}

pub(super) fn addresses_attribute_value(decoded: &DecodedK3sCluster) -> Value {
    addresses_to_value(&member_addresses(decoded))
}

/// The servers whose private address changes, and that may therefore be new machines. Empty unless the service is k3s
/// with embedded etcd, since the provider can't see the data of any other service.
fn servers_with_new_private_address(
    old_cluster: &DecodedK3sCluster,
    new_cluster: &DecodedK3sCluster,
) -> BTreeSet<String> {
    let is_k3s =
        new_cluster.member_address_translation.is_some() && new_cluster.cluster.service_name() == "k3s.service";
    if !is_k3s {
        return BTreeSet::new();
    }
    let servers = new_cluster.topology.servers().iter().filter(|(name, server)| {
        let old_server = old_cluster.topology.servers().get(*name);
        old_server.is_some_and(|old_server| old_server.private_address != server.private_address)
    });
    servers.map(|(name, _)| name.to_string()).collect()
}

/// Makes the addresses and rules unknown that depend on whether moved servers are new machines. Returns an error if a
/// private address is certain to clash with a member address.
pub(super) fn plan_member_addresses(
    old_cluster: &DecodedK3sCluster,
    new_cluster: &DecodedK3sCluster,
    planned: &mut Value,
) -> Option<Diagnostic> {
    let moved_servers = servers_with_new_private_address(old_cluster, new_cluster);
    if !moved_servers.is_empty() {
        let old_addresses = member_addresses(old_cluster);
        let mut addresses = addresses_attribute_value(new_cluster);
        // A new server may get an address that becomes free.
        for name in new_cluster.cluster.servers.keys() {
            if moved_servers.contains(name) || !old_addresses.contains_key(name) {
                addresses.set_entry(name, Value::Unknown);
            }
        }
        planned.set(K3S_CLUSTER.addresses(), addresses);
        planned.set(K3S_CLUSTER.rules(), Value::Unknown);
    }
    private_address_clash_error(old_cluster, new_cluster, &moved_servers)
}

/// Checks which moved servers are new machines. Returns the cluster with its final member addresses, and the servers
/// that get a new member address. `planned_cluster` is the planned cluster with the addresses of the state.
pub(super) async fn resolve_final_member_addresses(
    connections: &Connections,
    old_cluster: &DecodedK3sCluster,
    planned_cluster: DecodedK3sCluster,
    planned: &Value,
    timeout: Duration,
) -> Result<(DecodedK3sCluster, BTreeSet<String>), Diagnostics> {
    let moved_servers = servers_with_new_private_address(old_cluster, &planned_cluster);
    if moved_servers.is_empty() {
        return Ok((planned_cluster, moved_servers));
    }
    let old_addresses = member_addresses(old_cluster);
    let presence_by_server = planned_cluster.observe_member_presence(connections, timeout).await;
    let retained_addresses = retained_member_addresses(&old_addresses, &moved_servers, &presence_by_server);
    let mut diagnostics = Diagnostics::new();
    let new_cluster =
        decode_cluster(planned, &addresses_to_value(&retained_addresses), &mut diagnostics).ok_or(diagnostics)?;

    // A lost cluster has to get into the state with its new machines, since it is replaced from there.
    let has_live_member = presence_by_server.values().any(|presence| *presence != MemberPresence::Absent);
    if has_live_member && let Some(refusal) = private_address_clash_error(old_cluster, &new_cluster, &BTreeSet::new()) {
        return Err(refusal.into());
    }

    let addresses = member_addresses(&new_cluster);
    let is_readdressed =
        |name: &String| !retained_addresses.contains_key(name) && addresses.get(name) != old_addresses.get(name);
    let readdressed_servers = moved_servers.into_iter().filter(is_readdressed).collect();
    Ok((new_cluster, readdressed_servers))
}

/// A warning for each server whose private address changes, and whose member keeps the old one.
pub(super) fn kept_address_warnings(old_cluster: &DecodedK3sCluster, new_cluster: &DecodedK3sCluster) -> Diagnostics {
    let warnings = old_cluster.topology.servers().iter().filter_map(|(name, old_server)| {
        let address = new_cluster.member_address_translation.as_ref()?.virtual_member_address(name)?;
        (old_server.private_address == address).then(|| warnings::k3s_old_address_kept(name.as_str(), address))
    });
    warnings.collect()
}

/// An error if the change gives a server a private address that is the member address of a neighbor. The servers in
/// `exempt_servers` are exempt, since their member addresses may still change.
fn private_address_clash_error(
    old_cluster: &DecodedK3sCluster,
    new_cluster: &DecodedK3sCluster,
    exempt_servers: &BTreeSet<String>,
) -> Option<Diagnostic> {
    let old_clashes = old_cluster.member_address_translation.as_ref()?.servers_using_a_neighbors_private_ip();
    let clashes = new_cluster.member_address_translation.as_ref()?.servers_using_a_neighbors_private_ip().into_iter();
    let (holder, name, address) = clashes
        .filter(|clash| !old_clashes.contains(clash))
        .find(|(holder, ..)| !exempt_servers.contains(holder.as_str()))?;

    let holder = holder.as_str();
    let name = name.as_str();
    Some(refusals::k3s_address_taken(name, holder, address))
}
