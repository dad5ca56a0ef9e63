//! Observes and installs k3s on a server.

use std::collections::BTreeMap;
use std::time::Duration;

use time::OffsetDateTime;

use super::config_files::{AGENT_TOKEN_FILE_PREFIX, CONFIG_FILE, K3sServerModel, TOKEN_FILE};
use super::declared_files::{self, FileChanges};
use super::permissions::{self, FileAccess};
use super::{flannel, own_options};
use crate::ambient::clock;
use crate::backend::k3s::{
    BINARY_INFO_FUNCTIONS, DATASTORE_CA_CHANGE_FUNCTIONS, INSTALLED_BINARY_FUNCTIONS, MOVE_ASIDE_FUNCTIONS,
    REPORT_K3S_FACTS_FUNCTIONS, cluster_config_dir, service_units,
};
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::k3s::certificate_renewal::{ExpiringCertificates, find_expiring_certificates};
use crate::core::membership::k3s::flannel::NetworkInterfaces;
use crate::core::membership::k3s::own_options::OwnOption;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::certificates::{expiry_of_expired_by_purpose, parse};
use crate::etcd::wal::{self, HAS_WAL_FUNCTION, REPORT_FIRST_WAL_BYTES_FUNCTION};
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file};
use crate::fleet::shell_fragments::AWAIT_FIRST_START_FUNCTIONS;
use crate::host::file_system::faults;
use crate::host::{
    FileToWrite, Host, PATH_USABILITY_SHELL_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ScriptOutput, Secret,
    ShellFragment, UnitProperties,
};

pub(super) const RESOLVE_BINARY_PATH_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("place.sh"), &[PATH_USABILITY_SHELL_FUNCTIONS, INSTALLED_BINARY_FUNCTIONS]);
/// The purpose of the certificate that a member shows to its peers.
pub(super) const PEER_CERTIFICATE: &str = "peers";
/// The number of restarts by systemd from which k3s counts as failed.
const CRASH_LOOP_RESTARTS: u32 = 4;
const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("look.sh"),
    &[
        AWAIT_FIRST_START_FUNCTIONS,
        faults::SHELL_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        REPORT_FIRST_WAL_BYTES_FUNCTION,
        REPORT_K3S_FACTS_FUNCTIONS,
        BINARY_INFO_FUNCTIONS,
        RESOLVE_BINARY_PATH_FUNCTION,
        DATASTORE_CA_CHANGE_FUNCTIONS,
    ],
);
const MOVE_OLD_CAS_ASIDE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("old_authorities.sh"), &[HAS_WAL_FUNCTION, MOVE_ASIDE_FUNCTIONS]);
const REMOVE_JOIN_PERMIT_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("stop_joining.sh"), &[HAS_WAL_FUNCTION]);

#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedK3sInstallation {
    pub config_file_contents: Option<String>,
    pub unit_file_contents: Option<String>,
    /// The guard script that the unit starts.
    pub guard_file_contents: Option<String>,
    pub binary_path: Option<String>,
    /// The version that the requested k3s binary reports.
    pub binary_version: Option<String>,
    /// The SHA-256 of the requested k3s binary.
    pub binary_checksum: Option<String>,
    /// The path of the requested binary or of a parent directory, if a user other than root can modify it.
    pub binary_path_writable_by_non_root: Option<String>,
    /// The service's state, as systemd names it.
    pub service_active_state: Option<String>,
    /// Whether systemd keeps restarting k3s.
    pub is_crash_looping: bool,
    /// The Terraform object that owns this k3s server.
    pub owning_terraform_object: Option<TerraformObjectId>,
    /// Whether k3s was marked for a restart that has not happened yet.
    pub restart_pending: bool,
    /// Whether k3s reports that its etcd member was removed from the cluster.
    pub etcd_member_was_removed: bool,
    /// The purpose and expiry time of each expired certificate of k3s' etcd.
    pub expired_certificates: BTreeMap<&'static str, OffsetDateTime>,
    pub expiring_certificates: Option<ExpiringCertificates>,
    /// Whether the server has a write-ahead log of etcd.
    pub has_etcd_wal: bool,
    pub runs_without_wal: bool,
    /// The ID of the etcd member whose data the server has.
    pub member_id_in_data: Option<u64>,
    /// Whether the server has the password file of its Kubernetes node.
    pub has_node_password: bool,
    /// The configuration for `kubectl`.
    pub kubeconfig: Option<Secret>,
    /// The token for joining through this server, which includes the CA's checksum.
    pub join_token: Option<Secret>,
    /// The agent token in the file that the server's options name.
    pub agent_token: Option<Secret>,
    /// Whether the server's file for `secrets-encryption` has no key, as `k3s secrets-encrypt enable` leaves it.
    pub encryption_config_lacks_key: bool,
    pub network_interfaces: NetworkInterfaces,
    pub own_options: Vec<OwnOption>,
    pub starts_at_boot: bool,
    pub read_only_disk: Option<String>,
    pub file_access: FileAccess,
    pub declared_file_changes: FileChanges,
}

