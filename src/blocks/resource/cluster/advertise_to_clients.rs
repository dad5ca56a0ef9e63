//! The attribute `advertise_to_clients`.

use super::refusals;
use super::warnings;
use crate::config::schema::cluster::CLUSTER;
use crate::core::topology::{AdvertisedClientUrlKind, Scheme, Topology};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

/// Plans `advertise_to_clients`. If the configuration does not set it, an adopted cluster keeps its value and any other
/// cluster has null. Refuses public addresses without TLS, and warns of private addresses in a cluster that spans
/// networks.
pub(super) fn plan_advertise_to_clients(
    prior: &Value,
    planned: &mut Value,
    config: &Value,
    topology: Option<&Topology>,
) -> Option<Diagnostic> {
    let field = CLUSTER.advertise_to_clients();
    if config.get(field).is_null() {
        let is_adopted = !prior.get(CLUSTER.adopted_from()).is_null();
        planned.set(field, if is_adopted { prior.get(field).clone() } else { Value::Null });
    }

    let kind: AdvertisedClientUrlKind = from_value(planned.get(field)).ok()?;
    let topology = topology?;
    if kind == AdvertisedClientUrlKind::PublicAddresses && topology.scheme() == Scheme::Http {
        let setting_came_from_import = config.get(field).is_null();
        return Some(refusals::advertised_public_without_tls(setting_came_from_import));
    }
    let servers = kind.servers_advertising_unroutable_ip(topology);
    (!servers.is_empty()).then(|| warnings::advertised_private_across_networks(servers))
}
