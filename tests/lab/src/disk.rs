//! A throttled disk: a separate file system on a loop device, and limits on the writes and reads of the host's processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::Lab;
use crate::cgroup::{Cgroup, mount_point};
use crate::command::run_checked;

/// The mount point of the `blkio` hierarchy on machines with cgroup v1.
const BLKIO_CGROUP_V1: &str = "/sys/fs/cgroup/blkio";

#[derive(Clone, Copy)]
enum Limit {
    WritesPerSecond(u32),
    ReadBytesPerSecond(u32),
}

impl Lab {
    /// Mounts a new disk at `place` on the host, limited to `writes_per_second`. The disk is gone when the host loses
    /// power.
    ///
    /// # Errors
    /// When the host is off, or this machine has no limits for block devices.
    pub fn mount_slow_disk(&self, host: &str, place: &str, writes_per_second: u32) -> Result<()> {
        let machine = self.machine(host)?;
        let file = self.dir.join(format!("{host}.disk"));
        fs::File::create(&file)
            .and_then(|file| file.set_len(1 << 32))
            .with_context(|| format!("making {}", file.display()))?;
        run_checked(
            Command::new("mkfs.ext4").args(["-q", "-O", "^has_journal", "-E", "lazy_itable_init=1"]).arg(&file),
            "",
        )?;
        let device = run_checked(Command::new("losetup").args(["--find", "--show"]).arg(&file), "")?;
        let device = device.trim();
        let name = device.rsplit('/').next().unwrap_or_default();
        let number = fs::read_to_string(format!("/sys/block/{name}/dev")).context("reading the device's number")?;
        let number = number.trim();
        let (major, minor) = number.split_once(':').context("a device number")?;
        let node = format!("/dev/{name}");
        let mount = format!("mkdir -p {place} && mknod {node} b {major} {minor} && mount {node} {place} && rm {node}");
        let mounted = machine.exec(&mount, b"").and_then(crate::Output::ok);
        // It goes away with its last user.
        run_checked(Command::new("losetup").args(["--detach", device]), "")?;
        mounted.with_context(|| format!("mounting a disk on {host}"))?;
        apply_limit(&machine.cgroup, &self.spec.prefix, host, number, Limit::WritesPerSecond(writes_per_second))
    }

    /// Lets the disk that [`Lab::mount_slow_disk`] has put at `place` take another number of writes from now on.
    ///
    /// # Errors
    /// As for [`Lab::mount_slow_disk`], or when no such disk is at `place`.
    pub fn set_disk_write_limit(&self, host: &str, place: &str, writes_per_second: u32) -> Result<()> {
        self.limit_disk(host, place, Limit::WritesPerSecond(writes_per_second))
    }

    /// Like [`Lab::set_disk_write_limit`], for the bytes that are read.
    ///
    /// # Errors
    /// As for [`Lab::set_disk_write_limit`].
    pub fn set_disk_read_limit(&self, host: &str, place: &str, bytes_per_second: u32) -> Result<()> {
        self.limit_disk(host, place, Limit::ReadBytesPerSecond(bytes_per_second))
    }

    fn limit_disk(&self, host: &str, place: &str, limit: Limit) -> Result<()> {
        let machine = self.machine(host)?;
        let number = machine
            .exec(&format!("mountpoint -d {place}"), b"")?
            .ok()
            .with_context(|| format!("{host} has no disk at {place}"))?;
        apply_limit(&machine.cgroup, &self.spec.prefix, host, number.trim(), limit)
    }
}

fn apply_limit(cgroup: &Cgroup, prefix: &str, host: &str, device: &str, limit: Limit) -> Result<()> {
    let (key, v1_file, rate) = match limit {
        Limit::WritesPerSecond(rate) => ("wiops", "blkio.throttle.write_iops_device", rate),
        Limit::ReadBytesPerSecond(rate) => ("rbps", "blkio.throttle.read_bps_device", rate),
    };
    if !Path::new(BLKIO_CGROUP_V1).join("cgroup.procs").exists() {
        let mut above = mount_point()?;
        let inner = cgroup.0.strip_prefix(&above).context("the host's cgroup is not below the mount")?;
        for part in inner {
            let control = above.join("cgroup.subtree_control");
            fs::write(&control, "+io").with_context(|| format!("writing {}", control.display()))?;
            above.push(part);
        }
        return fs::write(cgroup.0.join("io.max"), format!("{device} {key}={rate}"))
            .context("limiting the host's disk");
    }
    let group = blkio_v1_group(prefix, host);
    fs::create_dir_all(&group).with_context(|| format!("making {}", group.display()))?;
    let rule = group.join(v1_file);
    fs::write(&rule, format!("{device} {rate}")).with_context(|| format!("writing {}", rule.display()))?;
    let processes = cgroup.processes();
    ensure!(!processes.is_empty(), "{host} is off");
    for process in processes {
        // It may have ended in the meantime.
        fs::write(group.join("cgroup.procs"), process.to_string()).ok();
    }
    Ok(())
}

fn blkio_v1_group(prefix: &str, host: &str) -> PathBuf {
    Path::new(BLKIO_CGROUP_V1).join(format!("etcd-lab.{prefix}.{host}"))
}

/// Removes the limits of a lab whose processes have ended.
pub(crate) fn remove_write_limits(prefix: &str) {
    let start = format!("etcd-lab.{prefix}.");
    for entry in fs::read_dir(BLKIO_CGROUP_V1).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&start) {
            fs::remove_dir(entry.path()).ok();
        }
    }
}
