//! The desired state of the cluster in a random life, and its Terraform configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use etcd_lab::Lab;

use crate::disasters::restore;
use crate::disasters::snapshots;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::rng::SeededRng;
use crate::security::access::ACCESS_CONTROL_HCL;

pub(super) const HOSTS: [&str; 5] = ["a1", "a2", "b1", "b2", "c1"];
pub(super) const VERSIONS: [&str; 4] = ["3.4.23", "3.5.30", "3.6.16", "3.7.5"];

pub(super) type Hosts = BTreeSet<&'static str>;

#[derive(Debug, Default)]
pub(super) struct DesiredCluster {
    pub hosts: Hosts,
    /// Whether one initial member starts late, and the log keeps that for as long as etcd 3.6 does by default.
    pub begins_late: bool,
    /// The etcd version, as an index into [`VERSIONS`].
    pub version_index: usize,
    pub allow_downgrade: bool,
    /// How often an option was changed.
    pub option_changes: u32,
    pub ca_rotations: u32,
    /// The server that only dials out.
    pub outbound_only_host: Option<&'static str>,
    /// How often each machine was replaced.
    pub machine_replacements: BTreeMap<&'static str, u32>,
    pub has_access_control: bool,
    pub leader_networks: Option<&'static [&'static str]>,
    pub snapshot_path: Option<PathBuf>,
    pub restore_from: Option<PathBuf>,
}

impl DesiredCluster {
    pub(super) fn initial(rng: &mut SeededRng) -> Self {
        let version_index = rng.choose(&[0, 1, 2, 3]).unwrap_or_default();
        let begins_late = rng.seed().is_multiple_of(4);
        Self {
            hosts: ["a1", "b1", "c1"].into(),
            begins_late,
            version_index: if begins_late { 2 } else { version_index },
            ..Self::default()
        }
    }

    pub(super) fn render(&self, lab: &Lab) -> Result<String> {
        // The test's own handle does not know of addresses that moved.
        let lab = Lab::attach(lab.prefix())?;
        let hosts: Vec<&str> = self.hosts.iter().copied().collect();
        // With so few entries between raft snapshots, a member that was away gets a snapshot from the leader.
        let snapshot_count = if self.begins_late { 10_000 } else { 200 };
        let options = format!("{{ \"snapshot-count\" = \"{}\" }}", snapshot_count + self.option_changes);
        let mut configuration = Configuration::new(&lab, &hosts, VERSIONS[self.version_index])?
            .with_member("config", options)
            .with_member("allow_downgrade", self.allow_downgrade.to_string())
            .with_cluster("tls", format!("{{ ca_rotation = \"{}\" }}", self.ca_rotations));
        for host in hosts {
            let instance = self.machine_replacements.get(host).unwrap_or(&0);
            configuration = configuration.with_server(host, "instance_id", format!("\"{host}-{instance}\""));
            if self.outbound_only_host == Some(host) {
                configuration =
                    configuration.with_server(host, "outbound_only", "true").with_server(host, "peer_port", "2390");
            }
        }
        if let Some(networks) = self.leader_networks {
            configuration = configuration.with_cluster("leader_networks", serde_json::to_string(networks)?);
        }
        if let Some(file) = &self.restore_from {
            configuration = configuration.with_cluster("restore", restore::restore_hcl(file, ""));
        }
        let snapshot =
            |file: &Path| snapshots::snapshot_hcl(&format!("path = {}", hcl_string(&file.display().to_string())));
        let snapshot = self.snapshot_path.as_deref().map(snapshot).unwrap_or_default();
        // Without the outputs of the status, which change while a fault dies away.
        let access = ACCESS_CONTROL_HCL.split_once("data ").filter(|_| self.has_access_control).unwrap_or_default().0;
        Ok(configuration.render() + &snapshot + access)
    }
}
