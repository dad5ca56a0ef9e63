//! Servers, networks, and the addresses that each server uses for the others.
//!
//! Pure: nothing here reads a file, a clock or a socket, and nothing here knows Terraform.
//!
//! * [`address`](mod@address): where a server is reached from other networks.
//! * [`advertised_client_urls`]: the addresses that members advertise to clients.
//! * [`names`]: the validated types for names.
//! * [`server`]: one server as the user describes it.
//! * [`validated_cluster`]: a set of servers that was checked as a whole ([`Topology`]), and every server's
//!   [`PeerAddressesOfServer`] of it.
//! * [`diagram`]: a picture of a topology, as Mermaid and SVG.
//! * [`dial_result`]: the results of connecting to a server from another one.
//! * [`failure_domains`]: which networks a cluster can lose.
//! * [`ssh_links`]: how to reach members that accept no connections.
//! * [`route_changes`]: the pairs whose addresses a change of the layout affects.
//! * [`k3s_address_translation`]: addresses for an etcd that knows no names, and the NAT rules that give each server
//!   its view.
//! * [`reported_durations`]: checks of the durations that servers report.
//! * [`raft_timing`]: heartbeat and election timeout, from round trips.
//! * [`error`]: everything that can be wrong with a topology, by server and field.

pub mod address;
pub mod advertised_client_urls;
pub mod diagram;
pub mod dial_result;
pub mod error;
pub mod failure_domains;
pub mod k3s_address_translation;
pub mod names;
pub mod raft_timing;
pub mod reported_durations;
pub mod route_changes;
pub mod server;
pub mod ssh_links;
pub mod validated_cluster;

pub use address::{Endpoint, IpOrDnsName};
pub use advertised_client_urls::AdvertisedClientUrlKind;
pub use dial_result::DialResult;
pub use error::{AddressField, PUBLIC_PORT_WITHOUT_TLS_ADVICE, PeerAddressError, ServerField, TopologyError};
pub use failure_domains::{FailureDomainWarning, FailureDomains, quorum};
pub use k3s_address_translation::{K3sAddressTranslation, TranslationError, VirtualAddressPool};
pub use names::{ClusterName, Domain, HostName, NameError, NetworkName, ServerName};
pub use raft_timing::RaftTiming;
pub use server::{SSH_LINK_PORT, Server, peer_address_dialed_by};
pub use validated_cluster::{PeerAddressesOfServer, Scheme, Topology};

#[cfg(test)]
mod tests;
