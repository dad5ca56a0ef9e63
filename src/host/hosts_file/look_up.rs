//! Servers whose public address is a name: each other server looks it up again and again, and keeps its hosts file up to date without Terraform.

use super::{DNS_LOOKUP_FUNCTIONS, EDIT, PATH, RESOLVER, WRITES_HOSTS, copy, view};
use crate::core::topology::{ClusterName, Topology};
use crate::host::init::sandbox::{Sandbox, Writes};
use crate::host::init::unit::{MANAGED, Started, Unit, unit_path};
use crate::host::{DISK, FileSpec, PRIVILEGE, Script};

/// The shell function that takes all of this away.
pub(super) const FORGET: &str = include_str!("look_up/forget.sh");

/// The unit that begins each lookup.
#[must_use]
pub fn timer_name(cluster: &ClusterName) -> String {
    format!("etcd-look-up@{cluster}.timer")
}

#[must_use]
pub fn units(cluster: &ClusterName) -> [String; 2] {
    ["service", "timer"].map(|kind| unit_path(&format!("etcd-look-up@{cluster}.{kind}")))
}

/// Whether this server has names to look up.
#[must_use]
pub fn is_needed_on(topology: &Topology, server: &str) -> bool {
    view(topology, server).is_some_and(|view| view.addresses.values().any(|address| address.dns_name().is_some()))
}

/// Has the script look up the names in its `block`, and write the copy of that. The script ends if one has no address.
#[must_use]
pub(super) fn resolve(script: Script, topology: &Topology) -> Script {
    script
        .set("peer_ports", peer_ports(topology))
        .include(DNS_LOOKUP_FUNCTIONS)
        .line("block=$(look_up_names \"$block\" \"$(cat /etc/hosts 2>/dev/null)\"); all_known \"$block\"")
}

fn peer_ports(topology: &Topology) -> String {
    let named = topology
        .servers()
        .values()
        .filter(|server| server.public_dns_name().is_some());
    let places = named.map(|server| format!("{}:{}", topology.domain().stable_name(&server.name), server.peer_port));
    places.collect::<Vec<String>>().join(" ")
}

fn program_file(cluster: &ClusterName) -> String {
    format!("/etc/etcd/{cluster}/look-up")
}

/// The unit that looks the names up once.
pub(crate) fn service(cluster: &ClusterName) -> String {
    let description = format!("Looks up the addresses of servers of the etcd cluster {cluster}");
    Unit::service(description, Started::Finished)
        .without_start_limit()
        .run(format!("/bin/sh {}", program_file(cluster)))
        .start_timeout("120")
        .quiet()
        .sandbox(&Sandbox {
            capabilities: &format!("{WRITES_HOSTS} CAP_NET_ADMIN CAP_SETGID CAP_SETUID"),
            writes: Writes::Everywhere,
            sockets: "AF_INET AF_INET6 AF_NETLINK AF_UNIX",
            ..Sandbox::default()
        })
        .to_string()
}

/// The unit that starts the service again and again.
pub(crate) fn timer(cluster: &ClusterName) -> String {
    let description = format!("Has the addresses of servers of the etcd cluster {cluster} looked up");
    Unit::timer(description).repeats("1", "10").accuracy("1").to_string()
}

/// Has the names looked up from now on.
#[must_use]
pub(super) fn begin(script: Script, topology: &Topology) -> Script {
    let cluster = topology.cluster_name();
    let [service, timer] = units(cluster);
    let program = format!(
        "#!/bin/sh\n{MANAGED}\ncluster={cluster}\ncopy={}\nhosts_file={PATH}\nrest={}\npeer_ports={}\n{DISK}{PRIVILEGE}{EDIT}{DNS_LOOKUP_FUNCTIONS}{}",
        copy(cluster),
        RESOLVER.as_secs(),
        crate::host::shell::quote(&peer_ports(topology)),
        include_str!("look_up/run.sh")
    );
    script
        .set("look_up", timer_name(cluster))
        .write_file(&FileSpec::owned_by_root(program_file(cluster), 0o755, program))
        .line("services_prepare; changed=0")
        .write_file(&FileSpec::owned_by_root(service, 0o644, self::service(cluster)))
        .write_file(&FileSpec::owned_by_root(timer, 0o644, self::timer(cluster)))
        .line(include_str!("look_up/begin.sh"))
}
