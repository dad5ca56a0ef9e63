//! The IDs of Terraform's objects. A create generates one, and private state keeps it. This process knows those that it
//! has created or planned. The decisions are in [`crate::core::membership::terraform::object_id`].

use futures::future::BoxFuture;

use super::missing_moved_block;
use crate::config::field::Field;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals;
use crate::config::schema::member::MEMBER;
use crate::config::token_attribute::TokenAttribute;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::leaving::PlannedClusterOutcome;
use crate::core::membership::terraform::missing_moved_block::MemberObjectPlan;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::fleet::members::member_removal::unreached_quorum;
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::run_phase::RunPhase;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::planned_routes;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// What a plan does with a Terraform object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ObjectPlan {
    CreateOrKeep,
    Delete,
}

/// Describes a resource type for members, `etcd_member` or `etcd_k3s_server`, for the ownership checks of its plans.
pub struct MemberResourceType {
    /// The name of the resource type.
    pub type_name: &'static str,
    /// The attribute within the resource's `cluster` that identifies the cluster: its token or ID.
    pub cluster_token_or_id_attribute: Field<TokenAttribute>,
    /// Returns the key that identifies a member within this process, from its cluster's token and its server.
    pub make_key_in_process: fn(&ClusterToken, &str) -> String,
    /// Returns whether the refresh of this state found that another Terraform object owns the member.
    pub has_other_owner: fn(&Value) -> bool,
    /// Returns the refusal that a destroy would get for unreachable servers, from the state of any member.
    pub check_servers_for_destroy: for<'a> fn(&'a Connections, &'a Value) -> BoxFuture<'a, Option<Diagnostic>>,
}

impl MemberResourceType {
    /// Returns the private state and the diagnostics for a plan that creates or keeps a member.
    pub fn check_ownership_for_create_or_keep(
        &self,
        connections: &Connections,
        prior: &Value,
        planned: &Value,
        private: Vec<u8>,
    ) -> (Vec<u8>, Diagnostics) {
        if prior.is_null() {
            let private = PrivateState::for_planned_create(&private)
                .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::DeletePlanAllowedUnreachable);
            return (private.encode(), self.check_moved_block(connections, planned, MemberObjectPlan::Create));
        }

        let mut diagnostics =
            self.refuse_if_at_two_terraform_addresses(connections, prior, &private, ObjectPlan::CreateOrKeep);
        diagnostics.append(self.check_moved_block(connections, prior, MemberObjectPlan::Keep));
        // Only an object that stays is planned this way: a deposed object never is.
        if let (Some(token), Some(server), Some(newest_objects)) =
            (self.cluster_token(prior), prior.known(MEMBER.server()), connections.newest_terraform_objects())
        {
            newest_objects.record_owner(
                &(self.make_key_in_process)(token, server),
                PrivateState::decode(&private).terraform_object_id,
            );
        }
        (private, diagnostics)
    }

    /// Returns the private state and the diagnostics for a plan that deletes a member. The private state tells the
    /// delete whether the cluster stays.
    pub async fn check_ownership_for_delete(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
    ) -> (PrivateState, Diagnostics) {
        let mut diagnostics =
            self.refuse_if_at_two_terraform_addresses(connections, prior, private, ObjectPlan::Delete);
        if !self.is_superseded(connections, prior, private) {
            diagnostics.append(self.check_moved_block(connections, prior, MemberObjectPlan::Delete));
        }
        let plan = match self.cluster_token(prior) {
            Some(token) => {
                connections
                    .cluster_session(token)
                    .shared_plan_info
                    .await_planned_cluster_outcome(RunPhase::current().may_keep_unrefreshed_cluster())
                    .await
            }
            None => PlannedClusterOutcome::MayBeDestroyed,
        };
        let mut private = PrivateState::decode(private)
            .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::DeletePlanAllowedUnreachable);
        private.planned_routes =
            self.cluster_token(prior).map(|token| planned_routes::recorded(connections, token)).unwrap_or_default();
        let private = private.with_cluster_plan_flags(plan);
        if self.must_check_servers_for_destroy(connections, prior, &private) {
            diagnostics.extend((self.check_servers_for_destroy)(connections, prior).await);
        }
        (private, diagnostics)
    }

    /// Whether the plan of this delete has to check that the destroy can reach enough servers. `private` is what that
    /// plan returns.
    fn must_check_servers_for_destroy(&self, connections: &Connections, prior: &Value, private: &PrivateState) -> bool {
        let Some(token) = self.cluster_token(prior) else { return false };
        let (outcome, _) = private.clone().take_cluster_plan_flags();
        let servers = prior.known(MEMBER.cluster().servers()).into_iter().flatten();
        (outcome == PlannedClusterOutcome::MayBeDestroyed || terraform_command::is_destroy())
            && !self.is_superseded(connections, prior, &private.encode())
            && unreached_quorum::is_check_due(connections, token, servers.map(|(name, _)| name))
    }

    fn check_moved_block(&self, connections: &Connections, member: &Value, plan: MemberObjectPlan) -> Diagnostics {
        let Some((token, server)) = self.cluster_token(member).zip(member.known(MEMBER.server())) else {
            return Diagnostics::new();
        };
        missing_moved_block::record_and_check_member_plan(connections, self.type_name, token, server, plan)
            .into_iter()
            .collect()
    }

    /// Whether a newer object is known to own the member, so that the delete of this one removes nothing.
    fn is_superseded(&self, connections: &Connections, prior: &Value, private: &[u8]) -> bool {
        let in_this_process = || {
            let key = (self.make_key_in_process)(self.cluster_token(prior)?, prior.known(MEMBER.server())?);
            let object_id = PrivateState::decode(private).terraform_object_id;
            connections.newest_terraform_objects()?.has_newer_owner(&key, object_id.as_ref())
        };
        in_this_process().unwrap_or_else(|| (self.has_other_owner)(prior))
    }

    fn cluster_token<'a>(&self, prior: &'a Value) -> Option<&'a ClusterToken> {
        prior.get(MEMBER.cluster()).known(self.cluster_token_or_id_attribute)
    }

    /// Refuses a plan that keeps the member with this state at one Terraform address, and deletes it at another one.
    fn refuse_if_at_two_terraform_addresses(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
        plan: ObjectPlan,
    ) -> Diagnostics {
        let Some((token, server)) = self.cluster_token(prior).zip(prior.known(MEMBER.server())) else {
            return Diagnostics::new();
        };
        let resource_key = (self.make_key_in_process)(token, server);
        let private = PrivateState::decode(private);
        let description = format!("member {server}");
        refuse_if_at_two_terraform_addresses(connections, self.type_name, &description, &resource_key, &private, plan)
    }
}

