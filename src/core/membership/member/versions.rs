//! Whether a member can go back one minor version.
//!
//! The version that a member ran says nothing about its data. etcd keeps the cluster's version, and with it the format of every member's data,
//! at that of the oldest member. It raises both only when all members run the newer version. From then on only etcd's own downgrade lowers them.

/// What a member says about versions. All are minor versions: 5 for etcd 3.5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberVersionReport {
    /// Whether it is the member that is to change.
    pub own: bool,
    pub runs: u64,
    /// The format of its data. etcd tells it from 3.6 on.
    pub storage: Option<u64>,
    /// The target of a downgrade that has begun. etcd tells it from 3.6 on.
    pub downgrade: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    pub reports: Vec<MemberVersionReport>,
    /// How many servers have no member that answers.
    pub silent: usize,
    /// Whether the database of a member that does not answer shows that the cluster once had the newer version.
    pub data_is_newer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WayBack {
    /// The older version starts on its data.
    Open,
    /// The cluster has to begin a downgrade.
    Downgrade,
    /// The members are still converting their data, or one does not answer that has to.
    Wait,
    /// It has to run its present version, to convert its data.
    StartFirst,
    Closed,
}

/// etcd can downgrade a cluster from this minor version on.
const FIRST_DOWNGRADE: u64 = 6;

impl Versions {
    /// The way of the own member from the next minor version back to `target`. `allowed`: the user asks for a downgrade.
    pub fn way_back(&self, target: u64, allowed: bool) -> WayBack {
        let may_downgrade = allowed && target + 1 >= FIRST_DOWNGRADE;
        let storages = || self.reports.iter().filter_map(|says| says.storage);
        let converted = storages().all(|storage| storage <= target);
        let downgrading = self.reports.iter().any(|says| says.downgrade == Some(target));
        // A member that runs the older version keeps the cluster's version down, and so does one that is not reached.
        let held = self.reports.iter().any(|says| !says.own && says.runs <= target)
            || (self.silent > 0 && storages().any(|storage| storage <= target));
        if !self.reports.iter().any(|says| says.own) {
            return match downgrading {
                true => WayBack::StartFirst,
                false if held || (converted && !self.data_is_newer) => WayBack::Open,
                false if may_downgrade => WayBack::StartFirst,
                false => WayBack::Closed,
            };
        }
        match (downgrading || held, may_downgrade) {
            (true, _) if converted => WayBack::Open,
            (true, _) => WayBack::Wait,
            (false, true) if self.silent == 0 && storages().all(|storage| storage > target) => WayBack::Downgrade,
            (false, true) => WayBack::Wait,
            (false, false) => WayBack::Closed,
        }
    }

    /// Whether a downgrade has begun that would keep the cluster below this minor version for good.
    pub fn hold_below(&self, minor: u64) -> bool {
        self.reports
            .iter()
            .any(|says| says.downgrade.is_some_and(|target| target < minor))
    }
}

/// Whether a member of this minor version can join before any of the `staying` members restarts, as after half an upgrade.
pub fn joins_without_restart(minor: u64, staying: &[MemberVersionReport]) -> bool {
    staying.iter().any(|says| says.runs == minor) && staying.iter().all(|says| says.downgrade.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member as `runs/storage`, with `!` during a downgrade to 5, or `-` if it does not answer. The own one is the first.
    fn versions(members: &str) -> Versions {
        let says = |(at, member): (usize, &str)| {
            let (runs, storage) = member.trim_end_matches('!').split_once('/')?;
            Some(MemberVersionReport {
                own: at == 0,
                runs: runs.parse().ok()?,
                storage: storage.parse().ok(),
                downgrade: member.ends_with('!').then_some(5),
            })
        };
        Versions {
            reports: members.split(' ').enumerate().filter_map(says).collect(),
            silent: members.matches('-').count(),
            data_is_newer: false,
        }
    }

    #[test]
    fn the_clusters_version_decides_and_not_the_members() {
        use WayBack::{Closed, Downgrade, Open, StartFirst, Wait};
        for (members, unasked, asked) in [
            ("6/5 5/ 5/", Open, Open),
            ("6/5 6/5 5/", Open, Open),
            ("6/5 6/5 -", Open, Open),
            ("- 5/ 5/", Open, Open),
            ("- 6/5 6/5", Open, Open),
            ("-", Open, Open),
            // etcd is about to raise the cluster's version.
            ("6/5 6/5 6/5", Closed, Wait),
            ("6/6 6/6 6/6", Closed, Downgrade),
            ("6/6", Closed, Downgrade),
            ("6/6 6/6 -", Closed, Wait),
            ("- 6/6 6/6", Closed, StartFirst),
            ("6/5! 6/6! 6/5!", Wait, Wait),
            ("6/5! 6/5! 5/", Open, Open),
            ("- 6/5! 5/", StartFirst, StartFirst),
        ] {
            let ways = [false, true].map(|allowed| versions(members).way_back(5, allowed));
            assert_eq!(ways, [unasked, asked], "{members}");
        }
        let alone = Versions {
            data_is_newer: true,
            ..versions("-")
        };
        assert_eq!(alone.way_back(5, false), Closed);
        assert_eq!(versions("5/ 4/ 5/").way_back(4, false), Open);
        assert_eq!(versions("5/ 5/ 5/").way_back(4, true), Closed);
        assert!(versions("5/ 6/5!").hold_below(6) && !versions("5/ 6/5!").hold_below(5));
    }
}
