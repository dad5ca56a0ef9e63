//! The fleet: scripts on the other servers of a cluster, or on all of them.

use std::collections::BTreeSet;

use async_trait::async_trait;

use super::admin::EtcdAdmin;
use crate::core::membership::member::MemberRefusal;

/// No request fails: a server that can't be asked is left out. A question has a default for callers whose loop never asks it.
/// Each default is the cautious answer: with it a loop waits or refuses.
#[async_trait]
pub trait Fleet: EtcdAdmin {
    /// Closes stale connections on all servers. They could keep members unhealthy for minutes. `survey` names the members, if the caller has one.
    async fn close_stale_connections(&self, survey: Option<&Self::Survey>);

    /// Has the others close their connections to the survey's own member, if it does not answer.
    async fn disconnect_member(&self, survey: &Self::Survey) {
        self.close_stale_connections(Some(survey)).await;
    }

    /// Logs that the member begins to wait. Returns whether the missing members stay down: their servers are not reached, or their services do
    /// not run and this run does not start them (`coming`).
    async fn missing_members_stay_down(&self, _refusal: &MemberRefusal, _coming: &BTreeSet<String>) -> bool {
        false
    }

    /// How many founders have started, this member included.
    async fn count_started_initial_members(&self) -> usize {
        1
    }

    /// Of these servers, those that hold no member, one that rests, or one that no object has.
    async fn unused_servers(&self, _servers: &BTreeSet<String>) -> UnusedServers {
        UnusedServers::default()
    }
}

/// Servers whose members nothing in the configuration needs.
#[derive(Clone, Debug, Default)]
pub struct UnusedServers {
    pub servers: BTreeSet<String>,
    /// Whether a member rests on one of them.
    pub has_stopped_member: bool,
}
