//! The operations of `etcd_cluster` on its servers: observe, write each server's view of its peers' addresses, write
//! bootstrap permits, and clean up. Each is one script, run on all servers at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use super::observation::{ServerObservation, unexpired_ca_digests};
use super::preflight::Preflight;
use crate::ambient::clock;
use crate::backend::etcd::member::parts::add_removal_shell_functions;
use crate::core::membership::bootstrap::{ClusterFilesOnServer, ObservedServer};
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::preflight::{network_probe, parse_probe_results};
use crate::core::reconcile::cleanup::{CleanupReport, LeftoverMemberPolicy};
use crate::core::reconcile::cluster::BootstrapPermit;
use crate::core::topology::ssh_links::SshLinkTraffic;
use crate::core::topology::{ClusterName, Topology};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::restore::{RestoreInstructions, render_lease_list};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::BorrowedClientCertificate;
use crate::fleet::members::revocation::files::ObservedRevocations;
use crate::fleet::servers::parallel::{ResultsByServer, file_name_timestamp, root_only_one_line_file};
use crate::fleet::servers::{cleanup_report, machine_identity, ports_in_use};
use crate::fleet::shell_fragments::{
    AWAIT_FIRST_START_FUNCTIONS, CLUSTER_TOKEN_FILE_FUNCTIONS, REMOVE_MEMBER_FUNCTIONS,
    REPORT_BOOTSTRAP_PERMIT_FUNCTION, REPORT_CLIENT_CERT_AND_KEY_FUNCTION, REPORT_REMOVED_DATA_FUNCTIONS,
    REPORT_STOPPED_UNITS_SCRIPT,
};
use crate::fleet::ssh_links;
use crate::host::file_system::missing_mount;
use crate::host::hosts_file::{self, look_up};
use crate::host::{
    ClockOffset, Host, MOUNT_FUNCTIONS, RunError, Script, ScriptOutput, ShellFragment, UnitProperties,
    server_text_sanitizing,
};

const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("observe.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        HAS_WAL_FUNCTION,
        AWAIT_FIRST_START_FUNCTIONS,
        REPORT_BOOTSTRAP_PERMIT_FUNCTION,
        REPORT_REMOVED_DATA_FUNCTIONS,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
        ports_in_use::REPORT_PORTS_IN_USE_FUNCTION,
    ],
);
/// Creates `$directory`, the cluster's directory in `/etc/etcd`.
pub(super) const CREATE_CLUSTER_DIR_SCRIPT: &str =
    "umask 022; mkdir -p /etc/etcd; umask 077; only_roots /etc/etcd passable; mkdir -p \"$directory\"";
const FAIL_IF_BOOTSTRAPPED_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("not_founded.sh"), &[READ_CONFIG_FUNCTIONS, HAS_WAL_FUNCTION]);
const CLEANUP_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("clear.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        MOUNT_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        HAS_WAL_FUNCTION,
        REMOVE_MEMBER_FUNCTIONS,
        REPORT_REMOVED_DATA_FUNCTIONS,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
    ],
);

/// Whether an observation also reads the server's client certificate, for connecting to the members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientCertificate {
    Borrow,
    Skip,
}

/// Observes the cluster's files and data on one server. Changes nothing, except that a `preflight` starts its listener
/// there.
///
/// # Errors
///
/// If the script can't run.
pub(crate) async fn observe(
    host: &Host,
    topology: &Topology,
    server: &str,
    preflight: Option<&Preflight<'_>>,
) -> Result<ServerObservation, RunError> {
    observe_with_optional_certificate(host, topology, server, preflight, ClientCertificate::Skip).await
}

/// Observes one server like [`observe`], and borrows its client certificate on request.
///
/// # Errors
///
/// If the script can't run.
pub(super) async fn observe_with_optional_certificate(
    host: &Host,
    topology: &Topology,
    server: &str,
    preflight: Option<&Preflight<'_>>,
    certificate: ClientCertificate,
) -> Result<ServerObservation, RunError> {
    let ports = topology
        .find_server(server)
        .map(|(_, server)| format!("{} {}", server.peer_port, server.client_port))
        .unwrap_or_default();
    run_observe_script(host, topology, server, preflight, certificate, ports).await
}

/// Observes a server of a bootstrapped cluster, and borrows its client certificate. Skips the search for processes on
/// the member's ports, which only a bootstrap needs.
pub(super) async fn observe_bootstrapped_server(
    host: &Host,
    topology: &Topology,
    server: &str,
) -> Result<ServerObservation, RunError> {
    run_observe_script(host, topology, server, None, ClientCertificate::Borrow, String::new()).await
}

