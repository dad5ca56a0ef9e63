//! The attributes of a server.

use serde::Deserialize;

use super::checks;
use crate::plugin::declare::attributes;
use crate::plugin::schema::Attribute;

/// The port for peers that etcd has by default.
pub const PEER_PORT: i64 = 2380;
/// The port for clients that etcd has by default.
pub const CLIENT_PORT: i64 = 2379;

attributes! {
    /// A server in the `servers` of a cluster.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ServerModel as SERVER {
        /// Its name: lower case letters, digits and hyphens. The member that runs on it has this name too.
        pub name: String [required],
        /// The network that it is in, any name. Servers of one network reach each other by private address, all others by public address.
        pub network: String [required],
        /// Its IPv4 or IPv6 address within the network; it has to be on one of its interfaces.
        pub private_address: String [required],
        /// The address at which servers of other networks reach it. It is its own IPv4 or IPv6 address, or that of a NAT in front. Use a DNS name
        /// if the IPv4 address changes. May be left out if no server of another network connects to it.
        pub public_address: Option<String>,
        /// Addresses that its connections come from, if a NAT gives them others than `public_address`. Needed for etcd 3.4 only.
        pub egress_addresses: Option<Vec<String>>,
        /// Whether servers of other networks can't connect to its member, as behind carrier-grade NAT. It keeps SSH connections to them, and its
        /// member is reached through these. Needs a `peer_port` of its own, and etcd 3.5 or later. Default: false.
        pub outbound_only: Option<bool>,
        /// Whether SSH of an `outbound_only` server is reached through its links too. The port is 10000 + `peer_port`, of `127.0.0.1` on the
        /// servers that take them. Default: false.
        pub ssh_link: Option<bool>,
        /// The port for peers, the same inside and outside of the network. Default: 2380.
        pub peer_port: u16 [default(PEER_PORT)],
        /// The port for clients. Default: 2379.
        pub client_port: u16 [default(CLIENT_PORT)],
        /// The ID of its instance or boot disk, such as `aws_instance.this.id`. Another ID says that the machine is new: the same apply pins its
        /// host key and brings its member back. `deletion_protection` of a cluster refuses a plan that changes too many of these at once.
        instance_id: String,
        /// Settings for this server that differ from the provider's `ssh`.
        pub ssh: Option<SshOverrides>,
        /// The host key that `etcd_server` pinned.
        pub host_key: Option<String>,
        /// The host key of its bastion that `etcd_server` pinned.
        pub bastion_host_key: Option<String>,
        /// The text by which `etcd_server` tells a new machine from the one before it.
        machine_revision: String,
    }

    /// A server's settings for its own connection.
    #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
    pub struct SshOverrides {
        /// Name or IP address to connect to.
        pub host: Option<String>,
        /// Port of its SSH server.
        pub port: Option<u16> [check(checks::port)],
        /// User to log in as.
        pub user: Option<String>,
        /// Its host key, as a line such as `ssh-ed25519 AAAA…`. Only this key is right then.
        pub host_key: Option<String>,
        /// The machine to jump over, in place of the provider's `ssh.bastion`. Its credentials are those of `ssh.bastion`.
        pub bastion: Option<BastionOverrides>,
    }

    /// A server's settings for its bastion. Credentials come from the provider.
    #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
    pub struct BastionOverrides {
        /// Name or IP address to connect to.
        pub host: Option<String>,
        /// Port of its SSH server.
        pub port: Option<u16> [check(checks::port)],
        /// User to log in as.
        pub user: Option<String>,
        /// Its host key, as a line such as `ssh-ed25519 AAAA…`. Only this key is right then.
        pub host_key: Option<String>,
    }
}

/// The arguments of `etcd_server`. It computes the host keys and the machine's revision.
pub fn arguments() -> Vec<Attribute> {
    let computed = [SERVER.host_key(), SERVER.bastion_host_key(), SERVER.machine_revision()];
    SERVER.attributes_without(&computed.map(|name| name.any()))
}
