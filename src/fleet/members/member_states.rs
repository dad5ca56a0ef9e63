//! Determines which members of a cluster are down and why, and whether the others have a quorum.

mod probe;

pub(crate) use probe::observe_member_states;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::core::membership::member_state::{MemberState, StartFailure};
use crate::core::membership::recovery::voters_without_leader::{self, MembersOwnVoterReport};
use crate::core::membership::remedy::Remedy;
use crate::core::membership::{ObservedVoterCounts, quorum};
use crate::host::manual_commands;

/// A member that does not take part in its cluster: it is unreachable, is stopped, can't start, or has no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownMember {
    pub server: String,
    pub state: MemberState,
    /// Whether the member's etcd responds, but knows no leader.
    pub responds_without_leader: bool,
    /// What was observed of the member, as text for messages.
    description: String,
    /// The member's data directory, if its server reported it.
    data_dir: Option<String>,
    /// Whether the member has not used its bootstrap permit, in a cluster that is not known to have had a quorum.
    awaits_bootstrap: bool,
}

impl DownMember {
    fn new(server: &str, state: MemberState, description: impl ToString) -> Self {
        Self {
            server: server.to_owned(),
            state,
            responds_without_leader: false,
            description: description.to_string(),
            data_dir: None,
            awaits_bootstrap: false,
        }
    }

    fn unreachable(server: &str, error: impl fmt::Display) -> Self {
        let description = format!("the server could not be reached ({error})");
        Self::new(server, MemberState::Unreachable, description)
    }

    fn leaderless(server: &str) -> Self {
        Self {
            responds_without_leader: true,
            ..Self::new(server, MemberState::RunningWithoutLeader, "its etcd is running, but has no leader")
        }
    }

    /// Whether waiting longer for this member is of no use. A running member may still recover, and this run will start
    /// the members on the given servers.
    pub fn will_stay_down(&self, incoming_servers: &BTreeSet<String>) -> bool {
        match &self.state {
            MemberState::Unreachable | MemberState::BelongsToOtherCluster(_) => true,
            MemberState::CannotStart(
                StartFailure::DataDamaged(DataDamage::CorruptFiles | DataDamage::CopiedFromOtherServer { .. })
                | StartFailure::ClockSkew,
            ) => true,
            MemberState::CannotStart(_) | MemberState::Stopped | MemberState::NoData => {
                !incoming_servers.contains(&self.server)
            }
            MemberState::RunningWithLeader | MemberState::RunningWithoutLeader => false,
        }
    }
}

impl fmt::Display for DownMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.description)
    }
}

/// Formats the down members as indented lines of a message. Empty if none is down.
pub(crate) fn format_as_lines(members: &[DownMember]) -> String {
    members.iter().map(|member| format!("\n  {member}")).collect()
}

/// A paragraph that lists the down members, for the end of a refusal. Empty if none is down.
pub(crate) fn unhealthy_members_paragraph(members: &[DownMember]) -> String {
    match members {
        [] => String::new(),
        _ => format!("\nThese members are not healthy:{}", format_as_lines(members)),
    }
}

/// The observed states of a cluster's members: which are down, which vote, and whether there is a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStates {
    /// The members that don't take part in the cluster.
    pub down_members: Vec<DownMember>,
    /// The server of each voter; `None` for a voter that is not in the configuration.
    server_of_each_voter: Vec<Option<String>>,
    /// Whether any responding member knows a leader.
    has_leader: bool,
    /// Whether a linearizable read has succeeded although too few members respond to the provider.
    is_quorum_confirmed: bool,
    /// The server of the member for which the CORRUPT alarm is raised.
    server_with_corrupt_alarm: Option<String>,
}

impl MemberStates {
    /// Combines the down members with the member list. `listed` has the server of each member, and whether it votes.
    /// Without a list, every server counts as having a voter.
    fn new(
        servers: Vec<String>,
        listed: Option<Vec<(Option<String>, bool)>>,
        mut down_members: Vec<DownMember>,
    ) -> Self {
        let Some(listed) = listed else {
            let server_of_each_voter = servers.into_iter().map(Some).collect();
            return Self { down_members, server_of_each_voter, ..Self::default() };
        };
        // A server may be in the map and have no member. A member without a name may be any of them.
        let has_unnamed_member = listed.iter().any(|(name, _)| name.is_none());
        down_members.retain(|member| {
            has_unnamed_member || listed.iter().any(|(name, _)| name.as_ref() == Some(&member.server))
        });
        let voters = listed.into_iter().filter(|(_, votes)| *votes).map(|(name, _)| name);
        let voters = voters.collect();
        Self { down_members, server_of_each_voter: voters, ..Self::default() }
    }

    /// Whether the cluster has a quorum. `None` if too few members were reached to know.
    pub fn has_quorum(&self) -> Option<bool> {
        if self.is_quorum_confirmed {
            return Some(true);
        }
        let (total, healthy) = self.total_and_healthy_voter_counts();
        let leaderless = self.down_members.iter().any(|member| member.responds_without_leader);
        let voters = ObservedVoterCounts {
            total,
            healthy,
            unreachable: self.unreachable_voter_count(),
            has_leader: (self.has_leader || leaderless).then_some(self.has_leader),
        };
        voters.have_quorum()
    }

