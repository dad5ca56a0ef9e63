//! The information that the plans of different blocks share within this process. Terraform plans one block at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::access::prefix::overlap;
use crate::access::regrouping::{PlannedKeys, Regrouping};
use crate::membership::bootstrap::accidental_rebootstrap::PlannedCluster;
use crate::membership::k3s::cluster_wide_options::ClusterWideOptions;
use crate::membership::leaving::PlannedClusterOutcome;

/// How long the plan of a member waits for Terraform to plan the cluster.
const CLUSTER_PLAN_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct SharedPlanInfo {
    /// Whether a plan in this process keeps the cluster, or `None` if the cluster has not been planned.
    plan_keeps_cluster: watch::Sender<Option<bool>>,
    state: Mutex<SharedPlanState>,
}

#[derive(Default)]
struct SharedPlanState {
    /// Whether this process has refreshed a member. If such a process also plans, it plans the cluster too.
    has_refreshed_members: bool,
    /// Whether a call has already timed out while it waited for the plan of the cluster.
    wait_for_cluster_plan_timed_out: bool,
    /// The roles, users and access control that plans in this process create (index 0) and delete (index 1).
    planned_rbac_creates_and_deletes: [BTreeSet<String>; 2],
    /// The keys, users and roles that a block of this plan creates or keeps.
    declared_keys_users_and_roles: BTreeSet<String>,
    declared_prefixes: Vec<String>,
    planned_keys: Vec<PlannedKeys>,
    /// The shared options that this process has planned for each k3s server, by its name.
    k3s_cluster_wide_options_by_server: BTreeMap<String, ClusterWideOptions>,
    /// The servers that a plan in this process declares permanently lost. `None` without a recovery or a rollback.
    servers_declared_lost: Option<BTreeSet<String>>,
    /// The first cluster with this token that a plan in this process creates or keeps.
    first_cluster: Option<PlannedCluster>,
    planned_restore: Option<PlannedRestore>,
    /// By the names of their servers.
    members_in_state: BTreeMap<String, MemberInState>,
}

/// What the plan of a replacement has to know about the old member.
#[derive(Clone, Debug)]
pub struct MemberInState {
    pub data_dir: Option<String>,
    pub deletes_data: bool,
}

/// The snapshot that a plan bootstraps the cluster from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedRestore {
    pub size_bytes: u64,
    /// The oldest minor version of etcd that can read the snapshot, if the snapshot records it.
    pub min_etcd_minor_version: Option<u64>,
    /// Whether a member that can't raise the revision can't restore the snapshot.
    pub needs_revision_bump: bool,
    /// Whether the snapshot replaces the data of an existing cluster.
    pub is_rollback: bool,
}

impl SharedPlanInfo {
    pub(super) fn clear(&self) {
        self.plan_keeps_cluster.send_replace(None);
        *self.state.lock() = SharedPlanState::default();
    }

    /// Records that a plan in this process keeps the cluster.
    pub fn record_plan_keeps_cluster(&self) {
        self.plan_keeps_cluster.send_replace(Some(true));
    }

    /// Records that a plan in this process destroys the cluster, unless another plan has recorded that it is kept.
    pub fn record_plan_destroys_cluster(&self) {
        self.plan_keeps_cluster.send_if_modified(|keeps_cluster| {
            let is_first_plan = keeps_cluster.is_none();
            keeps_cluster.get_or_insert(false);
            is_first_plan
        });
    }

    /// Whether a plan in this process keeps the cluster. It is `false` if the plan destroys the cluster, or if another
    /// alias of the provider plans it.
    pub fn plan_keeps_cluster(&self) -> bool {
        *self.plan_keeps_cluster.borrow() == Some(true)
    }

    /// Records that this process has refreshed a member.
    pub fn record_member_refresh(&self) {
        self.state.lock().has_refreshed_members = true;
    }

    /// Whether this process has refreshed a member. The process of an apply has not.
    pub fn has_refreshed_members(&self) -> bool {
        self.state.lock().has_refreshed_members
    }

    /// Returns whether the cluster is kept or destroyed, for the plan of a member's delete. It waits briefly, since
    /// Terraform may plan the cluster later; with a low `-parallelism` it does so only after this call.
    ///
    /// `terraform destroy` plans in a process that refreshes nothing, so such a process does not wait. But if
    /// `skips_refresh` is true, the whole run skips the refresh, and may also be an apply.
    pub async fn await_planned_cluster_outcome(&self, skips_refresh: bool) -> PlannedClusterOutcome {
        let mut keeps_cluster = self.plan_keeps_cluster.subscribe();
        let may_stay = self.state.lock().has_refreshed_members || skips_refresh;
        if may_stay {
            let _ = tokio::time::timeout(CLUSTER_PLAN_WAIT_TIMEOUT, keeps_cluster.wait_for(Option::is_some)).await;
        }
        let keeps_cluster = *keeps_cluster.borrow_and_update();
        match keeps_cluster {
            Some(true) => PlannedClusterOutcome::Stays,
            None if may_stay => PlannedClusterOutcome::Unknown,
            Some(false) | None => PlannedClusterOutcome::MayBeDestroyed,
        }
    }

