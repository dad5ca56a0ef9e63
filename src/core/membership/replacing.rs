//! Whether a plan that replaces machines leaves a quorum. Terraform destroys instances without asking the provider, so only the plan can tell.

use std::collections::{BTreeMap, BTreeSet};

use super::quorum;

/// What a plan says about the machine of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    Stays,
    /// The server leaves the cluster, which the provider guards by itself.
    Leaves,
    /// Values that go with a machine are not known yet. That has harmless causes too.
    MayBeReplaced,
    /// Its `instance_id` changes.
    Replaced,
}

/// What a refresh has found missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Absent {
    pub without_data: BTreeSet<String>,
    pub unreached: BTreeSet<String>,
    /// Servers that were reached, and whose members are stopped, can't start, or do not answer.
    pub down: BTreeSet<String>,
}

/// A plan after which too few members may be left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Risk {
    /// The servers whose machines are, or may be, replaced.
    pub replaced: Vec<String>,
    /// The other servers that can't be counted on.
    pub absent: Vec<String>,
    /// Those of them whose members are down.
    pub down: Vec<String>,
    pub servers: usize,
    /// Whether changed instance IDs, missing data and members that are down alone leave no quorum.
    pub evident: bool,
}

/// `machines` has all servers of the state.
pub fn risk(machines: &BTreeMap<String, Machine>, absent: &Absent) -> Option<Risk> {
    let (mut replaced, mut others, mut certain) = (Vec::new(), Vec::new(), 0);
    for (name, machine) in machines {
        let empty = absent.without_data.contains(name);
        let down = absent.down.contains(name);
        certain += usize::from(empty || down || *machine == Machine::Replaced);
        match machine {
            // A machine without data takes no vote with it.
            Machine::Replaced | Machine::MayBeReplaced if !empty => replaced.push(name.clone()),
            Machine::Stays if !empty && !down && !absent.unreached.contains(name) => {}
            _ => others.push(name.clone()),
        }
    }
    let spare = machines.len().saturating_sub(quorum(machines.len()));
    // To replace the machine of a broken member is the repair.
    let is_repair = replaced.len() <= spare.max(1) && replaced.iter().all(|name| absent.down.contains(name));
    let named = !is_repair && replaced.iter().any(|name| machines[name] == Machine::Replaced);
    let down = others
        .iter()
        .filter(|name| absent.down.contains(*name))
        .cloned()
        .collect();
    (!replaced.is_empty() && replaced.len() + others.len() > spare).then_some(Risk {
        replaced,
        absent: others,
        down,
        servers: machines.len(),
        evident: named && certain > spare,
    })
}

/// The voters of a cluster whose servers get the addresses of empty machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    pub voters: usize,
    /// How many have their data at their planned addresses.
    pub with_data: usize,
    pub unreached: usize,
}

impl Relocation {
    pub fn keeps_quorum(self) -> bool {
        self.with_data >= quorum(self.voters)
    }

    /// Whether the change would give up a quorum that `old_machines` with data still complete. Otherwise a recovery or a restore needs the new addresses.
    pub fn abandons_quorum(self, old_machines: usize) -> bool {
        !self.keeps_quorum()
            && old_machines > 0
            && self.with_data + self.unreached + old_machines >= quorum(self.voters)
    }
}

#[cfg(test)]
mod tests {
    use super::Machine::{Leaves, MayBeReplaced, Replaced, Stays};
    use super::*;

    fn evident(machines: [Machine; 3], without_data: &[&str], unreached: &[&str]) -> Option<bool> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let absent = Absent {
            without_data: names(without_data),
            unreached: names(unreached),
            ..Absent::default()
        };
        let machines = ["a", "b", "c"].map(str::to_owned).into_iter().zip(machines).collect();
        risk(&machines, &absent).map(|risk| risk.evident)
    }

    #[test]
    fn one_of_three_machines_may_be_replaced_if_the_others_are_up() {
        assert_eq!(evident([Replaced, Stays, Stays], &[], &[]), None);
        assert_eq!(evident([Replaced, Stays, Stays], &["a"], &[]), None);
        assert_eq!(evident([Replaced, Stays, Stays], &[], &["a"]), None);
        assert_eq!(evident([Replaced, Stays, Stays], &["b"], &[]), Some(true));
        assert_eq!(evident([Replaced, Stays, Stays], &[], &["b"]), Some(false));
        assert_eq!(evident([Replaced, Leaves, Stays], &[], &[]), Some(false));
    }

    #[test]
    fn a_member_that_is_down_is_repaired_first() {
        let with = |machines: [Machine; 3], down: &[&str]| {
            let absent = Absent {
                down: down.iter().map(|name| (*name).to_owned()).collect(),
                ..Absent::default()
            };
            let machines = ["a", "b", "c"].map(str::to_owned).into_iter().zip(machines).collect();
            risk(&machines, &absent).map(|risk| risk.evident)
        };
        assert_eq!(with([Stays, Replaced, Stays], &["c"]), Some(true));
        assert_eq!(with([Stays, Stays, Replaced], &["c"]), None);
        assert_eq!(with([Stays, Stays, Replaced], &["b", "c"]), Some(false));
        assert_eq!(with([Stays, Replaced, Replaced], &["b", "c"]), Some(true));
    }

    #[test]
    fn only_instance_ids_are_evidence() {
        assert_eq!(evident([MayBeReplaced; 3], &[], &[]), Some(false));
        assert_eq!(evident([Replaced, MayBeReplaced, Stays], &[], &[]), Some(false));
        assert_eq!(evident([Replaced, Replaced, Stays], &[], &[]), Some(true));
    }

    #[test]
    fn a_plan_that_takes_no_data_away_is_no_risk() {
        assert_eq!(evident([Stays; 3], &["a", "b"], &[]), None);
        assert_eq!(evident([Replaced; 3], &["a", "b", "c"], &[]), None);
    }
}
