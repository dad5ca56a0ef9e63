//! The plan's checks for etcd 3.4, which compares a peer's source address with that peer's certificate.

use crate::etcd::version::{Minor, Version};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::shared::schema::member::MEMBER;
use crate::shared::schema::server::SERVER;
use crate::topology::Address;

/// Refuses what does not work with it.
pub(super) fn refuse(planned: &Value, diagnostics: &mut Diagnostics) {
    refuse_source(planned, diagnostics);
    refuse_links(planned, diagnostics);
}

/// etcd 3.4 has only one certificate for both directions, and compares the address that it is shown from with it.
fn refuse_source(planned: &Value, diagnostics: &mut Diagnostics) {
    let (Some(server), Some(Ok(version))) = (
        planned.known(MEMBER.server()),
        planned.known(MEMBER.version()).map(Version::parse),
    ) else {
        return;
    };
    let sources = planned
        .get(MEMBER.cluster().source_addresses())
        .entry(server)
        .as_list()
        .unwrap_or_default();
    let sources: Vec<&str> = sources.iter().filter_map(Value::as_str).collect();
    let tls = planned.known(MEMBER.cluster().tls().enabled()).unwrap_or(true);
    if sources.is_empty() || !tls || version.minor() > Minor::V3_4 {
        return;
    }
    let detail = format!(
        "Other servers see {server} connect from {}. Its certificate does not have that address, so etcd 3.4 would reject its connections. Set \
         egress_addresses = [\"{}\"] of the server {server}, or use etcd 3.5 or later, which accepts them.",
        sources.join(", "),
        sources.join("\", \"")
    );
    diagnostics.push(Diagnostic::error("A NAT sends this member out by another address", detail).at(MEMBER.version()));
}

/// etcd 3.4 compares the address that a connection comes from with the certificate. By a link that is the own server's, and one that changes is in no
/// certificate.
fn refuse_links(planned: &Value, diagnostics: &mut Diagnostics) {
    let version = planned.known(MEMBER.version()).map(Version::parse);
    let servers = planned.get(MEMBER.cluster().servers());
    let is_name = |address: &str| matches!(address.parse(), Ok(Address::Name(_)));
    let why = |server: &Value| {
        let name = server.known(SERVER.public_address()).is_some_and(is_name);
        let linked = server.known(SERVER.outbound_only()) == Some(true);
        linked
            .then_some("is outbound_only")
            .or(name.then_some("has a name as public_address"))
    };
    let found = { servers.as_map().into_iter().flatten() }.find_map(|(name, server)| Some((name, why(server)?)));
    if let (Some(Ok(version)), Some((name, why))) = (version, found)
        && version.minor() == Minor::V3_4
    {
        let detail = format!("The server {name} of the cluster {why}, which needs etcd 3.5 or later on all servers.");
        let summary = "etcd 3.4 does not work with this server";
        diagnostics.push(Diagnostic::error(summary, detail).at(MEMBER.version()));
    }
}
