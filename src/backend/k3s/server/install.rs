//! Observes and installs k3s on a server.

use std::collections::BTreeMap;
use std::time::Duration;

use time::OffsetDateTime;

use super::flannel;
use super::model::{AGENT_TOKEN, CONFIGURATION, K3sServerModel, TOKEN};
use crate::ambient::clock;
use crate::backend::k3s::{INSTALLED, PROBES, PROGRAM, TRUST, directory, unit};
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::k3s::certificate_renewal::{ExpiringCertificates, find_expiring_certificates};
use crate::core::membership::k3s::flannel::NetworkInterfaces;
use crate::core::membership::object_id::TerraformObjectId;
use crate::etcd::certificates::{expired_by_purpose, parse};
use crate::etcd::wal;
use crate::etcd::wal::{HAS_WAL_FUNCTION, REPORT_WAL_HEAD_FUNCTION};
use crate::fleet::scripts::AWAIT_START_FUNCTIONS;
use crate::fleet::servers::parallel::file_name_timestamp;
use crate::host::{
    FileSpec, Fragment, Host, Output, PATH_CHECK_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, Secret, ServiceState,
};

pub(super) const RESOLVE_BINARY_PATH_FUNCTION: Fragment =
    Fragment::functions(include_str!("place.sh"), &[PATH_CHECK_FUNCTIONS, INSTALLED]);
const OBSERVE_SCRIPT: Fragment = Fragment::commands(
    include_str!("look.sh"),
    &[
        AWAIT_START_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        REPORT_WAL_HEAD_FUNCTION,
        PROBES,
        PROGRAM,
        RESOLVE_BINARY_PATH_FUNCTION,
        TRUST,
    ],
);
const MOVE_OLD_CAS_ASIDE_SCRIPT: Fragment = Fragment::commands(include_str!("old_authorities.sh"), &[HAS_WAL_FUNCTION]);
const STOP_JOINING: Fragment = Fragment::commands(include_str!("stop_joining.sh"), &[HAS_WAL_FUNCTION]);

#[derive(Clone, Debug, Default)]
pub(crate) struct Installed {
    pub configuration: Option<String>,
    /// The unit and what it starts.
    pub files: (Option<String>, Option<String>),
    pub binary: Option<String>,
    /// The version that the requested program reports.
    pub version: Option<String>,
    /// The SHA-256 of that program.
    pub sum: Option<String>,
    /// A path of that program that users other than root can change.
    pub loose: Option<String>,
    /// The service's state, as systemd names it.
    pub active: Option<String>,
    /// Whether systemd starts it again and again.
    pub ends_again: bool,
    /// The object of Terraform's that it belongs to.
    pub object: Option<TerraformObjectId>,
    /// It was to be restarted, and was not.
    pub pending: bool,
    /// Its member was removed from the cluster, as k3s itself reports.
    pub removed: bool,
    /// The purpose and expiry time of each expired certificate of its etcd.
    pub ended: BTreeMap<&'static str, OffsetDateTime>,
    pub expiring: Option<ExpiringCertificates>,
    /// Whether it has a write-ahead log of etcd.
    pub has_data: bool,
    pub runs_without_wal: bool,
    /// The ID of the member whose data it has.
    pub data_id: Option<u64>,
    /// Whether it has the password of its node.
    pub node_password: bool,
    /// The configuration for `kubectl`.
    pub kubeconfig: Option<Secret>,
    /// The token with the authority's checksum.
    pub join_token: Option<Secret>,
    /// The agent token that its options name.
    pub agent_token: Option<Secret>,
    /// Whether its file for `secrets-encryption` has no key, as `k3s secrets-encrypt enable` leaves it.
    pub encryption_without_key: bool,
    pub interfaces: NetworkInterfaces,
}

