//! The plans of a cluster's members in this process, which together show a missing `moved` block.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::membership::servers::machine_replacement::MachinePlan;
use crate::membership::terraform::missing_moved_block::{MemberObjectPlan, MemberPlans, MissingMovedBlock};

#[derive(Default)]
pub struct MemberPlansOfRun {
    plans: Mutex<MemberPlans>,
    token_before_recovery: Mutex<Option<ClusterTokenBuf>>,
}

impl MemberPlansOfRun {
    pub(super) fn clear(&self) {
        *self.plans.lock() = MemberPlans::default();
        *self.token_before_recovery.lock() = None;
    }

    /// See [`MemberPlans::record_cluster`].
    pub fn record_cluster(&self, machines_in_update: BTreeMap<String, MachinePlan>) {
        self.plans.lock().record_cluster(machines_in_update);
    }

    /// See [`MemberPlans::may_replace_machine`].
    pub fn may_replace_machine(&self, server: &str) -> bool {
        self.plans.lock().may_replace_machine(server)
    }

    /// See [`MemberPlans::record_and_check`].
    pub fn record_and_check(&self, server: &str, plan: MemberObjectPlan) -> Option<MissingMovedBlock> {
        self.plans.lock().record_and_check(server, plan)
    }

    /// Records that a planned recovery or rollback creates this cluster from the one with `token`.
    pub fn record_token_before_recovery(&self, token: &ClusterToken) {
        *self.token_before_recovery.lock() = Some(token.to_owned());
    }

    /// The token that the members have in the state, if the plan gives the cluster a new one.
    pub fn token_before_recovery(&self) -> Option<ClusterTokenBuf> {
        self.token_before_recovery.lock().clone()
    }
}
