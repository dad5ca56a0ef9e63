//! The cluster's names outlive `/etc/hosts`, which other programs write too: cloud-init does at each boot.
//!
//! A copy of the cluster's block lies in a file of root's. It is written before `/etc/hosts` is, so that it is never behind. The guard puts the block back
//! from it before each start of etcd; and since etcd looks a name up at each dial, a path unit has the guard do so whenever the file changes.

use super::{PATH, WRITES_HOSTS, block, copy};
use crate::core::topology::{ClusterName, Topology};
use crate::host::init::sandbox::{Sandbox, Writes};
use crate::host::init::unit::{Started, Unit, unit_path};
use crate::host::script::Script;

/// Starts the path unit, now and at each boot.
pub fn start(script: Script, topology: &Topology, server: &str) -> Script {
    script
        .set("names", path_name(topology.cluster_name()))
        .set("copy", copy(topology.cluster_name()))
        .set("block", block(topology, server, &[]))
        .line(include_str!("watcher.sh"))
}

/// The unit that waits for changes of `/etc/hosts`. Names of clusters have no `@`, so no cluster's member has this name.
#[must_use]
pub fn path_name(cluster: &ClusterName) -> String {
    format!("etcd-hosts@{cluster}.path")
}

#[must_use]
pub fn paths(cluster: &ClusterName) -> [String; 2] {
    ["service", "path"].map(|kind| unit_path(&format!("etcd-hosts@{cluster}.{kind}")))
}

/// The units with their paths.
#[must_use]
pub fn units(cluster: &ClusterName, guard: &str) -> [(String, String); 2] {
    let [service, path] = paths(cluster);
    let description = format!("Puts the names of the etcd cluster {cluster} back into {PATH}");
    let keeper = Unit::service(description, Started::Finished)
        // At a limit, the watcher would give up too. The script pauses before it ends instead.
        .without_start_limit()
        .run(format!("/bin/sh {guard} keep-names"))
        .quiet()
        .sandbox(&Sandbox {
            capabilities: WRITES_HOSTS,
            // `/etc/hosts` may be a link to another place.
            writes: Writes::Everywhere,
            sockets: "AF_UNIX",
            ..Sandbox::default()
        });
    let description = format!("Waits for changes of {PATH}, for the names of the etcd cluster {cluster}");
    let watcher = Unit::watcher(description, PATH);
    [(service, keeper.to_string()), (path, watcher.to_string())]
}
