//! Observes and sets the interfaces of flannel on a server. [`crate::core::membership::k3s::flannel`] decides.

use super::config_files::{K3sServerModel, parse_cluster_wide_options};
use crate::core::membership::k3s::flannel::{NetworkInterfaces, desired_flannel_iface, interfaces_of_previous_backend};
use crate::host::{FileToWrite, Script, ScriptOutput, ShellFragment};

/// The k3s configuration file that sets `flannel-iface`. The interface is known only on the server, so it is not among
/// the options that a plan renders.
const FLANNEL_CONFIG_FILE: &str = "/etc/rancher/k3s/config.yaml.d/52-etcd-k3s-flannel.yaml";
const OBSERVE_INTERFACES_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("flannel.sh"), &[]);

pub(super) fn add_observe_steps(script: Script, server: &K3sServerModel) -> Script {
    let model = server.cluster.servers.get(&server.server);
    script
        .set("private", model.map_or("", |model| model.private_address.as_str()))
        .set("flannel_file", FLANNEL_CONFIG_FILE)
        .include(OBSERVE_INTERFACES_SCRIPT)
}

pub(super) fn parse_interfaces(output: &ScriptOutput) -> NetworkInterfaces {
    let is_name = |name: &&str| {
        (1..16).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let name = |key| output.value(key).filter(is_name).map(str::to_owned);
    NetworkInterfaces {
        private_interface: name("flannel.private"),
        default_route_interface: name("flannel.default"),
        flannel_iface_set_by_provider: name("flannel.written"),
        user_sets_flannel_iface: output.value("flannel.chosen").is_some(),
        has_flannel_interface: output.value("flannel.exists").is_some(),
    }
}

/// Returns the value of `flannel-iface` that keeps this server's pods on the private network, or `None` if no such
/// option is needed.
pub(crate) fn needed_flannel_iface<'a>(
    server: &K3sServerModel,
    configuration: &str,
    observed: &'a NetworkInterfaces,
) -> Option<&'a str> {
    let is_set_by_user = server.config.iter().any(|config| config.contains_key("flannel-iface"));
    desired_flannel_iface(&parse_cluster_wide_options(configuration), is_set_by_user, observed)
        .filter(|_| server.runs_agent())
}

/// Returns the `flannel-iface` that the provider writes: the needed one, if the cluster has `private_flannel`.
pub(crate) fn flannel_iface_to_write<'a>(
    server: &K3sServerModel,
    configuration: &str,
    observed: &'a NetworkInterfaces,
) -> Option<&'a str> {
    needed_flannel_iface(server, configuration, observed).filter(|_| server.cluster.private_flannel == Some(true))
}

pub(super) fn add_write_interface_steps(script: Script, interface: Option<&str>) -> Script {
    match interface {
        Some(name) => {
            let text = format!("# Managed by Terraform.\nflannel-iface: \"{name}\"\n");
            script.write_file(&FileToWrite::owned_by_root(FLANNEL_CONFIG_FILE, 0o600, text))
        }
        None => script.line(format!("remove_files {FLANNEL_CONFIG_FILE}")),
    }
}

/// Extends a script so that it deletes the interfaces of the previous flannel backend, if the backend changes. k3s has
/// to be stopped.
pub(super) fn add_delete_old_interfaces_steps(
    script: Script,
    configuration: &str,
    old_configuration: Option<&str>,
) -> Script {
    let outdated = interfaces_of_previous_backend(
        &parse_cluster_wide_options(configuration),
        old_configuration.map(parse_cluster_wide_options).as_ref(),
    );
    outdated.into_iter().fold(script, |script, name| {
        script.line(format!("PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin ip link delete {name} 2>/dev/null || true"))
    })
}
