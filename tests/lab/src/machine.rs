//! One host: its disk, its power, and the processes inside it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::cache::cache_dir;
use crate::cgroup::{Cgroup, mount_point};
use crate::command::{run, run_checked};
use crate::image;
use crate::network::namespace;
use crate::root_disk::RootDisk;
use crate::spec::{HostSpec, Init, Site};
use crate::vm::Vm;

const BOOT_SCRIPT: &str = include_str!("boot.sh");
/// The longest time that a working host needs to boot, even on the busiest machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(180);
const PATH_ASSIGNMENT: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(crate) struct Machine<'a> {
    pub(crate) lab_prefix: &'a str,
    pub(crate) spec: &'a HostSpec,
    pub(crate) site: &'a Site,
    /// The host's directory, with `console.log` and the overlay's `upper`, `work` and `root`. `upper` has what the host
    /// wrote, and outlives a power cut.
    pub(crate) dir: PathBuf,
    pub(crate) cgroup: Cgroup,
}

impl Machine<'_> {
    /// Lays out the host's disk: name, machine id, host key.
    pub(crate) fn prepare_disk(&self) -> Result<()> {
        let name = &self.spec.name;
        let etc = self.dir.join("upper/etc");
        for dir in [&etc.join("ssh"), &self.dir.join("work"), &self.dir.join("root")] {
            fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
        }
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid").context("making a machine id")?.replace('-', "");
        for (file, text) in [
            ("hostname", format!("{name}\n")),
            ("hosts", format!("127.0.0.1 localhost\n127.0.1.1 {name}\n")),
            ("machine-id", id),
        ] {
            fs::write(etc.join(file), text).with_context(|| format!("writing {file} of {name}"))?;
        }
        if let Some(file_system) = self.spec.disk {
            self.root_disk().format(file_system)?;
        }
        let key = etc.join("ssh/ssh_host_ed25519_key");
        run_checked(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", name, "-f"]).arg(key), "")?;
        self.vm().map_or(Ok(()), |vm| vm.prepare_disk())
    }

    fn vm(&self) -> Option<Vm<'_>> {
        self.spec.system.is_vm().then_some(Vm(self))
    }

    /// The host's public SSH key, as its type and base64.
    pub(crate) fn host_key(&self) -> Result<String> {
        let file = self.dir.join("upper/etc/ssh/ssh_host_ed25519_key.pub");
        let text = if self.spec.disk.is_some() && self.init_pid().is_some() {
            self.exec("cat /etc/ssh/ssh_host_ed25519_key.pub", b"")?.ok()?
        } else {
            fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?
        };
        Ok(text.split(' ').take(2).collect::<Vec<_>>().join(" "))
    }

    pub(crate) fn root_disk(&self) -> RootDisk<'_> {
        RootDisk(&self.dir)
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.cgroup.processes().is_empty()
    }

    /// Starts the host; doesn't wait for it.
    pub(crate) fn start(&self) -> Result<()> {
        let root = image::ensure_root(self.spec.system)?;
        if self.is_on() {
            bail!("{} is on already", self.spec.name);
        }
        self.cgroup.kill_and_remove()?;
        if self.spec.disk.is_some() {
            self.root_disk().wait_until_released()?;
        }
        self.cgroup.create()?;
        if let Some(vm) = self.vm() {
            return vm.start();
        }
        let script = self.dir.join("boot.sh");
        fs::write(&script, BOOT_SCRIPT).context("writing boot.sh")?;
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.console_log_path())
            .context("opening the console's log")?;
        let mount = mount_point()?;
        let group = self.cgroup.0.strip_prefix(&mount).context("the host's cgroup is not below the mount")?;
        let mut command = Command::new("setsid");
        command.args(["--fork", "unshare", "--mount", "--propagation", "private", "bash"]).arg(&script);
        command.arg(&mount).arg(group).arg(&self.dir).arg(root).arg(namespace(self.lab_prefix, &self.spec.name));
        command.args([&self.spec.name, &format!("etcdlab-{}-{}", self.lab_prefix, self.spec.name)]);
        command.arg(match self.spec.init {
            Init::Systemd | Init::OpenRc => "boot",
            Init::SshOnly => "ssh-only",
        });
        command.arg(cache_dir().join("etcd"));
        let started =
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status().context("starting boot.sh")?;
        if !started.success() {
            bail!("starting {}: {started}", self.spec.name);
        }
        Ok(())
    }

    /// A guard that refuses a start on purpose exits with 78, which is no fault of the boot.
    fn check_failed_units(&self) -> Result<()> {
        let script = r#"systemctl --failed --no-legend --plain | while read -r unit rest; do
            [ "$(systemctl show -p ExecMainStatus --value "$unit")" = 78 ] || echo "$unit $rest"; done"#;
        let failed = self.exec(script, b"")?.stdout;
        if !failed.is_empty() {
            bail!("{} booted with failed units:\n{failed}", self.spec.name);
        }
        Ok(())
    }

    /// Waits until the host has booted, its sshd included; `not` is a process 1 that doesn't count (the one before a
    /// reboot).
    pub(crate) fn wait_until_up(&self, not: Option<u32>) -> Result<()> {
        if let Some(vm) = self.vm() {
            return vm.wait_until_up();
        }
        let condition = match self.spec.init {
            // A system that is stuck must not be waited for beyond our own timeout.
            Init::Systemd => "timeout 5 systemctl is-system-running --wait",
            Init::OpenRc => "ss -Hltn sport = :22 | grep -q . && ! pgrep -x openrc >/dev/null && echo running",
            Init::SshOnly => "ss -Hltn sport = :22 | grep -q . && echo running",
        };
        let until = Instant::now() + BOOT_TIMEOUT;
        let mut output = String::new();
        while Instant::now() < until {
            if let Some(leader) = self.init_pid().filter(|leader| Some(*leader) != not) {
                output = run(self.nsenter_command(leader).args(["sh", "-c", condition]), b"")?.stdout;
                match output.trim() {
                    "running" => return Ok(()),
                    "degraded" => return self.check_failed_units(),
                    _ => {}
                }
            }
            std::thread::sleep(Duration::from_millis(30));
        }
        let console = fs::read_to_string(self.console_log_path()).unwrap_or_default();
        let tail: Vec<_> = console.lines().rev().take(15).collect();
        let tail: Vec<_> = tail.into_iter().rev().collect();
        bail!(
            "{} did not come up in {BOOT_TIMEOUT:?} (last said: {}); its console:\n{}",
            self.spec.name,
            output.trim(),
            tail.join("\n")
        )
    }

    /// The PID on this machine of the host's process 1, or `None` if the host has none running.
    pub(crate) fn init_pid(&self) -> Option<u32> {
        self.cgroup.processes().into_iter().find(|process| {
            let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
            let numbers: Vec<_> = status
                .lines()
                .find_map(|line| line.strip_prefix("NSpid:"))
                .into_iter()
                .flat_map(str::split_whitespace)
                .collect();
            numbers.len() > 1 && numbers.last() == Some(&"1")
        })
    }

    /// A command that runs its further arguments inside the host whose process 1 is `leader`: as root, with a clean
    /// environment, and without sshd.
    pub(crate) fn nsenter_command(&self, leader: u32) -> Command {
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &leader.to_string(),
            "--mount",
            "--uts",
            "--ipc",
            "--net",
            "--pid",
            "--cgroup",
            "--root",
            "--wd",
            "--",
        ]);
        command.args(["env", "-i", PATH_ASSIGNMENT, "HOME=/root", "LANG=C.UTF-8"]);
        command
    }

    pub(crate) fn command(&self) -> Result<Command> {
        match self.init_pid() {
            Some(leader) => Ok(self.nsenter_command(leader)),
            None if self.vm().is_some() => bail!("{} is a virtual machine, which only `exec` enters", self.spec.name),
            None => bail!("{} is off", self.spec.name),
        }
    }

    pub(crate) fn exec(&self, script: &str, input: &[u8]) -> Result<crate::Output> {
        if let Some(vm) = self.vm() {
            return vm.exec(script, input);
        }
        run(self.command()?.args(["sh", "-c", script]), input).with_context(|| format!("on {}", self.spec.name))
    }

    pub(crate) fn console_log_path(&self) -> PathBuf {
        self.dir.join("console.log")
    }
}
