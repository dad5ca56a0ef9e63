//! Writes a k3s cluster's files on a server, before k3s is installed.

use super::{DecodedK3sCluster, REMOVE_ADDRESS_TRANSLATION_FUNCTION};
use crate::backend::k3s::{cluster_config_dir, service_units};
use crate::core::topology::k3s_address_translation::nft_table_name;
use crate::core::topology::{ClusterName, ServerName};
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::host::{FileToWrite, Host, PRIVILEGE_FUNCTIONS, RunError, Script};

/// Selects the files and services that only some servers of a k3s cluster get.
pub(super) struct OptionalClusterFiles {
    pub write_nft_rules: bool,
    pub write_bootstrap_permit: bool,
    /// Whether to write the marker that tells the guard that the cluster has an agent token, or had one.
    pub write_agent_token_marker: bool,
    /// Whether the server's service for silent connections has to be installed, changed or removed.
    pub update_reconnect_service: bool,
}

/// Writes the cluster's ID and address translation on a server, and activates the translation. `parts` selects the
/// rest, such as the bootstrap permit.
pub(super) async fn write_cluster_files(
    host: &Host,
    decoded: &DecodedK3sCluster,
    server: &str,
    parts: OptionalClusterFiles,
) -> Result<(), RunError> {
    let cluster = &decoded.cluster;
    let config_dir = cluster_config_dir(&cluster.name);
    let mut script = Script::new("putting addresses into place")
        .set("etc", &config_dir)
        .include(PRIVILEGE_FUNCTIONS)
        .line("umask 022; mkdir -p \"$etc\"; only_roots \"$etc\"")
        .write_file(&root_only_one_line_file(format!("{config_dir}/id"), cluster.id()))
        // Records which of the cluster's servers this machine is.
        .write_file(&root_only_one_line_file(format!("{config_dir}/server"), server));

    if parts.write_nft_rules
        && let Some(translation) = decoded.address_translation_for_nft_rules()
        && let Ok(server_name) = ServerName::parse(server)
        && let Ok(cluster_name) = ClusterName::parse(&cluster.name)
    {
        let files =
            service_units::address_translation_files(&cluster_name, &server_name, translation, cluster.service_name());
        script = add_translation_steps(script, &cluster.name, files);
    } else if let Ok(cluster_name) = ClusterName::parse(&cluster.name) {
        script = script
            .set("cluster", &cluster.name)
            .set("table", nft_table_name(&cluster_name))
            .include(REMOVE_ADDRESS_TRANSLATION_FUNCTION)
            .line(r#"if [ -f "$etc/rules.nft" ]; then untranslate; remove_files "$etc/address" "$etc/translation" "$etc/arp-rules.nft" "$etc/basic-rules.nft" "$etc/servers-only-rules.nft" "$etc/rules.nft"; fi"#);
    }
    if parts.update_reconnect_service {
        script = decoded.desired_reconnect_service().add_install_or_remove_steps(script);
    }

    // The guard reads the last marker, and an import the others.
    for (is_due, marker) in [
        (cluster.private_flannel == Some(true), "private-flannel"),
        (cluster.wireguard == Some(true), "wireguard"),
        (cluster.secrets_encryption == Some(true), "secrets-encryption"),
        (parts.write_agent_token_marker, "had-agent-token"),
    ] {
        if is_due {
            script = script.write_file(&root_only_one_line_file(format!("{config_dir}/{marker}"), "yes"));
        }
    }
    if parts.write_bootstrap_permit {
        script = script
            .line("remove_files \"$etc/founded\"")
            .write_file(&root_only_one_line_file(format!("{config_dir}/founding-permit"), cluster.id()));
    }
    host.run_checked(&script).await.map(drop)
}

/// Extends a script so that it writes the `files` of the address translation, and puts their rules in force.
fn add_translation_steps(mut script: Script, cluster: &str, files: impl IntoIterator<Item = FileToWrite>) -> Script {
    script = script.line("former=$(cat \"$etc/address\" 2>/dev/null || true)");
    for file in files {
        script = script.write_file(&file);
    }
    script
        .set("unit", service_units::address_translation_unit_name(cluster))
        .line("if [ $changed = 1 ]; then services_reload; fi")
        .line("service_enable \"$unit.service\" \"$unit-check.timer\"")
        .line("service_do start \"$unit.service\"\nsh \"$etc/translation\" check\nservice_do start \"$unit-check.timer\"")
        // The rules that are in force may be the previous ones.
        .line("if [ $changed = 1 ]; then service_do reload \"$unit.service\"; fi")
        // The machine may have had another name, with another address: packets for the next owner of that one must
        // not end here.
        .line(
            "PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin; own=$(cat \"$etc/address\")\n\
             if [ -n \"$former\" ] && [ \"$former\" != \"$own\" ]; then ip address del \"$former/32\" dev lo 2>/dev/null || true; fi",
        )
}