    /// Waits briefly for Terraform to plan the cluster. Terraform may never do so in this process, so after one timeout
    /// later calls return at once.
    pub async fn wait_for_cluster_plan(&self) {
        let mut keeps_cluster = self.plan_keeps_cluster.subscribe();
        let has_waited = self.state.lock().wait_for_cluster_plan_timed_out;
        if !has_waited
            && tokio::time::timeout(CLUSTER_PLAN_WAIT_TIMEOUT, keeps_cluster.wait_for(Option::is_some)).await.is_err()
        {
            self.state.lock().wait_for_cluster_plan_timed_out = true;
        }
    }

    /// Records that a plan in this process deletes (if `is_delete` is true) or creates a Terraform object for a role, a
    /// user or the access control. Returns `true` if both a create and a delete are planned for it.
    pub fn record_rbac_plan_and_detect_recreate(&self, name: &str, is_delete: bool) -> bool {
        let mut state = self.state.lock();
        state.planned_rbac_creates_and_deletes[usize::from(is_delete)].insert(name.to_owned());
        state.planned_rbac_creates_and_deletes.iter().all(|planned| planned.contains(name))
    }

    /// Records that a block in this plan creates or keeps the named key, user or role. Returns `false` if another block
    /// has declared it already.
    pub fn try_declare_key_user_or_role(&self, name: &str) -> bool {
        self.state.lock().declared_keys_users_and_roles.insert(name.to_owned())
    }

    /// Records that a block in this plan manages a prefix of keys. Returns another block's prefix that overlaps it.
    pub fn declare_prefix(&self, prefix: &str) -> Option<String> {
        let prefixes = &mut self.state.lock().declared_prefixes;
        let overlapping = prefixes.iter().find(|other| overlap(prefix, other)).cloned();
        prefixes.push(prefix.to_owned());
        overlapping
    }

    /// Records the keys that a block gains or gives up, and returns the first conflict with another block.
    pub fn record_planned_keys(&self, keys: &PlannedKeys) -> Option<Regrouping> {
        let planned_keys = &mut self.state.lock().planned_keys;
        let conflict = Regrouping::gravest(planned_keys.iter().filter_map(|other| keys.conflict(other)));
        planned_keys.push(keys.clone());
        conflict
    }

    /// Records the shared options that are planned for a k3s server, and returns those of the other servers planned so
    /// far. Terraform plans one server at a time, so only later servers see the earlier ones.
    pub fn record_k3s_options_and_get_other_servers(
        &self,
        server: &str,
        options: &ClusterWideOptions,
    ) -> BTreeMap<String, ClusterWideOptions> {
        let mut state = self.state.lock();
        let mut others = state.k3s_cluster_wide_options_by_server.clone();
        others.remove(server);
        state.k3s_cluster_wide_options_by_server.insert(server.to_owned(), options.clone());
        others
    }

    /// Records that a plan in this process recovers the cluster without these servers.
    pub fn record_servers_declared_lost(&self, servers: &BTreeSet<String>) {
        self.state.lock().servers_declared_lost = Some(servers.clone());
    }

    /// Whether a plan of this process recovers the cluster without this server.
    pub fn is_server_declared_lost(&self, server: &str) -> bool {
        self.state.lock().servers_declared_lost.as_ref().is_some_and(|lost| lost.contains(server))
    }

    /// Records a cluster with this token, and returns the name of another one that has it too. Terraform plans a
    /// replaced cluster twice.
    pub fn declare_cluster(&self, cluster: &PlannedCluster) -> Option<String> {
        let mut state = self.state.lock();
        let first = state.first_cluster.get_or_insert_with(|| cluster.clone());
        let are_located = !first.server_locations.is_empty() && !cluster.server_locations.is_empty();
        (first.name != cluster.name || (are_located && !first.shares_servers(cluster))).then(|| first.name.clone())
    }

    pub fn plans_recovery(&self) -> bool {
        self.state.lock().servers_declared_lost.is_some()
    }

    /// Records that Terraform's state has a member on this server.
    pub fn record_member_in_state(&self, server: &str, member: MemberInState) {
        self.state.lock().members_in_state.insert(server.to_owned(), member);
    }

    /// The member that a create on this server replaces. Terraform does not pass that information to the create.
    pub fn member_in_state(&self, server: &str) -> Option<MemberInState> {
        self.state.lock().members_in_state.get(server).cloned()
    }

    pub fn record_planned_restore(&self, restore: Option<PlannedRestore>) {
        self.state.lock().planned_restore = restore;
    }

    pub fn planned_restore(&self) -> Option<PlannedRestore> {
        self.state.lock().planned_restore
    }
}
