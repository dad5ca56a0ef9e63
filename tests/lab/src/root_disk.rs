//! A host's own disk: a file system on a loop device, below everything that the host writes. A power cut loses what was
//! not synced.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use crate::cgroup::Cgroup;
use crate::command::run_checked;
use crate::spec::FileSystem;

/// The size of a disk image in bytes. The image is sparse.
const IMAGE_SIZE: u64 = 1 << 32;
/// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN`: the file system writes nothing any more.
const SHUTDOWN_IOCTL: Opcode = opcode::read::<u32>(b'X', 125);
/// The flag for the shutdown ioctl that flushes neither the data nor the journal first.
const NO_LOG_FLUSH: u32 = 2;

/// The disk of the host with this directory. `boot.sh` mounts it, in the host's mount namespace alone.
pub(crate) struct RootDisk<'a>(pub(crate) &'a Path);

impl RootDisk<'_> {
    fn image_path(&self) -> PathBuf {
        self.0.join("disk.img")
    }

    /// Makes an empty disk, in place of the one that the host had.
    pub(crate) fn format(&self, file_system: FileSystem) -> Result<()> {
        let image = self.image_path();
        self.wait_until_released()?;
        fs::create_dir_all(self.0.join("disk")).context("making the disk's mount point")?;
        File::create(&image)
            .and_then(|file| file.set_len(IMAGE_SIZE))
            .with_context(|| format!("making {}", image.display()))?;
        let (program, options): (_, &[&str]) = match file_system {
            FileSystem::Ext4 => ("mkfs.ext4", &["-q", "-E", "lazy_itable_init=1,lazy_journal_init=1"]),
            FileSystem::Xfs => ("mkfs.xfs", &["-q"]),
        };
        run_checked(Command::new(program).args(options).arg(image), "").map(drop)
    }

    /// Shuts the file system down without flushing it. The caller has to kill the host's processes next.
    pub(crate) fn lose_power(&self, host: &Cgroup) -> Result<()> {
        let place = self.0.join("disk");
        let mut observed = host.processes().into_iter();
        let mounted = observed.find_map(|process| {
            let dir = File::open(format!("/proc/{process}/root{}", place.display())).ok()?;
            // On any other file system the call below would take this machine down.
            self.contains_dir(&dir).then_some(dir)
        });
        let dir = mounted.with_context(|| format!("no process of the host has {} mounted", place.display()))?;
        // SAFETY: the call reads one `u32` of flags, which is what it is given.
        unsafe { ioctl(&dir, Setter::<SHUTDOWN_IOCTL, u32>::new(NO_LOG_FLUSH)) }.context("shutting the disk down")
    }

    /// Whether this descriptor is on the loop device of this disk's image.
    fn contains_dir(&self, dir: &File) -> bool {
        let backing_file = |device| {
            let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
            fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file")).ok()
        };
        let backing = dir.metadata().ok().and_then(|about| backing_file(about.dev()));
        backing.is_some_and(|file| Path::new(file.trim_end()) == self.image_path())
    }

    /// Waits until no loop device uses the image. The kernel unmounts a little after the host's last process has ended,
    /// and an earlier mount would get the stopped file system again.
    pub(crate) fn wait_until_released(&self) -> Result<()> {
        let until = Instant::now() + Duration::from_secs(60);
        loop {
            let devices = run_checked(Command::new("losetup").arg("--associated").arg(self.image_path()), "")?;
            if devices.is_empty() {
                return Ok(());
            }
            ensure!(Instant::now() < until, "the disk is still in use: {devices}");
            std::thread::sleep(Duration::from_millis(30));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_this_machine_is_on_no_hosts_disk() {
        let disk = RootDisk(Path::new("/run/etcd-lab/none/hosts/a1"));
        for dir in ["/", "/run", "/proc"] {
            assert!(!disk.contains_dir(&File::open(dir).unwrap()), "{dir}");
        }
    }
}
