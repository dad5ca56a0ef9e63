//! What is looked at, and when: the attribute `preflight`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::founding::STRANDED;
use super::server::{is_elsewhere, is_reached_otherwise};
use crate::membership::preflight::CHECKS;
use crate::plugin::schema::Attribute;
use crate::plugin::value::{Value, from_value};

/// The attribute `preflight`: what is looked at.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PreflightModel {
    /// By the names of the checks.
    #[serde(flatten)]
    switches: BTreeMap<String, Option<bool>>,
    /// Where the data will be.
    pub data_dir: Option<String>,
}

/// Its schema.
pub fn attribute() -> Attribute {
    let switches = CHECKS
        .iter()
        .map(|check| Attribute::bool(check.name).describe(check.description));
    let data_dir = Attribute::string("data_dir").describe(
        "The place for the members' data, if they have a `data_dir` of their own. Default: `/var/lib/etcd/<cluster>`.",
    );
    Attribute::object("preflight", switches.chain([data_dir]).collect())
        .describe("The checks of new servers before anything is changed. Each check can be switched off.")
}

impl PreflightModel {
    /// What a configuration or a plan says of it.
    pub fn of(block: &Value) -> Self {
        from_value(&block.get("preflight").unknown_as_null()).unwrap_or_default()
    }

    /// Whether the user wants the check of this name.
    pub fn is_on(&self, check: &str) -> bool {
        debug_assert!(CHECKS.iter().any(|known| known.name == check));
        self.switches.get(check) != Some(&Some(false))
    }

    /// Whether servers dial each other.
    pub fn dials(&self) -> bool {
        self.is_on("peer_ports")
    }

    /// Whether what is measured decides on etcd's timing.
    pub fn times(&self) -> bool {
        self.dials() && self.is_on("round_trips")
    }
}

/// The servers whose members are to listen for peers at another port than before.
pub fn at_another_port(prior: &Value, planned: &Value) -> BTreeSet<String> {
    let servers = planned.get("servers").as_map().into_iter().flatten();
    let moved = servers.filter(|(name, server)| {
        let before = prior.at(&["servers", name]);
        let port = |block: &Value| block.get("peer_port").as_i64();
        !before.is_null() && !is_elsewhere(before, server) && port(before) != port(server)
    });
    moved.map(|(name, _)| name.clone()).collect()
}

/// The servers that a plan needs a preflight for: all of them where the cluster is to be founded, else those that come. `None` while
/// that is not known.
pub fn fresh(prior: &Value, planned: &Value) -> Option<BTreeSet<String>> {
    let servers = planned.get("servers").as_map()?;
    let founds = prior.is_null() || prior.get("founding").as_str() == Some(STRANDED);
    let fresh = servers.iter().filter(|(name, server)| {
        let before = prior.at(&["servers", name]);
        founds || before.is_null() || is_elsewhere(before, server) || is_reached_otherwise(before, server)
    });
    Some(fresh.map(|(name, _)| name.clone()).collect())
}
