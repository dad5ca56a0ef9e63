//! A member's service and its process.

use crate::core::membership::member::MemberServiceState;
use crate::fleet::servers::ports_in_use;
use crate::host::{ScriptOutput, UnitProperties};

/// The age in seconds up to which a process counts as recently started. After several restarts, such a process may
/// still exit again.
const RECENT_START_SECS: f64 = 60.0;

#[derive(Clone, Debug)]
pub(crate) struct ObservedService {
    pub state: MemberServiceState,
    /// Whether the service starts at boot.
    pub is_enabled: bool,
    /// Whether the member's process keeps exiting and being restarted.
    pub is_crash_looping: bool,
    /// Whether the member's process was started less than a minute ago.
    pub started_recently: bool,
    /// The member's current process, with the number of its restarts by systemd.
    pub process: Option<ServiceProcess>,
    /// Whether the member still has to be restarted: for the files of an interrupted run, or to end its clients'
    /// connections.
    pub restart_pending: bool,
    /// Whether the wrapper `etcdctl-<cluster>` is missing from root's path, although a directory on it could hold it.
    pub lacks_etcdctl_wrapper: bool,
    /// A port of the member that another process has, and that process.
    pub port_conflict: Option<(u16, String)>,
    /// Whether the member runs, and no connection to its peer port is open. Checked only with
    /// `ObserveOptions::check_incoming_peer_connections`.
    pub has_no_incoming_peer_connections: bool,
    /// Whether the member listens on an address that its machine has lost. Only an apply checks that.
    pub listens_on_lost_address: bool,
}

impl ObservedService {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        let unit = UnitProperties::for_main_unit(output);
        Self {
            state: if unit.is_running() {
                MemberServiceState::Running
            } else if unit.has_failed() {
                MemberServiceState::Failed
            } else {
                MemberServiceState::Stopped
            },
            is_enabled: unit.is_enabled(),
            is_crash_looping: is_crash_looping(output),
            started_recently: started_recently(output),
            process: ServiceProcess::from_output(output),
            restart_pending: output.value("restart-pending").is_some() || unit.runs_without_openrc_supervisor(),
            lacks_etcdctl_wrapper: output.value("lacks-command").is_some(),
            port_conflict: ports_in_use::parse_ports_in_use(output).into_iter().next(),
            has_no_incoming_peer_connections: output.value("undialled").is_some(),
            listens_on_lost_address: false,
        }
    }
}

/// Identifies a process of the member's service, so that a restart can be detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceProcess {
    pid: String,
    restart_count: u32,
}

impl ServiceProcess {
    /// Reads systemd's properties of the process; `None` if there is no process.
    pub(crate) fn from_output(output: &ScriptOutput) -> Option<Self> {
        let unit = UnitProperties::for_main_unit(output);
        Some(Self { pid: unit.main_pid()?.to_owned(), restart_count: unit.restart_count()? })
    }
}

/// Whether the member's process was started less than [`RECENT_START_SECS`] ago.
fn started_recently(output: &ScriptOutput) -> bool {
    let started = UnitProperties::for_main_unit(output).started_seconds_after_boot();
    let now = output.value("uptime").and_then(|text| text.parse::<f64>().ok());
    started.zip(now).is_some_and(|(started, now)| now - started < RECENT_START_SECS)
}

/// Whether systemd keeps restarting the member's process: it has done so several times, and the next process is
/// starting or has just started.
fn is_crash_looping(output: &ScriptOutput) -> bool {
    let unit = UnitProperties::for_main_unit(output);
    unit.was_restarted_often() && (unit.is_starting() || started_recently(output))
}