impl ObservedK3sInstallation {
    pub(crate) fn service_state(&self) -> UnitProperties<'_> {
        UnitProperties::from_active_state(self.service_active_state.as_deref())
    }

    /// Whether k3s runs, or is being started.
    pub(crate) fn is_running(&self) -> bool {
        self.service_state().is_active_or_reloading() || self.service_state().is_starting()
    }

    /// Whether k3s runs, but would not after a reboot.
    pub(crate) fn must_be_enabled(&self) -> bool {
        self.is_running() && !self.starts_at_boot && !self.was_never_installed()
    }

    pub(crate) fn was_never_installed(&self) -> bool {
        self.binary_path.is_none() && self.config_file_contents.is_none()
    }

    /// Whether the installed options, binary path, unit and flannel interface are exactly the desired ones. The guard
    /// is not compared: it is read at each start, so a new one needs no restart.
    pub(crate) fn matches_desired(&self, server: &K3sServerModel, configuration: &str, binary: &str) -> bool {
        let unit = service_units::render_k3s_unit(&server.cluster.name, server.has_embedded_etcd());
        self.config_file_contents.as_deref() == Some(configuration)
            && self.binary_path.as_deref() == Some(binary)
            && self.unit_file_contents.as_ref() == Some(&unit)
            && self.network_interfaces.flannel_iface_set_by_provider.as_deref()
                == flannel::flannel_iface_to_write(server, configuration, &self.network_interfaces)
    }

    /// Whether k3s runs and needs a restart: one is pending, a certificate has expired, or the installed files differ
    /// from the desired ones.
    pub(super) fn needs_restart(&self, server: &K3sServerModel, configuration: &str, binary: &str) -> bool {
        self.is_running()
            && (self.restart_pending
                || !self.expired_certificates.is_empty()
                || self.declared_file_changes.values().any(|change| change.restarts())
                || !self.matches_desired(server, configuration, binary))
    }

    /// Whether k3s runs and has certificates that expire soon, which a restart would renew.
    pub(crate) fn needs_restart_to_renew_certs(&self) -> bool {
        self.is_running() && self.expiring_certificates.is_some_and(|expiring| !expiring.restart_did_not_renew)
    }

    /// Whether the binary's SHA-256 differs from the expected one. `false` if either is unknown.
    pub(crate) fn binary_checksum_differs(&self, expected: Option<&str>) -> bool {
        self.binary_checksum.is_some() && expected.is_some() && self.binary_checksum.as_deref() != expected
    }

    /// Whether the server has a guard script that differs from the one that this provider version writes.
    pub(super) fn has_outdated_guard_script(&self, cluster: &str) -> bool {
        self.guard_file_contents.is_some()
            && self.guard_file_contents != Some(service_units::render_start_guard_script(cluster))
    }
}

