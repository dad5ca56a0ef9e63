//! The refusals that `etcd_k3s_cluster` makes itself, outside the reconcile loops. `docs/guides/codes.md` lists their
//! codes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use crate::blocks::ownership::rebootstrap_protection::UNTAINT_ADVICE;
use crate::config::field::Field;
use crate::config::schema::k3s::{DEFAULT_VIRTUAL_ADDRESS_POOL, K3S_CLUSTER};
use crate::core::membership::k3s::tokens::TokenMismatch;
use crate::core::topology::VirtualAddressPool;
use crate::host::manual_commands;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn cluster_identity_changed(attribute: Field) -> Diagnostic {
    let detail = "The configuration changes this attribute of a cluster that already exists. The change would make it a different cluster, \
        on servers that hold the data of this cluster. This step changed nothing. Set the attribute back to its previous value. To run a second \
        cluster, add another etcd_k3s_cluster, on different servers.";
    let summary = format!("The {attribute} of a running k3s cluster can't be changed");
    Diagnostic::refusal("cluster-identity-changed", summary, detail).at(attribute)
}

pub(crate) fn k3s_service_running(service: &str, servers: Vec<String>) -> Diagnostic {
    let detail = format!(
        "{service} is running on {}. Without the address translation that this resource manages, and that this run would remove, the \
         service would lose its peers. This step changed nothing. Run `{}` there, and repeat the Terraform command.",
        servers.join(", "),
        manual_commands::stop_and_disable(service)
    );
    Diagnostic::refusal("k3s-service-running", "The cluster is still in use", detail).at(K3S_CLUSTER.service())
}

pub(crate) fn k3s_token_would_be_lost(lost_id: &str) -> Diagnostic {
    let detail = format!(
        "This plan replaces a k3s cluster that has lost its data by one with a new random token. The snapshots of the lost cluster open \
         only with its token, and the state may have the last copy. This step changed nothing. Print the token:\n\n  \
         terraform state pull | jq -r '.resources[].instances[].attributes | select(.id == \"{lost_id}\").token'\n\n\
         Set it as `token` of the etcd_k3s_cluster, and repeat the command. See \"Restore on new machines\" in the guide \"k3s \
         operations\". To start empty and give up the snapshots, first run `terraform destroy -target=etcd_k3s_cluster.<name>`."
    );
    Diagnostic::refusal("k3s-token-would-be-lost", "The token of the lost cluster would be discarded", detail)
}

pub(crate) fn k3s_address_taken(server: &str, server_with_member_address: &str, address: Ipv4Addr) -> Diagnostic {
    let detail = format!(
        "Server {server} has the private address {address}. That is still the member address of server {server_with_member_address} in the same network, so {server_with_member_address} \
         could not reach {server}. This step changed nothing on any server. Give {server} a different private address, and apply again.\n\nIf {server} has \
         to keep its address, see \"Give a server a new member address\" in the guide \"k3s operations\"."
    );
    let summary = format!("Server {server} has the member address of server {server_with_member_address}");
    Diagnostic::refusal("k3s-address-taken", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn k3s_pool_blocked(blocked_addresses_by_server: BTreeMap<String, Ipv4Addr>) -> Diagnostic {
    let lines = blocked_addresses_by_server.iter().map(|(name, address)| format!("\n  {name}: {address}"));
    let has_default_pool = VirtualAddressPool::parse(DEFAULT_VIRTUAL_ADDRESS_POOL)
        .is_ok_and(|pool| blocked_addresses_by_server.values().any(|address| pool.contains(*address)));
    let other_pool = if has_default_pool { "10.198.77.0/24" } else { DEFAULT_VIRTUAL_ADDRESS_POOL };
    let detail = format!(
        "These servers can't connect to the member addresses that they would get on their loopback interface:{}\n\nA firewall on the server \
         drops these packets. Tailscale does that for all of 100.64.0.0/10. No address was changed. Set another range that nothing in your \
         networks uses, and apply again:\n\n  pool = \"{other_pool}\"",
        lines.collect::<String>()
    );
    Diagnostic::refusal("k3s-pool-blocked", "Servers can't reach the addresses of the pool", detail)
        .at(K3S_CLUSTER.pool())
}

pub(crate) fn server_still_in_use(server: &str) -> Diagnostic {
    let detail = format!(
        "This run tried to remove server {server} from the cluster. k3s is running on server {server} and would no longer reach the other servers, so \
         the server was not changed. If its etcd_k3s_server is in the state, remove that resource in one apply, and the server in the next. \
         This is needed with `create_before_destroy`, where Terraform deletes k3s last.\n\nIf it is in no Terraform state, keep the server in \
         `servers` and add its etcd_k3s_server: `terraform apply` takes k3s over.{UNTAINT_ADVICE}"
    );
    let summary = format!("The cluster is still in use on server {server}");
    Diagnostic::refusal("server-still-in-use", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_still_holds_data(server: &str) -> Diagnostic {
    let detail = format!(
        "k3s on server {server} did not leave the cluster, and may hold the last copy of the cluster's data. Put its etcd_k3s_server back, \
         apply, and remove it after other servers have joined. If you don't need the data, move /var/lib/rancher/k3s/server away on that \
         server.{UNTAINT_ADVICE}"
    );
    let summary = format!("Server {server} still holds data of the cluster");
    Diagnostic::refusal("server-still-holds-data", summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

pub(super) fn token_change_error(mismatch: &TokenMismatch) -> Diagnostic {
    Diagnostic::error("The token of a running cluster can't be changed", mismatch.to_string())
        .at(K3S_CLUSTER.token())
        .with_default_code(Some(mismatch.into()))
}