impl Installed {
    pub(crate) fn service(&self) -> ServiceState<'_> {
        ServiceState::from_active_state(self.active.as_deref())
    }

    /// Whether k3s runs, or is being started.
    pub(crate) fn runs(&self) -> bool {
        self.service().is_active_or_reloading() || self.service().is_starting()
    }

    pub(crate) fn is_nothing(&self) -> bool {
        self.binary.is_none() && self.configuration.is_none()
    }

    /// Whether what runs there has exactly this. The guard is read at each start: another one needs no restart.
    pub(crate) fn is(&self, server: &K3sServerModel, configuration: &str, binary: &str) -> bool {
        let unit = unit::k3s(&server.cluster.name, server.has_etcd());
        self.configuration.as_deref() == Some(configuration)
            && self.binary.as_deref() == Some(binary)
            && self.files.0.as_ref() == Some(&unit)
            && self.interfaces.written_flannel_iface.as_deref()
                == flannel::interface_to_write(server, configuration, &self.interfaces)
    }

    /// Whether it runs, and a restart changes what it runs with.
    pub(super) fn is_to_be_restarted(&self, server: &K3sServerModel, configuration: &str, binary: &str) -> bool {
        self.runs() && (self.pending || !self.ended.is_empty() || !self.is(server, configuration, binary))
    }

    /// Whether a restart is due for its certificates.
    pub(crate) fn is_to_renew(&self) -> bool {
        self.runs() && self.expiring.is_some_and(|expiring| !expiring.restart_did_not_renew)
    }

    /// Whether the program is another than the one with this SHA-256.
    pub(crate) fn has_another_program(&self, left: Option<&str>) -> bool {
        self.sum.is_some() && left.is_some() && self.sum.as_deref() != left
    }

    /// Whether the guard is an earlier one.
    pub(super) fn has_old_guard(&self, cluster: &str) -> bool {
        self.files.1.is_some() && self.files.1 != Some(unit::guard(cluster))
    }
}

/// Looks at one server. `wanted` is the program whose version is asked for.
///
/// # Errors
/// If the script fails.
pub(crate) async fn observe_installation(
    host: &Host,
    server: &K3sServerModel,
    wanted: &str,
) -> Result<Installed, RunError> {
    let script = Script::new("looking for k3s")
        .set("cluster", &server.cluster.name)
        .set("wanted", wanted)
        .set("head", wal::HEAD_LEN.to_string())
        .include(OBSERVE_SCRIPT);
    Ok(installed(
        &host.run_checked(&flannel::add_observe_steps(script, server)).await?,
    ))
}

fn installed(output: &Output) -> Installed {
    let text = |key| output.multiline_value(key).map(str::to_owned);
    let certificates = [
        ("peers", output.multiline_value("certificate-peer")),
        ("clients", output.multiline_value("certificate-server")),
        ("k3s itself", output.multiline_value("certificate-client")),
    ];
    let service = ServiceState::main_unit(output);
    let of_kubernetes = [
        output.multiline_value("certificate-api"),
        output.multiline_value("certificate-admin"),
    ];
    let all = certificates.iter().map(|(_, pem)| *pem).chain(of_kubernetes);
    let ends = all.filter_map(|pem| Some(parse(pem?).ok()?.not_after.unix_timestamp()));
    let restarted_with = output.value("restarted-with").and_then(|time| time.parse().ok());
    Installed {
        expiring: find_expiring_certificates(ends, restarted_with, clock::now().unix_timestamp()),
        ended: expired_by_purpose(certificates, clock::now()),
        runs_without_wal: output.value("wal-deleted").is_some(),
        has_data: output.value("log-head").is_some(),
        data_id: output.value("log-head").and_then(wal::member_id_from_hex),
        configuration: text("options"),
        files: (text("unit"), text("guard")),
        binary: output.value("binary").map(str::to_owned),
        version: output.value("version").map(str::to_owned),
        sum: output.value("sum").filter(|sum| !sum.is_empty()).map(str::to_owned),
        loose: output
            .value("loose")
            .filter(|loose| !loose.is_empty())
            .map(str::to_owned),
        active: service.active_state().map(str::to_owned),
        ends_again: service.is_starting() && service.was_restarted_often(),
        object: output.value("object").and_then(TerraformObjectId::parse),
        pending: output.value("pending").is_some(),
        node_password: output.value("node-password").is_some(),
        removed: output.value("removed").is_some(),
        kubeconfig: text("kubeconfig").map(Secret::new),
        join_token: text("join-token").map(|token| Secret::new(token.trim())),
        agent_token: text("agent-token").map(|token| Secret::new(token.trim())),
        encryption_without_key: output.value("encryption-without-key").is_some(),
        interfaces: flannel::interfaces(output),
    }
}

