//! Starts a lab and takes it down.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context, Result, bail};

use crate::cgroup::Cgroup;
use crate::command::{namespace_path, run_checked};
use crate::disk::remove_write_limits;
use crate::machine::Machine;
use crate::network::{internet_namespace, remove_network};
use crate::spec::LabSpec;
use crate::wan::LinkStates;

/// The directory in which running labs keep their files, with one subdirectory for each prefix.
const RUN_DIR: &str = "/run/etcd-lab";
/// The contents of the file `owner` for a lab that outlives the process that started it.
const KEPT_MARKER: &str = "kept";

/// A lab that is up. It is taken down when this is dropped, unless [`Lab::keep`] was called or it was only attached to.
pub struct Lab {
    pub(crate) spec: LabSpec,
    pub(crate) dir: PathBuf,
    delay_thread: Option<DelayThread>,
    take_down_on_drop: bool,
}

/// The thread that delays the packets between sites, if this process does that itself.
struct DelayThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Lab {
    pub(crate) fn start(spec: LabSpec) -> Result<Self> {
        if !rustix::process::geteuid().is_root() {
            bail!("a lab needs root");
        }
        raise_inotify_limit()?;
        let dir = Path::new(RUN_DIR).join(&spec.prefix);
        if dir.exists() {
            if let Some(owner) = living_owner(&dir) {
                bail!("the lab {} is up already ({owner}); take it down first: lab --prefix {0} down", spec.prefix);
            }
            take_down(&spec.prefix).context("removing what an earlier run left")?;
        }
        fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
        // Hosts write to memory: quick, and nothing is left behind.
        run_checked(Command::new("mount").args(["-t", "tmpfs", "-o", "mode=755,size=14g", "etcd-lab"]).arg(&dir), "")?;
        fs::write(dir.join("owner"), process_stamp(std::process::id()).unwrap_or_default())
            .context("writing the owner")?;
        // From here on, whatever fails, dropping this takes down what there is.
        let mut lab = Self { spec, dir, delay_thread: None, take_down_on_drop: true };
        lab.write_spec()?;
        lab.spec.build_network().context("building the networks")?;
        Cgroup::for_lab(&lab.spec.prefix)?.create()?;
        fs::write(lab.dir.join("links.json"), serde_json::to_string(&LinkStates::default())?)
            .context("writing links.json")?;
        lab.start_packet_delayer()?;
        lab.update_links(|_| ())?;
        lab.start_hosts()?;
        Ok(lab)
    }

    /// Returns a handle to the running lab `prefix`. Dropping the handle leaves the lab up.
    ///
    /// # Errors
    /// When no lab with this prefix is up.
    pub fn attach(prefix: &str) -> Result<Self> {
        let dir = Path::new(RUN_DIR).join(prefix);
        let file = dir.join("lab.json");
        let text = fs::read_to_string(&file)
            .with_context(|| format!("no lab {prefix} is up: there is no {}", file.display()))?;
        let spec = serde_json::from_str(&text).with_context(|| format!("reading {}", file.display()))?;
        Ok(Self { spec, dir, delay_thread: None, take_down_on_drop: false })
    }

    /// Leaves the lab up when this process ends. Where the process itself delayed the packets (everywhere but in the
    /// `lab` program), the links are without delay from then on.
    ///
    /// # Errors
    /// When the owner's file can't be written.
    pub fn keep(mut self) -> Result<()> {
        fs::write(self.dir.join("owner"), KEPT_MARKER).context("writing the owner")?;
        if self.delay_thread.is_some() {
            let forget = "while ip rule del prio 100 2>/dev/null; do :; done";
            run_checked(
                crate::command::in_namespace(&internet_namespace(&self.spec.prefix), "sh").args(["-c", forget]),
                "",
            )?;
        }
        self.take_down_on_drop = false;
        Ok(())
    }

    /// Takes the lab `prefix` down, even if another process started it. Nothing happens when it isn't up.
    ///
    /// # Errors
    /// When processes don't die or namespaces can't be removed.
    pub fn down(prefix: &str) -> Result<()> {
        take_down(prefix)
    }

    pub(crate) fn write_spec(&self) -> Result<()> {
        fs::write(self.dir.join("lab.json"), serde_json::to_string_pretty(&self.spec)?).context("writing lab.json")
    }

