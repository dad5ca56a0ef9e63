//! Detects a plan that destroys a bootstrapped cluster and creates one in its place: the data would be moved aside, and
//! the new cluster would be empty. Terraform plans this if a resource got another address without a `moved` block, or a
//! cluster got another name.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedCluster {
    pub name: String,
    /// The locations of the cluster's servers, as far as they are known. They show whether two clusters share a server.
    #[serde(rename = "places")]
    pub server_locations: BTreeSet<String>,
}

impl PlannedCluster {
    /// Whether the two clusters have a server in common.
    #[must_use]
    pub fn shares_servers(&self, other: &Self) -> bool {
        !self.server_locations.is_disjoint(&other.server_locations)
    }

    fn takes_place_of(&self, old: &Self) -> bool {
        self.name == old.name || self.shares_servers(old)
    }
}

/// The clusters of one plan. Each cluster is checked against those that were planned before it.
#[derive(Debug, Default)]
pub struct ClustersInPlan {
    destroyed_with_tokens: Vec<(ClusterTokenBuf, PlannedCluster)>,
    retained_with_tokens: Vec<(ClusterTokenBuf, PlannedCluster)>,
    created: Vec<PlannedCluster>,
    /// The k3s clusters without data whose snapshots open only with the token in the state, each with its ID.
    lost_with_stored_token: Vec<(ClusterTokenBuf, PlannedCluster)>,
    created_with_random_token: Vec<PlannedCluster>,
}

impl ClustersInPlan {
    /// Records that the plan destroys a bootstrapped cluster. Returns the new cluster that the plan creates in its
    /// place, if any.
    pub fn record_destroy_and_find_successor(
        &mut self,
        token: &ClusterToken,
        cluster: PlannedCluster,
    ) -> Option<PlannedCluster> {
        self.reset_if_token_was_planned_before(token);
        let successor = self.created.iter().find(|new| new.takes_place_of(&cluster)).cloned();
        self.destroyed_with_tokens.push((token.to_owned(), cluster));
        successor
    }

    /// Records that the plan keeps a bootstrapped cluster. If Terraform replaces it, the plan of the new cluster
    /// follows.
    pub fn record_retained_cluster(&mut self, token: &ClusterToken, cluster: PlannedCluster) {
        self.reset_if_token_was_planned_before(token);
        self.retained_with_tokens.push((token.to_owned(), cluster));
    }

    pub fn retains(&self, token: &ClusterToken) -> bool {
        self.retained_with_tokens.iter().any(|(retained, _)| retained == token)
    }

    /// Records that the plan creates a cluster. Returns the bootstrapped cluster whose place it would take, if any.
    pub fn record_create_and_find_predecessor(&mut self, cluster: PlannedCluster) -> Option<PlannedCluster> {
        let destroyed = self
            .destroyed_with_tokens
            .iter()
            .filter(|(_, old)| old.name == cluster.name || old.shares_servers(&cluster));
        let retained = self
            .retained_with_tokens
            .iter()
            .filter(|(_, old)| old.name == cluster.name && old.shares_servers(&cluster));
        let predecessor = destroyed.chain(retained).map(|(_, old)| old.clone()).next();
        self.created.push(cluster);
        predecessor
    }

    /// Records that a refresh has found no data of the k3s cluster `id`, whose token is in the state.
    pub fn record_lost_with_stored_token(&mut self, id: &ClusterToken, cluster: PlannedCluster) {
        self.lost_with_stored_token.push((id.to_owned(), cluster));
    }

    /// Records that the plan creates a k3s cluster with a random token. Returns the ID of the lost cluster whose token
    /// that would discard, if any.
    pub fn record_random_token_and_find_lost(&mut self, cluster: PlannedCluster) -> Option<ClusterTokenBuf> {
        let lost = self.lost_with_stored_token.iter().find(|(_, old)| cluster.takes_place_of(old));
        self.created_with_random_token.push(cluster);
        lost.map(|(id, _)| id.clone())
    }

    /// Whether the cluster `id` is lost, and one with a random token is planned in its place.
    #[must_use]
    pub fn discards_token_of(&self, id: &ClusterToken) -> bool {
        let mut lost = self.lost_with_stored_token.iter().filter(|(lost_id, _)| lost_id == id);
        lost.any(|(_, old)| self.created_with_random_token.iter().any(|new| new.takes_place_of(old)))
    }

