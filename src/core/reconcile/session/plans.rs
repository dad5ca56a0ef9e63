//! What the plans of this process tell each other. Terraform plans block by block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;

use super::lock_ignoring_poison;
use crate::core::membership::k3s::shared_options::SharedOptions;
use crate::core::membership::leaving::ClusterPlan;

/// How long the plan of the cluster may come after that of a member.
const CLUSTER_PLAN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct SharedPlanInfo {
    /// Whether the cluster stays, by a plan of this process.
    cluster_stays: watch::Sender<Option<bool>>,
    state: Mutex<SharedPlanState>,
}

#[derive(Default)]
struct SharedPlanState {
    /// This process refreshes members. If it plans too, it plans the cluster.
    has_refreshed_members: bool,
    /// A call has waited in vain for the plan of the cluster.
    cluster_plan_timed_out: bool,
    /// The roles, users and access control that a plan of this process creates, and those that it deletes.
    created_and_deleted: [BTreeSet<String>; 2],
    /// The keys, users and roles that a block of this plan creates or keeps.
    declared_entities: BTreeSet<String>,
    /// The shared options that this process has planned for each k3s server.
    k3s_shared_options: BTreeMap<String, SharedOptions>,
    /// The servers that a plan of this process says are gone for good.
    lost_servers: BTreeSet<String>,
    planned_restore: Option<PlannedRestore>,
    /// The servers whose members are in the state.
    servers_with_members: BTreeSet<String>,
}

/// The snapshot that a cluster is to be founded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedRestore {
    /// In bytes.
    pub size_bytes: u64,
    /// The oldest minor version that reads it, if the snapshot says.
    pub min_minor_version: Option<u64>,
    /// Whether it replaces the data of an existing cluster.
    pub is_rollback: bool,
}

impl SharedPlanInfo {
    pub(super) fn clear(&self) {
        self.cluster_stays.send_replace(None);
        *lock_ignoring_poison(&self.state) = SharedPlanState::default();
    }

    /// A plan of this process has the cluster stay.
    pub fn record_cluster_stays(&self) {
        self.cluster_stays.send_replace(Some(true));
    }

    /// A plan of this process has the cluster go.
    pub fn record_cluster_destroyed(&self) {
        self.cluster_stays
            .send_if_modified(|stays| stays.is_none() && stays.replace(false).is_none());
    }

    /// Whether a plan of this process has the cluster stay. A plan that destroys it does not, and neither does another alias of the provider.
    pub fn cluster_stays(&self) -> bool {
        *self.cluster_stays.borrow() == Some(true)
    }

    /// This process refreshes the members.
    pub fn record_member_refresh(&self) {
        lock_ignoring_poison(&self.state).has_refreshed_members = true;
    }

    /// Whether this process has refreshed a member. The process of an apply has not.
    pub fn has_refreshed_members(&self) -> bool {
        lock_ignoring_poison(&self.state).has_refreshed_members
    }

    /// The plan for the cluster, for that of a member that is to go. Terraform may plan the cluster later. With a low `-parallelism` it does so only after
    /// this call. `terraform destroy` plans in a process that refreshes nothing, and there is nothing to wait for.
    /// If the whole run `skips_refresh`, it may be an apply as well.
    pub async fn cluster_plan(&self, skips_refresh: bool) -> ClusterPlan {
        let mut stays = self.cluster_stays.subscribe();
        let may_stay = lock_ignoring_poison(&self.state).has_refreshed_members || skips_refresh;
        if may_stay {
            let _ = tokio::time::timeout(CLUSTER_PLAN_TIMEOUT, stays.wait_for(Option::is_some)).await;
        }
        let stays = *stays.borrow_and_update();
        match stays {
            Some(true) => ClusterPlan::Stays,
            None if may_stay => ClusterPlan::Unknown,
            Some(false) | None => ClusterPlan::MayBeDestroyed,
        }
    }

    /// Gives Terraform a moment to plan the cluster. It may never do so in this process, so only the first calls wait.
    pub async fn wait_for_cluster_plan(&self) {
        let mut stays = self.cluster_stays.subscribe();
        let has_waited = lock_ignoring_poison(&self.state).cluster_plan_timed_out;
        if !has_waited
            && tokio::time::timeout(CLUSTER_PLAN_TIMEOUT, stays.wait_for(Option::is_some))
                .await
                .is_err()
        {
            lock_ignoring_poison(&self.state).cluster_plan_timed_out = true;
        }
    }

    /// Notes that a plan of this process has an object of this thing come or go. Returns whether it has one come and another one go.
    pub fn record_create_or_delete(&self, thing: &str, goes: bool) -> bool {
        let mut facts = lock_ignoring_poison(&self.state);
        facts.created_and_deleted[usize::from(goes)].insert(thing.to_owned());
        facts.created_and_deleted.iter().all(|planned| planned.contains(thing))
    }

    /// Notes that a block of this plan creates or keeps this thing. Returns `false` if another block does so too.
    pub fn declare_entity(&self, thing: &str) -> bool {
        lock_ignoring_poison(&self.state)
            .declared_entities
            .insert(thing.to_owned())
    }

    /// Notes a server's planned shared options, and returns those of the others. Terraform plans server by server, so a later one learns of them.
    pub fn exchange_shared_options(&self, server: &str, own: &SharedOptions) -> BTreeMap<String, SharedOptions> {
        let mut facts = lock_ignoring_poison(&self.state);
        let mut others = facts.k3s_shared_options.clone();
        others.remove(server);
        facts.k3s_shared_options.insert(server.to_owned(), own.clone());
        others
    }

    /// A plan of this process recovers the cluster without these servers.
    pub fn record_lost_servers(&self, servers: &BTreeSet<String>) {
        lock_ignoring_poison(&self.state).lost_servers.clone_from(servers);
    }

    /// Whether a plan of this process recovers the cluster without this server.
    pub fn is_server_lost(&self, server: &str) -> bool {
        lock_ignoring_poison(&self.state).lost_servers.contains(server)
    }

    /// The state has a member on this server.
    pub fn record_existing_member(&self, server: &str) {
        lock_ignoring_poison(&self.state)
            .servers_with_members
            .insert(server.to_owned());
    }

    /// Whether a create on this server takes the place of a member. Terraform does not tell the create.
    pub fn has_existing_member(&self, server: &str) -> bool {
        lock_ignoring_poison(&self.state).servers_with_members.contains(server)
    }

    pub fn record_planned_restore(&self, restore: Option<PlannedRestore>) {
        lock_ignoring_poison(&self.state).planned_restore = restore;
    }

    pub fn planned_restore(&self) -> Option<PlannedRestore> {
        lock_ignoring_poison(&self.state).planned_restore
    }
}
