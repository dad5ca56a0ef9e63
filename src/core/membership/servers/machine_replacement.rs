//! Whether a plan that replaces machines leaves a quorum. Terraform destroys instances without asking the provider, so
//! only the plan can tell.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::quorum;

/// What a plan does with the machine of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachinePlan {
    Stays,
    /// The server is removed from the cluster. The provider checks that removal separately.
    LeavesCluster,
    /// Values that belong to the machine are unknown in the plan, so it may be replaced. That has harmless causes too.
    MayBeReplaced,
    /// The server's `instance_id` changes, so its machine is replaced.
    Replaced,
}

/// The servers that a refresh found without data, unreachable, or with a member that is down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnavailableServers {
    pub without_data: BTreeSet<String>,
    pub unreachable: BTreeSet<String>,
    /// Servers that were reached, and whose members are stopped, can't start, or do not respond.
    pub with_member_down: BTreeSet<String>,
}

impl UnavailableServers {
    pub fn contains(&self, server: &str) -> bool {
        [&self.without_data, &self.unreachable, &self.with_member_down].iter().any(|servers| servers.contains(server))
    }
}

/// Describes a plan whose machine replacements may leave too few members for a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineReplacementQuorumRisk {
    /// The servers whose machines are, or may be, replaced.
    pub replaced_servers: Vec<String>,
    /// The servers that are not replaced, but can't be counted on for the quorum.
    pub unavailable_servers: Vec<String>,
    /// The unavailable servers whose members are down.
    pub servers_with_member_down: Vec<String>,
    pub server_count: usize,
    /// Whether the quorum is lost even if only changed instance IDs, missing data and members that are down are
    /// counted.
    pub quorum_loss_is_certain: bool,
}

/// The risk to the quorum from a plan that replaces machines; `None` if enough members are left. `machines` has all
/// servers of the state.
pub fn find_quorum_risk(
    machines: &BTreeMap<String, MachinePlan>,
    unavailable: &UnavailableServers,
) -> Option<MachineReplacementQuorumRisk> {
    let mut replaced_servers = Vec::new();
    let mut unavailable_servers = Vec::new();
    let mut certain_losses = 0;
    for (name, machine) in machines {
        let has_no_data = unavailable.without_data.contains(name);
        let is_down = unavailable.with_member_down.contains(name);
        certain_losses += usize::from(has_no_data || is_down || *machine == MachinePlan::Replaced);
        match machine {
            // A machine without data takes no vote with it.
            MachinePlan::Replaced | MachinePlan::MayBeReplaced if !has_no_data => replaced_servers.push(name.clone()),
            MachinePlan::Stays if !has_no_data && !is_down && !unavailable.unreachable.contains(name) => {}
            _ => unavailable_servers.push(name.clone()),
        }
    }

    let tolerated_losses = machines.len().saturating_sub(quorum(machines.len()));
    if replaced_servers.is_empty() || replaced_servers.len() + unavailable_servers.len() <= tolerated_losses {
        return None;
    }

    // Replacing the machine of a broken member is its repair.
    let is_repair = replaced_servers.len() <= tolerated_losses.max(1)
        && replaced_servers.iter().all(|name| unavailable.with_member_down.contains(name));
    let has_certain_replacement =
        !is_repair && replaced_servers.iter().any(|name| machines[name] == MachinePlan::Replaced);
    let servers_with_member_down =
        unavailable_servers.iter().filter(|name| unavailable.with_member_down.contains(*name)).cloned().collect();
    Some(MachineReplacementQuorumRisk {
        replaced_servers,
        unavailable_servers,
        servers_with_member_down,
        server_count: machines.len(),
        quorum_loss_is_certain: has_certain_replacement && certain_losses > tolerated_losses,
    })
}

/// The counts of a cluster's voters, for a change that gives servers the addresses of empty machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoterCountsAtNewAddresses {
    pub total: usize,
    /// How many voters have their data at their planned addresses.
    pub with_data_at_new_address: usize,
    pub unreachable: usize,
}

impl VoterCountsAtNewAddresses {
    pub(crate) fn keeps_quorum(self) -> bool {
        self.with_data_at_new_address >= quorum(self.total)
    }

    /// Whether the change would give up a quorum that the `old_machines` with data could still complete. If not, the
    /// new addresses are allowed, since a recovery or a restore needs them.
    pub(crate) fn abandons_quorum_on_old_machines(self, old_machines: usize) -> bool {
        !self.keeps_quorum()
            && old_machines > 0
            && self.with_data_at_new_address + self.unreachable + old_machines >= quorum(self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::MachinePlan::{LeavesCluster, MayBeReplaced, Replaced, Stays};
    use super::*;

    fn is_quorum_loss_certain(machines: [MachinePlan; 3], without_data: &[&str], unreachable: &[&str]) -> Option<bool> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let absent = UnavailableServers {
            without_data: names(without_data),
            unreachable: names(unreachable),
            ..UnavailableServers::default()
        };
        let machines = ["a", "b", "c"].map(str::to_owned).into_iter().zip(machines).collect();
        find_quorum_risk(&machines, &absent).map(|risk| risk.quorum_loss_is_certain)
    }

    #[test]
    fn one_of_three_machines_may_be_replaced_if_the_others_are_up() {
        assert_eq!(is_quorum_loss_certain([Replaced, Stays, Stays], &[], &[]), None);
        assert_eq!(is_quorum_loss_certain([Replaced, Stays, Stays], &["a"], &[]), None);
        assert_eq!(is_quorum_loss_certain([Replaced, Stays, Stays], &[], &["a"]), None);
        assert_eq!(is_quorum_loss_certain([Replaced, Stays, Stays], &["b"], &[]), Some(true));
        assert_eq!(is_quorum_loss_certain([Replaced, Stays, Stays], &[], &["b"]), Some(false));
        assert_eq!(is_quorum_loss_certain([Replaced, LeavesCluster, Stays], &[], &[]), Some(false));
    }

    #[test]
    fn a_member_that_is_down_is_repaired_first() {
        let with = |machines: [MachinePlan; 3], down: &[&str]| {
            let absent = UnavailableServers {
                with_member_down: down.iter().map(|name| (*name).to_owned()).collect(),
                ..UnavailableServers::default()
            };
            let machines = ["a", "b", "c"].map(str::to_owned).into_iter().zip(machines).collect();
            find_quorum_risk(&machines, &absent).map(|risk| risk.quorum_loss_is_certain)
        };
        assert_eq!(with([Stays, Replaced, Stays], &["c"]), Some(true));
        assert_eq!(with([Stays, Stays, Replaced], &["c"]), None);
        assert_eq!(with([Stays, Stays, Replaced], &["b", "c"]), Some(false));
        assert_eq!(with([Stays, Replaced, Replaced], &["b", "c"]), Some(true));
    }

    #[test]
    fn only_changed_instance_ids_make_a_quorum_loss_certain() {
        assert_eq!(is_quorum_loss_certain([MayBeReplaced; 3], &[], &[]), Some(false));
        assert_eq!(is_quorum_loss_certain([Replaced, MayBeReplaced, Stays], &[], &[]), Some(false));
        assert_eq!(is_quorum_loss_certain([Replaced, Replaced, Stays], &[], &[]), Some(true));
    }

    #[test]
    fn a_plan_that_takes_no_data_away_is_no_risk() {
        assert_eq!(is_quorum_loss_certain([Stays; 3], &["a", "b"], &[]), None);
        assert_eq!(is_quorum_loss_certain([Replaced; 3], &["a", "b", "c"], &[]), None);
    }
}
