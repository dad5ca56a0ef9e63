//! A whole cluster that can't take every member: the keys of its CAs are lost, or its database is full.

use super::*;
use crate::core::reconcile::simulation::etcd::QUOTA;

#[derive(Clone, Copy, Debug)]
pub(crate) enum JoinBlocker {
    /// The state was lost, and the cluster is imported without the keys.
    NoCaKeys,
    /// The database is a little above the quota of all members.
    NoSpace,
    /// The same, and the user lowers the quota.
    SmallerQuota,
}

impl Stage {
    /// The user replaces members all the same. None may leave that can't come back.
    pub(super) async fn hinder_joins(&mut self, hindrance: JoinBlocker, act: &Act) -> Result<(), Violation> {
        let Some(&member) = self
            .config
            .members
            .iter()
            .nth(usize::from(act.replace) % self.config.members.len())
        else {
            return Ok(());
        };
        match hindrance {
            JoinBlocker::NoCaKeys => self.state.lacks_keys = true,
            JoinBlocker::NoSpace | JoinBlocker::SmallerQuota => self.simulation().database = QUOTA + 1,
        }
        if let JoinBlocker::SmallerQuota = hindrance {
            self.config.member_settings.options += 1;
            self.simulation()
                .small_quota
                .insert(self.config.member_settings.options);
        }
        let before = self.simulation().machines[member].log.map(|log| log.id);
        self.replace(member, "replaced in spite of a hindrance").await?;
        self.wait()?;
        if self.simulation().listed() != self.config.members {
            return Err(format!("s{member} has left, and can't join with {hindrance:?}"));
        }
        let is_new = self.simulation().machines[member].log.map(|log| log.id) != before;
        if matches!(hindrance, JoinBlocker::NoSpace) && self.config.members.len() > 1 && !is_new {
            return Err(format!("s{member} is not replaced in a full cluster"));
        }
        // The ending has to follow the remedy for a server that comes.
        let coming = (0..SERVERS).find(|server| !self.config.servers.contains(server));
        self.config.servers.extend(coming);
        self.config.members.extend(coming);
        Ok(())
    }
}
