//! Looks at a member's server, for its [`MemberState`].

use std::time::Duration;

use futures::future::join_all;

use crate::config::model::cluster::ClusterModel;
use crate::core::membership::damage::DataDamage;
use crate::core::membership::member_state::{MemberObservation, MemberState, OtherClusterServers, StartFailure};
use crate::etcd::config::CONFIG_VALUE;
use crate::etcd::wal::HAS_LOG;
use crate::fleet::scripts::TOKEN;
use crate::fleet::servers::connections::Connections;
use crate::host::{Fragment, Host, Output, RunError, Script, ServiceState, missing_mount};

const CAUSE: Fragment = Fragment::functions(include_str!("cause.sh"), &[]);
const OBSERVE_SCRIPT: Fragment = Fragment::commands(
    include_str!("sight.sh"),
    &[CAUSE, TOKEN, CONFIG_VALUE, HAS_LOG, missing_mount::SHELL_FUNCTIONS],
);
const REACH: Duration = Duration::from_secs(5);
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct ObservedService {
    /// Without what only etcd can say: whether it has a leader.
    pub member: MemberObservation,
    /// The state of its service, such as `failed`.
    pub service: String,
    /// Its data directory, unless k3s runs it.
    pub folder: Option<String>,
}

/// The log of a service's last start.
pub(crate) struct Log {
    /// The lines that say most.
    pub lines: String,
    /// The damage to the data, if that made it exit.
    pub damage: Option<DataDamage>,
}

async fn run(host: &Host, cluster: &str, unit: &str) -> Result<Output, RunError> {
    let script = Script::new("checking whether the member is running")
        .timeout(OBSERVE_TIMEOUT)
        .set("unit", unit)
        .set("cluster", cluster);
    host.run_checked(&script.include(OBSERVE_SCRIPT)).await
}

pub(crate) async fn log(host: &Host, unit: &str) -> Log {
    let (text, cause) = match run(host, "", unit).await {
        Ok(output) => (
            output.multiline_value("log").unwrap_or_default().to_owned(),
            cause(&output),
        ),
        Err(error) => (format!("(the log could not be read: {error})"), None),
    };
    let lines: String = text.lines().map(|line| format!("  {line}\n")).collect();
    let (lines, damage) = match cause {
        Some(StartFailure::DataDamaged(damage)) => (lines, Some(damage)),
        Some(cause) => (format!("{lines}{cause}\n"), None),
        None => (lines, None),
    };
    Log { lines, damage }
}

fn cause(output: &Output) -> Option<StartFailure> {
    match output.value("cause") {
        Some("full") => Some(StartFailure::DiskFull),
        Some(code) => DataDamage::from_log_code(code).map(StartFailure::DataDamaged),
        None => output.value("signal")?.parse().ok().map(StartFailure::KilledBySignal),
    }
}

pub(crate) async fn observe_member_service(
    host: &Host,
    cluster: &ClusterModel,
    unit: &str,
) -> Result<ObservedService, RunError> {
    let mut seen = read(&run(host, &cluster.name, unit).await?);
    // Until its adoption, a member has its data elsewhere.
    seen.member.has_data |= cluster.adopted_from.is_some() && seen.member.cluster_token.is_none();
    Ok(seen)
}

fn read(output: &Output) -> ObservedService {
    let service = ServiceState::main_unit(output);
    let has_ended = !service.is_running() && (service.has_failed() || service.is_starting());
    let failure = match cause(output) {
        // The user who stopped the service may have repaired any other cause since.
        Some(damaged @ StartFailure::DataDamaged(_)) => Some(damaged),
        cause => has_ended.then(|| cause.unwrap_or(StartFailure::ExitsForUnknownReason)),
    };
    ObservedService {
        member: MemberObservation {
            cluster_token: output.value("token").map(str::to_owned),
            has_data: output.value("no-data").is_none(),
            is_running: service.is_running(),
            has_leader: false,
            start_failure: missing_mount::parse(output)
                .map(StartFailure::DataDiskUnmounted)
                .or(failure),
        },
        service: service.active_state().unwrap_or("unknown").to_owned(),
        folder: output.value("folder").map(str::to_owned),
    }
}

