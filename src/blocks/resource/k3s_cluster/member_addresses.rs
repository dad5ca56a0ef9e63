//! Plans and applies the attribute `addresses` when private addresses change. The decision is in
//! [`crate::core::membership::k3s::member_addresses`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::decode_cluster;
use super::refusals::K3sClusterRefusal;
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::k3s::member_addresses::{MemberPresence, retained_member_addresses};
use crate::core::topology::K3sAddressTranslation;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

fn member_addresses(decoded: &DecodedK3sCluster) -> BTreeMap<String, Ipv4Addr> {
    let members = decoded
        .member_address_translation
        .iter()
        .flat_map(K3sAddressTranslation::member_addresses);
    members.map(|(name, address)| (name.to_string(), *address)).collect()
}

fn addresses_to_value(addresses: &BTreeMap<String, Ipv4Addr>) -> Value {
    let entries = addresses
        .iter()
        .map(|(name, address)| (name.clone(), address.to_string().into()));
    Value::Map(entries.collect())
}

pub(super) fn addresses_attribute_value(decoded: &DecodedK3sCluster) -> Value {
    addresses_to_value(&member_addresses(decoded))
}

/// The servers whose private address changes, and that may therefore be new machines. Empty unless the service is k3s
/// with embedded etcd, since the provider can't see the data of any other service.
fn servers_with_new_private_address(before: &DecodedK3sCluster, now: &DecodedK3sCluster) -> BTreeSet<String> {
    let servers = now.topology.servers().iter().filter(|(name, server)| {
        let previous = before.topology.servers().get(*name);
        previous.is_some_and(|previous| previous.private_address != server.private_address)
    });
    let is_k3s = now.member_address_translation.is_some() && now.cluster.service_name() == "k3s.service";
    servers.filter(|_| is_k3s).map(|(name, _)| name.to_string()).collect()
}

/// Makes the addresses and rules unknown that depend on whether moved servers are new machines. Returns an error if a
/// private address is certain to clash with a member address.
pub(super) fn plan_member_addresses(
    before: &DecodedK3sCluster,
    now: &DecodedK3sCluster,
    planned: &mut Value,
) -> Option<Diagnostic> {
    let moved = servers_with_new_private_address(before, now);
    if !moved.is_empty() {
        let stored = member_addresses(before);
        let mut addresses = addresses_attribute_value(now);
        // A new server may get an address that becomes free.
        for name in now.cluster.servers.keys() {
            if moved.contains(name) || !stored.contains_key(name) {
                addresses.set_entry(name, Value::Unknown);
            }
        }
        planned.set(K3S_CLUSTER.addresses(), addresses);
        planned.set(K3S_CLUSTER.rules(), Value::Unknown);
    }
    private_address_clash_error(before, now, &moved)
}

/// Checks which moved servers are new machines. Returns the cluster with its final member addresses, and the servers
/// that get a new member address. `kept` is the planned cluster with the addresses of the state.
pub(super) async fn resolve_final_member_addresses(
    connections: &Connections,
    (before, kept): (&DecodedK3sCluster, DecodedK3sCluster),
    planned: &Value,
    timeout: Duration,
) -> Result<(DecodedK3sCluster, BTreeSet<String>), Diagnostics> {
    let moved = servers_with_new_private_address(before, &kept);
    if moved.is_empty() {
        return Ok((kept, moved));
    }
    let stored = member_addresses(before);
    let reached = kept.observe_member_presence(connections, timeout).await;
    let staying = retained_member_addresses(&stored, &moved, &reached);
    let mut diagnostics = Diagnostics::new();
    let now = decode_cluster(planned, &addresses_to_value(&staying), &mut diagnostics).ok_or(diagnostics)?;
    // A lost cluster has to get into the state with its new machines, since it is replaced from there.
    let has_live_member = reached.values().any(|one| *one != MemberPresence::Absent);
    if let Some(refusal) = private_address_clash_error(before, &now, &BTreeSet::new()).filter(|_| has_live_member) {
        return Err(refusal.into());
    }
    let addresses = member_addresses(&now);
    let is_renewed = |name: &String| !staying.contains_key(name) && addresses.get(name) != stored.get(name);
    let renewed = moved.into_iter().filter(is_renewed).collect();
    Ok((now, renewed))
}

/// An error if the change gives a server a private address that is the member address of a neighbor. The servers in
/// `open` are exempt, since their member addresses may still change.
fn private_address_clash_error(
    before: &DecodedK3sCluster,
    now: &DecodedK3sCluster,
    open: &BTreeSet<String>,
) -> Option<Diagnostic> {
    let known = before
        .member_address_translation
        .as_ref()?
        .servers_using_a_neighbors_private_ip();
    let mut all = now
        .member_address_translation
        .as_ref()?
        .servers_using_a_neighbors_private_ip()
        .into_iter();
    let (holder, name, address) = all.find(|one| !known.contains(one) && !open.contains(one.0.as_str()))?;
    let holder = holder.as_str();
    let name = name.as_str();
    Some(
        K3sClusterRefusal::PrivateAddressIsMemberAddress {
            server: name,
            server_with_member_address: holder,
            address,
        }
        .into(),
    )
}
