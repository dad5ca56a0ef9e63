//! Whether a server may leave the map of servers of a cluster that was founded. Its lines leave the other servers' hosts files with it,
//! so its member must have left before.

use std::fmt;

/// A server that is to leave the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaving {
    /// Its observed state; `None` if it is unreachable.
    pub contents: Option<ServerContents>,
    /// Whether the cluster lists its member.
    pub listed: Listed,
}

/// The observed state of a reachable server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerContents {
    pub runs: bool,
    /// Where its member's data is.
    pub data: Option<String>,
    /// The other name under which the same machine stays in the map.
    pub stays_as: Option<String>,
}

/// Whether a member is in a member list that a quorum confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// It has the member, with this ID.
    Yes(u64),
    /// It does not have it.
    No,
    /// No quorum answered.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerRemovalDecision {
    /// Stop the leftover member and set its data aside: it is no longer in the member list. Only under the cluster's lock, after another look at the
    /// list: another run may add the member again.
    Take,
    /// Remove the cluster's files, unless a member appears there after all.
    TakeIfEmpty,
    /// The machine stays in the map under another name: nothing is taken away.
    Stays(String),
    /// It was not reached, and its member is no longer the cluster's: it is left as it is.
    LeftBehind,
    /// Nothing may be changed on any server.
    Refuse(ServerRemovalRefusal),
}

/// Why a server may not leave the map.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(prefix = "server-removal-")]
pub enum ServerRemovalRefusal {
    /// The cluster lists its member.
    #[strum(serialize = "member-listed")]
    Listed(u64),
    /// Its member runs, and no quorum says whether the cluster lists it.
    #[strum(serialize = "member-running")]
    Runs,
    /// It holds data, and no quorum says whether the cluster lists its member.
    #[strum(serialize = "holds-data")]
    Holds(String),
    /// It was not reached, and no quorum says whether the cluster lists its member.
    #[strum(serialize = "unreached")]
    Unknown,
}

impl fmt::Display for ServerRemovalRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed(id) => write!(f, "the cluster still lists its member, with the ID {id:x}"),
            Self::Runs => f.write_str("its member is still running, and no quorum of the cluster responds"),
            Self::Holds(path) => write!(
                f,
                "the server holds member data in {path}, and no quorum of the cluster responds"
            ),
            Self::Unknown => f.write_str(
                "the server could not be reached, and no quorum of the cluster responds. So the provider can't tell whether the server's member is still \
                 a voting member",
            ),
        }
    }
}

/// Decides about a server that is to leave the map of a founded cluster.
pub fn decide(leaving: &Leaving) -> ServerRemovalDecision {
    let there = leaving.contents.as_ref();
    if let Listed::Yes(id) = leaving.listed {
        return ServerRemovalDecision::Refuse(ServerRemovalRefusal::Listed(id));
    }
    if let Some(name) = there.and_then(|there| there.stays_as.clone()) {
        return ServerRemovalDecision::Stays(name);
    }
    match (there, leaving.listed) {
        (Some(there), Listed::No) if there.runs || there.data.is_some() => ServerRemovalDecision::Take,
        (None, Listed::No) => ServerRemovalDecision::LeftBehind,
        (Some(there), _) if there.runs => ServerRemovalDecision::Refuse(ServerRemovalRefusal::Runs),
        (Some(there), _) => match &there.data {
            Some(path) => ServerRemovalDecision::Refuse(ServerRemovalRefusal::Holds(path.clone())),
            None => ServerRemovalDecision::TakeIfEmpty,
        },
        (None, _) => ServerRemovalDecision::Refuse(ServerRemovalRefusal::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_leaving() -> impl Strategy<Value = Leaving> {
        let listed = prop_oneof![
            any::<u64>().prop_map(Listed::Yes),
            Just(Listed::No),
            Just(Listed::Unknown)
        ];
        let contents = (any::<bool>(), any::<bool>(), any::<bool>()).prop_map(|(runs, data, stays)| ServerContents {
            runs,
            data: data.then(|| "/var/lib/etcd/main".to_owned()),
            stays_as: stays.then(|| "other".to_owned()),
        });
        (prop::option::of(contents), listed).prop_map(|(contents, listed)| Leaving { contents, listed })
    }

    proptest! {
        #[test]
        fn a_member_that_may_have_a_vote_keeps_its_server_in_the_map(leaving in any_leaving()) {
            let decision = decide(&leaving);
            if let Listed::Yes(id) = leaving.listed {
                prop_assert_eq!(&decision, &ServerRemovalDecision::Refuse(ServerRemovalRefusal::Listed(id)));
            }
            let holds = leaving.contents.as_ref().is_none_or(|there| there.runs || there.data.is_some());
            let stays = leaving.contents.as_ref().is_some_and(|there| there.stays_as.is_some());
            if leaving.listed == Listed::Unknown && holds && !stays {
                prop_assert!(matches!(decision, ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
            // A machine that stays under another name is never cleared.
            if stays {
                prop_assert!(matches!(decision, ServerRemovalDecision::Stays(_) | ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
            // One that has left, as a quorum confirms, is never in the way.
            if leaving.listed == Listed::No {
                prop_assert!(!matches!(decision, ServerRemovalDecision::Refuse(_)), "{decision:?}");
            }
        }
    }
}
