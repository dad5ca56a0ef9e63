//! Services, timers and watchers as values, and their unit files.
//!
//! Settings appear in the order of the calls. A unit file must keep every byte: a changed one restarts users' members.

use std::fmt::{self, Display, Write as _};

use super::sandbox::Sandbox;

/// The first comment of a unit, or of a script that stays on a server.
pub const MANAGED_BY_TERRAFORM_HEADER: &str =
    "# Managed by Terraform (terraform-provider-etcd). Changes made here are overwritten.";
pub const UNIT_DIR: &str = "/etc/systemd/system";
/// The systemd target that is reached once the network is configured.
pub const NETWORK_ONLINE_TARGET: &str = "network-online.target";
/// The systemd target that is reached once the clock is set.
pub const TIME_SYNC_TARGET: &str = "time-sync.target";
/// The units that load a firewall's rules at boot.
pub const FIREWALL_UNITS: &str = "network-pre.target nftables.service firewalld.service";

/// Returns the path of the unit file with this name.
pub fn unit_path(name: &str) -> String {
    format!("{UNIT_DIR}/{name}")
}

/// The text of a drop-in at this path that keeps its unit from starting for as long as the file exists. `comment` says
/// why.
pub fn drop_in_that_prevents_start(path: &str, comment: &str) -> String {
    format!("{comment}\n[Unit]\nConditionPathExists=!{path}\n")
}

/// The moment at which a service counts as started.
#[derive(Clone, Copy, Debug)]
pub enum StartedWhen {
    /// The service counts as started as soon as its process is forked (`Type=simple`).
    Forked,
    /// The service counts as started once its program has been executed (`Type=exec`).
    Executed,
    /// The service counts as started once its program reports readiness (`Type=notify`).
    NotifiedReady,
    /// The service counts as started once its program has exited (`Type=oneshot`).
    Exited,
}

/// The exits after which a service starts again.
#[derive(Clone, Copy, Debug)]
pub enum RestartPolicy {
    Always,
    OnFailure,
}

/// A builder for the systemd unit file of a service, a timer or a path watcher. [`Display`] renders the file. Times are
/// in systemd's syntax: `5`, `5s`, `1h`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Unit {
    header: &'static str,
    unit_section_lines: String,
    type_section_name: &'static str,
    type_section_lines: String,
    wanted_by: String,
    has_install_section: bool,
}

impl Unit {
    fn new(description: impl Display, type_section_name: &'static str, wanted_by: &str) -> Self {
        Self {
            header: MANAGED_BY_TERRAFORM_HEADER,
            unit_section_lines: format!("Description={description}\n"),
            type_section_name,
            type_section_lines: String::new(),
            wanted_by: wanted_by.to_owned(),
            has_install_section: false,
        }
    }

    fn set_in_unit_section(mut self, key: &str, value: impl Display) -> Self {
        let _ = writeln!(self.unit_section_lines, "{key}={value}");
        self
    }

    fn set_in_type_section(mut self, key: &str, value: impl Display) -> Self {
        let _ = writeln!(self.type_section_lines, "{key}={value}");
        self
    }

    fn append_to_type_section(mut self, lines: impl Display) -> Self {
        let _ = write!(self.type_section_lines, "{lines}");
        self
    }

    pub fn service(description: impl Display, started: StartedWhen) -> Self {
        let unit = Self::new(description, "Service", "multi-user.target");
        match started {
            StartedWhen::Forked => unit,
            StartedWhen::Executed => unit
                .comment("# Not notify: a member that waits for its peers isn't ready, and the boot of the whole server would wait with it.")
                .set_in_type_section("Type", "exec"),
            StartedWhen::NotifiedReady => unit.set_in_type_section("Type", "notify").set_in_type_section("NotifyAccess", "main"),
            StartedWhen::Exited => unit.set_in_type_section("Type", "oneshot"),
        }
    }

    /// Creates a timer unit, which starts the service of the same name.
    pub fn timer(description: impl Display) -> Self {
        Self::new(description, "Timer", "timers.target").start_at_boot()
    }