/// Observes k3s on one server. `binary_path` is the path of the binary whose version and checksum are read, or empty.
///
/// # Errors
///
/// If the script fails.
pub(crate) async fn observe_installation(
    host: &Host,
    server: &K3sServerModel,
    binary_path: &str,
) -> Result<ObservedK3sInstallation, RunError> {
    let script = Script::new("looking for k3s")
        .set("cluster", &server.cluster.name)
        .set("wanted", binary_path)
        .set("head", wal::METADATA_PREFIX_BYTES.to_string())
        .include(OBSERVE_SCRIPT);
    let script = declared_files::add_observe_steps(permissions::add_observe_steps(script, server), server);
    let output = host.run_checked(&flannel::add_observe_steps(own_options::add_observe_steps(script), server)).await?;
    Ok(parse_installation(&output, server, permissions::judge(host, server, &output).await?))
}

fn parse_installation(
    output: &ScriptOutput,
    server: &K3sServerModel,
    file_access: FileAccess,
) -> ObservedK3sInstallation {
    let text = |key| output.multiline_value(key).map(str::to_owned);
    let certificates = [
        (PEER_CERTIFICATE, output.multiline_value("certificate-peer")),
        ("clients", output.multiline_value("certificate-server")),
        ("k3s itself", output.multiline_value("certificate-client")),
    ];
    let service = UnitProperties::for_main_unit(output);
    let kubernetes_pems = [output.multiline_value("certificate-api"), output.multiline_value("certificate-admin")];
    let pems = certificates.iter().map(|(_, pem)| *pem).chain(kubernetes_pems);
    let expiries = pems.filter_map(|pem| Some(parse(pem?).ok()?.not_after.unix_timestamp()));
    let restarted_with = output.value("restarted-with").and_then(|time| time.parse().ok());
    ObservedK3sInstallation {
        expiring_certificates: find_expiring_certificates(expiries, restarted_with, clock::now().unix_timestamp()),
        expired_certificates: expiry_of_expired_by_purpose(certificates, clock::now()),
        runs_without_wal: output.value("wal-deleted").is_some(),
        has_etcd_wal: output.value("log-head").is_some(),
        member_id_in_data: output.value("log-head").and_then(wal::member_id_from_hex),
        config_file_contents: text("options"),
        unit_file_contents: text("unit"),
        guard_file_contents: text("guard"),
        binary_path: output.value("binary").map(str::to_owned),
        binary_version: output.value("version").map(str::to_owned),
        binary_checksum: output.value("sum").filter(|checksum| !checksum.is_empty()).map(str::to_owned),
        binary_path_writable_by_non_root: output.value("loose").filter(|path| !path.is_empty()).map(str::to_owned),
        service_active_state: service.active_state().map(str::to_owned),
        is_crash_looping: service.is_starting() && service.was_restarted_often(),
        owning_terraform_object: output.value("object").and_then(TerraformObjectId::parse),
        restart_pending: output.value("pending").is_some(),
        has_node_password: output.value("node-password").is_some(),
        etcd_member_was_removed: output.value("removed").is_some(),
        kubeconfig: text("kubeconfig").map(Secret::new),
        join_token: text("join-token").map(|token| Secret::new(token.trim())),
        agent_token: text("agent-token").map(|token| Secret::new(token.trim())),
        encryption_config_lacks_key: output.value("encryption-without-key").is_some(),
        network_interfaces: flannel::parse_interfaces(output),
        own_options: own_options::parse(output),
        read_only_disk: faults::read_only_disk(output),
        starts_at_boot: service.is_enabled(),
        file_access,
        declared_file_changes: declared_files::parse_changes(output, server),
    }
}

/// Whether k3s failed, or systemd keeps restarting it. `output` has `ActiveState` and `NRestarts`.
pub(crate) fn service_has_failed(output: &ScriptOutput) -> bool {
    let service = UnitProperties::for_main_unit(output);
    service.has_failed()
        || (!service.is_active() && service.restart_count().is_some_and(|count| count >= CRASH_LOOP_RESTARTS))
}