    pub(crate) fn machine(&self, host: &str) -> Result<Machine<'_>> {
        let spec = self.spec.host_named(host)?;
        Ok(Machine {
            lab_prefix: &self.spec.prefix,
            spec,
            site: self.spec.site_named(&spec.site)?,
            dir: self.dir.join("hosts").join(host),
            cgroup: Cgroup::for_lab(&self.spec.prefix)?.child(host),
        })
    }

    pub(crate) fn update_links(&self, change: impl FnOnce(&mut LinkStates)) -> Result<()> {
        let mut links = LinkStates::load(&self.dir)?;
        change(&mut links);
        links.store(&self.dir, &self.spec)
    }

    /// Starts delaying packets. The `lab` program starts a process that outlives it; any other program, such as a test,
    /// uses a thread.
    fn start_packet_delayer(&mut self) -> Result<()> {
        let namespace = namespace_path(&internet_namespace(&self.spec.prefix));
        let rules = self.dir.join("rules");
        let program = std::env::current_exe().context("finding this program")?;
        if program.file_name().is_some_and(|name| name == "lab") {
            let group = Cgroup::for_lab(&self.spec.prefix)?.child("wan");
            group.create()?;
            let log = fs::File::create(self.dir.join("wan.log")).context("making wan.log")?;
            let join = "echo 0 >\"$0\"/cgroup.procs && exec \"$@\"";
            let mut command = Command::new("setsid");
            command
                .args(["--fork", "sh", "-c", join])
                .arg(&group.0)
                .arg(program)
                .arg("hold-packets")
                .arg(namespace)
                .arg(rules);
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .status()
                .context("starting the packet holder")?;
            return Ok(());
        }
        let stop = Arc::new(AtomicBool::new(false));
        let (told, log) = (stop.clone(), self.dir.join("wan.log"));
        let thread = std::thread::spawn(move || {
            if let Err(error) = crate::delay_packets(&namespace, &rules, &told) {
                fs::write(log, format!("{error:#}")).ok();
            }
        });
        self.delay_thread = Some(DelayThread { stop, thread });
        Ok(())
    }

    fn start_hosts(&self) -> Result<()> {
        let mut known_hosts = String::new();
        for host in &self.spec.hosts {
            let machine = self.machine(&host.name)?;
            machine.prepare_disk()?;
            let key = machine.host_key()?;
            // A host that can't be entered from outside is entered over a bastion, by its private address.
            let outside = self.spec.public_address(host).zip(self.ssh_port(&host.name).ok());
            known_hosts += &match outside.unwrap_or((host.private, 22)) {
                (address, 22) => format!("{address} {key}\n"),
                (address, port) => format!("[{address}]:{port} {key}\n"),
            };
            if let Some(six) = self.spec.ipv6(host) {
                known_hosts += &format!("{} {key}\n", six.public);
            }
            machine.start()?;
        }
        fs::write(self.known_hosts_file(), known_hosts).context("writing known_hosts")?;
        std::thread::scope(|scope| {
            let waits: Vec<_> = self
                .spec
                .hosts
                .iter()
                .map(|host| scope.spawn(|| self.machine(&host.name)?.wait_until_up(None)))
                .collect();
            waits.into_iter().try_for_each(|wait| wait.join().unwrap_or_else(|_| bail!("waiting for a host panicked")))
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let end = |holder: DelayThread| {
            holder.stop.store(true, Ordering::Relaxed);
            holder.thread.join().ok();
        };
        if self.take_down_on_drop
            && let Err(error) = take_down(&self.spec.prefix)
        {
            eprintln!("taking the lab {} down: {error:#}", self.spec.prefix);
        }
        self.delay_thread.take().into_iter().for_each(end);
    }
}

fn take_down(prefix: &str) -> Result<()> {
    Cgroup::for_lab(prefix)?.kill_and_remove()?;
    remove_write_limits(prefix);
    remove_network(prefix)?;
    let dir = Path::new(RUN_DIR).join(prefix);
    if dir.exists() {
        // Not mounted, when an earlier run was killed early. Lazily, as the last process may not be quite gone.
        Command::new("umount").arg("--lazy").arg(&dir).stderr(Stdio::null()).status().ok();
        fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
    }
    Ok(())
}

/// A process's ID and start time, which distinguish it from a later process with the same ID.
fn process_stamp(process: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name, in parentheses, may have spaces in it; the start time is the 20th field after it.
    let start = stat.rsplit(')').next()?.split_whitespace().nth(19)?;
    Some(format!("{process} {start}"))
}

/// Describes the owner of the lab in this directory, or returns `None` if the lab is no longer in use.
fn living_owner(dir: &Path) -> Option<String> {
    let owner = fs::read_to_string(dir.join("owner")).ok()?;
    if owner == KEPT_MARKER {
        return Some("it was kept".into());
    }
    let process = owner.split(' ').next()?.parse().ok()?;
    (process_stamp(process)? == owner).then(|| format!("process {process} runs it"))
}

/// Raises the limit on inotify instances. Each host's systemd watches files, and all of them count as root's, so the
/// usual limit is enough for only about ten hosts.
fn raise_inotify_limit() -> Result<()> {
    const LIMIT_FILE: &str = "/proc/sys/fs/inotify/max_user_instances";
    const MIN_INSTANCES: u32 = 4096;
    let now: u32 = fs::read_to_string(LIMIT_FILE).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    if now < MIN_INSTANCES {
        fs::write(LIMIT_FILE, MIN_INSTANCES.to_string()).with_context(|| format!("raising {LIMIT_FILE}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_stamp_identifies_one_process() {
        let mine = process_stamp(std::process::id()).unwrap();
        assert_eq!(process_stamp(std::process::id()).unwrap(), mine);
        assert_ne!(process_stamp(1).unwrap(), mine);
        assert_eq!(process_stamp(u32::MAX), None);
    }
}
