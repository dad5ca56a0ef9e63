//! The units and scripts that k3s and its address translation need on a server.

use super::{DATASTORE_CA_CHANGE_FUNCTIONS, INSTALLED_BINARY_FUNCTIONS, cluster_config_dir};
use crate::core::topology::k3s_address_translation::nft_table_name;
use crate::core::topology::{ClusterName, K3sAddressTranslation, ServerName};
use crate::etcd::reconnect;
use crate::etcd::service_unit::REFUSED_START_EXIT_STATUS;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::host::sandbox::{Sandbox, WritablePaths};
use crate::host::unit_file_builder::{
    FIREWALL_UNITS, NETWORK_ONLINE_TARGET, RestartPolicy, StartedWhen, UNIT_DIR, Unit, unit_path,
};
use crate::host::{DISK_SYNC_FUNCTIONS, FileToWrite, PRIVILEGE_FUNCTIONS, manual_commands};

/// Returns the name of the unit that sets up the address translation, without its suffix.
pub fn address_translation_unit_name(cluster: &str) -> String {
    format!("etcd-k3s-{cluster}")
}

/// Returns the cluster's name as it appears in the names of its SSH links and of its service for silent connections. It
/// has a prefix, since an `etcd_cluster` may have the plain name.
pub fn k3s_prefixed_cluster_name(cluster: &str) -> String {
    format!("k3s_{cluster}")
}

fn fill_placeholders(text: &str, cluster: &ClusterName, table: &str) -> String {
    text.replace("@CLUSTER@", cluster.as_str()).replace("@TABLE@", table)
}

/// Renders the guard, the script that decides whether and how k3s starts.
pub fn render_start_guard_script(cluster: &str) -> String {
    let guard = include_str!("guard.sh").replace("@CLUSTER@", cluster);
    format!(
        "#!/bin/sh\n# Managed by Terraform. Changes made here are overwritten.\nset -eu\n{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{HAS_WAL_FUNCTION}{INSTALLED_BINARY_FUNCTIONS}{DATASTORE_CA_CHANGE_FUNCTIONS}{guard}"
    )
}

/// Renders three units: the service that sets up the address translation before `service` starts, the service that
/// checks it, and the timer of that check.
fn render_address_translation_units(cluster: &str, service: &str) -> [String; 3] {
    let etc = cluster_config_dir(cluster);
    let description = format!("Addresses of the etcd of k3s cluster {cluster}");
    let sandbox = Sandbox {
        capabilities: "CAP_NET_ADMIN",
        writable_paths: WritablePaths::AllOfRunDir,
        address_families: "AF_INET AF_INET6 AF_NETLINK AF_UNIX",
        ..Sandbox::default()
    };
    // SELinux denies a sandboxed service the change of domain that /bin/sh has, and logs that at each run.
    let setup = Unit::service(&description, StartedWhen::Exited)
        .after(&[FIREWALL_UNITS])
        .before(service)
        .remain_after_exit()
        .exec_start(format!("/usr/bin/env sh {etc}/translation up"))
        .exec_reload(format!("/usr/bin/env sh {etc}/translation up"))
        .sandbox(&sandbox)
        .start_at_boot();
    let check = Unit::service(&description, StartedWhen::Exited)
        .exec_start(format!("/usr/bin/env sh {etc}/translation check"))
        .without_start_stop_logs()
        .sandbox(&sandbox);
    let timer = Unit::timer(&description).fire_after_delay_then_repeat("5s", "5s").accuracy("1s");
    [setup, check, timer].map(|unit| unit.with_short_header_comment().to_string())
}

/// Returns the files of one server's address translation: its rules and address, and the units that restore them at
/// boot or after removal.
pub fn address_translation_files(
    cluster: &ClusterName,
    server: &ServerName,
    translation: &K3sAddressTranslation,
    service: &str,
) -> Vec<FileToWrite> {
    let etc = cluster_config_dir(cluster.as_str());
    let unit = address_translation_unit_name(cluster.as_str());
    let address = translation.virtual_member_address(server).map_or_else(String::new, |address| format!("{address}\n"));
    let [service, check, timer] = render_address_translation_units(cluster.as_str(), service);
    vec![
        FileToWrite::owned_by_root(format!("{etc}/basic-rules.nft"), 0o644, translation.basic_nft_ruleset(server)),
        FileToWrite::owned_by_root(
            format!("{etc}/servers-only-rules.nft"),
            0o644,
            translation.servers_only_nft_ruleset(server),
        ),
        FileToWrite::owned_by_root(format!("{etc}/arp-rules.nft"), 0o644, translation.arp_nft_ruleset(server)),
        FileToWrite::owned_by_root(format!("{etc}/rules.nft"), 0o644, translation.nft_ruleset(server)),
        FileToWrite::owned_by_root(format!("{etc}/address"), 0o644, address),
        FileToWrite::owned_by_root(
            format!("{etc}/translation"),
            0o755,
            fill_placeholders(include_str!("translation.sh"), cluster, &translation.nft_table()),
        ),
        FileToWrite::owned_by_root(unit_path(&format!("{unit}.service")), 0o644, service),
        FileToWrite::owned_by_root(unit_path(&format!("{unit}-check.service")), 0o644, check),
        FileToWrite::owned_by_root(unit_path(&format!("{unit}-check.timer")), 0o644, timer),
    ]
}