/// Returns a script that marks k3s for a restart, so that the next apply restarts it even if this one fails.
pub(super) fn mark_restart_pending_script(cluster: &str) -> Script {
    Script::new("noting that k3s has to be restarted")
        .set("etc", cluster_config_dir(cluster))
        .include(PRIVILEGE_FUNCTIONS)
        .line("only_roots \"$etc\"; if [ -d \"$etc\" ]; then write_text \"$etc/restart-pending\" ''; fi")
}

/// A version as k3s writes it, with a "v" in front.
pub(crate) fn with_v_prefix(text: &str) -> String {
    format!("v{}", text.trim_start_matches('v'))
}

/// The permit that allows a k3s server without data to start once.
#[derive(Clone, Debug)]
pub(super) enum StartPermit {
    /// No permit: the server has data, or needs none.
    None,
    Bootstrap,
    /// A permit to join the cluster through the server at this URL.
    Join(String),
}

/// Returns a script that removes k3s' joining permit. It must run before the server's member is removed, or a k3s
/// without data would add itself again at once.
pub(super) fn script_to_remove_join_permit(cluster: &str) -> Script {
    Script::new("keeping k3s from joining by itself")
        .set("etc", cluster_config_dir(cluster))
        .set("data", format!("{DEFAULT_DATA_DIR}/server/db/etcd"))
        .include(REMOVE_JOIN_PERMIT_SCRIPT)
}

/// Returns a script that updates the guard, which k3s' next start reads.
pub(super) fn script_to_update_start_guard(cluster: &str) -> Script {
    let etc = cluster_config_dir(cluster);
    Script::new("writing what starts k3s")
        .include(PRIVILEGE_FUNCTIONS)
        .set("etc", &etc)
        .line("only_roots \"$etc\"")
        .write_file(&FileToWrite::owned_by_root(
            format!("{etc}/guard"),
            0o755,
            service_units::render_start_guard_script(cluster),
        ))
}

/// The tokens that are written to the server before k3s starts.
#[derive(Clone, Copy)]
pub(super) struct TokensToWrite<'a> {
    /// The server token to write. `None` leaves the token on the server as it is.
    pub server_token: Option<&'a Secret>,
    pub agent_token: Option<&'a Secret>,
}