    /// Forgets all recorded clusters, because another run begins.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Forgets all recorded clusters if the one with this token is among them. A plan has each cluster once, so a
    /// second time means that a new plan has begun.
    fn reset_if_token_was_planned_before(&mut self, token: &ClusterToken) {
        let mut planned_clusters = self.destroyed_with_tokens.iter().chain(&self.retained_with_tokens);
        if planned_clusters.any(|(planned_token, _)| planned_token == token) {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned_cluster(name: &str, places: &[&str]) -> PlannedCluster {
        PlannedCluster {
            name: name.to_owned(),
            server_locations: places.iter().map(|place| (*place).to_owned()).collect(),
        }
    }

    #[test]
    fn a_rebootstrap_is_detected_in_either_planning_order() {
        let main = planned_cluster("main", &["1", "2"]);
        let renamed = planned_cluster("prod", &["2", "3"]);
        let mut plan = ClustersInPlan::default();
        assert_eq!(plan.record_destroy_and_find_successor(ClusterToken::new("t"), main.clone()), None);
        assert_eq!(plan.record_create_and_find_predecessor(main.clone()), Some(main.clone()), "moved without `moved`");
        let mut plan = ClustersInPlan::default();
        assert_eq!(plan.record_create_and_find_predecessor(renamed.clone()), None);
        assert_eq!(
            plan.record_destroy_and_find_successor(ClusterToken::new("t"), main.clone()),
            Some(renamed),
            "renamed, on the same servers"
        );
        let mut plan = ClustersInPlan::default();
        plan.record_retained_cluster(ClusterToken::new("t"), main.clone());
        assert_eq!(plan.record_create_and_find_predecessor(main.clone()), Some(main.clone()), "-replace");
        // Clusters of the same name at other places, one after the other, need another plan only if one goes.
        let elsewhere = planned_cluster("main", &["7"]);
        let mut plan = ClustersInPlan::default();
        plan.record_retained_cluster(ClusterToken::new("t"), main.clone());
        assert_eq!(plan.record_create_and_find_predecessor(elsewhere.clone()), None);
        let mut plan = ClustersInPlan::default();
        plan.record_destroy_and_find_successor(ClusterToken::new("t"), main);
        assert_eq!(plan.record_create_and_find_predecessor(planned_cluster("other", &["9"])), None);
        assert!(plan.record_create_and_find_predecessor(elsewhere).is_some());
    }

    #[test]
    fn a_discarded_token_is_detected_in_either_planning_order() {
        let main = planned_cluster("main", &["1"]);
        let mut plan = ClustersInPlan::default();
        plan.record_lost_with_stored_token(ClusterToken::new("id"), main.clone());
        assert_eq!(plan.record_random_token_and_find_lost(planned_cluster("other", &["2"])), None);
        assert!(!plan.discards_token_of(ClusterToken::new("id")), "a destroy, beside an unrelated cluster");
        assert_eq!(plan.record_random_token_and_find_lost(planned_cluster("main", &[])), Some("id".into()));

        let mut plan = ClustersInPlan::default();
        assert_eq!(plan.record_random_token_and_find_lost(planned_cluster("renamed", &["1"])), None);
        plan.record_lost_with_stored_token(ClusterToken::new("id"), main);
        assert!(
            plan.discards_token_of(ClusterToken::new("id")) && !plan.discards_token_of(ClusterToken::new("another"))
        );
    }

    #[test]
    fn a_later_plan_ignores_the_clusters_of_an_earlier_one() {
        let main = planned_cluster("main", &["1"]);
        let mut plans = ClustersInPlan::default();
        plans.record_retained_cluster(ClusterToken::new("t"), main.clone());
        plans.record_create_and_find_predecessor(planned_cluster("other", &["2"]));
        plans.record_retained_cluster(ClusterToken::new("t"), main.clone());
        assert_eq!(plans.created, []);
        assert_eq!(plans.record_destroy_and_find_successor(ClusterToken::new("t"), main), None);
    }
}