/// Returns the command with which a user removes the provider's k3s installation from a server, except the data. A
/// reboot removes the rest.
pub fn manual_cleanup_command(cluster: &str) -> String {
    let etc = cluster_config_dir(cluster);
    let unit = address_translation_unit_name(cluster);
    let instance = k3s_prefixed_cluster_name(cluster);
    let table = ClusterName::parse(cluster).map(|name| nft_table_name(&name)).unwrap_or_default();
    let units =
        ["k3s.service", &format!("{unit}.service"), &format!("{unit}-check.service"), &format!("{unit}-check.timer")]
            .map(|name| format!("{UNIT_DIR}/{name}"))
            .join(" ");
    let k3s_files = "/etc/rancher/k3s/config.yaml.d/5?-etcd-k3s*.yaml /etc/rancher/k3s/etcd-k3s.*token*";
    let commands = [
        manual_commands::stop_and_disable(&format!("k3s {unit}-check.timer {unit}")),
        format!("rm -rf --one-file-system {etc} {units} {k3s_files}"),
        manual_commands::stop_and_delete_units(&[reconnect::unit_name(&instance)]),
        reconnect::manual_removal_command(&instance),
        crate::etcd::manual_cleanup::ssh_link_removal_command(&instance),
        format!("{} && nft delete table ip {table}", manual_commands::DAEMON_RELOAD),
    ];
    manual_commands::steps_to_paste(&commands)
}

/// Renders the service unit of k3s itself. With `translated`, it starts after the address translation.
pub fn render_k3s_unit(cluster: &str, translated: bool) -> String {
    let etc = cluster_config_dir(cluster);
    let translation = format!("{}.service", address_translation_unit_name(cluster));
    let dependencies: &[&str] =
        if translated { &[NETWORK_ONLINE_TARGET, &translation] } else { &[NETWORK_ONLINE_TARGET] };
    Unit::service(format!("k3s server of cluster {cluster}"), StartedWhen::NotifiedReady)
        .with_short_header_comment()
        .documentation("https://docs.k3s.io")
        .after(dependencies)
        .wants(dependencies)
        .exec_start(format!("/bin/sh {etc}/guard"))
        .with_container_runtime_settings()
        .start_timeout("0")
        .restart(RestartPolicy::Always, "5s")
        .no_restart_on_exit_status(REFUSED_START_EXIT_STATUS)
        .start_at_boot()
        .to_string()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::service_unit::assert_exposure_at_most;

    #[test]
    fn systemd_rates_the_translation_units_as_well_sandboxed() {
        let [setup, check, _timer] = render_address_translation_units("main", "k3s.service");
        assert_exposure_at_most(2.2, &setup);
        assert_exposure_at_most(2.2, &check);
    }

    #[test]
    fn the_unit_files_match_their_snapshots() {
        let translation = render_address_translation_units("main", "k3s.service").concat();
        insta::assert_snapshot!(
            [translation, render_k3s_unit("main", true), render_k3s_unit("main", false)].concat() + "(end)"
        );
    }

    #[test]
    fn a_binary_that_others_can_change_is_not_started_and_uses_up_no_permit() {
        let dir = tempfile::tempdir().expect("a folder");
        let here = dir.path().join("here");
        let program = dir.path().join("k3s");
        std::fs::create_dir(&here).expect("a folder");
        std::fs::write(&program, "#!/bin/sh\necho started\n").expect("a file");
        std::fs::write(here.join("binary"), program.display().to_string()).expect("a file");
        std::fs::write(here.join("founding-permit"), "id").expect("a file");
        let guard = render_start_guard_script("main").replace("/etc/etcd-k3s/main", &here.display().to_string());
        let options = here.join("options.yaml");
        std::fs::write(&options, "debug: false\n").expect("a file");
        let guard = guard.replace("/etc/rancher/k3s/config.yaml.d/50-etcd-k3s.yaml", &options.display().to_string());
        // The directory for temporary files is writable by all users.
        for shell in ["sh", "bash"] {
            let ran = std::process::Command::new(shell).args(["-c", &guard]).output();
            let ran = ran.expect("the shell runs");
            let said = String::from_utf8_lossy(&ran.stderr);
            assert_eq!(ran.status.code(), Some(78), "{shell}: {said}");
            assert!(said.contains("a user other than root can change"), "{shell}: {said}");
            assert!(ran.stdout.is_empty() && here.join("founding-permit").exists(), "{shell}");
        }
    }

    #[test]
    fn the_number_of_admitted_sources_is_no_change_of_the_rules() {
        let dir = tempfile::tempdir().unwrap();
        let live = dir.path().join("live");
        std::fs::write(&live, "set admitted {\n\tsize 65535\n}\n").unwrap();
        std::fs::write(dir.path().join("address"), "").unwrap();
        let script = include_str!("translation.sh")
            .replace("/etc/etcd-k3s/@CLUSTER@", dir.path().to_str().unwrap())
            .replace("/run/etcd-k3s/@CLUSTER@", live.to_str().unwrap());
        let in_force = |nft: &str| {
            let text = format!("nft() {{ {nft}; }}\n{script}");
            std::process::Command::new("sh").args(["-c", &text, "sh", "in-force"]).status().unwrap().success()
        };
        assert!(in_force(r"printf 'set admitted {\n\tsize 65535\n}\n'"));
        assert!(in_force(r"printf 'set admitted {\n\tsize 65535\t# count 1\n}\n'"));
        assert!(!in_force(r"printf 'set admitted {\n\tsize 1\t# count 1\n}\n'"));
        assert!(!in_force("false"));
    }
}
