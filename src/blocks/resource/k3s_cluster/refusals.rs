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

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum K3sClusterRefusal<'a> {
    ClusterIdentityChanged {
        attribute: Field,
    },
    #[strum(serialize = "k3s-service-running")]
    ServiceStillUsesAddressTranslation {
        service: &'a str,
        servers: Vec<String>,
    },
    #[strum(serialize = "k3s-token-would-be-lost")]
    TokenWouldBeLost {
        lost_id: &'a str,
    },
    #[strum(serialize = "k3s-address-taken")]
    PrivateAddressIsMemberAddress {
        server: &'a str,
        server_with_member_address: &'a str,
        address: Ipv4Addr,
    },
    #[strum(serialize = "k3s-pool-blocked")]
    MemberAddressesFirewalled {
        blocked_addresses_by_server: BTreeMap<String, Ipv4Addr>,
    },
    #[strum(serialize = "server-still-in-use")]
    RemovedServerStillInUse {
        server: &'a str,
    },
    #[strum(serialize = "server-still-holds-data")]
    RemovedServerStillHoldsData {
        server: &'a str,
    },
}

impl From<K3sClusterRefusal<'_>> for Diagnostic {
    fn from(refusal: K3sClusterRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            K3sClusterRefusal::ClusterIdentityChanged { attribute } => {
                let detail = "The configuration changes this attribute of a cluster that already exists. The change would make it a different cluster, \
                    on servers that hold the data of this cluster. This step changed nothing. Set the attribute back to its previous value. To run a second \
                    cluster, add another etcd_k3s_cluster, on different servers.";
                Diagnostic::error(format!("The {attribute} of a running k3s cluster can't be changed"), detail)
                    .at(attribute)
            }
            K3sClusterRefusal::ServiceStillUsesAddressTranslation { service, servers } => {
                let detail = format!(
                    "{service} is running on {}. Without the address translation that this resource manages, and that this run would remove, the \
                     service would lose its peers. This step changed nothing. Run `{}` there, and repeat the Terraform command.",
                    servers.join(", "),
                    manual_commands::stop_and_disable(service)
                );
                Diagnostic::error("The cluster is still in use", detail).at(K3S_CLUSTER.service())
            }
            K3sClusterRefusal::TokenWouldBeLost { lost_id } => {
                let detail = format!(
                    "This plan replaces a k3s cluster that has lost its data by one with a new random token. The snapshots of the lost cluster open \
                     only with its token, and the state may have the last copy. This step changed nothing. Print the token:\n\n  \
                     terraform state pull | jq -r '.resources[].instances[].attributes | select(.id == \"{lost_id}\").token'\n\n\
                     Set it as `token` of the etcd_k3s_cluster, and repeat the command. See \"Restore on new machines\" in the guide \"k3s \
                     operations\". To start empty and give up the snapshots, first run `terraform destroy -target=etcd_k3s_cluster.<name>`."
                );
                Diagnostic::error("The token of the lost cluster would be discarded", detail)
            }
            K3sClusterRefusal::PrivateAddressIsMemberAddress { server, server_with_member_address, address } => {
                let detail = format!(
                    "Server {server} has the private address {address}. That is still the member address of server {server_with_member_address} in the same network, so {server_with_member_address} \
                     could not reach {server}. This step changed nothing on any server. Give {server} a different private address, and apply again.\n\nIf {server} has \
                     to keep its address, see \"Give a server a new member address\" in the guide \"k3s operations\"."
                );
                let summary = format!("Server {server} has the member address of server {server_with_member_address}");
                Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
            }
            K3sClusterRefusal::MemberAddressesFirewalled { blocked_addresses_by_server } => {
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
                Diagnostic::error("Servers can't reach the addresses of the pool", detail).at(K3S_CLUSTER.pool())
            }
            K3sClusterRefusal::RemovedServerStillInUse { server } => {
                let detail = format!(
                    "This run tried to remove server {server} from the cluster. k3s is running on server {server} and would no longer reach the other servers, so \
                     the server was not changed. If its etcd_k3s_server is in the state, remove that resource in one apply, and the server in the next. \
                     This is needed with `create_before_destroy`, where Terraform deletes k3s last.\n\nIf it is in no Terraform state, keep the server in \
                     `servers` and add its etcd_k3s_server: `terraform apply` takes k3s over.{UNTAINT_ADVICE}"
                );
                let summary = format!("The cluster is still in use on server {server}");
                Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
            }
            K3sClusterRefusal::RemovedServerStillHoldsData { server } => {
                let detail = format!(
                    "k3s on server {server} did not leave the cluster, and may hold the last copy of the cluster's data. Put its etcd_k3s_server back, \
                     apply, and remove it after other servers have joined. If you don't need the data, move /var/lib/rancher/k3s/server away on that \
                     server.{UNTAINT_ADVICE}"
                );
                let summary = format!("Server {server} still holds data of the cluster");
                Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
            }
        };
        error.with_default_code(Some(code))
    }
}

pub(super) fn token_change_error(mismatch: &TokenMismatch) -> Diagnostic {
    Diagnostic::error("The token of a running cluster can't be changed", mismatch.to_string())
        .at(K3S_CLUSTER.token())
        .with_default_code(Some(mismatch.into()))
}
