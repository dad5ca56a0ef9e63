//! Periodic DNS lookups for servers whose public address is a name. Each other server resolves the name on a timer, and
//! keeps its hosts file up to date without Terraform.

use super::{
    DNS_LOOKUP_FUNCTIONS, EDIT_HOSTS_FUNCTION, GO_HOSTS_FILE_CACHE_TIME, PATH, WRITE_CAPABILITIES, block_backup_path,
    peer_addresses_used_by_server,
};
use crate::core::topology::{ClusterName, Topology};
use crate::host::init::sandbox::{Sandbox, WritablePaths};
use crate::host::init::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, StartedWhen, Unit, unit_path};
use crate::host::{DISK_SYNC_FUNCTIONS, FileToWrite, PRIVILEGE_FUNCTIONS, Script};

/// Defines the shell function `forget_look_up`, which removes the periodic DNS lookup from a server.
pub(super) const UNINSTALL_FUNCTION: &str = include_str!("look_up/forget.sh");

/// The name of the timer unit that starts each DNS lookup.
#[must_use]
pub fn timer_name(cluster: &ClusterName) -> String {
    format!("etcd-look-up@{cluster}.timer")
}

#[must_use]
pub fn unit_paths(cluster: &ClusterName) -> [String; 2] {
    ["service", "timer"].map(|kind| unit_path(&format!("etcd-look-up@{cluster}.{kind}")))
}

/// Whether this server has names to look up.
#[must_use]
pub fn server_has_peers_with_dns_names(topology: &Topology, server: &str) -> bool {
    peer_addresses_used_by_server(topology, server)
        .is_some_and(|view| view.addresses.values().any(|address| address.dns_name().is_some()))
}

/// Adds the steps that resolve the DNS names in the script's variable `block`. The script fails if a name has no
/// address.
#[must_use]
pub(super) fn add_steps_to_resolve_dns_names(script: Script, topology: &Topology) -> Script {
    script
        .set("peer_ports", peer_endpoints_of_dns_named_servers(topology))
        .include(DNS_LOOKUP_FUNCTIONS)
        .line("block=$(look_up_names \"$block\" \"$(cat /etc/hosts 2>/dev/null)\"); all_known \"$block\"")
}

fn peer_endpoints_of_dns_named_servers(topology: &Topology) -> String {
    let servers = topology.servers().values().filter(|server| server.public_dns_name().is_some());
    let endpoints =
        servers.map(|server| format!("{}:{}", topology.domain().stable_dns_name_of(&server.name), server.peer_port));
    endpoints.collect::<Vec<String>>().join(" ")
}

pub(crate) fn lookup_script_path(cluster: &ClusterName) -> String {
    format!("/etc/etcd/{cluster}/look-up")
}

/// Renders the service unit that resolves the DNS names once.
pub(crate) fn render_service_unit(cluster: &ClusterName) -> String {
    let description = format!("Looks up the addresses of servers of the etcd cluster {cluster}");
    Unit::service(description, StartedWhen::Exited)
        .without_start_limit()
        .exec_start(format!("/bin/sh {}", lookup_script_path(cluster)))
        .start_timeout("120")
        .without_start_stop_logs()
        .sandbox(&Sandbox {
            capabilities: &format!("{WRITE_CAPABILITIES} CAP_NET_ADMIN CAP_SETGID CAP_SETUID"),
            writable_paths: WritablePaths::Everywhere,
            address_families: "AF_INET AF_INET6 AF_NETLINK AF_UNIX",
            ..Sandbox::default()
        })
        .to_string()
}

/// Renders the timer unit that starts the lookup service periodically.
pub(crate) fn render_timer_unit(cluster: &ClusterName) -> String {
    let description = format!("Has the addresses of servers of the etcd cluster {cluster} looked up");
    Unit::timer(description).fire_after_delay_then_repeat("1", "10").accuracy("1").to_string()
}

/// Adds the steps that install the lookup script and its units, and start the timer.
#[must_use]
pub(super) fn add_install_steps(script: Script, topology: &Topology) -> Script {
    let cluster = topology.cluster_name();
    let [service, timer] = unit_paths(cluster);
    let program = format!(
        "#!/bin/sh\n{MANAGED_BY_TERRAFORM_HEADER}\ncluster={cluster}\ncopy={}\nhosts_file={PATH}\nrest={}\npeer_ports={}\n{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{EDIT_HOSTS_FUNCTION}{DNS_LOOKUP_FUNCTIONS}{}",
        block_backup_path(cluster),
        GO_HOSTS_FILE_CACHE_TIME.as_secs(),
        crate::host::shell_quoting::quote(&peer_endpoints_of_dns_named_servers(topology)),
        include_str!("look_up/run.sh")
    );
    script
        .set("look_up", timer_name(cluster))
        .write_file(&FileToWrite::owned_by_root(lookup_script_path(cluster), 0o755, program))
        .line("services_prepare; changed=0")
        .write_file(&FileToWrite::owned_by_root(service, 0o644, render_service_unit(cluster)))
        .write_file(&FileToWrite::owned_by_root(timer, 0o644, render_timer_unit(cluster)))
        .line(include_str!("look_up/begin.sh"))
}
