//! A whole cluster that can't take every member: the keys of its CAs are lost, or its database is full.

use super::*;
use crate::core::reconcile::simulation::etcd::DEFAULT_QUOTA;

#[derive(Clone, Copy, Debug)]
pub(crate) enum JoinBlocker {
    /// The state was lost, and the cluster is imported without the keys.
    NoCaKeys,
    /// The database is a little above the quota of all members.
    DatabaseOverQuota,
    /// The same, and the user lowers the quota.
    OverQuotaAndQuotaLowered,
}

impl ScenarioRunner {
    /// The user replaces members all the same. None may leave that can't come back.
    pub(super) async fn run_blocked_join_event(
        &mut self,
        hindrance: JoinBlocker,
        act: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let Some(&member) = self
            .config
            .members
            .iter()
            .nth(usize::from(act.members_to_replace) % self.config.members.len())
        else {
            return Ok(());
        };
        match hindrance {
            JoinBlocker::NoCaKeys => self.state.lacks_ca_keys = true,
            JoinBlocker::DatabaseOverQuota | JoinBlocker::OverQuotaAndQuotaLowered => {
                self.simulation().database_size = DEFAULT_QUOTA + 1
            }
        }
        if let JoinBlocker::OverQuotaAndQuotaLowered = hindrance {
            self.config.member_settings.options += 1;
            self.simulation()
                .options_with_half_quota
                .insert(self.config.member_settings.options);
        }
        let before = self.simulation().machines[member].data.map(|log| log.member_id);
        self.replace_member(member, "replaced in spite of a hindrance").await?;
        self.let_cluster_settle()?;
        if self.simulation().listed_servers() != self.config.members {
            return Err(format!("s{member} has left, and can't join with {hindrance:?}"));
        }
        let is_new = self.simulation().machines[member].data.map(|log| log.member_id) != before;
        if matches!(hindrance, JoinBlocker::DatabaseOverQuota) && self.config.members.len() > 1 && !is_new {
            return Err(format!("s{member} is not replaced in a full cluster"));
        }
        // The ending has to follow the remedy for a server that comes.
        let coming = (0..MAX_SERVERS).find(|server| !self.config.servers.contains(server));
        self.config.servers.extend(coming);
        self.config.members.extend(coming);
        Ok(())
    }
}
