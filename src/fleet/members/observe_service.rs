//! Observes a member's service and data on its server, to determine its [`MemberState`].

use std::time::Duration;

use futures::future::join_all;

use crate::config::model::cluster::ClusterModel;
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::member_state::{
    MemberObservation, MemberState, ServersWithOtherClusterToken, StartFailure,
};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::servers::connections::Connections;
use crate::fleet::shell_fragments::CLUSTER_TOKEN_FILE_FUNCTIONS;
use crate::host::file_system::missing_mount;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{Host, RunError, Script, ScriptOutput, ShellFragment, UnitProperties};

const EXIT_CAUSE_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("cause.sh"), &[]);
const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("sight.sh"),
    &[
        EXIT_CAUSE_FUNCTION,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        HAS_WAL_FUNCTION,
        missing_mount::SHELL_FUNCTIONS,
    ],
);
const TOKEN_LOOKUP_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct ObservedService {
    /// What the server shows of the member. `has_leader` is always false here, since only etcd can report it.
    pub member_observation: MemberObservation,
    /// The state of the member's service, such as `failed`.
    pub service_state: String,
    /// The member's data directory; `None` for k3s.
    pub data_dir: Option<String>,
    /// Whether the server has a bootstrap permit, and no marker of a quorum.
    pub has_bootstrap_permit: bool,
}

/// The log of a service's last start.
pub(crate) struct LastServiceStartLog {
    /// The most informative lines of the log, indented for a message.
    pub excerpt: String,
    /// The damage to the member's data, if that made the process exit.
    pub data_damage: Option<DataDamage>,
}

async fn run_observe_script(host: &Host, cluster: &str, unit: &str) -> Result<ScriptOutput, RunError> {
    let script = Script::new("checking whether the member is running")
        .with_fixed_timeout(OBSERVE_TIMEOUT)
        .set("unit", unit)
        .set("cluster", cluster);
    host.run_checked(&script.include(OBSERVE_SCRIPT)).await
}

pub(crate) async fn read_last_start_log(host: &Host, unit: &str) -> LastServiceStartLog {
    let (text, cause) = match run_observe_script(host, "", unit).await {
        Ok(output) => (output.multiline_value("log").unwrap_or_default().to_owned(), parse_start_failure(&output)),
        Err(error) => (format!("(the log could not be read: {error})"), None),
    };
    let lines: String = text.lines().map(|line| format!("  {line}\n")).collect();
    let (lines, damage) = match cause {
        Some(StartFailure::DataDamaged(damage)) => (lines, Some(damage)),
        Some(cause) => (format!("{lines}{cause}\n"), None),
        None => (lines, None),
    };
    LastServiceStartLog { excerpt: lines, data_damage: damage }
}

/// A service without a process.
pub(crate) struct IdleService {
    /// The unit's state, such as `failed`.
    pub state: String,
    pub last_log_line: String,
}

