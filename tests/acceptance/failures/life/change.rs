//! The changes of a random life, and the manual steps that their user takes around the apply.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_lab::Lab;

use super::ClusterLife;
use super::desired::{DesiredCluster, HOSTS, VERSIONS};
use super::fault::mount_data_volume;
use super::history::History;
use crate::harness::observe::{eventually, run_etcdctl};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::rng::SeededRng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Grow(&'static str),
    Shrink(&'static str),
    SetOption,
    Upgrade,
    Downgrade,
    RotateCas,
    /// The host gets another public address.
    MoveAddress(&'static str),
    /// Makes this host the one that is `outbound_only`, or no host for `None`.
    SetOutboundOnly(Option<&'static str>),
    ReplaceMachine(&'static str, HostKey),
    Snapshot,
    Restore,
    SetAccessControl(bool),
    /// The value of `leader_networks` from now on, if any.
    LeaderNetworks(Option<&'static [&'static str]>),
}

/// The last snapshot, with the etcd version and the access control of its cluster.
pub(super) struct Snapshot {
    file: PathBuf,
    version: usize,
    has_access_control: bool,
}

impl Change {
    /// Draws one to three compatible changes for one apply.
    pub(super) fn random_changes(rng: &mut SeededRng, desired: &DesiredCluster, has_snapshot: bool) -> Vec<Self> {
        let mut changes: Vec<Self> = Vec::new();
        for _ in 0..rng.choose(&[1, 2, 3]).unwrap_or(1) {
            let next = Self::random(rng, desired, has_snapshot);
            if changes.iter().all(|other| other.is_compatible_with(next) && next.is_compatible_with(*other)) {
                changes.push(next);
            }
        }
        changes
    }

    fn affected_host(self) -> Option<&'static str> {
        match self {
            Self::Grow(host) | Self::Shrink(host) | Self::MoveAddress(host) | Self::ReplaceMachine(host, _) => {
                Some(host)
            }
            Self::SetOutboundOnly(home) => home,
            _ => None,
        }
    }

    fn is_compatible_with(self, other: Self) -> bool {
        let excluded = matches!(
            (self, other),
            (Self::Restore, _) | (Self::Upgrade, Self::Downgrade)
                // Each cuts a member off before the apply, and two of them would end the quorum.
                | (Self::MoveAddress(_), Self::ReplaceMachine(..) | Self::Shrink(_))
                | (Self::ReplaceMachine(..), Self::Shrink(_))
                // The life has to know the version and the access control of a snapshot.
                | (Self::Snapshot, Self::Upgrade | Self::Downgrade | Self::SetAccessControl(_))
        );
        let is_same_host = self.affected_host().is_some() && self.affected_host() == other.affected_host();
        !excluded && !is_same_host && std::mem::discriminant(&self) != std::mem::discriminant(&other)
    }

    /// Whether the provider may refuse these changes together, and require two applies.
    pub(super) fn may_need_two_applies(changes: &[Self]) -> bool {
        changes.iter().any(|one| matches!(one, Self::Upgrade | Self::Downgrade | Self::SetOutboundOnly(Some(_))))
            && changes.iter().any(|one| matches!(one, Self::Grow(_) | Self::Shrink(_) | Self::ReplaceMachine(..)))
    }

    fn random(rng: &mut SeededRng, desired: &DesiredCluster, has_snapshot: bool) -> Self {
        let mut one_of = |fits: &dyn Fn(&str) -> bool| {
            let hosts: Vec<&'static str> = HOSTS.into_iter().filter(|host| fits(host)).collect();
            rng.choose(&hosts)
        };
        let is_member = |host: &str| desired.hosts.contains(host);
        // c1 has its router's address, and the router forwards only the usual ports.
        let has_own_address = |host: &str| is_member(host) && host != "c1";
        let (absent, member, mover) = (one_of(&|host| !is_member(host)), one_of(&is_member), one_of(&has_own_address));
        let key = rng.choose(&[HostKey::Kept, HostKey::New]);
        let networks = rng.choose(&[&["A", "B"][..], &["A"], &["C"]]);
        let possible = [
            absent.map(Self::Grow),
            member.filter(|_| desired.hosts.len() > 3).map(Self::Shrink),
            Some(Self::SetOption),
            (desired.version_index + 1 < VERSIONS.len()).then_some(Self::Upgrade),
            // etcd 3.4 has no links, and no downgrade leads to it.
            (desired.version_index > 1).then_some(Self::Downgrade),
            Some(Self::RotateCas),
            mover.map(Self::MoveAddress),
            Some(Self::SetOutboundOnly(
                mover.filter(|_| desired.outbound_only_host.is_none() && desired.version_index > 0),
            )),
            member.zip(key).map(|(host, key)| Self::ReplaceMachine(host, key)),
            Some(Self::Snapshot),
            has_snapshot.then_some(Self::Restore),
            Some(Self::SetAccessControl(!desired.has_access_control)),
            Some(Self::LeaderNetworks(networks.filter(|_| desired.leader_networks.is_none()))),
        ];
        let possible: Vec<Self> = possible.into_iter().flatten().collect();
        rng.choose(&possible).unwrap_or(Self::SetOption)
    }

    /// About how long the apply of this change takes. The moments of faults are spread over that time.
    pub(super) fn estimated_duration(self) -> Duration {
        Duration::from_secs(match self {
            Self::SetOption | Self::Upgrade | Self::Downgrade | Self::RotateCas => 25,
            Self::Grow(_) | Self::SetOutboundOnly(_) | Self::ReplaceMachine(..) | Self::Restore => 15,
            Self::Shrink(_)
            | Self::MoveAddress(_)
            | Self::Snapshot
            | Self::SetAccessControl(_)
            | Self::LeaderNetworks(_) => 8,
        })
    }
}

impl ClusterLife<'_> {
    /// Updates the desired configuration for the change, and takes the manual steps that come before its apply.
    pub(super) fn prepare_change(&mut self, change: Change) -> Result<()> {
        let desired = &mut self.desired;
        match change {
            Change::Grow(host) => desired.hosts.extend([host]),
            Change::Shrink(host) => {
                desired.hosts.remove(host);
                desired.outbound_only_host.take_if(|home| *home == host);
            }
            Change::SetOption => desired.option_changes += 1,
            Change::Upgrade => (desired.version_index, desired.allow_downgrade) = (desired.version_index + 1, false),
            Change::Downgrade => (desired.version_index, desired.allow_downgrade) = (desired.version_index - 1, true),
            Change::RotateCas => desired.ca_rotations += 1,
            Change::MoveAddress(host) => move_address(self.lab, host)?,
            Change::SetOutboundOnly(home) => desired.outbound_only_host = home,
            Change::ReplaceMachine(host, key) => {
                *desired.machine_replacements.entry(host).or_default() += 1;
                reinstall(self.lab, host, key)?;
                Lab::attach(self.lab.prefix())?.trust_host_key(host)?;
                mount_data_volume(self.lab, host)?;
            }
            Change::Snapshot => self.prepare_snapshot()?,
            Change::Restore => self.prepare_restore()?,
            Change::SetAccessControl(on) => desired.has_access_control = on,
            Change::LeaderNetworks(networks) => desired.leader_networks = networks,
        }
        Ok(())
    }

    /// Checks the specific effects of the change, beyond what the cluster checker covers.
    pub(super) fn verify_change(&self, change: Change) -> Result<()> {
        for host in &self.desired.hosts {
            let runs = crate::harness::observe::member_status(self.lab, host)?.version;
            ensure!(runs == VERSIONS[self.desired.version_index], "{host} runs {runs}");
        }
        if let (Change::Restore, Some(snapshot)) = (change, &self.snapshot) {
            let (mut found, file) = (String::new(), snapshot.file.display());
            eventually("the restored cluster is read", || {
                found = self.etcdctl_on_any_member("get snapshot --print-value-only")?;
                Ok(true)
            })?;
            ensure!(found.trim() == file.to_string(), "{file} came back as {found:?}");
        }
        Ok(())
    }

    fn etcdctl_on_any_member(&self, arguments: &str) -> Result<String> {
        // Another change of the same step may have left a host without its member.
        let mut responses = self.desired.hosts.iter().map(|host| run_etcdctl(self.lab, host, arguments));
        let first = responses.next().context("no host")?;
        first.or_else(|error| responses.find_map(Result::ok).ok_or(error))
    }

    /// Adds a snapshot to the desired configuration. Each snapshot contains a key with its own name, which identifies a
    /// cluster that was restored from it.
    fn prepare_snapshot(&mut self) -> Result<()> {
        let mut names = (0..).map(|number| self.artifacts_dir.join(format!("snapshot-{number}.db")));
        let file = names.find(|file| !file.exists()).context("no name")?;
        let mark = format!("put snapshot {}", file.display());
        eventually("the mark is written", || self.etcdctl_on_any_member(&mark).map(|_| true))?;
        self.desired.snapshot_path = Some(file.clone());
        self.snapshot = Some(Snapshot {
            file,
            version: self.desired.version_index,
            has_access_control: self.desired.has_access_control,
        });
        Ok(())
    }

    /// The steps of the guide "Restore from a snapshot", on the old servers.
    fn prepare_restore(&mut self) -> Result<()> {
        let snapshot = self.snapshot.as_ref().context("no snapshot")?;
        self.history.stop_and_check()?;
        self.terraform.run_with_codes("destroy", &["-target=etcd_cluster.main"])?.expect_success()?;
        let desired = &mut self.desired;
        (desired.snapshot_path, desired.restore_from) = (None, Some(snapshot.file.clone()));
        (desired.version_index, desired.has_access_control) = (snapshot.version, snapshot.has_access_control);
        desired.outbound_only_host.take_if(|_| snapshot.version == 0);
        self.history =
            History::start_recording(self.lab, &self.artifacts_dir, self.history.number + 1, &desired.hosts)?;
        Ok(())
    }
}

/// Gives the host its other public address. Each host alternates between two.
fn move_address(lab: &Lab, host: &str) -> Result<()> {
    let mut lab = Lab::attach(lab.prefix())?;
    let mut address = lab.public_address(host)?.context("no public address")?.octets();
    address[3] ^= 128;
    lab.set_public_address(host, address.into())?;
    lab.trust_host_key(host)
}
