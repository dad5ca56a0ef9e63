//! Looks at a member's server, for its [`Standing`].

use std::time::Duration;

use futures::future::join_all;

use super::log;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::standing::{Cause, Sight, Standing, Strangers};
use crate::etcd::config::CONFIG_VALUE;
use crate::etcd::wal::HAS_LOG;
use crate::fleet::scripts::TOKEN;
use crate::fleet::servers::connections::Connections;
use crate::host::{Fragment, Host, Output, RunError, Script, ServiceState, missing_mount};

const SIGHT: Fragment = Fragment::steps(
    include_str!("sight.sh"),
    &[log::CAUSE, TOKEN, CONFIG_VALUE, HAS_LOG, missing_mount::SCRIPT],
);
const REACH: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_secs(20);

pub(crate) struct Seen {
    /// Without what only etcd can say: whether it has a leader.
    pub sight: Sight,
    /// The state of its service, such as `failed`.
    pub service: String,
    /// Its data directory, unless k3s runs it.
    pub folder: Option<String>,
}

pub(crate) async fn look(host: &Host, cluster: &ClusterModel, unit: &str) -> Result<Seen, RunError> {
    let script = Script::new("looking whether the member runs")
        .timeout(LOOK)
        .set("unit", unit)
        .set("cluster", &cluster.name)
        .include(SIGHT);
    let mut seen = read(&host.run_checked(&script).await?);
    // Until its adoption, a member has its data elsewhere.
    seen.sight.data |= cluster.adopted_from.is_some() && seen.sight.token.is_none();
    Ok(seen)
}

fn read(output: &Output) -> Seen {
    let service = ServiceState::of(output);
    let has_ended = !service.runs() && (service.has_failed() || service.is_starting());
    let failure = match log::cause(output) {
        // The user who stopped the service may have repaired any other cause since.
        Some(damaged @ Cause::Damaged(_)) => Some(damaged),
        cause => has_ended.then(|| cause.unwrap_or(Cause::Exits)),
    };
    Seen {
        sight: Sight {
            token: output.value("token").map(str::to_owned),
            data: output.value("no-data").is_none(),
            runs: service.runs(),
            has_leader: false,
            failure: missing_mount::read(output).map(Cause::Unmounted).or(failure),
        },
        service: service.name().unwrap_or("unknown").to_owned(),
        folder: output.value("folder").map(str::to_owned),
    }
}

/// Takes the servers of another cluster out of `cluster`, so that a delete neither asks nor changes them. All deletes of a run share one look at
/// each server.
pub(crate) async fn leave_out_strangers(connections: &Connections, cluster: &mut ClusterModel) -> Strangers {
    let Ok(shared) = connections.shared_connection(cluster.token(), None) else {
        return Strangers::default();
    };
    let mut standings = shared.standings.lock().await;
    let (unit, model) = (&format!("etcd-{}.service", cluster.name), &*cluster);
    let unknown = model.servers.iter().filter(|(name, _)| !standings.contains_key(*name));
    let asked = unknown.map(|(name, server)| async move {
        let host = connections.connect(server, REACH, false).await.ok()?;
        let seen = look(&host, model, unit).await.ok()?;
        Some((name.clone(), seen.sight.standing(&[model.token()])))
    });
    let asked: Vec<Option<(String, Standing)>> = join_all(asked).await;
    standings.extend(asked.into_iter().flatten());
    let strangers = Strangers::among(&standings);
    cluster.servers.retain(|name, _| !strangers.servers.contains(name));
    strangers
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::core::membership::damage::Damage;
    use crate::host::{ANSWERS, shells};

    const STARTS: &str = r#"{"level":"info","msg":"starting an etcd server"}"#;
    const PANIC: &str = "panic: failed to recover v3 backend from snapshot";
    const EXITS: &str = "u.service: Main process exited, code=exited, status=2/INVALIDARGUMENT";
    const KILLED: &str = "u.service: Main process exited, code=killed, status=9/KILL";

    #[test]
    fn only_the_last_end_says_why_a_member_can_not_start() {
        let script = format!(
            r#"service_value() {{ case $1 in ActiveState) echo "$given" ;; *) echo 0 ;; esac; }}
            service_log() {{ echo "$log"; }}
            {ANSWERS}{}{}"#,
            include_str!("cause.sh"),
            include_str!("sight.sh")
        );
        let files = Some(Cause::Damaged(Damage::Files));
        let full = "panic: go.etcd.io/bbolt: no space left on device";
        let denied = "panic: go.etcd.io/bbolt: permission denied";
        for (state, log, failure) in [
            ("activating", &[STARTS, PANIC, EXITS, STARTS][..], files.clone()),
            ("inactive", &[STARTS, PANIC, EXITS], files),
            ("inactive", &[PANIC, EXITS, STARTS, "Stopped u.service"], None),
            ("activating", &[PANIC, EXITS, STARTS, KILLED], Some(Cause::Killed(9))),
            (
                "activating",
                &[STARTS, "u ended with status 137"],
                Some(Cause::Killed(9)),
            ),
            ("activating", &[STARTS, full, EXITS], Some(Cause::DiskFull)),
            ("inactive", &[STARTS, full, EXITS], None),
            ("failed", &[STARTS, denied, EXITS], Some(Cause::Exits)),
        ] {
            for shell in shells() {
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
                let output = Output::of_answers(&String::from_utf8_lossy(&ran.stdout));
                assert_eq!(read(&output).sight.failure, failure, "{shell:?}: {state} {log:?}");
            }
        }
    }
}