async fn run_observe_script(
    host: &Host,
    topology: &Topology,
    server: &str,
    preflight: Option<&Preflight<'_>>,
    certificate: ClientCertificate,
    ports: String,
) -> Result<ServerObservation, RunError> {
    let cluster = topology.cluster_name();
    let mut script = Script::new("observing the server");
    if let Some(preflight) = preflight {
        // A listener from an earlier preflight may still hold the port.
        script = preflight.add_stop_listener_steps(script);
    }
    script = script.set("cluster", cluster.as_str()).set("ports", ports);
    script = hosts_file::with_block_delimiter_variables(script, cluster)
        .include(OBSERVE_SCRIPT)
        .line(hosts_file::REPORT_BLOCK_SCRIPT)
        .line(machine_identity::IDENTIFY_MACHINE_SCRIPT);
    let units = ssh_link_and_dns_units(topology, server);
    if !units.is_empty() {
        script = script.set("units", units.join(" ")).include(REPORT_STOPPED_UNITS_SCRIPT);
        script = ssh_links::add_observe_steps(script, topology, SshLinkTraffic::EtcdPeers);
    }
    if certificate == ClientCertificate::Borrow {
        script = script.include(REPORT_CLIENT_CERT_AND_KEY_FUNCTION).line("lend \"$etc/pki\"");
        script =
            script.line("tell_pem peer-ca \"$etc/pki/peer-ca.crt\"; tell_pem client-ca \"$etc/pki/client-ca.crt\"");
        script = script.line("tell_file revoked \"$etc/revoked\"");
    }
    if let Some(preflight) = preflight {
        script = preflight.add_check_and_listener_steps(script, server);
    }
    let output = host.run_checked(&script.line("tell date_last \"$(date +%s.%N)\"")).await?;
    Ok(parse_observation(&output, topology, clock::system_time()))
}

/// Returns the units that a server's member needs to find its peers, in addition to the hosts file: SSH links and the
/// DNS lookup timer.
fn ssh_link_and_dns_units(topology: &Topology, server: &str) -> Vec<String> {
    let mut units = ssh_links::unit_names_for_server(topology, SshLinkTraffic::EtcdPeers, server);
    if look_up::server_has_peers_with_dns_names(topology, server) {
        units.push(look_up::timer_name(topology.cluster_name()));
    }
    units
}

fn parse_observation(output: &ScriptOutput, topology: &Topology, received_at: SystemTime) -> ServerObservation {
    let machine_identity =
        machine_identity::parse_machine_identity(output, |name| Some(server_text_sanitizing::sanitize_name(name)));
    let member_is_running = UnitProperties::for_main_unit(output).main_pid().is_some();
    ServerObservation {
        cluster_files: parse_cluster_files(output, topology),
        data_dir: output.value("data-place").unwrap_or_default().to_owned(),
        moved_aside_data_dirs: output.values("aside").map(str::to_owned).collect(),
        member_is_running,
        adoption_is_unfinished: output.value("adopting").is_some(),
        rolled_back_to: output.value("rollback.token").map(Into::into),
        rolled_back_from: output.value("rollback.old-token").map(Into::into),
        clock_offset: ClockOffset::from_script_start_and_end_times(output, received_at),
        listener_arch_or_error: network_probe::parse_listener_status(output),
        preflight_measurements: parse_probe_results(output),
        machine_identity,
        borrowed_client_certificate: BorrowedClientCertificate::from_output(output),
        peer_addresses_in_hosts_file: parse_peer_addresses(output, topology),
        peer_and_client_ca_digests: ["peer-ca", "client-ca"]
            .map(|name| unexpired_ca_digests(output.multiline_value(name).unwrap_or_default(), clock::now())),
        revoked_serials: ObservedRevocations::from_output(output).serials,
        ssh_link_keys_need_rotation: output.value("link-keys-due").is_some(),
        stopped_link_and_dns_units: output.values("stopped").map(server_text_sanitizing::sanitize_name).collect(),
    }
}

fn parse_cluster_files(output: &ScriptOutput, topology: &Topology) -> ClusterFilesOnServer {
    ClusterFilesOnServer {
        cluster_token: output.value("token").map(Into::into),
        // A permit without peer URLs is for any.
        has_bootstrap_permit: output.value("permit").is_some()
            && output.value("permit-peers").is_none_or(|peers| peers == topology.initial_cluster_with_stable_names()),
        member_data_dir: output.value("data").map(str::to_owned),
        initial_members: output.value("founding").map(member_names_in_initial_cluster),
        has_bootstrapped_marker: output.value("founded").is_some(),
        ports_in_use: ports_in_use::parse_ports_in_use(output),
        unmounted_mount_point: missing_mount::reported_missing_mount_point(output),
        token_file_is_damaged: output.value("token-damaged").is_some(),
    }
}

