//! The plan's checks for etcd 3.4, which compares a peer's source address with that peer's certificate.

use super::refusals;
use crate::config::schema::member::MEMBER;
use crate::config::schema::server::SERVER;
use crate::core::topology::IpOrDnsName;
use crate::etcd::version::{MinorVersion, Version};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Adds an error for each part of the plan that does not work with etcd 3.4.
pub(super) fn check_compatibility(planned: &Value, diagnostics: &mut Diagnostics) {
    refuse_unconfigured_source_address(planned, diagnostics);
    refuse_ssh_links_and_dns_names(planned, diagnostics);
}

/// Refuses etcd 3.4 if the server connects to its peers from an address that the configuration lacks. etcd 3.4 has one
/// certificate for both directions, and compares a connection's source address with it.
fn refuse_unconfigured_source_address(planned: &Value, diagnostics: &mut Diagnostics) {
    let (Some(server), Some(Ok(version))) =
        (planned.known(MEMBER.server()), planned.known(MEMBER.version()).map(Version::parse))
    else {
        return;
    };
    let sources = planned.get(MEMBER.cluster().source_addresses()).entry(server).as_list().unwrap_or_default();
    let sources: Vec<&str> = sources.iter().filter_map(Value::as_str).collect();
    let tls = planned.known(MEMBER.cluster().tls().enabled()).unwrap_or(true);
    if sources.is_empty() || !tls || version.nearest_known_minor() > MinorVersion::V3_4 {
        return;
    }
    diagnostics.push(refusals::version_rejects_source_address(server, sources));
}

/// Refuses etcd 3.4 if a server is `outbound_only`, or has a DNS name as its public address. etcd 3.4 compares a
/// connection's source address with the peer's certificate. Over a link, that address is the receiving server's own,
/// and a changing address is in no certificate.
fn refuse_ssh_links_and_dns_names(planned: &Value, diagnostics: &mut Diagnostics) {
    let version = planned.known(MEMBER.version()).map(Version::parse);
    let servers = planned.get(MEMBER.cluster().servers());
    let is_name = |address: &str| matches!(address.parse(), Ok(IpOrDnsName::Name(_)));
    let reason = |server: &Value| {
        let name = server.known(SERVER.public_address()).is_some_and(is_name);
        let linked = server.known(SERVER.outbound_only()) == Some(true);
        linked.then_some("is outbound_only").or(name.then_some("has a DNS name as public_address"))
    };
    let unsupported = servers.as_map().into_iter().flatten().find_map(|(name, server)| Some((name, reason(server)?)));
    if let (Some(Ok(version)), Some((server, reason))) = (version, unsupported)
        && version.nearest_known_minor() == MinorVersion::V3_4
    {
        diagnostics.push(refusals::version_unsupported_server(server, reason));
    }
}
