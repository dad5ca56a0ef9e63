//! The timer that places the leader between applies: where all members reach it (a rescue), and otherwise in
//! `leader_networks` (a return). etcd has no setting for either.
//!
//! `leader_timer.sh` describes the protocol, and `leader_timer/leader.sh` continues it. It uses keys, so the servers need no client port of each other. The kernel
//! reports whether a peer is alive, since `etcd_network_active_peers` goes on counting a dead one.

use std::collections::BTreeSet;

use super::etcdctl_wrapper;
use super::layout::Layout;
use crate::core::topology::ClusterName;
use crate::host::sandbox::{Sandbox, WritablePaths};
use crate::host::shell_quoting::quote;
use crate::host::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, RestartPolicy, StartedWhen, Unit, unit_path};
use crate::host::{ShellFragment, hosts_file};

/// The shell function `hear`, which reports the peers whose data a member receives.
pub const HEAR_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("hear.sh"), &[]);

pub fn timer_name(cluster: &ClusterName) -> String {
    format!("etcd-leader@{cluster}.timer")
}

/// The paths of the leader timer's script, service unit and timer unit.
pub fn script_and_unit_paths(layout: &Layout) -> [String; 3] {
    let cluster = layout.cluster();
    [
        format!("{}/return-leader", layout.etc_dir()),
        unit_path(&format!("etcd-leader@{cluster}.service")),
        unit_path(&timer_name(cluster)),
    ]
}

/// The contents of the files in [`script_and_unit_paths`], in the same order. An import reads the networks back from
/// the script's comment, where JSON keeps them on one line.
pub fn script_and_unit_contents(
    layout: &Layout,
    networks: &BTreeSet<&str>,
    preferred_servers: &BTreeSet<String>,
) -> [String; 3] {
    let cluster = layout.cluster();
    let [script_path, ..] = script_and_unit_paths(layout);
    let script = format!(
        "#!/bin/sh\n{MANAGED_BY_TERRAFORM_HEADER}\n#leader_networks={}\ncluster={cluster}\npreferred={}\netcdctl={}\nhosts_file={}\n{HEAR_FUNCTION}{}",
        serde_json::json!(networks),
        quote(&Vec::from_iter(preferred_servers.iter().map(String::as_str)).join(" ")),
        etcdctl_wrapper::wrapper_path(layout),
        hosts_file::PATH,
        concat!(include_str!("leader_timer.sh"), include_str!("leader_timer/leader.sh"))
    );
    let description = format!("Places the leader of the etcd cluster {cluster}");
    // With a run that never ends, a oneshot service would keep the boot from finishing.
    let service = Unit::service(&description, StartedWhen::Forked)
        .without_start_limit()
        .restart(RestartPolicy::Always, "10")
        .exec_start(format!("/bin/sh {script_path}"))
        .syslog_identifier("etcd-leader")
        .without_start_stop_logs()
        .unset_proxy_variables()
        .sandbox(&Sandbox {
            writable_paths: WritablePaths::AllOfRunDir,
            address_families: "AF_INET AF_INET6 AF_NETLINK AF_UNIX",
            ..Sandbox::default()
        });
    let timer = Unit::timer(description).fire_after_delay_then_repeat("10", "10").accuracy("1");
    [script, service.to_string(), timer.to_string()]
}