/// Refuses a plan that keeps an object at one Terraform address, and deletes it at another one.
pub fn refuse_if_at_two_terraform_addresses(
    connections: &Connections,
    resource_type: &str,
    resource_description: &str,
    resource_key: &str,
    private: &PrivateState,
    plan: ObjectPlan,
) -> Diagnostics {
    let object_id = private.terraform_object_id.as_ref();
    let is_delete = plan == ObjectPlan::Delete;
    let is_imported = private.has_flag(PrivateFlag::UnchangedSinceImport);
    let conflicts_with_alias = record_plan_and_detect_alias_duplicate(resource_key, is_imported, is_delete);
    let Some(newest_objects) = connections.newest_terraform_objects() else {
        return Diagnostics::new();
    };
    let conflicts_in_process = newest_objects.record_plan_and_is_kept_and_deleted(resource_key, object_id, is_delete);
    if !conflicts_in_process && !conflicts_with_alias {
        return Diagnostics::new();
    }

    if newest_objects.forget_plans_of_earlier_runs() {
        // The run before this one changed nothing, so its end was not noticed.
        connections.reset_for_new_terraform_run();
        return Diagnostics::new();
    }
    refusals::resource_at_two_addresses(resource_type, resource_description).into()
}

/// Records that this plan keeps or deletes an object. Returns whether another provider alias does the opposite to a
/// second object of the same entity, of which exactly one was imported. Without that condition, the other process may
/// have planned the same object in an earlier run of `terraform test`.
fn record_plan_and_detect_alias_duplicate(resource_key: &str, is_imported: bool, is_delete: bool) -> bool {
    let subject = RunNoteSubject::Twins {
        resource_key: resource_key.to_owned(),
        imported_object_is_kept: is_imported != is_delete,
    };
    if RunPhase::current().plans_beside_aliases() {
        return run_notes::append_note_and_find_opposite_plan(&subject, RunNoteEvent::from_is_delete(is_delete))
            .is_some();
    }
    // This process applies or destroys, so the plan before it is over.
    run_notes::append_note(&subject, RunNoteEvent::Done);
    false
}

/// Records an object as an entity's owner in this process while it is being created. Dropping this without a commit
/// restores the previous owner.
pub struct ProvisionalOwnerGuard<'a> {
    connections: &'a Connections,
    key_in_process: String,
    previous_owner: Option<Option<TerraformObjectId>>,
    committed: bool,
}

impl<'a> ProvisionalOwnerGuard<'a> {
    /// Records `object_id` as the owner of the entity in this process.
    pub fn new(connections: &'a Connections, key_in_process: String, object_id: &TerraformObjectId) -> Self {
        let previous_owner = connections
            .newest_terraform_objects()
            .and_then(|newest_objects| newest_objects.record_owner(&key_in_process, Some(object_id.clone())));
        Self { connections, key_in_process, previous_owner, committed: false }
    }

    /// Confirms that the object was created, so that it stays the owner.
    pub fn commit(mut self) {
        self.committed = true;
    }
}

impl Drop for ProvisionalOwnerGuard<'_> {
    fn drop(&mut self) {
        if !self.committed
            && let Some(newest_objects) = self.connections.newest_terraform_objects()
        {
            newest_objects.restore_previous_owner(&self.key_in_process, self.previous_owner.take());
        }
    }
}
