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
    /// Unreachable servers with a voter to which no reachable member is connected.
    pub with_silent_voter: BTreeSet<String>,
    /// Servers of the other sets whose members run all the same: without a leader, or connected to a reachable member.
    pub with_member_running: BTreeSet<String>,
}

impl UnavailableServers {
    pub fn contains(&self, server: &str) -> bool {
        [&self.without_data, &self.unreachable, &self.with_member_down].iter().any(|servers| servers.contains(server))
    }

    /// Whether the server's member may be gone already, so that a new machine takes nothing away.
    fn may_have_lost_member(&self, server: &str) -> bool {
        self.contains(server) && !self.with_member_running.contains(server)
    }

    /// Whether the server may have its new machine already. One that the plan can't log in to still has its old one.
    pub fn was_reached_without_member(&self, server: &str) -> bool {
        self.may_have_lost_member(server) && !self.unreachable.contains(server)
    }

    fn needs_repair(&self, server: &str) -> bool {
        self.with_member_down.contains(server) || self.with_silent_voter.contains(server)
    }
}

/// Describes a plan whose machine replacements may leave too few members for a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineReplacementQuorumRisk {
    /// The servers whose machines are, or may be, replaced.
    pub replaced_servers: Vec<String>,
    /// The servers that are not replaced, but can't be counted on for the quorum.
    pub unavailable_servers: Vec<String>,
    /// The unavailable servers whose members are down or silent.
    pub servers_with_member_down: Vec<String>,
    pub server_count: usize,
    /// Whether the cluster has no quorum even before the plan is applied. A plan that reaches no server can't tell.
    pub quorum_is_lost_already: bool,
    /// Whether the quorum is lost even if only changed instance IDs, missing data, and members that are down or silent
    /// are counted.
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
    for (name, machine) in machines {
        let has_no_data = unavailable.without_data.contains(name);
        let is_down = unavailable.with_member_down.contains(name);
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

    let is_replaced = |name: &str| machines[name] == MachinePlan::Replaced;
    let is_too_many =
        |is_lost: &dyn Fn(&str) -> bool| machines.keys().filter(|name| is_lost(name)).count() > tolerated_losses;
    let is_seen_down =
        |name: &str| unavailable.without_data.contains(name) || unavailable.with_member_down.contains(name);
    let casts_no_vote = |name: &str| is_seen_down(name) || unavailable.with_silent_voter.contains(name);

    let takes_needed_member =
        replaced_servers.iter().any(|name| is_replaced(name) && !unavailable.may_have_lost_member(name))
            && is_too_many(&|name| is_replaced(name) || casts_no_vote(name));
    // Replacing the machine of a broken member is its repair, unless the plan discards the data of too many.
    let is_repair = replaced_servers.len() <= tolerated_losses.max(1)
        && replaced_servers.iter().all(|name| unavailable.with_member_down.contains(name));
    let takes_needed_data = !is_repair
        && replaced_servers.iter().any(|name| is_replaced(name))
        && is_too_many(&|name| is_replaced(name) || is_seen_down(name));

    let servers_with_member_down =
        unavailable_servers.iter().filter(|name| unavailable.needs_repair(name)).cloned().collect();
    Some(MachineReplacementQuorumRisk {
        replaced_servers,
        unavailable_servers,
        servers_with_member_down,
        server_count: machines.len(),
        quorum_is_lost_already: is_too_many(&casts_no_vote) && unavailable.unreachable.len() < machines.len(),
        quorum_loss_is_certain: takes_needed_member || takes_needed_data,
    })
}

/// Whether a plan replaces the machine of `server`, and those of a majority of all servers.
pub fn is_in_replaced_majority(server: &str, machines: &BTreeMap<String, MachinePlan>) -> bool {
    let replaced_count = machines.values().filter(|machine| **machine == MachinePlan::Replaced).count();
    machines.get(server) == Some(&MachinePlan::Replaced) && replaced_count >= quorum(machines.len())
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

    /// Each word is a server. A capital letter means that its machine is replaced. Its member is `up`, `stopped`,
    /// `leaderless`, or on an unreachable server and `connected` or `dead`.
    fn is_refused(servers: &str) -> bool {
        let servers = || servers.split(' ').enumerate().map(|(index, word)| (format!("s{index}"), word));
        let with = |states: &[&str]| {
            servers().filter(|(_, word)| states.contains(&word.to_lowercase().as_str())).map(|(name, _)| name).collect()
        };
        let unavailable = UnavailableServers {
            without_data: BTreeSet::new(),
            unreachable: with(&["connected", "dead"]),
            with_member_down: with(&["stopped", "leaderless"]),
            with_silent_voter: with(&["dead"]),
            with_member_running: with(&["connected", "leaderless"]),
        };
        let plan = |word: &str| if word.starts_with(char::is_uppercase) { Replaced } else { Stays };
        let machines = servers().map(|(name, word)| (name, plan(word))).collect();
        find_quorum_risk(&machines, &unavailable).is_some_and(|risk| risk.quorum_loss_is_certain)
    }

    #[test]
    fn an_unreachable_voter_is_lost_unless_a_member_is_connected_to_it() {
        for servers in ["Up up dead", "Connected up dead", "Up up up dead dead", "Up Dead up up dead"] {
            assert!(is_refused(servers), "{servers}");
        }
        for servers in ["Up up connected", "Up up up up dead", "Up up up connected dead"] {
            assert!(!is_refused(servers), "{servers}");
        }
    }

    #[test]
    fn a_running_member_keeps_its_machine_without_a_quorum() {
        assert!(is_refused("Leaderless dead dead"));
        assert!(is_refused("Leaderless stopped stopped"));
        assert!(!is_refused("Leaderless up up"), "it is only cut off");
    }

    #[test]
    fn a_silent_voter_does_not_block_the_repair_of_lost_members() {
        for servers in ["up up Dead", "connected Dead dead", "leaderless Stopped dead", "up up Dead Dead dead"] {
            assert!(!is_refused(servers), "{servers}");
        }
        assert!(is_refused("leaderless Dead Dead"), "the data of a majority");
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