/// Whether k3s failed, or systemd starts it again and again. `output` has `ActiveState` and `NRestarts`.
pub(crate) fn has_failed(output: &Output) -> bool {
    let service = ServiceState::main_unit(output);
    service.has_failed() || (!service.is_active() && service.restart_count().is_some_and(|count| count >= 4))
}

/// Has the next apply restart k3s, whatever becomes of this one.
pub(super) fn to_be_restarted(cluster: &str) -> Script {
    Script::new("noting that k3s has to be restarted")
        .set("etc", directory(cluster))
        .include(PRIVILEGE_FUNCTIONS)
        .line("only_roots \"$etc\"; if [ -d \"$etc\" ]; then write_text \"$etc/restart-pending\" ''; fi")
}

/// A version as k3s writes it, with a "v" in front.
pub(crate) fn version_text(text: &str) -> String {
    format!("v{}", text.trim_start_matches('v'))
}

/// The right of a server without data to start.
#[derive(Clone, Debug)]
pub(super) enum Permit {
    /// None: it has data, or needs none.
    None,
    Bootstrap,
    /// To join through this address.
    Join(String),
}

/// Comes before the removal of the server's member. Otherwise a k3s without data would add itself again at once, by its joining permit.
pub(super) fn stop_joining(cluster: &str) -> Script {
    Script::new("keeping k3s from joining by itself")
        .set("etc", directory(cluster))
        .set("data", format!("{DEFAULT_DATA_DIR}/server/db/etcd"))
        .include(STOP_JOINING)
}

/// Brings the guard up to date, which the next start reads.
pub(super) fn guard(cluster: &str) -> Script {
    let etc = directory(cluster);
    Script::new("writing what starts k3s")
        .include(PRIVILEGE_FUNCTIONS)
        .set("etc", &etc)
        .line("only_roots \"$etc\"")
        .write_file(&FileSpec::owned_by_root(
            format!("{etc}/guard"),
            0o755,
            unit::guard(cluster),
        ))
}

/// The tokens that a start writes.
#[derive(Clone, Copy)]
pub(super) struct Tokens<'a> {
    /// `None` leaves the server's token as it is.
    pub server: Option<&'a Secret>,
    pub agent: Option<&'a Secret>,
}

