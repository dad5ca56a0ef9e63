//! Decodes the properties of a unit, as `service_values` gives them. PURE.

use crate::host::output::Output;

/// A service that was started again so often may end once more.
const FREQUENT_RESTART_THRESHOLD: u32 = 3;

/// The properties of one unit among a script's answers. A script asks only for those that it needs.
#[derive(Clone, Copy)]
pub struct ServiceState<'a> {
    output: Option<&'a Output>,
    key_prefix: &'static str,
    active_state: Option<&'a str>,
}

impl<'a> ServiceState<'a> {
    /// The unit that the script is about. Its keys are `unit.` and the name of a property.
    pub fn main_unit(output: &'a Output) -> Self {
        Self::with_prefix(output, "unit.")
    }

    /// The timer for snapshots, from the keys that begin with `timer.`.
    pub fn snapshot_timer(output: &'a Output) -> Self {
        Self::with_prefix(output, "timer.")
    }

    /// The timer of `leader_networks`, from the keys that begin with `leader-timer.`.
    pub fn leader_timer(output: &'a Output) -> Self {
        Self::with_prefix(output, "leader-timer.")
    }

    /// The service that closes silent connections, from the keys that begin with `reconnect.`.
    pub fn reconnect_service(output: &'a Output) -> Self {
        Self::with_prefix(output, "reconnect.")
    }

    /// The service that ran a member before its adoption, from the keys that begin with `former.`.
    pub fn pre_adoption_service(output: &'a Output) -> Self {
        Self::with_prefix(output, "former.")
    }

    fn with_prefix(output: &'a Output, key_prefix: &'static str) -> Self {
        Self {
            output: Some(output),
            key_prefix,
            active_state: output.value(&format!("{key_prefix}ActiveState")),
        }
    }

    /// A unit of which only `ActiveState` is known. See [`Self::active_state`].
    pub fn from_active_state(active_state: Option<&'a str>) -> Self {
        Self {
            output: None,
            key_prefix: "",
            active_state,
        }
    }

    fn property(self, property: &str) -> Option<&'a str> {
        self.output?.value(&format!("{}{property}", self.key_prefix))
    }

    /// The state for messages, such as `active` or `failed`.
    pub fn active_state(self) -> Option<&'a str> {
        self.active_state
    }

    /// The ID of its main process, if it has one.
    pub fn main_pid(self) -> Option<&'a str> {
        self.property("MainPID").filter(|pid| *pid != "0")
    }

    /// How often the init system has started it again.
    pub fn restart_count(self) -> Option<u32> {
        self.property("NRestarts")?.parse().ok()
    }

    /// The start of its main process, in seconds since boot.
    pub fn started_seconds_after_boot(self) -> Option<f64> {
        let micros: f64 = self.property("ExecMainStartTimestampMonotonic")?.parse().ok()?;
        Some(micros / 1e6)
    }

    /// Whether the init system knows a unit of this name.
    pub fn is_loaded(self) -> bool {
        self.property("LoadState") == Some("loaded")
    }

    /// Whether it starts at boot.
    pub fn is_enabled(self) -> bool {
        self.property("UnitFileState") == Some("enabled")
    }

    /// A timer is active while it waits for its time.
    pub fn is_active(self) -> bool {
        self.active_state() == Some("active")
    }

    /// Whether it is active, or reloads its configuration.
    pub fn is_active_or_reloading(self) -> bool {
        self.is_active() || self.active_state() == Some("reloading")
    }

    /// The pause before a restart counts too.
    pub fn is_starting(self) -> bool {
        self.active_state() == Some("activating")
    }

    /// Whether it has a process, and is not being stopped.
    pub fn is_running(self) -> bool {
        (self.is_active_or_reloading() || self.is_starting()) && self.main_pid().is_some()
    }

    /// The init system does not start it again.
    pub fn has_failed(self) -> bool {
        self.active_state() == Some("failed")
    }

    /// A unit without an answer counts as stopped. One that is being stopped does not.
    pub fn is_stopped(self) -> bool {
        matches!(self.active_state(), None | Some("inactive" | "failed"))
    }

    /// Whether its process has ended several times.
    pub fn was_restarted_often(self) -> bool {
        self.restart_count()
            .is_some_and(|times| times >= FREQUENT_RESTART_THRESHOLD)
    }

    /// Under OpenRC a killed supervisor leaves the process running, and nothing would start it again.
    pub fn is_unsupervised(self) -> bool {
        self.property("SubState") == Some("unsupervised")
    }
}
