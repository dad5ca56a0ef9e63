//! The attributes of a server.

use serde::{Deserialize, Serialize};

use super::checks;
use crate::config::declare::attributes;
use crate::plugin::schema::Attribute;

/// etcd's default port for peers.
pub const DEFAULT_PEER_PORT: i64 = 2380;
/// etcd's default port for clients.
pub const DEFAULT_CLIENT_PORT: i64 = 2379;

attributes! {
    /// A server in the `servers` of a cluster.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ServerModel as SERVER {
        /// The name of the server: lowercase letters, digits and hyphens. The member that runs on the server has this
        /// name too. A change replaces the resource.
        pub name: String [required],
        /// A name of your choice for the server's network. Servers in the same network connect to each other's private
        /// addresses. Servers in different networks use the public addresses.
        pub network: String [required],
        /// The server's IPv4 or IPv6 address within its network.
        pub private_address: String [required],
        /// The address at which servers in other networks reach this server: its own IPv4 or IPv6 address, or that of a
        /// NAT in front of it. Use a DNS name if the IPv4 address changes. Omit it if no other network connects to this
        /// server.
        pub public_address: Option<String>,
        /// The source addresses of the server's outgoing connections, if these addresses differ from `public_address`
        /// because of a NAT. Only etcd 3.4 and k3s need this setting.
        egress_addresses: Option<Vec<String>>,
        /// Set it to true if other networks can't connect to the server, as behind carrier-grade NAT. This server then
        /// opens SSH connections, called links, to the servers in other networks. The links carry etcd's peer traffic
        /// back to this server. The setting needs etcd 3.5 or later, and a `peer_port` that no other server has.
        /// Default: false.
        pub outbound_only: Option<bool>,
        /// Lets Terraform reach an `outbound_only` server from
        /// [outside its network](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/outbound-only.md#run-terraform-from-anywhere).
        /// Default: false.
        pub ssh_link: Option<bool>,
        /// The port for peers, the same inside and outside the network. Default: 2380.
        pub peer_port: u16 [default(DEFAULT_PEER_PORT)],
        /// The port for clients. Default: 2379.
        pub client_port: u16 [default(DEFAULT_CLIENT_PORT)],
        /// The ID of the server's instance or boot disk, such as `aws_instance.this.id`. When the ID changes, the
        /// provider treats the server as a new machine: the same apply pins the new host key and sets the member up
        /// again.
        instance_id: String,
        /// SSH settings for this server that override the provider's `ssh`.
        pub ssh: Option<SshOverrides>,
        /// The host key that `etcd_server` pinned.
        pub host_key: Option<String>,
        /// The host key of the server's bastion that `etcd_server` pinned.
        pub bastion_host_key: Option<String>,
        /// The value that `etcd_server` uses to tell a new machine from the previous one.
        machine_revision: String,
    } + {
        /// The addresses that are not null.
        #[serde(default, deserialize_with = "crate::plugin::value::without_null_elements")]
        pub egress_addresses: Option<Vec<String>>,
    }

    /// A server's own SSH settings, which override the provider's.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
    pub struct SshOverrides {
        /// The host name or IP address for SSH connections to the server. Default: `public_address` or, if the server
        /// has none, `private_address`.
        pub host: Option<String>,
        /// The SSH port of the server. Default: the provider's `ssh.port`.
        pub port: Option<u16> [check(checks::check_port)],
        /// The user to log in as. Default: the provider's `ssh.user`.
        pub user: Option<String>,
        /// The server's host key, as a line such as `ssh-ed25519 AAAA…`. If it is set, no other key is accepted.
        pub host_key: Option<String>,
        /// Another bastion for this server. The credentials still come from the provider's `ssh.bastion`.
        pub bastion: Option<BastionOverrides>,
    }

    /// A server's own settings for its bastion, which override the provider's. Credentials come from the provider.
    #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
    pub struct BastionOverrides {
        /// The host name or IP address of the bastion. Default: the provider's `ssh.bastion.host`.
        pub host: Option<String>,
        /// The SSH port of the bastion. Default: the provider's `ssh.bastion.port`, or else its `ssh.port`.
        pub port: Option<u16> [check(checks::check_port)],
        /// The user to log in as on the bastion. Default: the provider's `ssh.bastion.user`, or else its `ssh.user`.
        pub user: Option<String>,
        /// The bastion's host key, as a line such as `ssh-ed25519 AAAA…`. If it is set, no other key is accepted.
        pub host_key: Option<String>,
    }
}

/// The arguments of `etcd_server`: a server's attributes without the host keys and `machine_revision`, which that
/// resource computes.
pub fn configurable_attributes() -> Vec<Attribute> {
    let computed = [SERVER.host_key(), SERVER.bastion_host_key(), SERVER.machine_revision()];
    SERVER.attributes_without(&computed.map(|field| field.untyped()))
}
