//! The cluster's names outlive `/etc/hosts`, which other programs write too: cloud-init does at each boot.
//!
//! A copy of the cluster's block lies in a file of root's. It is written before `/etc/hosts` is, so that it is never behind. The guard puts the block back
//! from it before each start of etcd; and since etcd looks a name up at each dial, a path unit has the guard do so whenever the file changes.

use super::{WRITES_HOSTS, block, copy};
use crate::host::init::unit::{KEPT_FROM, KEPT_FROM_TOO, MANAGED, unit_path};
use crate::host::script::Script;
use crate::topology::{ClusterName, Topology};

/// Starts the path unit, now and at each boot.
pub fn start(script: Script, topology: &Topology, server: &str) -> Script {
    script
        .set("names", path_name(topology.cluster()))
        .set("copy", copy(topology.cluster()))
        .set("block", block(topology, server))
        .line(include_str!("watcher.sh"))
}

/// The unit that waits for changes of `/etc/hosts`. Names of clusters have no `@`, so no cluster's member has this name.
#[must_use]
pub fn path_name(cluster: &ClusterName) -> String {
    format!("etcd-hosts@{cluster}.path")
}

/// Where its units are.
#[must_use]
pub fn paths(cluster: &ClusterName) -> [String; 2] {
    ["service", "path"].map(|kind| unit_path(&format!("etcd-hosts@{cluster}.{kind}")))
}

/// The units with their paths.
#[must_use]
pub fn units(cluster: &ClusterName, guard: &str) -> [(String, String); 2] {
    let [service, path] = paths(cluster);
    // `/etc/hosts` may be a link to another place, so all folders can be written to.
    // How often it may start is not limited: the path unit would give up with it. The script rests before it ends instead.
    let texts = (
        format!(
            "{MANAGED}\n[Unit]\n\
             Description=Puts the names of the etcd cluster {cluster} back into /etc/hosts\nStartLimitIntervalSec=0\n\n\
             [Service]\nType=oneshot\nExecStart=/bin/sh {guard} keep-names\nLogLevelMax=notice\nSyslogLevel=notice\n\
             CapabilityBoundingSet={WRITES_HOSTS}\n{KEPT_FROM}\nProtectSystem=no\nRestrictAddressFamilies=AF_UNIX\n{KEPT_FROM_TOO}\n"
        ),
        format!(
            "{MANAGED}\n[Unit]\n\
             Description=Waits for changes of /etc/hosts, for the names of the etcd cluster {cluster}\n\n\
             [Path]\nPathChanged=/etc/hosts\n\n[Install]\nWantedBy=paths.target\n"
        ),
    );
    [(service, texts.0), (path, texts.1)]
}