    /// Creates a path unit, which starts the service of the same name whenever `file` changes.
    pub fn path_watcher(description: impl Display, file: &str) -> Self {
        Self::new(description, "Path", "paths.target").start_at_boot().set_in_type_section("PathChanged", file)
    }

    /// Adds an `[Install]` section, so that the unit can be enabled to start at boot.
    pub fn start_at_boot(self) -> Self {
        Self { has_install_section: true, ..self }
    }

    /// Lets the enabled unit start, stop and restart with `service`, which does not wait for it. With OpenRC the unit
    /// starts at boot instead.
    pub fn start_and_stop_with(self, service: &str) -> Self {
        Self { wanted_by: service.to_owned(), ..self }.start_at_boot().set_in_unit_section("PartOf", service)
    }

    /// Uses the shorter header comment that the units for k3s and for SSH links have.
    pub fn with_short_header_comment(self) -> Self {
        let header = "# Managed by Terraform.";
        Self { header, ..self }
    }

    /// Sets `Documentation` to the URL of a page about the program.
    pub fn documentation(self, url: &str) -> Self {
        self.set_in_unit_section("Documentation", url)
    }

    pub fn wants(self, units: &[&str]) -> Self {
        self.set_in_unit_section("Wants", units.join(" "))
    }

    pub fn after(self, units: &[&str]) -> Self {
        self.set_in_unit_section("After", units.join(" "))
    }

    pub fn before(self, unit: &str) -> Self {
        self.set_in_unit_section("Before", unit)
    }

    /// Lets the unit start only if the file system of this directory is mounted.
    pub fn requires_mounts_for(self, folder: impl Display) -> Self {
        self.set_in_unit_section("RequiresMountsFor", folder)
    }

    /// Disables systemd's start rate limit, so that the unit may start any number of times in a row.
    pub fn without_start_limit(self) -> Self {
        self.set_in_unit_section("StartLimitIntervalSec", 0)
    }

    /// Adds a comment to the unit file that explains the next setting. The text begins with `#`.
    pub fn comment(self, text: &str) -> Self {
        self.append_to_type_section(format_args!("{text}\n"))
    }

    /// Adds an empty line to the unit file.
    pub fn blank_line(self) -> Self {
        self.append_to_type_section('\n')
    }

    /// Runs the service as this user instead of root.
    pub fn user(self, name: impl Display) -> Self {
        self.set_in_type_section("User", name)
    }

    pub fn group(self, name: impl Display) -> Self {
        self.set_in_type_section("Group", name)
    }

    /// Runs a command before each start, as root and outside the sandbox.
    pub fn exec_start_pre_as_root(self, command: impl Display) -> Self {
        self.set_in_type_section("ExecStartPre", format_args!("+{command}"))
    }

    /// Sets the command of the service's main process.
    pub fn exec_start(self, command: impl Display) -> Self {
        self.set_in_type_section("ExecStart", command)
    }

    pub fn exec_reload(self, command: impl Display) -> Self {
        self.set_in_type_section("ExecReload", command)
    }

    /// Sends SIGHUP to the main process for a reload.
    pub fn reload_by_sighup(self) -> Self {
        self.exec_reload("/bin/kill -HUP $MAINPID")
    }

    /// Keeps the service active after its program has exited.
    pub fn remain_after_exit(self) -> Self {
        self.set_in_type_section("RemainAfterExit", "yes")
    }

    /// Gives the service a directory of this name in `/run` while it runs. Other users can't read it.
    pub fn runtime_directory(self, name: impl Display) -> Self {
        self.set_in_type_section("RuntimeDirectory", name).set_in_type_section("RuntimeDirectoryMode", "0750")
    }

    /// Restarts the service after the exits that `policy` selects, with a delay of `pause`.
    pub fn restart(self, policy: RestartPolicy, pause: &str) -> Self {
        let policy = match policy {
            RestartPolicy::Always => "always",
            RestartPolicy::OnFailure => "on-failure",
        };
        self.set_in_type_section("Restart", policy).set_in_type_section("RestartSec", pause)
    }