/// Files, permits and start, in one script. A running k3s is restarted.
pub(super) fn start(
    server: &K3sServerModel,
    configuration: &str,
    seen: &Installed,
    binary: &str,
    tokens: Tokens<'_>,
    permit: &Permit,
    object: Option<FileSpec>,
) -> Script {
    let cluster = &server.cluster.name;
    let etc = directory(cluster);
    let mut script = Script::new("starting k3s")
        .extend_timeout(Duration::from_secs(180))
        .set("etc", &etc)
        .set("binary", binary)
        .include(PRIVILEGE_FUNCTIONS)
        .line("umask 022; mkdir -p \"$etc\" /etc/rancher/k3s/config.yaml.d; umask 077")
        .line("only_roots \"$etc\"; only_roots /etc/rancher/k3s/config.yaml.d")
        // Until it runs with these files.
        .line("write_text \"$etc/restart-pending\" ''; remove_files \"$etc/resting\"");
    // Before the options that name it.
    let agent_file = server.agent_token_file();
    if let Some((file, token)) = agent_file.as_ref().zip(tokens.agent) {
        script = script.write_file(&FileSpec::owned_by_root(file, 0o600, format!("{}\n", token.expose())));
    }
    script = flannel::write(script, flannel::interface_to_write(server, configuration, &seen.interfaces))
        .write_file(&FileSpec::owned_by_root(CONFIGURATION, 0o600, configuration))
        .write_file(&FileSpec::owned_by_root(
            crate::host::unit::unit_path("k3s.service"),
            0o644,
            unit::k3s(cluster, server.has_etcd()),
        ))
        .write_file(&FileSpec::owned_by_root(format!("{etc}/guard"), 0o755, unit::guard(cluster)))
        .include(RESOLVE_BINARY_PATH_FUNCTION)
        .line("binary=$(place_of \"$binary\"); relabel \"$binary\"; label_k3s \"$binary\"; write_text \"$etc/binary\" \"$binary\"")
        .set("agent_file", agent_file.unwrap_or_default())
        .line(format!(
            "for file in {AGENT_TOKEN}*; do if [ -f \"$file\" ] && [ \"$file\" != \"$agent_file\" ]; then remove_files \"$file\"; fi; done"
        ));
    if let Some(token) = tokens.server {
        script = script.write_file(&FileSpec::owned_by_root(TOKEN, 0o600, format!("{}\n", token.expose())));
    } else {
        // If a power cut has emptied the file, k3s' own copy has the token that its data is encrypted with.
        script = script
            .set("given", TOKEN)
            .set("stored", format!("{DEFAULT_DATA_DIR}/server/token"))
            .line(r#"if [ -f "$given" ] && [ ! -s "$given" ] && [ -s "$stored" ]; then write_text "$given" "$(cat "$stored")"; fi"#);
    }
    if let Some(object) = object {
        script = script.write_file(&object);
    }
    if let Some(expiring) = seen.expiring {
        script = script.write_file(&FileSpec::owned_by_root(
            format!("{etc}/restarted-with"),
            0o644,
            format!("{}\n", expiring.earliest_expiry),
        ));
    }
    if !server.has_etcd() {
        script = script.write_file(&FileSpec::owned_by_root(format!("{etc}/external"), 0o644, ""));
    }
    script = match permit {
        Permit::None => script,
        Permit::Bootstrap => script
            .line("remove_files \"$etc/joining-permit\"")
            .write_file(&FileSpec::owned_by_root(
                format!("{etc}/founding-permit"),
                0o600,
                format!("{}\n", server.cluster.id()),
            )),
        Permit::Join(url) => script
            .line("remove_files \"$etc/founding-permit\"")
            .write_file(&FileSpec::owned_by_root(
                format!("{etc}/joining-permit"),
                0o600,
                format!("server: {url}\n"),
            )),
    };
    script = script
        .line("umask 022; mkdir -p /usr/local/bin 2>/dev/null || true")
        .line("case $binary in /usr/local/lib/etcd-k3s/*) if is_installed_k3s \"$binary\" && { [ ! -e /usr/local/bin/k3s ] || is_installed_k3s \"$(readlink /usr/local/bin/k3s)\"; }; then ln -sfn \"$binary\" /usr/local/bin/k3s; sync_names /usr/local/bin/k3s; fi ;; esac")
        .line("services_reload\nservice_reset k3s.service")
        .line("service_enable k3s.service\nservice_do stop k3s.service 2>/dev/null || true");
    if let Permit::Join(_) = permit {
        script = script
            .set("stamp", file_name_timestamp())
            .include(MOVE_OLD_CAS_ASIDE_SCRIPT);
    }
    flannel::delete_outdated(script, configuration, seen.configuration.as_deref())
        .line("service_begin start k3s.service")
}

/// The administrator's kubeconfig. `None` if k3s has not run.
pub(crate) async fn kubeconfig(host: &Host) -> Result<Option<String>, RunError> {
    let script = Script::new("reading the kubeconfig").line("tell_file kubeconfig /etc/rancher/k3s/k3s.yaml");
    Ok(host
        .run_checked(&script)
        .await?
        .multiline_value("kubeconfig")
        .map(str::to_owned))
}