/// Returns the addresses in the hosts file by server name. Those of one server are joined with commas.
fn parse_peer_addresses(output: &ScriptOutput, topology: &Topology) -> BTreeMap<String, String> {
    let names = topology.server_names_by_stable_dns_name();
    let mut addresses: BTreeMap<String, String> = BTreeMap::new();
    for entry in hosts_file::BlockEntry::parse_all(output) {
        let address = entry.configured_dns_name_or_address();
        let server = names.get(entry.member_host_name).map_or(entry.member_host_name, |server| server.as_str());
        addresses
            .entry(server.to_owned())
            .and_modify(|list| *list = format!("{list}, {address}"))
            .or_insert_with(|| address.to_owned());
    }
    addresses
}

/// Converts the observations of the servers to the input of the bootstrap decision.
pub(crate) fn bootstrap_decision_input(
    observations: &ResultsByServer<ServerObservation>,
) -> BTreeMap<String, ObservedServer> {
    observations
        .iter()
        .map(|(name, outcome)| {
            let server = match outcome {
                Ok(observation) => ObservedServer::Reachable(observation.cluster_files.clone()),
                Err(error) => ObservedServer::Unreachable(error.to_string()),
            };
            (name.clone(), server)
        })
        .collect()
}

fn member_names_in_initial_cluster(initial_cluster: &str) -> BTreeSet<String> {
    let entries = initial_cluster.split(',').filter_map(|entry| entry.split_once('='));
    entries.map(|(name, _)| name.to_owned()).collect()
}

/// Writes the peers' addresses into one server's hosts file, and the bootstrap permit if there is a `permit`. The
/// `extra_lines` stay in the hosts file too.
///
/// # Errors
///
/// If the script fails: the hosts file can't be edited, the disk is full, or another run has bootstrapped the cluster
/// in the meantime.
pub(super) async fn write_peer_addresses_and_permit(
    host: &Host,
    topology: &Topology,
    server: &str,
    token: &ClusterToken,
    permit: Option<BootstrapPermit<'_, (RestoreInstructions, &[i64])>>,
    preflight: Option<&Preflight<'_>>,
    extra_lines: &[String],
) -> Result<(), RunError> {
    let cluster = topology.cluster_name();
    let directory = format!("/etc/etcd/{cluster}");
    let mut script = Script::new("writing the peers' addresses into /etc/hosts");
    if let Some(preflight) = preflight {
        // Stop the listener before any step that may fail.
        script = preflight.add_stop_listener_steps(script);
    }
    script = hosts_file::add_steps_to_write_peer_addresses(script, topology, server, extra_lines, |script| {
        script.set("directory", &directory).line(CREATE_CLUSTER_DIR_SCRIPT)
    });
    if let Some(BootstrapPermit { snapshot, .. }) = permit {
        let restore = snapshot.map(|(instructions, leases)| (instructions, *leases));
        script = add_bootstrap_permit_steps(script.include(FAIL_IF_BOOTSTRAPPED_SCRIPT), topology, token, restore);
    }
    host.run_checked(&script).await.map(drop)
}

/// Extends a script so that it writes the token and the bootstrap permit. With a `restore`, the member will
/// bootstrap from a snapshot, and revoke these leases. The script must have set `directory`.
pub(super) fn add_bootstrap_permit_steps(
    script: Script,
    topology: &Topology,
    token: &ClusterToken,
    restore: Option<(&RestoreInstructions, &[i64])>,
) -> Script {
    let directory = format!("/etc/etcd/{}", topology.cluster_name());
    // Write the token first: a permit must never exist without it.
    let mut script = script
        .write_file(&root_only_one_line_file(format!("{directory}/token"), token))
        // A configuration of an earlier bootstrap may name other servers. The member's create writes the one for this
        // permit.
        .line("remove_files \"$directory/founding.yaml\" \"$directory/restore\" \"$directory/restored-leases\" \"$directory/founded\"");
    if let Some((instructions, leases)) = restore {
        if !leases.is_empty() {
            let path = format!("{directory}/restored-leases");
            script = script.write_file(&root_only_one_line_file(path, &render_lease_list(leases)));
        }
        // Before the permit: a member that is to start from a snapshot must never bootstrap without it.
        script = script.write_file(&root_only_one_line_file(format!("{directory}/restore"), &instructions.render()));
    }
    // The peer URLs make the cluster's ID: with others this permit is void.
    let permit = format!("{token}\n{}", topology.initial_cluster_with_stable_names());
    script.write_file(&root_only_one_line_file(format!("{directory}/founding-permit"), &permit))
}

/// Returns the value of `members` that selects this policy in the cleanup script.
fn leftover_policy_script_argument(policy: LeftoverMemberPolicy) -> &'static str {
    match policy {
        LeftoverMemberPolicy::RefuseIfRunningOrHasData => "refuse",
        LeftoverMemberPolicy::RefuseIfRunningAndManaged => "refuse-running",
        LeftoverMemberPolicy::StopAndMoveDataAside => "take",
    }
}