    /// Prevents a restart of the service after it exits with this status.
    pub fn no_restart_on_exit_status(self, status: u8) -> Self {
        self.set_in_type_section("RestartPreventExitStatus", status)
    }

    /// Limits the time of a start. `0` is no limit.
    pub fn start_timeout(self, time: &str) -> Self {
        self.set_in_type_section("TimeoutStartSec", time)
    }

    pub fn stop_timeout(self, time: &str) -> Self {
        self.set_in_type_section("TimeoutStopSec", time)
    }

    pub fn max_open_files(self, max: u32) -> Self {
        self.set_in_type_section("LimitNOFILE", max)
    }

    /// Configures a service that runs containers: they outlive the service, have their own control groups, and inherit
    /// no low limits.
    pub fn with_container_runtime_settings(self) -> Self {
        let unit = self
            .set_in_type_section("KillMode", "process")
            .set_in_type_section("Delegate", "yes")
            .max_open_files(1_048_576);
        let limits = ["LimitNPROC", "LimitCORE", "TasksMax"];
        limits.iter().fold(unit, |unit, limit| unit.set_in_type_section(limit, "infinity"))
    }

    pub fn environment(self, name: &str, value: impl Display) -> Self {
        self.set_in_type_section("Environment", format_args!("{name}={value}"))
    }

    pub fn unset_proxy_variables(self) -> Self {
        let names = "HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY http_proxy https_proxy all_proxy no_proxy";
        self.set_in_type_section("UnsetEnvironment", names)
    }

    pub fn syslog_identifier(self, name: &str) -> Self {
        self.set_in_type_section("SyslogIdentifier", name)
    }

    /// Keeps systemd's messages about each start and exit out of the log. They would fill it if the service runs often.
    pub fn without_start_stop_logs(self) -> Self {
        self.set_in_type_section("LogLevelMax", "notice").set_in_type_section("SyslogLevel", "notice")
    }

    /// Lowers the service's CPU and disk priority.
    pub fn low_priority(self) -> Self {
        self.set_in_type_section("Nice", 10).set_in_type_section("IOSchedulingPriority", 7)
    }

    /// Puts the service into `system.slice`. Otherwise systemd creates a slice for a name with an `@`, and that slice
    /// outlives the service.
    pub fn in_system_slice(self) -> Self {
        self.set_in_type_section("Slice", "system.slice")
    }

    /// Gives these capabilities to a user other than root.
    pub fn ambient_capabilities(self, capabilities: &str) -> Self {
        self.set_in_type_section("AmbientCapabilities", capabilities)
    }

    pub fn sandbox(self, sandbox: &Sandbox<'_>) -> Self {
        self.append_to_type_section(sandbox)
    }

    /// Makes the timer fire at the times of this calendar expression.
    pub fn on_calendar(self, expression: &str) -> Self {
        self.set_in_type_section("OnCalendar", expression)
    }

    /// Makes the timer fire `first` after its activation, and then `pause` after each run.
    pub fn fire_after_delay_then_repeat(self, first: &str, pause: &str) -> Self {
        self.set_in_type_section("OnActiveSec", first).set_in_type_section("OnUnitInactiveSec", pause)
    }

    /// Delays each run of the timer by a random time up to `max`.
    pub fn random_delay(self, max: &str) -> Self {
        self.set_in_type_section("RandomizedDelaySec", max)
    }

    /// Sets how much later than scheduled the timer may fire.
    pub fn accuracy(self, time: &str) -> Self {
        self.set_in_type_section("AccuracySec", time)
    }

    /// Makes the timer catch up on a run that it missed while the server was off.
    pub fn catch_up_missed_runs(self) -> Self {
        self.set_in_type_section("Persistent", "yes")
    }

    /// Sets the service that the timer starts.
    pub fn triggers_service(self, service: &str) -> Self {
        self.set_in_type_section("Unit", service)
    }
}

impl Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}\n[Unit]\n{}\n[{}]\n{}",
            self.header, self.unit_section_lines, self.type_section_name, self.type_section_lines
        )?;
        if self.has_install_section {
            write!(f, "\n[Install]\nWantedBy={}\n", self.wanted_by)?;
        }
        Ok(())
    }
}
