//! Decodes the properties of a unit, as `service_values` gives them.

use crate::host::output::ScriptOutput;

/// The number of restarts from which a service is considered likely to exit again.
const FREQUENT_RESTART_THRESHOLD: u32 = 3;

/// The properties of one unit, read from a script's reported values. A script queries only the properties that it
/// needs.
#[derive(Clone, Copy)]
pub struct UnitProperties<'a> {
    script_output: Option<&'a ScriptOutput>,
    reported_key_prefix: &'static str,
    active_state: Option<&'a str>,
}

impl<'a> UnitProperties<'a> {
    /// Reads the state of the unit that the script is about, from the keys that begin with `unit.`.
    pub fn for_main_unit(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "unit.")
    }

    /// Reads the state of the snapshot timer, from the keys that begin with `timer.`.
    pub fn for_snapshot_timer(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "timer.")
    }

    /// Reads the state of the timer for `leader_networks`, from the keys that begin with `leader-timer.`.
    pub fn for_leader_timer(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "leader-timer.")
    }

    /// Reads the state of the service that closes silent connections, from the keys that begin with `reconnect.`.
    pub fn for_reconnect_service(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "reconnect.")
    }

    /// Reads the state of the service that stops a replaced member, from the keys that begin with `replaced.`.
    pub fn for_replacement_watch(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "replaced.")
    }

    /// Reads the state of the service that ran a member before its adoption, from the keys that begin with `former.`.
    pub fn for_pre_adoption_service(output: &'a ScriptOutput) -> Self {
        Self::from_keys_with_prefix(output, "former.")
    }

    fn from_keys_with_prefix(output: &'a ScriptOutput, reported_key_prefix: &'static str) -> Self {
        Self {
            script_output: Some(output),
            reported_key_prefix,
            active_state: output.value(&format!("{reported_key_prefix}ActiveState")),
        }
    }

    /// Creates the state of a unit of which only `ActiveState` is known. See [`Self::active_state`].
    pub fn from_active_state(active_state: Option<&'a str>) -> Self {
        Self { script_output: None, reported_key_prefix: "", active_state }
    }

    fn property(self, property: &str) -> Option<&'a str> {
        self.script_output?.value(&format!("{}{property}", self.reported_key_prefix))
    }

    /// The unit's `ActiveState`, such as `active` or `failed`, for messages.
    pub fn active_state(self) -> Option<&'a str> {
        self.active_state
    }

    /// The ID of the service's main process, if it has one.
    pub fn main_pid(self) -> Option<&'a str> {
        self.property("MainPID").filter(|pid| *pid != "0")
    }

    /// How often the init system has restarted the service.
    pub fn restart_count(self) -> Option<u32> {
        self.property("NRestarts")?.parse().ok()
    }

    /// When the service's main process started, in seconds since boot.
    pub fn started_seconds_after_boot(self) -> Option<f64> {
        let micros: f64 = self.property("ExecMainStartTimestampMonotonic")?.parse().ok()?;
        Some(micros / 1e6)
    }

    /// Whether the init system knows a unit of this name.
    pub fn is_loaded(self) -> bool {
        self.property("LoadState") == Some("loaded")
    }

    /// Whether the unit starts at boot.
    pub fn is_enabled(self) -> bool {
        self.property("UnitFileState") == Some("enabled")
    }

    /// Whether the unit's state is `active`. A timer is active while it waits for its next run.
    pub fn is_active(self) -> bool {
        self.active_state() == Some("active")
    }

    pub fn is_active_or_reloading(self) -> bool {
        self.is_active() || self.active_state() == Some("reloading")
    }

    /// Whether the unit's state is `activating`, which includes the delay before an automatic restart.
    pub fn is_starting(self) -> bool {
        self.active_state() == Some("activating")
    }

    /// Whether the service has a main process, and is not being stopped.
    pub fn is_running(self) -> bool {
        (self.is_active_or_reloading() || self.is_starting()) && self.main_pid().is_some()
    }

    /// Whether the unit's state is `failed`, in which the init system does not restart it.
    pub fn has_failed(self) -> bool {
        self.active_state() == Some("failed")
    }

    /// Whether the unit is inactive or failed. A unit without a reported state counts as stopped. One that is still
    /// stopping does not.
    pub fn is_stopped(self) -> bool {
        matches!(self.active_state(), None | Some("inactive" | "failed"))
    }

    /// Whether the init system has restarted the service at least `FREQUENT_RESTART_THRESHOLD` times.
    pub fn was_restarted_often(self) -> bool {
        self.restart_count().is_some_and(|count| count >= FREQUENT_RESTART_THRESHOLD)
    }

    /// Whether the service's process runs without its supervisor, so that nothing would restart it. That happens under
    /// OpenRC if the supervisor is killed.
    pub fn runs_without_openrc_supervisor(self) -> bool {
        self.property("SubState") == Some("unsupervised")
    }
}