/// Returns the script that writes k3s' files and permit, and starts it. A running k3s is restarted.
pub(super) fn install_and_start_script(
    server: &K3sServerModel,
    configuration: &str,
    observed: &ObservedK3sInstallation,
    binary: &str,
    tokens: TokensToWrite<'_>,
    permit: &StartPermit,
    claim_file: Option<FileToWrite>,
) -> Script {
    let cluster = &server.cluster.name;
    let etc = cluster_config_dir(cluster);
    let mut script = Script::new("starting k3s")
        .extend_timeout_unless_fixed(Duration::from_secs(180))
        .set("etc", &etc)
        .set("binary", binary)
        .include(PRIVILEGE_FUNCTIONS)
        .line("umask 022; mkdir -p \"$etc\" /etc/rancher/k3s/config.yaml.d; umask 077")
        .line("only_roots \"$etc\"; only_roots /etc/rancher/k3s/config.yaml.d")
        // The marker stays until k3s runs with these files.
        .line("write_text \"$etc/restart-pending\" ''; remove_files \"$etc/resting\"");
    // The agent token is written before the options that name its file.
    let agent_file = server.agent_token_file();
    if let Some((file, token)) = agent_file.as_ref().zip(tokens.agent_token) {
        script = script.write_file(&FileToWrite::owned_by_root(file, 0o600, format!("{}\n", token.expose())));
    }
    let interface = flannel::flannel_iface_to_write(server, configuration, &observed.network_interfaces);
    script = flannel::add_write_interface_steps(script, interface)
        .write_file(&FileToWrite::owned_by_root(CONFIG_FILE, 0o600, configuration))
        .write_file(&FileToWrite::owned_by_root(
            crate::host::unit_file_builder::unit_path("k3s.service"),
            0o644,
            service_units::render_k3s_unit(cluster, server.has_embedded_etcd()),
        ))
        .write_file(&FileToWrite::owned_by_root(format!("{etc}/guard"), 0o755, service_units::render_start_guard_script(cluster)))
        .include(RESOLVE_BINARY_PATH_FUNCTION)
        .line("binary=$(place_of \"$binary\"); relabel \"$binary\"; label_k3s \"$binary\"; write_text \"$etc/binary\" \"$binary\"")
        .set("agent_file", agent_file.unwrap_or_default())
        .line(format!(
            "for file in {AGENT_TOKEN_FILE_PREFIX}*; do if [ -f \"$file\" ] && [ \"$file\" != \"$agent_file\" ]; then remove_files \"$file\"; fi; done"
        ));
    script = add_token_steps(script, tokens.server_token);
    script = declared_files::add_change_steps(script, server, &observed.declared_file_changes);
    if let Some(claim_file) = claim_file {
        script = script.write_file(&claim_file);
    }
    if let Some(expiring) = observed.expiring_certificates {
        script = script.write_file(&FileToWrite::owned_by_root(
            format!("{etc}/restarted-with"),
            0o644,
            format!("{}\n", expiring.earliest_expiry),
        ));
    }
    if !server.has_embedded_etcd() {
        script = script.write_file(&FileToWrite::owned_by_root(format!("{etc}/external"), 0o644, ""));
    }
    script = add_permit_steps(script, server, permit);

    script = script
        .line("umask 022; mkdir -p /usr/local/bin 2>/dev/null || true")
        .line("case $binary in /usr/local/lib/etcd-k3s/*) if is_installed_k3s \"$binary\" && { [ ! -e /usr/local/bin/k3s ] || is_installed_k3s \"$(readlink /usr/local/bin/k3s)\"; }; then ln -sfn \"$binary\" /usr/local/bin/k3s; sync_names /usr/local/bin/k3s; fi ;; esac")
        .line("services_reload\nservice_reset k3s.service")
        .line("service_enable k3s.service\nservice_do stop k3s.service 2>/dev/null || true");
    if let StartPermit::Join(_) = permit {
        script = script.set("stamp", file_name_timestamp()).include(MOVE_OLD_CAS_ASIDE_SCRIPT);
    }
    flannel::add_delete_old_interfaces_steps(script, configuration, observed.config_file_contents.as_deref())
        .line("service_begin start k3s.service")
}

fn add_token_steps(script: Script, server_token: Option<&Secret>) -> Script {
    if let Some(token) = server_token {
        return script.write_file(&root_only_one_line_file(TOKEN_FILE.to_owned(), token.expose()));
    }
    // If a power cut has emptied the file, k3s' own copy has the token that its data is encrypted with.
    script
        .set("given", TOKEN_FILE)
        .set("stored", format!("{DEFAULT_DATA_DIR}/server/token"))
        .line(r#"if [ -f "$given" ] && [ ! -s "$given" ] && [ -s "$stored" ]; then write_text "$given" "$(cat "$stored")"; fi"#)
}

/// Writes the permit, and removes one of the other kind.
fn add_permit_steps(script: Script, server: &K3sServerModel, permit: &StartPermit) -> Script {
    let etc = cluster_config_dir(&server.cluster.name);
    match permit {
        StartPermit::None => script,
        StartPermit::Bootstrap => {
            let file = root_only_one_line_file(format!("{etc}/founding-permit"), server.cluster.id());
            script.line("remove_files \"$etc/joining-permit\"").write_file(&file)
        }
        StartPermit::Join(url) => {
            let file = root_only_one_line_file(format!("{etc}/joining-permit"), &format!("server: {url}"));
            script.line("remove_files \"$etc/founding-permit\"").write_file(&file)
        }
    }
}

/// Reads the administrator's kubeconfig from the server. `None` if k3s has not run.
pub(crate) async fn read_kubeconfig(host: &Host) -> Result<Option<String>, RunError> {
    let script = Script::new("reading the kubeconfig").line("tell_file kubeconfig /etc/rancher/k3s/k3s.yaml");
    Ok(host.run_checked(&script).await?.multiline_value("kubeconfig").map(str::to_owned))
}