/// Removes the cluster's files from one server. `policy` says what happens to a member that is still there.
///
/// # Errors
///
/// If the script fails.
pub(crate) async fn clean_up_server(
    host: &Host,
    topology: &Topology,
    server: &str,
    token: &ClusterToken,
    policy: LeftoverMemberPolicy,
) -> Result<CleanupReport, RunError> {
    let name = topology.cluster_name();
    let script = hosts_file::with_edit_functions(Script::new("taking the cluster off the server"))
        .set("cluster", name.as_str())
        .set("token", token)
        .set("server", server);
    let script = hosts_file::with_block_delimiter_variables(script, name)
        .set("stamp", file_name_timestamp())
        .set("members", leftover_policy_script_argument(policy));
    let script =
        add_removal_shell_functions(script, name).line(hosts_file::REMOVE_BLOCK_FUNCTION).include(CLEANUP_SCRIPT);
    Ok(cleanup_report::parse_cleanup_report(&host.run_checked(&script).await?))
}

/// Whether this data directory has a member's write-ahead log.
pub(super) async fn has_wal(host: &Host, data_dir: &str) -> Result<bool, RunError> {
    let script = Script::new("looking for the member's data")
        .set("data", data_dir)
        .include(HAS_WAL_FUNCTION)
        .line("if has_log \"$data\"; then tell data yes; fi");
    Ok(host.run_checked(&script).await?.value("data").is_some())
}

/// Returns the names of the clusters that have a token file on this server.
pub(crate) async fn list_clusters_on_server(host: &Host, timeout: Duration) -> Result<BTreeSet<String>, RunError> {
    let script = Script::new("looking for clusters").with_fixed_timeout(timeout).line(include_str!("clusters.sh"));
    let output = host.run_checked(&script).await?;
    let names = output.values("cluster").filter(|name| ClusterName::parse(name).is_ok());
    Ok(names.map(str::to_owned).collect())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::host::{VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

    /// Sets up a server on which the member's user has made three symlinks to other users' data, and a directory whose
    /// name has a symlink's name as its first line.
    const SYMLINK_ATTACK_SCRIPT: &str = r#"
        cluster=of-a-test ports=
        mkdir -p data/member.before-1 others/main.removed-1 others/member.before-1
        ln -s ../others/main.removed-1 data/member.before-2
        ln -s ../others/member.before-1 data/member.before-3
        mkdir "$(printf 'data/member.before-3\nx')"
        mkdir -p usual/of-a-test.removed-1 others/own.removed-3
        ln -s ../others/main.removed-1 usual/of-a-test.removed-2
        ln -s ../others/own.removed-3 usual/of-a-test.removed-3
        if [ "$(id -u)" = 0 ]; then chown -h 65534 usual/of-a-test.removed-2; fi
        locate_data() { data=$(pwd -P)/data; }
        await_start() { :; }
        tell_permit() { :; }
        whole_line() { false; }
        tell_missing_mount() { :; }
        has_log() { false; }
        service_value() { :; }
        report_ports() { :; }
        config_read() { configured=; }
    "#;

    /// A warning advises the user to delete the reported directories, so another user must not be able to choose them.
    #[test]
    fn another_users_symlink_is_not_reported_as_moved_aside_data() {
        for shell in installed_shells_for_tests() {
            let dir = tempfile::tempdir().expect("a folder");
            let root = dir.path().canonicalize().expect("it is there");
            let observe = format!("{}{}", super::REPORT_REMOVED_DATA_FUNCTIONS, include_str!("observe.sh"))
                .replace("/var/lib/etcd", &format!("{}/usual", root.display()));
            let script = [VALUE_REPORTING_SHELL_FUNCTIONS, SYMLINK_ATTACK_SCRIPT, &observe].concat();
            let mut command = Command::new(shell[0]);
            command.args(&shell[1..]).args(["-euc", &script]);
            let output = command.current_dir(&root).env("LC_ALL", "C").output().expect("it runs");
            assert!(output.status.success(), "{shell:?}: {output:?}");
            let said = String::from_utf8_lossy(&output.stdout);
            let named: Vec<&str> = said.lines().filter(|line| line.starts_with("aside")).collect();
            let mut own = vec!["usual/of-a-test.removed-1", "data/member.before-1"];
            if rustix::process::geteuid().is_root() {
                own.insert(1, "others/own.removed-3");
            }
            let own = own.iter().map(|path| format!("aside[]={}/{path}", root.display()));
            assert_eq!(named, own.collect::<Vec<_>>(), "{shell:?}");
        }
    }
}
