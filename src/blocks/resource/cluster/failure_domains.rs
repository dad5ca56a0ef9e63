//! The attribute `failure_domains`: the losses that the cluster tolerates, if every server runs a voting member.

use crate::config::declare::object;
use crate::config::schema::cluster::FAILURE_DOMAINS;
use crate::core::topology::{NetworkName, Topology};
use crate::plugin::value::Value;

pub(super) fn failure_domains_value(topology: &Topology) -> Value {
    let domains = topology.failure_domains();
    let number = |count: usize| Value::from(i64::try_from(count).unwrap_or(i64::MAX));
    let networks = |names: &[NetworkName]| Value::List(names.iter().map(|name| name.as_str().into()).collect());
    object!(FAILURE_DOMAINS {
        voters: number(domains.voters),
        quorum: number(domains.quorum_size),
        failures_tolerated: number(domains.tolerated_server_failures),
        expendable_networks: networks(&domains.networks_whose_loss_keeps_quorum),
        critical_networks: networks(&domains.networks_needed_for_quorum)
    })
}
