//! The changes of a random life, and what their user does beside the apply.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_lab::Lab;

use super::Life;
use super::desired::{DesiredCluster, HOSTS, VERSIONS};
use super::fault::give_volume;
use super::history::History;
use crate::harness::chance::Chance;
use crate::harness::outside::{ctl, eventually};
use crate::harness::reinstall::{HostKey, reinstall};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Grow(&'static str),
    Shrink(&'static str),
    Option,
    Upgrade,
    GoBack,
    Rotate,
    /// The host gets another public address.
    Move(&'static str),
    /// The host that only dials out from now on, if any.
    Link(Option<&'static str>),
    Replace(&'static str, HostKey),
    Snapshot,
    Restore,
    Access(bool),
    /// The value of `leader_networks` from now on, if any.
    LeaderNetworks(Option<&'static [&'static str]>),
}

/// The last snapshot, and what its cluster had.
pub(super) struct Snapshot {
    file: PathBuf,
    version: usize,
    access: bool,
}

impl Change {
    /// One to three changes for one apply.
    pub(super) fn draw_some(chance: &mut Chance, wanted: &DesiredCluster, has_snapshot: bool) -> Vec<Self> {
        let mut changes: Vec<Self> = Vec::new();
        for _ in 0..chance.choose(&[1, 2, 3]).unwrap_or(1) {
            let next = Self::draw(chance, wanted, has_snapshot);
            if changes
                .iter()
                .all(|other| other.goes_with(next) && next.goes_with(*other))
            {
                changes.push(next);
            }
        }
        changes
    }

    fn host(self) -> Option<&'static str> {
        match self {
            Self::Grow(host) | Self::Shrink(host) | Self::Move(host) | Self::Replace(host, _) => Some(host),
            Self::Link(home) => home,
            _ => None,
        }
    }

    fn goes_with(self, other: Self) -> bool {
        let excluded = matches!(
            (self, other),
            (Self::Restore, _) | (Self::Upgrade, Self::GoBack)
                // Each cuts a member off before the apply, and two of them would end the quorum.
                | (Self::Move(_), Self::Replace(..) | Self::Shrink(_))
                | (Self::Replace(..), Self::Shrink(_))
                // The life has to know the version and the access control of a snapshot.
                | (Self::Snapshot, Self::Upgrade | Self::GoBack | Self::Access(_))
        );
        let is_same_host = self.host().is_some() && self.host() == other.host();
        !excluded && !is_same_host && std::mem::discriminant(&self) != std::mem::discriminant(&other)
    }

    /// Whether the provider may ask for two applies.
    pub(super) fn needs_order(changes: &[Self]) -> bool {
        changes
            .iter()
            .any(|one| matches!(one, Self::Upgrade | Self::GoBack | Self::Link(Some(_))))
            && changes
                .iter()
                .any(|one| matches!(one, Self::Grow(_) | Self::Shrink(_) | Self::Replace(..)))
    }

    fn draw(chance: &mut Chance, wanted: &DesiredCluster, has_snapshot: bool) -> Self {
        let mut one_of = |fits: &dyn Fn(&str) -> bool| {
            let hosts: Vec<&'static str> = HOSTS.into_iter().filter(|host| fits(host)).collect();
            chance.choose(&hosts)
        };
        let is_member = |host: &str| wanted.hosts.contains(host);
        // c1 has its router's address, and the router forwards only the usual ports.
        let has_own_address = |host: &str| is_member(host) && host != "c1";
        let (absent, member, mover) = (
            one_of(&|host| !is_member(host)),
            one_of(&is_member),
            one_of(&has_own_address),
        );
        let key = chance.choose(&[HostKey::Kept, HostKey::New]);
        let networks = chance.choose(&[&["A", "B"][..], &["A"], &["C"]]);
        let possible = [
            absent.map(Self::Grow),
            member.filter(|_| wanted.hosts.len() > 3).map(Self::Shrink),
            Some(Self::Option),
            (wanted.version + 1 < VERSIONS.len()).then_some(Self::Upgrade),
            // etcd 3.4 has no links, and no downgrade leads to it.
            (wanted.version > 1).then_some(Self::GoBack),
            Some(Self::Rotate),
            mover.map(Self::Move),
            Some(Self::Link(
                mover.filter(|_| wanted.home.is_none() && wanted.version > 0),
            )),
            member.zip(key).map(|(host, key)| Self::Replace(host, key)),
            Some(Self::Snapshot),
            has_snapshot.then_some(Self::Restore),
            Some(Self::Access(!wanted.access)),
            Some(Self::LeaderNetworks(
                networks.filter(|_| wanted.leader_networks.is_none()),
            )),
        ];
        let possible: Vec<Self> = possible.into_iter().flatten().collect();
        chance.choose(&possible).unwrap_or(Self::Option)
    }

    /// The time over which the moments of faults are spread.
    pub(super) fn takes_about(self) -> Duration {
        Duration::from_secs(match self {
            Self::Option | Self::Upgrade | Self::GoBack | Self::Rotate => 25,
            Self::Grow(_) | Self::Link(_) | Self::Replace(..) | Self::Restore => 15,
            Self::Shrink(_) | Self::Move(_) | Self::Snapshot | Self::Access(_) | Self::LeaderNetworks(_) => 8,
        })
    }
}

impl Life<'_> {
    /// All that comes before the apply.
    pub(super) fn begin_change(&mut self, change: Change) -> Result<()> {
        let wanted = &mut self.desired;
        match change {
            Change::Grow(host) => wanted.hosts.extend([host]),
            Change::Shrink(host) => {
                wanted.hosts.remove(host);
                wanted.home.take_if(|home| *home == host);
            }
            Change::Option => wanted.options += 1,
            Change::Upgrade => (wanted.version, wanted.allow_downgrade) = (wanted.version + 1, false),
            Change::GoBack => (wanted.version, wanted.allow_downgrade) = (wanted.version - 1, true),
            Change::Rotate => wanted.rotations += 1,
            Change::Move(host) => move_address(self.lab, host)?,
            Change::Link(home) => wanted.home = home,
            Change::Replace(host, key) => {
                *wanted.instances.entry(host).or_default() += 1;
                reinstall(self.lab, host, key)?;
                Lab::attach(self.lab.prefix())?.trust(host)?;
                give_volume(self.lab, host)?;
            }
            Change::Snapshot => self.begin_snapshot()?,
            Change::Restore => self.begin_restore()?,
            Change::Access(on) => wanted.access = on,
            Change::LeaderNetworks(networks) => wanted.leader_networks = networks,
        }
        Ok(())
    }

    /// What only this change promises, beyond what the judge sees.
    pub(super) fn end_change(&self, change: Change) -> Result<()> {
        for host in &self.desired.hosts {
            let runs = crate::harness::outside::status(self.lab, host)?.version;
            ensure!(runs == VERSIONS[self.desired.version], "{host} runs {runs}");
        }
        if let (Change::Restore, Some(snapshot)) = (change, &self.snapshot) {
            let (mut found, file) = (String::new(), snapshot.file.display());
            eventually("the restored cluster is read", || {
                found = self.ctl("get snapshot --print-value-only")?;
                Ok(true)
            })?;
            ensure!(found.trim() == file.to_string(), "{file} came back as {found:?}");
        }
        Ok(())
    }

    fn ctl(&self, arguments: &str) -> Result<String> {
        // Another change of the same step may have left a host without its member.
        let mut answers = self.desired.hosts.iter().map(|host| ctl(self.lab, host, arguments));
        let first = answers.next().context("no host")?;
        first.or_else(|error| answers.find_map(Result::ok).ok_or(error))
    }

    /// Each snapshot has its own name in a key, by which a restored cluster is known.
    fn begin_snapshot(&mut self) -> Result<()> {
        let mut names = (0..).map(|number| self.folder.join(format!("snapshot-{number}.db")));
        let file = names.find(|file| !file.exists()).context("no name")?;
        let mark = format!("put snapshot {}", file.display());
        eventually("the mark is written", || self.ctl(&mark).map(|_| true))?;
        self.desired.snapshot = Some(file.clone());
        self.snapshot = Some(Snapshot {
            file,
            version: self.desired.version,
            access: self.desired.access,
        });
        Ok(())
    }

    /// The steps of "Restore from a snapshot" in the guide on disaster recovery, on the old servers.
    fn begin_restore(&mut self) -> Result<()> {
        let snapshot = self.snapshot.as_ref().context("no snapshot")?;
        self.history.end()?;
        self.terraform.coded("destroy", &["-target=etcd_cluster.main"])?.ok()?;
        let wanted = &mut self.desired;
        (wanted.snapshot, wanted.restore) = (None, Some(snapshot.file.clone()));
        (wanted.version, wanted.access) = (snapshot.version, snapshot.access);
        wanted.home.take_if(|_| snapshot.version == 0);
        self.history = History::begin(self.lab, &self.folder, self.history.number + 1, &wanted.hosts)?;
        Ok(())
    }
}

/// Each host goes back and forth between two addresses.
fn move_address(lab: &Lab, host: &str) -> Result<()> {
    let mut lab = Lab::attach(lab.prefix())?;
    let mut address = lab.public_address(host)?.context("no public address")?.octets();
    address[3] ^= 128;
    lab.set_public(host, address.into())?;
    lab.trust(host)
}
