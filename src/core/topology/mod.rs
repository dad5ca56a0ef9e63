//! Servers, networks, and the addresses that each server uses for the others.
//!
//! Pure: nothing here reads a file, a clock or a socket, and nothing here knows Terraform.
//!
//! * [`address`](mod@address): where a server is reached from other networks.
//! * [`advertised`]: the addresses that members advertise to clients.
//! * [`names`]: the validated types for names.
//! * [`server`]: one server as the user describes it.
//! * [`cluster`]: a set of servers that was checked as a whole ([`Topology`]), and every server's [`PeerAddressView`]
//!   of it.
//! * [`diagram`]: a picture of a topology, as Mermaid and SVG.
//! * [`dial_result`]: the results of connecting to a server from another one.
//! * [`failure_domains`]: which networks a cluster can lose.
//! * [`links`]: how to reach members that accept no connections.
//! * [`routes`]: the pairs whose addresses a change of the layout affects.
//! * [`translation`]: addresses for an etcd that knows no names, and the NAT rules that give each server its view.
//! * [`measurements`]: checks of the durations that servers report.
//! * [`timing`]: heartbeat and election timeout, from round trips.
//! * [`error`]: everything that can be wrong with a topology, by server and field.

pub mod address;
pub mod advertised;
pub mod cluster;
pub mod diagram;
pub mod dial_result;
pub mod error;
pub mod failure_domains;
pub mod links;
pub mod measurements;
pub mod names;
pub mod routes;
pub mod server;
pub mod timing;
pub mod translation;

pub use address::{Address, Endpoint};
pub use advertised::AdvertisedUrlKind;
pub use cluster::{PeerAddressView, Scheme, Topology};
pub use dial_result::DialResult;
pub use error::{AddressField, NO_TLS_PUBLIC_PORT_ADVICE, ServerField, TopologyError, ViewError};
pub use failure_domains::{FailureDomainWarning, FailureDomains, quorum};
pub use names::{ClusterName, Domain, HostName, NameError, NetworkName, ServerName};
pub use server::{LINK_PORT, Server, peer_address};
pub use timing::RaftTiming;
pub use translation::{AddressTranslation, TranslationError, VirtualAddressPool};

#[cfg(test)]
mod tests;