/// Returns `None` if the service has a process, or its server does not answer.
pub(crate) async fn observe_idle_service(host: &Host, unit: &str) -> Option<IdleService> {
    let script = Script::new("reading the state of the service")
        .with_fixed_timeout(OBSERVE_TIMEOUT)
        .set("unit", unit)
        .line(r#"for key in MainPID ActiveState; do tell "unit.$key" "$(service_value "$key" "$unit")"; done"#)
        .line(r#"tell log "$(service_log "$unit" 1 | head -c 500)""#);
    let output = host.run_checked(&script).await.ok()?;
    let service = UnitProperties::for_main_unit(&output);
    service.main_pid().is_none().then(|| IdleService {
        state: to_single_line(service.active_state().unwrap_or("unknown")),
        last_log_line: to_single_line(output.value("log").unwrap_or_default()),
    })
}

fn parse_start_failure(output: &ScriptOutput) -> Option<StartFailure> {
    match output.value("cause") {
        Some("full") => Some(StartFailure::DiskFull),
        Some(code) => DataDamage::from_code_if_detectable_in_log(code).map(StartFailure::DataDamaged),
        None => output.value("signal")?.parse().ok().map(StartFailure::KilledBySignal),
    }
}

pub(crate) async fn observe_member_service(
    host: &Host,
    cluster: &ClusterModel,
    unit: &str,
) -> Result<ObservedService, RunError> {
    let mut observed = parse_observation(&run_observe_script(host, &cluster.name, unit).await?);
    // Until its adoption, a member has its data elsewhere.
    observed.member_observation.has_data |=
        cluster.adopted_from.is_some() && observed.member_observation.cluster_token.is_none();
    Ok(observed)
}

fn parse_observation(output: &ScriptOutput) -> ObservedService {
    let service = UnitProperties::for_main_unit(output);
    let has_exited = !service.is_running() && (service.has_failed() || service.is_starting());
    let failure = match parse_start_failure(output) {
        // The user who stopped the service may have repaired any other cause since.
        Some(damaged @ StartFailure::DataDamaged(_)) => Some(damaged),
        cause => has_exited.then(|| cause.unwrap_or(StartFailure::ExitsForUnknownReason)),
    };
    ObservedService {
        member_observation: MemberObservation {
            cluster_token: output.value("token").map(Into::into),
            has_data: output.value("no-data").is_none(),
            is_running: service.is_running(),
            has_leader: false,
            start_failure: missing_mount::reported_missing_mount_point(output)
                .map(StartFailure::DataDiskUnmounted)
                .or(failure),
        },
        has_bootstrap_permit: output.value("permit").is_some(),
        service_state: service.active_state().unwrap_or("unknown").to_owned(),
        data_dir: output.value("folder").map(str::to_owned),
    }
}

/// Removes the servers that belong to another cluster from `cluster`, and returns them, so that a delete neither
/// queries nor changes them. All deletes of a run share one observation of each server.
pub(crate) async fn exclude_servers_of_other_clusters(
    connections: &Connections,
    cluster: &mut ClusterModel,
) -> ServersWithOtherClusterToken {
    let Ok(shared) = connections.shared_etcd_connection(cluster.token(), None) else {
        return ServersWithOtherClusterToken::default();
    };
    let mut member_states = shared.member_states_at_first_delete.lock().await;
    let unit = &format!("etcd-{}.service", cluster.name);
    let model = &*cluster;
    let unobserved = model.servers.iter().filter(|(name, _)| !member_states.contains_key(*name));
    let observations = unobserved.map(|(name, server)| async move {
        let host = connections.connect(server, TOKEN_LOOKUP_CONNECT_TIMEOUT).await.ok()?;
        let observed = observe_member_service(&host, model, unit).await.ok()?;
        Some((name.clone(), observed.member_observation.member_state(&[model.token()])))
    });
    let observations: Vec<Option<(String, MemberState)>> = join_all(observations).await;
    member_states.extend(observations.into_iter().flatten());
    let outsiders = ServersWithOtherClusterToken::from_member_states(&member_states);
    cluster.servers.retain(|name, _| !outsiders.servers.contains(name));
    outsiders
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::{VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

    const STARTING_LOG_LINE: &str = "Starting u.service - etcd...";
    const PANIC_LOG_LINE: &str = "panic: failed to recover v3 backend from snapshot";
    const EXITED_LOG_LINE: &str = "u.service: Main process exited, code=exited, status=2/INVALIDARGUMENT";
    const KILLED_LOG_LINE: &str = "u.service: Main process exited, code=killed, status=9/KILL";

    #[test]
    fn only_the_last_exit_explains_why_a_member_cannot_start() {
        let script = format!(
            r#"service_values() {{ printf '%s\n' MainPID=0 "ActiveState=$given" NRestarts=4; }}
            file_setting() {{ sed -n "s/^$1=//p" "$2"; }}
            service_log() {{ echo "$log"; }}
            {VALUE_REPORTING_SHELL_FUNCTIONS}{}{}"#,
            include_str!("cause.sh"),
            include_str!("sight.sh")
        );
        let files = Some(StartFailure::DataDamaged(DataDamage::CorruptFiles));
        let full = "panic: go.etcd.io/bbolt: no space left on device";
        let set_back = "panic: tocommit(30) is out of range [lastIndex(9)]";
        let denied = "panic: go.etcd.io/bbolt: permission denied";
        for (state, log, failure) in [
            ("activating", &[STARTING_LOG_LINE, PANIC_LOG_LINE, EXITED_LOG_LINE, STARTING_LOG_LINE][..], files.clone()),
            ("inactive", &[STARTING_LOG_LINE, PANIC_LOG_LINE, EXITED_LOG_LINE, "Stopped u.service"], files.clone()),
            ("failed", &[STARTING_LOG_LINE, "[wal] max entry size limit exceeded", EXITED_LOG_LINE], files),
            ("inactive", &[STARTING_LOG_LINE, "crc mismatch", r#"{"level":"info"}"#], None),
            (
                "activating",
                &[set_back, STARTING_LOG_LINE, r#"{"level":"warn"}"#],
                Some(StartFailure::DataDamaged(DataDamage::LogLacksAcknowledgedEntries)),
            ),
            (
                "activating",
                &[set_back, STARTING_LOG_LINE, r#"{"level":"fatal"}"#],
                Some(StartFailure::ExitsForUnknownReason),
            ),
            ("inactive", &[PANIC_LOG_LINE, EXITED_LOG_LINE, STARTING_LOG_LINE, "Stopped u.service"], None),
            (
                "activating",
                &[PANIC_LOG_LINE, EXITED_LOG_LINE, STARTING_LOG_LINE, KILLED_LOG_LINE],
                Some(StartFailure::KilledBySignal(9)),
            ),
            ("activating", &[STARTING_LOG_LINE, "u ended with status 137"], Some(StartFailure::KilledBySignal(9))),
            ("activating", &[STARTING_LOG_LINE, full, EXITED_LOG_LINE], Some(StartFailure::DiskFull)),
            ("inactive", &[STARTING_LOG_LINE, full, EXITED_LOG_LINE], None),
            ("failed", &[STARTING_LOG_LINE, denied, EXITED_LOG_LINE], Some(StartFailure::ExitsForUnknownReason)),
        ] {
            for shell in installed_shells_for_tests() {
                let given = [("unit", "u"), ("cluster", "c"), ("given", state), ("log", &log.join("\n"))];
                let mut command = Command::new(shell[0]);
                let ran = command.args(&shell[1..]).args(["-euc", &script]).envs(given);
                let ran = ran.output().unwrap();
                assert!(ran.status.success(), "{shell:?}: {ran:?}");
                let output = ScriptOutput::from_reported_lines(&String::from_utf8_lossy(&ran.stdout));
                assert_eq!(
                    parse_observation(&output).member_observation.start_failure,
                    failure,
                    "{shell:?}: {state} {log:?}"
                );
            }
        }
    }
}