    pub fn has_voter_on(&self, server: &str) -> bool {
        self.server_of_each_voter.iter().flatten().any(|name| name == server)
    }

    pub fn unreachable_voter_count(&self) -> usize {
        let unreachable = self.down_members.iter().filter(|member| member.state == MemberState::Unreachable);
        unreachable
            .filter(|member| self.server_of_each_voter.iter().any(|name| name.as_ref() == Some(&member.server)))
            .count()
    }

    /// Whether there is no leader, but enough voters respond to elect one.
    fn may_soon_elect_leader(&self) -> bool {
        let answering = self.down_members.iter().filter(|member| {
            member.responds_without_leader && self.server_of_each_voter.contains(&Some(member.server.clone()))
        });
        !self.has_leader && answering.count() >= quorum(self.server_of_each_voter.len())
    }

    /// The member states of a cluster in which no member knows a leader. The voters are inferred from the members' own
    /// lists.
    fn leaderless(
        servers: BTreeSet<String>,
        reported: &BTreeMap<String, MembersOwnVoterReport>,
        mut down_members: Vec<DownMember>,
    ) -> Self {
        let has_data = |name: &&String| {
            down_members.iter().all(|member| member.server != **name || member.state.has_data_to_vote_with())
        };
        let voters = voters_without_leader::voter_set_most_favorable_to_quorum(
            servers.clone(),
            &servers.iter().filter(has_data).cloned().collect(),
            reported,
        );
        down_members.retain(|member| voters.contains(&member.server) || member.state != MemberState::NoData);
        let outsiders = voters.difference(&servers);
        down_members.extend(outsiders.map(|name| {
            DownMember::new(name, MemberState::Unreachable, "it votes, and the state does not have its server")
        }));
        Self { down_members, server_of_each_voter: voters.into_iter().map(Some).collect(), ..Self::default() }
    }

    /// The number of voters, and the number of those that are healthy.
    pub fn total_and_healthy_voter_counts(&self) -> (usize, usize) {
        self.total_and_healthy_voters_without("")
    }

    /// The number of voters and of healthy voters, not counting the member on this server.
    pub fn total_and_healthy_voters_without(&self, server: &str) -> (usize, usize) {
        let others = self.server_of_each_voter.iter().filter(|name| name.as_deref() != Some(server));
        let healthy = |name: &&Option<String>| {
            name.as_ref().is_some_and(|name| self.down_members.iter().all(|member| member.server != *name))
        };
        (others.clone().count(), others.filter(healthy).count())
    }

    /// The remedy that restores a quorum. `damaged` is a member whose damage the caller has observed.
    fn remedy_to_regain_quorum(&self, cluster: &str, damaged: Option<(&str, &DataDamage)>) -> Remedy {
        let state_of = |name: &String| {
            let down = self.down_members.iter().find(|member| member.server == *name);
            match damaged.filter(|(server, _)| server == name) {
                Some((_, damage)) => MemberState::CannotStart(StartFailure::DataDamaged(damage.clone())),
                None => down.map_or(MemberState::RunningWithLeader, |member| member.state.clone()),
            }
        };
        let voters = self.server_of_each_voter.iter().flatten();
        let voters: BTreeMap<String, MemberState> = voters.map(|name| (name.clone(), state_of(name))).collect();
        let mut damaged_first = self
            .down_members
            .iter()
            .filter(|member| member.state.start_failed_on_corrupt_files())
            .chain(&self.down_members);
        let dir = damaged_first.find_map(|member| member.data_dir.clone());
        let dir = dir.unwrap_or_else(|| crate::etcd::layout::data_dir_apart_from_other_installs(cluster));
        Remedy::choose_to_regain_quorum(cluster, &dir, &voters)
    }

    /// Advice on how to restore a quorum, as text for a message. `damaged` is a member whose damage the caller has
    /// observed.
    pub fn advice_to_regain_quorum(
        &self,
        distribution: Distribution,
        cluster: &str,
        damaged: Option<(&str, &DataDamage)>,
    ) -> String {
        let differs = MemberState::CannotStart(StartFailure::DataDamaged(DataDamage::InconsistentWithPeers));
        let is_silent = |member: &&DownMember| member.state.is_running() && !member.responds_without_leader;
        if self.down_members.iter().any(|member| member.state == differs)
            && let Some(DownMember { server, .. }) = self.down_members.iter().find(is_silent)
        {
            return format!(
                "The silent member on {server} may have other data, and so keep a member from starting. {RESTORED_MACHINES_ADVICE}. To let the others \
                 continue with their data, run as root on {server}:\n\n  {}",
                distribution.stop_member_command(cluster)
            );
        }
        let has_unreached = self.down_members.iter().any(|member| member.state == MemberState::Unreachable);
        let awaits_bootstrap = self.down_members.iter().any(|member| member.awaits_bootstrap);
        match self.remedy_to_regain_quorum(cluster, damaged) {
            Remedy::RecoverFromSurvivor { .. } if awaits_bootstrap => {
                "The cluster's bootstrap is not finished. `terraform apply` starts the remaining members.".to_owned()
            }
            remedy if remedy.creates_new_cluster() && distribution == Distribution::K3s => {
                distribution.lost_servers_advice().to_owned()
            }
            remedy if !remedy.creates_new_cluster() && has_unreached => {
                format!("{remedy} {}", distribution.lost_servers_advice())
            }
            remedy => remedy.to_string(),
        }
    }

