//! Decides whether a server may be removed from `servers` of a bootstrapped cluster. Its lines are removed from the
//! other servers' hosts files too, so its member must have left first.

use std::fmt;

/// A server that is to be removed from the cluster's `servers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerToRemove {
    /// What is on the server; `None` if it is unreachable.
    pub leftovers_if_reachable: Option<MemberLeftoversOnServer>,
    /// Whether the server's member is in the member list.
    pub member_list_status: MemberListPresence,
}

/// What a reachable server that is to be removed still has of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberLeftoversOnServer {
    pub member_is_running: bool,
    /// The directory that holds the member's data, if the server has any.
    pub member_data_dir: Option<String>,
    /// The other name under which the same machine stays in `servers`, if any.
    pub other_name_of_same_machine: Option<String>,
}

/// Whether a member is in a member list that a quorum confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberListPresence {
    /// The member list has the member, with this ID.
    ListedWithId(u64),
    /// The member list does not have the member.
    NotListed,
    /// No quorum responded, so it is unknown whether the member is listed.
    UnknownWithoutQuorum,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServerRemovalDecision {
    /// Stop the leftover member and move its data aside, since it is no longer in the member list. This needs the
    /// cluster's lock and another query of the list, because another run may add the member again.
    StopAndMoveDataAside,
    /// Remove the cluster's files, unless a member appears there after all.
    CleanUpUnlessMemberAppears,
    /// The machine stays in `servers` under this other name, so nothing is removed from it.
    MachineStaysUnderOtherName(String),
    /// The server is unreachable, and its member is no longer in the member list, so the server is left as it is.
    SkipUnreachable,
    /// The removal is refused, and nothing may be changed on any server.
    Refuse(ServerRemovalRefusal),
}

/// Why a server may not be removed from the cluster's `servers`.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum ServerRemovalRefusal {
    /// The member list still has the server's member, with this ID.
    #[strum(serialize = "server-removal-member-listed")]
    MemberStillListed(u64),
    /// The server's member runs, and no quorum can confirm that it was removed from the member list.
    #[strum(serialize = "server-removal-member-running")]
    MemberRunsWithoutQuorum,
    /// The server holds member data at this path, and no quorum can confirm that its member was removed.
    #[strum(serialize = "server-removal-holds-data")]
    HasMemberDataWithoutQuorum(String),
    /// The server is unreachable, and no quorum can confirm that its member was removed.
    #[strum(serialize = "server-removal-unreached")]
    UnreachableWithoutQuorum,
}

impl fmt::Display for ServerRemovalRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MemberStillListed(id) => write!(f, "the cluster still lists its member, with the ID {id:x}"),
            Self::MemberRunsWithoutQuorum => f.write_str("its member is still running, and no quorum of the cluster responds"),
            Self::HasMemberDataWithoutQuorum(path) => write!(
                f,
                "the server holds member data in {path}, and no quorum of the cluster responds"
            ),
            Self::UnreachableWithoutQuorum => f.write_str(
                "the server could not be reached, and no quorum of the cluster responds. So the provider can't tell whether the server's member is still \
                 a voting member",
            ),
        }
    }
}

/// Decides what happens to a server that is removed from `servers` of a bootstrapped cluster.
pub(crate) fn decide_server_removal(server: &ServerToRemove) -> ServerRemovalDecision {
    let leftovers = server.leftovers_if_reachable.as_ref();
    if let MemberListPresence::ListedWithId(id) = server.member_list_status {
        return ServerRemovalDecision::Refuse(ServerRemovalRefusal::MemberStillListed(id));
    }
    if let Some(name) = leftovers.and_then(|leftovers| leftovers.other_name_of_same_machine.clone()) {
        return ServerRemovalDecision::MachineStaysUnderOtherName(name);
    }
    match (leftovers, server.member_list_status) {
        (Some(leftovers), MemberListPresence::NotListed)
            if leftovers.member_is_running || leftovers.member_data_dir.is_some() =>
        {
            ServerRemovalDecision::StopAndMoveDataAside
        }
        (None, MemberListPresence::NotListed) => ServerRemovalDecision::SkipUnreachable,
        (Some(leftovers), _) if leftovers.member_is_running => {
            ServerRemovalDecision::Refuse(ServerRemovalRefusal::MemberRunsWithoutQuorum)
        }
        (Some(leftovers), _) => match &leftovers.member_data_dir {
            Some(path) => ServerRemovalDecision::Refuse(ServerRemovalRefusal::HasMemberDataWithoutQuorum(path.clone())),
            None => ServerRemovalDecision::CleanUpUnlessMemberAppears,
        },
        (None, _) => ServerRemovalDecision::Refuse(ServerRemovalRefusal::UnreachableWithoutQuorum),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_server_to_remove() -> impl Strategy<Value = ServerToRemove> {
        let listed = prop_oneof![
            any::<u64>().prop_map(MemberListPresence::ListedWithId),
            Just(MemberListPresence::NotListed),
            Just(MemberListPresence::UnknownWithoutQuorum)
        ];
        let there = (any::<bool>(), any::<bool>(), any::<bool>()).prop_map(|(member_is_running, data, stays)| {
            MemberLeftoversOnServer {
                member_is_running,
                member_data_dir: data.then(|| "/var/lib/etcd/main".to_owned()),
                other_name_of_same_machine: stays.then(|| "other".to_owned()),
            }
        });
        (prop::option::of(there), listed)
            .prop_map(|(there, listed)| ServerToRemove { leftovers_if_reachable: there, member_list_status: listed })
    }

    proptest! {
        #[test]
        fn a_server_is_not_removed_while_its_member_may_have_a_vote(leaving in any_server_to_remove()) {
            let decision = decide_server_removal(&leaving);
            if let MemberListPresence::ListedWithId(id) = leaving.member_list_status {
                prop_assert_eq!(&decision, &ServerRemovalDecision::Refuse(ServerRemovalRefusal::MemberStillListed(id)));
            }
            let holds = leaving.leftovers_if_reachable.as_ref().is_none_or(|there| there.member_is_running || there.member_data_dir.is_some());
            let stays = leaving.leftovers_if_reachable.as_ref().is_some_and(|there| there.other_name_of_same_machine.is_some());
            if leaving.member_list_status == MemberListPresence::UnknownWithoutQuorum && holds && !stays {
                prop_assert!(matches!(decision, ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
            // A machine that stays under another name is never cleaned up.
            if stays {
                prop_assert!(matches!(decision, ServerRemovalDecision::MachineStaysUnderOtherName(_) | ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
            // One that has left, as a quorum confirms, is never in the way.
            if leaving.member_list_status == MemberListPresence::NotListed {
                prop_assert!(!matches!(decision, ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
        }
    }
}
