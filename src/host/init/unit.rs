//! Services, timers and watchers as values, and their unit files. PURE.
//!
//! Settings appear in the order of the calls. A unit file must keep every byte: a changed one restarts users' members.

use std::fmt::{self, Display, Write as _};

use super::sandbox::Sandbox;

/// The first comment of a unit, or of a script that stays on a server.
pub const MANAGED: &str = "# Managed by Terraform (terraform-provider-etcd). Changes made here are overwritten.";
pub const FOLDER: &str = "/etc/systemd/system";
/// Reached once the network is configured.
pub const NETWORK: &str = "network-online.target";
/// Reached once the clock is set.
pub const CLOCK: &str = "time-sync.target";
/// The units that load a firewall's rules at boot.
pub const FIREWALLS: &str = "network-pre.target nftables.service firewalld.service";

/// The file of the unit with this name.
pub fn unit_path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// The text of a drop-in at this path that keeps its unit from starting for as long as the file exists. `comment` says why.
pub fn blocking(path: &str, comment: &str) -> String {
    format!("{comment}\n[Unit]\nConditionPathExists=!{path}\n")
}

/// The moment at which a service counts as started.
#[derive(Clone, Copy, Debug)]
pub enum Started {
    /// At once.
    Forked,
    /// Its program runs.
    Executed,
    /// Its program has said so.
    Ready,
    /// Its program has ended.
    Finished,
}

/// The exits after which a service starts again.
#[derive(Clone, Copy, Debug)]
pub enum Restart {
    Always,
    OnFailure,
}

/// A service, a timer or a watcher. [`Display`] gives its file. Times are as systemd reads them: `5`, `5s`, `1h`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Unit {
    header: &'static str,
    relations: String,
    section: &'static str,
    settings: String,
    target: &'static str,
    at_boot: bool,
}

impl Unit {
    fn new(description: impl Display, section: &'static str, target: &'static str) -> Self {
        Self {
            header: MANAGED,
            relations: format!("Description={description}\n"),
            section,
            settings: String::new(),
            target,
            at_boot: false,
        }
    }

    fn relation(mut self, key: &str, value: impl Display) -> Self {
        let _ = writeln!(self.relations, "{key}={value}");
        self
    }

    fn set(mut self, key: &str, value: impl Display) -> Self {
        let _ = writeln!(self.settings, "{key}={value}");
        self
    }

    fn text(mut self, lines: impl Display) -> Self {
        let _ = write!(self.settings, "{lines}");
        self
    }

    pub fn service(description: impl Display, started: Started) -> Self {
        let unit = Self::new(description, "Service", "multi-user.target");
        match started {
            Started::Forked => unit,
            Started::Executed => unit
                .note("# Not notify: a member that waits for its peers isn't ready, and the boot of the whole server would wait with it.")
                .set("Type", "exec"),
            Started::Ready => unit.set("Type", "notify").set("NotifyAccess", "main"),
            Started::Finished => unit.set("Type", "oneshot"),
        }
    }

    /// A timer. It starts the service of the same name.
    pub fn timer(description: impl Display) -> Self {
        Self::new(description, "Timer", "timers.target").at_boot()
    }

    /// Starts the service of the same name whenever a file changes.
    pub fn watcher(description: impl Display, file: &str) -> Self {
        Self::new(description, "Path", "paths.target")
            .at_boot()
            .set("PathChanged", file)
    }

    /// Can be enabled, to start at boot.
    pub fn at_boot(self) -> Self {
        Self { at_boot: true, ..self }
    }

    /// Has the shorter first comment of the units for k3s and for links.
    pub fn short_header(self) -> Self {
        let header = "# Managed by Terraform.";
        Self { header, ..self }
    }

    /// Names a web page about the program.
    pub fn documentation(self, url: &str) -> Self {
        self.relation("Documentation", url)
    }

    pub fn wants(self, units: &[&str]) -> Self {
        self.relation("Wants", units.join(" "))
    }

    pub fn after(self, units: &[&str]) -> Self {
        self.relation("After", units.join(" "))
    }

    pub fn before(self, unit: &str) -> Self {
        self.relation("Before", unit)
    }

    /// Starts only if the file system of this folder is mounted.
    pub fn needs_mounted(self, folder: impl Display) -> Self {
        self.relation("RequiresMountsFor", folder)
    }

    /// May start any number of times in a row.
    pub fn without_start_limit(self) -> Self {
        self.relation("StartLimitIntervalSec", 0)
    }

    /// Explains the next setting to a reader of the file. The text begins with `#`.
    pub fn note(self, text: &str) -> Self {
        self.text(format_args!("{text}\n"))
    }

    /// Leaves an empty line.
    pub fn paragraph(self) -> Self {
        self.text('\n')
    }

    /// Runs as this user, in place of root.
    pub fn user(self, name: impl Display) -> Self {
        self.set("User", name)
    }

