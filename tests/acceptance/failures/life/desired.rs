//! What the user of a random life wants, and the configuration that says it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use etcd_lab::Lab;

use crate::disasters::restore;
use crate::disasters::snapshots;
use crate::harness::chance::Chance;
use crate::harness::configuration::{Configuration, quoted};
use crate::security::access::ACCESS;

pub(super) const HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
pub(super) const VERSIONS: [&str; 4] = ["3.4.23", "3.5.30", "3.6.16", "3.7.3"];

pub(super) type Hosts = BTreeSet<&'static str>;

#[derive(Debug, Default)]
pub(super) struct DesiredCluster {
    pub hosts: Hosts,
    /// A place in [`VERSIONS`].
    pub version: usize,
    pub allow_downgrade: bool,
    /// How often an option was changed.
    pub options: u32,
    pub rotations: u32,
    /// The server that only dials out.
    pub home: Option<&'static str>,
    /// How often each machine was replaced.
    pub instances: BTreeMap<&'static str, u32>,
    pub access: bool,
    pub leader_networks: Option<&'static [&'static str]>,
    pub snapshot: Option<PathBuf>,
    pub restore: Option<PathBuf>,
}

impl DesiredCluster {
    pub(super) fn first(chance: &mut Chance) -> Self {
        Self {
            hosts: ["a1", "b1", "c1"].into(),
            version: chance.choose(&[0, 1, 2, 3]).unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn render(&self, lab: &Lab) -> Result<String> {
        // The test's own handle does not know of addresses that moved.
        let lab = Lab::attach(lab.prefix())?;
        let hosts: Vec<&str> = self.hosts.iter().copied().collect();
        // With so few entries between raft snapshots, a member that was away gets a snapshot from the leader.
        let options = format!("{{ \"snapshot-count\" = \"{}\" }}", 200 + self.options);
        let mut configuration = Configuration::new(&lab, &hosts, VERSIONS[self.version])?
            .member("config", options)
            .member("allow_downgrade", self.allow_downgrade.to_string())
            .cluster("tls", format!("{{ ca_rotation = \"{}\" }}", self.rotations));
        for host in hosts {
            let instance = self.instances.get(host).unwrap_or(&0);
            configuration = configuration.server(host, "instance_id", format!("\"{host}-{instance}\""));
            if self.home == Some(host) {
                configuration = configuration
                    .server(host, "outbound_only", "true")
                    .server(host, "peer_port", "2390");
            }
        }
        if let Some(networks) = self.leader_networks {
            configuration = configuration.cluster("leader_networks", serde_json::to_string(networks)?);
        }
        if let Some(file) = &self.restore {
            configuration = configuration.cluster("restore", restore::restore(file, ""));
        }
        let snapshot = |file: &Path| snapshots::resource(&format!("path = {}", quoted(&file.display().to_string())));
        let snapshot = self.snapshot.as_deref().map(snapshot).unwrap_or_default();
        // Without the outputs of the status, which change while a fault dies away.
        let access = ACCESS.split_once("data ").filter(|_| self.access).unwrap_or_default().0;
        Ok(configuration.render() + &snapshot + access)
    }
}