    /// Advice on how to repair the data of the member on `server`, and on whether that is safe at present. `remedy` is
    /// how that member would get the data of the others.
    pub fn data_repair_advice(
        &self,
        distribution: Distribution,
        cluster: &str,
        server: &str,
        damage: &DataDamage,
        remedy: Remedy,
    ) -> String {
        let remedy = match &self.server_with_corrupt_alarm {
            Some(suspect)
                if *damage == DataDamage::InconsistentWithPeers
                    && suspect != server
                    && distribution == Distribution::Etcd =>
            {
                Remedy::StopCorruptMember {
                    cluster: cluster.to_owned(),
                    corrupt_server: suspect.clone(),
                    stop_command: manual_commands::stop_on_any_init_system(&format!("etcd-{cluster}")),
                    intact_server: server.to_owned(),
                }
            }
            _ => remedy,
        };
        let quorum_advice = self.advice_to_regain_quorum(distribution, cluster, Some((server, damage)));
        let (other_voters, healthy_voters) = self.total_and_healthy_voters_without(server);
        let advice = damage.repair_advice(&remedy, other_voters, healthy_voters, &quorum_advice);
        match damage {
            DataDamage::InconsistentWithPeers => format!("{advice}\n\n{RESTORED_MACHINES_ADVICE}."),
            _ => advice,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stopped_member(server: &str) -> DownMember {
        DownMember::new(server, MemberState::Stopped, "its service is inactive")
    }

    #[test]
    fn a_server_without_a_member_is_not_counted() {
        let servers = || ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let voter = |name: &str| (Some(name.to_owned()), true);
        let listed = vec![voter("a"), voter("b"), voter("c"), (Some("d".to_owned()), false)];
        let members = vec![stopped_member("c"), stopped_member("d"), stopped_member("e")];
        let standing = MemberStates::new(servers(), Some(listed.clone()), members.clone());
        assert_eq!(standing.down_members, [stopped_member("c"), stopped_member("d")], "e has no member");
        assert_eq!(standing.total_and_healthy_voter_counts(), (3, 2));
        assert_eq!(
            [standing.total_and_healthy_voters_without("c"), standing.total_and_healthy_voters_without("a")],
            [(2, 2), (2, 1)]
        );

        // A member that can't be told from others may be the one on any server.
        let unnamed = [listed, vec![(None, true)]].concat();
        let standing = MemberStates::new(servers(), Some(unnamed), members.clone());
        assert_eq!((standing.down_members.len(), standing.total_and_healthy_voter_counts()), (3, (4, 2)));
        assert_eq!(
            MemberStates::new(servers(), None, members).total_and_healthy_voter_counts(),
            (5, 2),
            "without a list"
        );
    }

    #[test]
    fn an_unreachable_server_does_not_prove_quorum_loss() {
        let unreachable = |server| DownMember::unreachable(server, "no answer");
        let standing = |has_leader, down: &[DownMember]| {
            let servers = ["a", "b", "c"].map(str::to_owned).to_vec();
            let members = MemberStates::new(servers, None, down.to_vec());
            MemberStates { has_leader, ..members }.has_quorum()
        };
        assert_eq!(standing(true, &[stopped_member("a"), unreachable("b")]), Some(true), "c has a leader");
        assert_eq!(standing(false, &[stopped_member("a"), unreachable("b"), unreachable("c")]), None);
        let leaderless = DownMember::leaderless("c");
        assert_eq!(standing(false, &[unreachable("a"), unreachable("b"), leaderless]), Some(false));
        assert_eq!(standing(false, &[stopped_member("a"), stopped_member("b"), unreachable("c")]), Some(false));
    }

    #[test]
    fn a_silent_member_beside_one_that_finds_other_data_is_to_be_stopped() {
        let advice = |state| {
            let down =
                vec![DownMember::new("b", state, ""), DownMember::new("c", MemberState::RunningWithoutLeader, "")];
            MemberStates::new(["a", "b", "c"].map(str::to_owned).to_vec(), None, down).advice_to_regain_quorum(
                Distribution::Etcd,
                "main",
                None,
            )
        };
        let differs = MemberState::CannotStart(StartFailure::DataDamaged(DataDamage::InconsistentWithPeers));
        assert!(advice(differs).contains("run as root on c:"));
        assert!(!advice(MemberState::Stopped).contains("run as root on c:"));
    }
}