    pub fn group(self, name: impl Display) -> Self {
        self.set("Group", name)
    }

    /// Runs a command before each start, as root and outside the sandbox.
    pub fn prepare_as_root(self, command: impl Display) -> Self {
        self.set("ExecStartPre", format_args!("+{command}"))
    }

    /// The command of the main process.
    pub fn run(self, command: impl Display) -> Self {
        self.set("ExecStart", command)
    }

    pub fn reload(self, command: impl Display) -> Self {
        self.set("ExecReload", command)
    }

    /// Sends SIGHUP to the main process for a reload.
    pub fn reload_by_signal(self) -> Self {
        self.reload("/bin/kill -HUP $MAINPID")
    }

    /// Counts as active after its program has ended.
    pub fn stays_active(self) -> Self {
        self.set("RemainAfterExit", "yes")
    }

    /// Has a folder of this name in `/run` while it runs. Other users can't read it.
    pub fn runtime_folder(self, name: impl Display) -> Self {
        self.set("RuntimeDirectory", name).set("RuntimeDirectoryMode", "0750")
    }

    /// Starts again after an exit and a pause.
    pub fn restart(self, when: Restart, pause: &str) -> Self {
        let when = match when {
            Restart::Always => "always",
            Restart::OnFailure => "on-failure",
        };
        self.set("Restart", when).set("RestartSec", pause)
    }

    /// Does not start again after this exit status.
    pub fn gives_up_on(self, status: u8) -> Self {
        self.set("RestartPreventExitStatus", status)
    }

    /// Limits the time of a start. `0` is no limit.
    pub fn start_timeout(self, time: &str) -> Self {
        self.set("TimeoutStartSec", time)
    }

    pub fn stop_timeout(self, time: &str) -> Self {
        self.set("TimeoutStopSec", time)
    }

    pub fn open_files(self, most: u32) -> Self {
        self.set("LimitNOFILE", most)
    }

    /// Runs containers. They outlive the service, have their own control groups, and inherit no low limits.
    pub fn runs_containers(self) -> Self {
        let unit = self
            .set("KillMode", "process")
            .set("Delegate", "yes")
            .open_files(1_048_576);
        let limits = ["LimitNPROC", "LimitCORE", "TasksMax"];
        limits.iter().fold(unit, |unit, limit| unit.set(limit, "infinity"))
    }

    pub fn environment(self, name: &str, value: impl Display) -> Self {
        self.set("Environment", format_args!("{name}={value}"))
    }

    pub fn without_proxies(self) -> Self {
        let names = "HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY http_proxy https_proxy all_proxy no_proxy";
        self.set("UnsetEnvironment", names)
    }

    pub fn log_name(self, name: &str) -> Self {
        self.set("SyslogIdentifier", name)
    }

    /// Keeps the lines about each start and end out of the log. They would fill it if the service runs often.
    pub fn quiet(self) -> Self {
        self.set("LogLevelMax", "notice").set("SyslogLevel", "notice")
    }

    /// Leaves processor and disk to other services first.
    pub fn low_priority(self) -> Self {
        self.set("Nice", 10).set("IOSchedulingPriority", 7)
    }

    /// Without this, systemd creates a slice for a name with an `@`, and that slice outlives the service.
    pub fn without_own_slice(self) -> Self {
        self.set("Slice", "system.slice")
    }

    /// Gives these capabilities to a user other than root.
    pub fn grants(self, capabilities: &str) -> Self {
        self.set("AmbientCapabilities", capabilities)
    }

    pub fn sandbox(self, sandbox: &Sandbox<'_>) -> Self {
        self.text(sandbox)
    }

    /// A timer is due at the times of this calendar expression.
    pub fn calendar(self, expression: &str) -> Self {
        self.set("OnCalendar", expression)
    }

    /// A timer is due after `first`, and then a `pause` after each run.
    pub fn repeats(self, first: &str, pause: &str) -> Self {
        self.set("OnActiveSec", first).set("OnUnitInactiveSec", pause)
    }

    /// A timer waits a random time up to this one.
    pub fn random_delay(self, most: &str) -> Self {
        self.set("RandomizedDelaySec", most)
    }

    /// A timer may be so late.
    pub fn accuracy(self, time: &str) -> Self {
        self.set("AccuracySec", time)
    }

    /// A timer makes up for a run that it missed while the server was off.
    pub fn catches_up(self) -> Self {
        self.set("Persistent", "yes")
    }

    /// A timer starts this service.
    pub fn starts(self, service: &str) -> Self {
        self.set("Unit", service)
    }
}

impl Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}\n[Unit]\n{}\n[{}]\n{}",
            self.header, self.relations, self.section, self.settings
        )?;
        if self.at_boot {
            write!(f, "\n[Install]\nWantedBy={}\n", self.target)?;
        }
        Ok(())
    }
}
