//! What a run will do with a cluster. A word in the configuration does not tell: `restore` has no effect on a cluster that has data, and a
//! `recovery` that is in the state is done.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunIntent {
    /// Starts an empty cluster, or goes on with one that never had a quorum.
    Bootstrap,
    /// The same from a snapshot.
    Restore,
    /// Changes a cluster that may have data, or leaves it as it is.
    UpdateExisting,
    /// Takes the members over from their previous service.
    Adopt,
    Recover,
    RollBack,
    Destroy,
    /// All data is gone, so the run may replace the cluster. Terraform shows `-replace` only by planning again, without the state.
    MayReplaceLostCluster,
}

/// What the state and this run's refresh say of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterExistence {
    /// It is not in the state, or it is known that it never had a quorum.
    NotBootstrapped,
    /// Another service runs its members.
    RunByForeignService,
    /// It was founded, or may have been.
    Bootstrapped,
    /// It was founded, and no server has data.
    DataLost,
}

/// What the command and the configuration ask for.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestedOperations {
    pub destroy: bool,
    /// A recovery that the state does not have yet.
    pub recovery: bool,
    /// A recovery from a snapshot, whose consent names the token of the state.
    pub rollback: bool,
    pub restore_from_snapshot: bool,
}

impl RunIntent {
    #[must_use]
    pub fn decide(asked: RequestedOperations, cluster: ClusterExistence) -> Self {
        match cluster {
            _ if asked.destroy => Self::Destroy,
            _ if asked.rollback => Self::RollBack,
            _ if asked.recovery => Self::Recover,
            ClusterExistence::NotBootstrapped if asked.restore_from_snapshot => Self::Restore,
            ClusterExistence::NotBootstrapped => Self::Bootstrap,
            ClusterExistence::RunByForeignService => Self::Adopt,
            ClusterExistence::Bootstrapped => Self::UpdateExisting,
            ClusterExistence::DataLost => Self::MayReplaceLostCluster,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ClusterExistence::*;
    use super::RunIntent::*;
    use super::*;

    #[test]
    fn a_snapshot_is_restored_only_if_the_cluster_does_not_exist() {
        let intents = |destroy, recovery, restore_from_snapshot| {
            let asked = RequestedOperations {
                destroy,
                recovery,
                rollback: false,
                restore_from_snapshot,
            };
            [NotBootstrapped, RunByForeignService, Bootstrapped, DataLost]
                .map(|cluster| RunIntent::decide(asked, cluster))
        };
        assert_eq!(
            intents(false, false, false),
            [Bootstrap, Adopt, UpdateExisting, MayReplaceLostCluster]
        );
        assert_eq!(
            intents(false, false, true),
            [Restore, Adopt, UpdateExisting, MayReplaceLostCluster]
        );
        assert_eq!(intents(false, true, true), [Recover; 4]);
        assert_eq!(intents(true, true, true), [Destroy; 4]);
    }
}
