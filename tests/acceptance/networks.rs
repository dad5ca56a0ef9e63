//! Firewalls, names, and servers that accept no connections.

mod broken_route;
mod dynamic_dns;
mod far_member;
pub(crate) mod firewalls;
mod hosts_file;
mod large_packets;
pub(crate) mod layout_edits;
pub(crate) mod leader;
pub(crate) mod outbound;
