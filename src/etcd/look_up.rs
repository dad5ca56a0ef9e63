//! Servers whose public address is a name: each other server looks it up again and again, and keeps its hosts file up to date without Terraform.

use super::names;
use super::unit::{KEPT_FROM, KEPT_FROM_TOO, WRITES_HOSTS};
use crate::host::{FileSpec, PRIVILEGE, Script};
use crate::topology::{ClusterName, Topology, View, hosts_block};

/// The shell function that takes all of this away.
pub const FORGET: &str = include_str!("look_up/forget.sh");
/// How long etcd keeps what it has read of the hosts file, in seconds, and one more (Go, `net/hosts.go`: `cacheMaxAge`).
const RESOLVER_S: u8 = 6;
const MANAGED: &str = "# Managed by Terraform (terraform-provider-etcd). Changes made here are overwritten.";

/// The unit that begins each lookup.
#[must_use]
pub fn timer_name(cluster: &ClusterName) -> String {
    format!("etcd-look-up@{cluster}.timer")
}

/// Where its units are.
#[must_use]
pub fn units(cluster: &ClusterName) -> [String; 2] {
    ["service", "timer"].map(|kind| format!("/etc/systemd/system/etcd-look-up@{cluster}.{kind}"))
}

/// Whether a server with this view has names to look up.
#[must_use]
pub fn is_needed(view: &View) -> bool {
    view.addresses.values().any(|address| address.name().is_some())
}

/// The same for a server of this cluster.
#[must_use]
pub fn is_needed_on(topology: &Topology, server: &str) -> bool {
    let name = topology.find(server).ok().map(|(name, _)| name);
    let view = name.and_then(|name| topology.view(name).ok());
    view.is_some_and(|view| is_needed(&view))
}

/// Has the script look up the names in its `block`, and write the copy of that. The script ends if one has no address.
#[must_use]
pub fn resolve(script: Script) -> Script {
    script
        .line(hosts_block::look_up_script())
        .line("block=$(look_up_names \"$block\" \"$(cat /etc/hosts 2>/dev/null)\"); all_known \"$block\"")
}

fn program_file(cluster: &ClusterName) -> String {
    format!("/etc/etcd/{cluster}/look-up")
}

/// The unit that looks the names up once.
pub(super) fn service(cluster: &ClusterName) -> String {
    let run = program_file(cluster);
    format!(
        "{MANAGED}\n[Unit]\nDescription=Looks up the addresses of servers of the etcd cluster {cluster}\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=oneshot\nExecStart=/bin/sh {run}\nTimeoutStartSec=120\nLogLevelMax=notice\nSyslogLevel=notice\n\
         CapabilityBoundingSet={WRITES_HOSTS} CAP_NET_ADMIN CAP_SETGID CAP_SETUID\n{KEPT_FROM}\nProtectSystem=no\n\
         RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX\n{KEPT_FROM_TOO}\n"
    )
}

/// Has the names looked up from now on.
#[must_use]
pub fn begin(script: Script, cluster: &ClusterName) -> Script {
    let [service, timer] = units(cluster);
    let program = format!(
        "#!/bin/sh\n{MANAGED}\ncluster={cluster}\ncopy={}\nhosts_file=/etc/hosts\nrest={RESOLVER_S}\n{PRIVILEGE}{}{}{}",
        names::copy(cluster),
        hosts_block::script(),
        hosts_block::look_up_script(),
        include_str!("look_up/run.sh")
    );
    let timer_text = format!(
        "{MANAGED}\n[Unit]\nDescription=Has the addresses of servers of the etcd cluster {cluster} looked up\n\n\
         [Timer]\nOnActiveSec=1\nOnUnitInactiveSec=10\nAccuracySec=1\n\n[Install]\nWantedBy=timers.target\n"
    );
    script
        .set("look_up", timer_name(cluster))
        .write_file(&FileSpec::of_root(program_file(cluster), 0o755, program))
        .line("services_prepare; changed=0")
        .write_file(&FileSpec::of_root(service, 0o644, self::service(cluster)))
        .write_file(&FileSpec::of_root(timer, 0o644, timer_text))
        .line(include_str!("look_up/begin.sh"))
}
