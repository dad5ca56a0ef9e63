//! What the plans of this process tell each other. Terraform plans block by block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;

use super::locked;
use crate::core::membership::k3s::shared_options::SharedOptions;
use crate::core::membership::leaving::ClusterPlan;

/// How long the plan of the cluster may come after that of a member.
const PLANS: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Plans {
    /// Whether the cluster stays, by a plan of this process.
    stays: watch::Sender<Option<bool>>,
    state: Mutex<SharedPlanState>,
}

#[derive(Default)]
struct SharedPlanState {
    /// This process refreshes members. If it plans too, it plans the cluster.
    refreshes: bool,
    /// A call has waited in vain for the plan of the cluster.
    waited: bool,
    /// The roles, users and access control that a plan of this process creates, and those that it deletes.
    planned: [BTreeSet<String>; 2],
    /// The keys, users and roles that a block of this plan creates or keeps.
    declared: BTreeSet<String>,
    /// The shared options that this process has planned for each k3s server.
    options: BTreeMap<String, SharedOptions>,
    /// The servers that a plan of this process says are gone for good.
    lost: BTreeSet<String>,
    restore: Option<Restore>,
    /// The servers whose members are in the state.
    members: BTreeSet<String>,
}

/// The snapshot that a cluster is to be founded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore {
    /// In bytes.
    pub size: u64,
    /// The oldest minor version that reads it, if the snapshot says.
    pub needs_minor: Option<u64>,
    /// Whether it replaces the data of an existing cluster.
    pub rolls_back: bool,
}

impl Plans {
    pub(super) fn clear(&self) {
        self.stays.send_replace(None);
        *locked(&self.state) = SharedPlanState::default();
    }

    /// A plan of this process has the cluster stay.
    pub fn keep_cluster(&self) {
        self.stays.send_replace(Some(true));
    }

    /// A plan of this process has the cluster go.
    pub fn end_cluster(&self) {
        self.stays
            .send_if_modified(|stays| stays.is_none() && stays.replace(false).is_none());
    }

    /// Whether a plan of this process has the cluster stay. A plan that destroys it does not, and neither does another alias of the provider.
    pub fn cluster_stays(&self) -> bool {
        *self.stays.borrow() == Some(true)
    }

    /// This process refreshes the members.
    pub fn note_refresh(&self) {
        locked(&self.state).refreshes = true;
    }

    /// Whether this process has refreshed a member. The process of an apply has not.
    pub fn has_refreshed(&self) -> bool {
        locked(&self.state).refreshes
    }

    /// The plan for the cluster, for that of a member that is to go. Terraform may plan the cluster later. With a low `-parallelism` it does so only after
    /// this call. `terraform destroy` plans in a process that refreshes nothing, and there is nothing to wait for.
    /// If the whole run `skips_refresh`, it may be an apply as well.
    pub async fn cluster_plan(&self, skips_refresh: bool) -> ClusterPlan {
        let mut stays = self.stays.subscribe();
        let may_stay = locked(&self.state).refreshes || skips_refresh;
        if may_stay {
            let _ = tokio::time::timeout(PLANS, stays.wait_for(Option::is_some)).await;
        }
        let stays = *stays.borrow_and_update();
        match stays {
            Some(true) => ClusterPlan::Stays,
            None if may_stay => ClusterPlan::Unknown,
            Some(false) | None => ClusterPlan::MayBeDestroyed,
        }
    }

    /// Gives Terraform a moment to plan the cluster. It may never do so in this process, so only the first calls wait.
    pub async fn await_cluster_plan(&self) {
        let mut stays = self.stays.subscribe();
        let has_waited = locked(&self.state).waited;
        if !has_waited
            && tokio::time::timeout(PLANS, stays.wait_for(Option::is_some))
                .await
                .is_err()
        {
            locked(&self.state).waited = true;
        }
    }

    /// Notes that a plan of this process has an object of this thing come or go. Returns whether it has one come and another one go.
    pub fn note_object(&self, thing: &str, goes: bool) -> bool {
        let mut facts = locked(&self.state);
        facts.planned[usize::from(goes)].insert(thing.to_owned());
        facts.planned.iter().all(|planned| planned.contains(thing))
    }

    /// Notes that a block of this plan creates or keeps this thing. Returns `false` if another block does so too.
    pub fn declare(&self, thing: &str) -> bool {
        locked(&self.state).declared.insert(thing.to_owned())
    }

    /// Notes a server's planned shared options, and returns those of the others. Terraform plans server by server, so a later one learns of them.
    pub fn exchange_options(&self, server: &str, own: &SharedOptions) -> BTreeMap<String, SharedOptions> {
        let mut facts = locked(&self.state);
        let mut others = facts.options.clone();
        others.remove(server);
        facts.options.insert(server.to_owned(), own.clone());
        others
    }

    /// A plan of this process recovers the cluster without these servers.
    pub fn note_lost(&self, servers: &BTreeSet<String>) {
        locked(&self.state).lost.clone_from(servers);
    }

    /// Whether a plan of this process recovers the cluster without this server.
    pub fn is_lost(&self, server: &str) -> bool {
        locked(&self.state).lost.contains(server)
    }

    /// The state has a member on this server.
    pub fn note_member(&self, server: &str) {
        locked(&self.state).members.insert(server.to_owned());
    }

    /// Whether a create on this server takes the place of a member. Terraform does not tell the create.
    pub fn has_member(&self, server: &str) -> bool {
        locked(&self.state).members.contains(server)
    }

    pub fn note_restore(&self, restore: Option<Restore>) {
        locked(&self.state).restore = restore;
    }

    pub fn restore(&self) -> Option<Restore> {
        locked(&self.state).restore
    }
}
