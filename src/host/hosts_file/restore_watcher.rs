//! Restores the cluster's host names if another program overwrites `/etc/hosts`, as cloud-init does at each boot.
//!
//! A file owned by root has a copy of the cluster's block. It is written before `/etc/hosts`, so it is never older. The
//! guard restores the block from it before each start of etcd. Since etcd resolves a name at each dial, a path unit
//! also runs the guard whenever the file changes.

use super::{PATH, WRITE_CAPABILITIES, block_backup_path, render_block_for_server};
use crate::core::topology::{ClusterName, Topology};
use crate::host::init::sandbox::{Sandbox, WritablePaths};
use crate::host::init::unit_file_builder::{StartedWhen, Unit, unit_path};
use crate::host::script::Script;

/// Adds the steps that start the path unit that watches `/etc/hosts`, and enable it at boot.
pub fn add_steps_to_start_watcher(script: Script, topology: &Topology, server: &str) -> Script {
    script
        .set("names", path_unit_name(topology.cluster_name()))
        .set("copy", block_backup_path(topology.cluster_name()))
        .set("block", render_block_for_server(topology, server, &[]))
        .line(include_str!("watcher.sh"))
}

/// The name of the path unit that waits for changes of `/etc/hosts`. Names of clusters have no `@`, so no cluster's
/// member has this name.
#[must_use]
pub fn path_unit_name(cluster: &ClusterName) -> String {
    format!("etcd-hosts@{cluster}.path")
}

#[must_use]
pub fn unit_paths(cluster: &ClusterName) -> [String; 2] {
    ["service", "path"].map(|kind| unit_path(&format!("etcd-hosts@{cluster}.{kind}")))
}

/// Renders the watcher's service unit and path unit, each as a pair of file path and contents.
#[must_use]
pub fn render_units(cluster: &ClusterName, guard: &str) -> [(String, String); 2] {
    let [service, path] = unit_paths(cluster);
    let description = format!("Puts the names of the etcd cluster {cluster} back into {PATH}");
    let restorer = Unit::service(description, StartedWhen::Exited)
        // At a limit, the watcher would give up too. The script pauses before it ends instead.
        .without_start_limit()
        .exec_start(format!("/bin/sh {guard} keep-names"))
        .without_start_stop_logs()
        .sandbox(&Sandbox {
            capabilities: WRITE_CAPABILITIES,
            // `/etc/hosts` may be a link to another place.
            writable_paths: WritablePaths::Everywhere,
            address_families: "AF_UNIX",
            ..Sandbox::default()
        });
    let description = format!("Waits for changes of {PATH}, for the names of the etcd cluster {cluster}");
    let watcher = Unit::path_watcher(description, PATH);
    [(service, restorer.to_string()), (path, watcher.to_string())]
}