/// Takes the servers of another cluster out of `cluster`, so that a delete neither asks nor changes them. All deletes of a run share one look at
/// each server.
pub(crate) async fn leave_out_strangers(connections: &Connections, cluster: &mut ClusterModel) -> OtherClusterServers {
    let Ok(shared) = connections.shared_connection(cluster.token(), None) else {
        return OtherClusterServers::default();
    };
    let mut standings = shared.member_states.lock().await;
    let (unit, model) = (&format!("etcd-{}.service", cluster.name), &*cluster);
    let unknown = model.servers.iter().filter(|(name, _)| !standings.contains_key(*name));
    let asked = unknown.map(|(name, server)| async move {
        let host = connections.connect(server, REACH, false).await.ok()?;
        let seen = observe_member_service(&host, model, unit).await.ok()?;
        Some((name.clone(), seen.member.member_state(&[model.token()])))
    });
    let asked: Vec<Option<(String, MemberState)>> = join_all(asked).await;
    standings.extend(asked.into_iter().flatten());
    let strangers = OtherClusterServers::from_member_states(&standings);
    cluster.servers.retain(|name, _| !strangers.servers.contains(name));
    strangers
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::{ANSWERS, test_shells};

    const STARTS: &str = "Starting u.service - etcd...";
    const PANIC: &str = "panic: failed to recover v3 backend from snapshot";
    const EXITS: &str = "u.service: Main process exited, code=exited, status=2/INVALIDARGUMENT";
    const KILLED: &str = "u.service: Main process exited, code=killed, status=9/KILL";

    #[test]
    fn only_the_last_exit_explains_why_a_member_cannot_start() {
        let script = format!(
            r#"service_values() {{ printf '%s\n' MainPID=0 "ActiveState=$given" NRestarts=4; }}
            file_setting() {{ sed -n "s/^$1=//p" "$2"; }}
            service_log() {{ echo "$log"; }}
            {ANSWERS}{}{}"#,
            include_str!("cause.sh"),
            include_str!("sight.sh")
        );
        let files = Some(StartFailure::DataDamaged(DataDamage::CorruptFiles));
        let full = "panic: go.etcd.io/bbolt: no space left on device";
        let set_back = "panic: tocommit(30) is out of range [lastIndex(9)]";
        let denied = "panic: go.etcd.io/bbolt: permission denied";
        for (state, log, failure) in [
            ("activating", &[STARTS, PANIC, EXITS, STARTS][..], files.clone()),
            ("inactive", &[STARTS, PANIC, EXITS, "Stopped u.service"], files.clone()),
            ("failed", &[STARTS, "[wal] max entry size limit exceeded", EXITS], files),
            ("inactive", &[STARTS, "crc mismatch", r#"{"level":"info"}"#], None),
            (
                "activating",
                &[set_back, STARTS, r#"{"level":"warn"}"#],
                Some(StartFailure::DataDamaged(DataDamage::OlderThanAcknowledged)),
            ),
            (
                "activating",
                &[set_back, STARTS, r#"{"level":"fatal"}"#],
                Some(StartFailure::ExitsForUnknownReason),
            ),
            ("inactive", &[PANIC, EXITS, STARTS, "Stopped u.service"], None),
            (
                "activating",
                &[PANIC, EXITS, STARTS, KILLED],
                Some(StartFailure::KilledBySignal(9)),
            ),
            (
                "activating",
                &[STARTS, "u ended with status 137"],
                Some(StartFailure::KilledBySignal(9)),
            ),
            ("activating", &[STARTS, full, EXITS], Some(StartFailure::DiskFull)),
            ("inactive", &[STARTS, full, EXITS], None),
            (
                "failed",
                &[STARTS, denied, EXITS],
                Some(StartFailure::ExitsForUnknownReason),
            ),
        ] {
            for shell in test_shells() {
                let given = [
                    ("unit", "u"),
                    ("cluster", "c"),
                    ("given", state),
                    ("log", &log.join("\n")),
                ];
                let mut command = Command::new(shell[0]);
                let ran = command.args(&shell[1..]).args(["-euc", &script]).envs(given);
                let ran = ran.output().unwrap();
                assert!(ran.status.success(), "{shell:?}: {ran:?}");
                let output = Output::from_reported_lines(&String::from_utf8_lossy(&ran.stdout));
                assert_eq!(
                    read(&output).member.start_failure,
                    failure,
                    "{shell:?}: {state} {log:?}"
                );
            }
        }
    }
}
