//! The backend for k3s with its embedded etcd: observes and changes its cluster and its servers.

pub(crate) mod cluster;
pub mod etcd_client;
pub mod observe;
pub(crate) mod server;
pub mod server_queries;
pub mod service_units;

use crate::config::k3s::warnings;
use crate::etcd::binary_version;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::warnings::earlier_data_warning;
use crate::fleet::shell_fragments::CHOSEN_DISK_FUNCTION;
use crate::host::{MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, ScriptOutput, ShellFragment, server_text_sanitizing};

const INSTALLED_BINARY_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("k3s/installed.sh"), &[]);
const MOVE_ASIDE_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("k3s/move_aside.sh"), &[MOUNT_FUNCTIONS, CHOSEN_DISK_FUNCTION]);
const DELETE_DATA_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("k3s/delete_data.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const DECLARED_FILES_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("k3s/declared_files.sh"), &[]);
const DELETE_CREDENTIALS_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("k3s/credentials.sh"), &[]);
const POD_NETWORK_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("k3s/pod_network.sh"), &[PRIVILEGE_FUNCTIONS]);
const REMOVE_K3S_FUNCTIONS: ShellFragment = ShellFragment::functions(
    include_str!("k3s/remove.sh"),
    &[
        MOUNT_FUNCTIONS,
        INSTALLED_BINARY_FUNCTIONS,
        CHOSEN_DISK_FUNCTION,
        MOVE_ASIDE_FUNCTIONS,
        DELETE_CREDENTIALS_FUNCTIONS,
        DELETE_DATA_FUNCTIONS,
        DECLARED_FILES_FUNCTIONS,
        POD_NETWORK_FUNCTIONS,
    ],
);
const BINARY_INFO_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("k3s/program.sh"), &[binary_version::BINARY_VERSION_FUNCTIONS]);

/// Warns of what a script with [`REMOVE_K3S_FUNCTIONS`] or [`DECLARED_FILES_FUNCTIONS`] has left.
fn warn_of_undeleted_data(connections: &Connections, server: &str, output: &ScriptOutput) {
    let paths = |key| {
        Some(Vec::from_iter(output.values(key).map(server_text_sanitizing::to_single_line)))
            .filter(|paths| !paths.is_empty())
    };
    let warnings = [
        paths("stays").map(|paths| warnings::k3s_data_not_deleted(server, paths)),
        paths("own-ca").map(|paths| warnings::k3s_own_ca_kept(server, paths)),
        paths("rules-left").map(|errors| warnings::k3s_rules_not_deleted(server, errors)),
        paths("file-kept").map(|paths| warnings::k3s_file_kept(server, paths)),
        paths("file-aside").map(|paths| warnings::k3s_file_moved_aside(server, paths)),
    ];
    let earlier_data = earlier_data_warning(server, output.values("aside-left"));
    let warnings = warnings.into_iter().flatten().chain(earlier_data);
    warnings.for_each(|warning| connections.warn_after_change(warning));
}

/// Returns the directory for a k3s cluster's files on its servers.
pub fn cluster_config_dir(cluster: &str) -> String {
    format!("/etc/etcd-k3s/{cluster}")
}

/// The shell functions that detect a changed CA of k3s' external datastore: `datastore_authority` and
/// `trusts_former FOLDER`.
pub const DATASTORE_CA_CHANGE_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("k3s/trust.sh"), &[]);
/// The shell functions that several scripts use to report facts about k3s: `tell_options`, `tell_join_token`,
/// `tell_agent_token`, `was_removed` and `as_planned [FILE]`.
pub const REPORT_K3S_FACTS_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("k3s/probes.sh"), &[]);
