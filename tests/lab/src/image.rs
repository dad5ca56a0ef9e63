//! The shared Debian root and the SSH key, kept in the cache directory from one run to the next.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use rustix::fs::{FlockOperation, flock};

use crate::PASSWORD;
use crate::cache::cache_dir;
use crate::command::run_checked;
use crate::offline::is_confined;
use crate::spec::System;

const BUILD_ROOT_SCRIPT: &str = include_str!("image.sh");

/// The private key that opens every user's account on every host.
pub fn private_key_file() -> PathBuf {
    cache_dir().join("lab/id_ed25519")
}

impl System {
    /// Debian's name of the release, and the packages that only this system has.
    fn release_and_packages(self) -> (&'static str, String) {
        let with_systemd = |packages| format!("systemd,systemd-sysv,dbus,libpam-systemd,{packages}");
        match self {
            Self::Debian12 => ("bookworm", with_systemd("sudo")),
            Self::Debian11 => ("bullseye", with_systemd("sudo")),
            Self::Firewalls => ("bookworm", with_systemd("sudo,firewalld,iptables-persistent")),
            Self::LikeUbuntu => (
                "trixie",
                with_systemd("sudo,ufw,systemd-resolved,libnss-resolve,libnss-myhostname,fail2ban,python3-systemd"),
            ),
            Self::Debian13 => ("trixie", with_systemd("sudo")),
            Self::Debian13Uutils => ("trixie", with_systemd("sudo,rust-coreutils")),
            Self::DebianNext => ("sid", with_systemd("sudo-rs,rust-coreutils")),
            Self::CloudInit => ("bookworm", with_systemd("sudo,cloud-init")),
            Self::OpenRc => ("bookworm", "sudo,sysvinit-core,openrc,socat".to_owned()),
            Self::Vm | Self::VmWithSelinux => (
                "bookworm",
                with_systemd(
                    "sudo,udev,kmod,e2fsprogs,linux-image-cloud-amd64,selinux-basics,selinux-policy-default,auditd",
                ),
            ),
        }
    }
}

/// Builds the root file system or disk image for hosts with this system, unless it exists. That downloads packages.
///
/// # Errors
/// Without root or a network.
pub fn build_root(system: System) -> Result<()> {
    if system.is_vm() { ensure_vm_disk(system) } else { ensure_root(system) }.map(drop)
}

/// Returns the root file system that hosts with this system share, and builds it if it is missing.
pub(crate) fn ensure_root(system: System) -> Result<PathBuf> {
    let dir = cache_dir().join("lab");
    let public_key = private_key_file().with_extension("pub");
    let (release, packages) = system.release_and_packages();
    let named = || -> Result<PathBuf> {
        let key = fs::read_to_string(&public_key).context("reading the lab's public key")?;
        let made_of = fnv1a(&[BUILD_ROOT_SCRIPT, &key, PASSWORD, &packages]);
        Ok(dir.join(format!("{release}-{made_of:016x}")))
    };
    // Another run may be making one for another system, which takes minutes.
    if let Ok(root) = named()
        && root.is_dir()
    {
        return Ok(root);
    }
    ensure!(
        !is_confined(),
        "the root of {system:?} is not built, and this run has no network. Build it first: cargo run --package etcd-lab -- roots {}",
        system.to_possible_value().context("a system without a name")?.get_name()
    );
    fs::create_dir_all(&dir).with_context(|| format!("making {}", dir.display()))?;
    let lock = File::create(dir.join("lock")).context("making the lock of the lab's cache")?;
    flock(&lock, FlockOperation::LockExclusive).context("waiting for another run that makes a root")?;
    let key = private_key_file();
    if !key.exists() {
        run_checked(
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f"]).arg(&key),
            "",
        )?;
    }
    let root = named()?;
    if !root.is_dir() {
        build_root_dir(&dir, &root, &public_key, (release, &packages))?;
    }
    Ok(root)
}

/// The disk that virtual machines begin with: their root as a file system, with the labels for SELinux.
pub(crate) fn ensure_vm_disk(system: System) -> Result<PathBuf> {
    let root = ensure_root(system)?;
    let (disk, unfinished) = (root.with_extension("img"), root.with_extension("unfinished"));
    let lock = File::create(root.with_extension("lock")).context("making the lock of the disk")?;
    flock(&lock, FlockOperation::LockExclusive).context("waiting for another run that makes the disk")?;
    if disk.exists() {
        return Ok(disk);
    }
    let inside = |words: &str| {
        let mut command = Command::new("unshare");
        command.arg(format!("--mount-proc={}/proc", root.display()));
        run_checked(command.arg("chroot").arg(&root).args(words.split(' ')), "")
    };
    inside("systemctl enable systemd-networkd")?;
    // Without these, the first boot builds caches that the root has already.
    inside("touch /etc/.updated /var/.updated")?;
    inside("setfiles -F -e /proc /etc/selinux/default/contexts/files/file_contexts /")?;
    let mut format = Command::new("mkfs.ext4");
    run_checked(format.args(["-q", "-F", "-d"]).args([&root, &unfinished]).arg("4G"), "")?;
    fs::rename(&unfinished, &disk).context("giving the disk its name")?;
    Ok(disk)
}

/// Builds a root file system under a temporary name and renames it to `root`, so that a directory with that name is
/// always complete.
fn build_root_dir(dir: &Path, root: &Path, public_key: &Path, (release, packages): (&str, &str)) -> Result<()> {
    let unfinished = dir.join("unfinished");
    run_checked(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&unfinished), "")?;
    // In a mount namespace of its own, a build that is killed leaves no mounts behind.
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-s", "--"])
        .arg(&unfinished)
        .arg(public_key)
        .arg(PASSWORD)
        .args([release, packages]);
    run_checked(&mut command, BUILD_ROOT_SCRIPT)
        .context("making the hosts' Debian root (is everything of tests/setup there?)")?;
    fs::rename(&unfinished, root).context("giving the root its name")
}

/// FNV-1a: stable from one Rust to the next, unlike the standard library's hasher.
fn fnv1a(texts: &[&str]) -> u64 {
    texts
        .iter()
        .flat_map(|text| text.bytes().chain([0]))
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
