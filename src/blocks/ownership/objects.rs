//! The IDs of Terraform's objects. A create generates one, and private state keeps it. This process knows those that it
//! has created or planned. The decisions are in [`crate::core::membership::object_id`].

use crate::config::field::Field;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals::SharedRefusal;
use crate::config::schema::member::MEMBER;
use crate::core::membership::leaving::ClusterPlan;
use crate::core::membership::object_id::TerraformObjectId;
use crate::fleet::run_notes::{self, NoteSubject, PlanEvent};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Describes a resource type for members, `etcd_member` or `etcd_k3s_server`, for the ownership checks of its plans.
pub struct MemberResourceType {
    /// The name of the resource type.
    pub type_name: &'static str,
    /// The attribute within the resource's `cluster` that identifies the cluster: its token or ID.
    pub cluster_id_field: Field<String>,
    /// Returns the key that identifies a member within this process, from its cluster's token and its server.
    pub resource_key: fn(&str, &str) -> String,
}

impl MemberResourceType {
    /// Returns the private state and the refusals for a plan that creates or keeps a member.
    pub fn plan_create_or_keep(
        &self,
        connections: &Connections,
        prior: &Value,
        private: Vec<u8>,
    ) -> (Vec<u8>, Diagnostics) {
        if prior.is_null() {
            let private = PrivateState::for_planned_create(&private)
                .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::AllowsUnreachable);
            return (private.encode(), Diagnostics::new());
        }
        let twice = self.refuse_if_at_two_addresses(connections, prior, &private, false);
        // Only an object that stays is planned this way: a deposed object never is.
        if let (Some(cluster), Some(server), Some(newest)) = (
            self.cluster_token(prior),
            prior.known(MEMBER.server()),
            connections.newest_objects(),
        ) {
            newest.record_owner(
                &(self.resource_key)(cluster, server),
                PrivateState::decode(&private).object_id,
            );
        }
        (private, twice)
    }

    /// Returns the private state and the refusals for a plan that deletes a member. The private state tells the delete
    /// whether the cluster stays.
    pub async fn plan_delete(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
    ) -> (PrivateState, Diagnostics) {
        let twice = self.refuse_if_at_two_addresses(connections, prior, private, true);
        let plan = match self.cluster_token(prior) {
            Some(token) => {
                connections
                    .session(token)
                    .plans
                    .cluster_plan(run_notes::no_process_has_refreshed())
                    .await
            }
            None => ClusterPlan::MayBeDestroyed,
        };
        let private = PrivateState::decode(private)
            .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::AllowsUnreachable);
        (private.with_cluster_plan(plan), twice)
    }

    fn cluster_token<'a>(&self, prior: &'a Value) -> Option<&'a str> {
        prior.get(MEMBER.cluster()).known(self.cluster_id_field)
    }

    /// Refuses a plan that keeps the member with this state at one Terraform address, and deletes it at another one.
    fn refuse_if_at_two_addresses(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
        is_delete: bool,
    ) -> Diagnostics {
        let Some((cluster, server)) = self.cluster_token(prior).zip(prior.known(MEMBER.server())) else {
            return Diagnostics::new();
        };
        let (resource, private) = ((self.resource_key)(cluster, server), PrivateState::decode(private));
        let name = format!("member {server}");
        refuse_if_at_two_addresses(connections, (self.type_name, &name), (&resource, &private), is_delete)
    }
}

/// Refuses a plan that keeps an object at one Terraform address, and deletes it at another one. `block` is its resource
/// type, and `name` describes it to the user.
pub fn refuse_if_at_two_addresses(
    connections: &Connections,
    (resource_type, name): (&str, &str),
    (resource, private): (&str, &PrivateState),
    is_delete: bool,
) -> Diagnostics {
    let object = private.object_id.as_ref();
    let elsewhere =
        record_plan_and_detect_duplicate(resource, private.has_flag(PrivateFlag::UnchangedSinceImport), is_delete);
    let newest = connections.newest_objects();
    let Some(newest) =
        newest.filter(|newest| newest.record_plan_and_detect_duplicate(resource, object, is_delete) || elsewhere)
    else {
        return Diagnostics::new();
    };
    if newest.forget_plans_of_earlier_runs() {
        // The run before this one changed nothing, so its end was not noticed.
        connections.begin_run();
        return Diagnostics::new();
    }
    Diagnostic::from(SharedRefusal::ResourceAtTwoAddresses { resource_type, name }).into()
}

/// Records that this plan keeps or deletes an object. Returns whether another provider alias does the opposite to a
/// second object of the same entity, of which exactly one was imported. Without that condition, the other process may
/// have planned the same object in an earlier run of `terraform test`.
fn record_plan_and_detect_duplicate(resource: &str, imported: bool, is_delete: bool) -> bool {
    let twins = NoteSubject::Twins {
        resource_key: resource.to_owned(),
        imported_object_is_kept: imported != is_delete,
    };
    if run_notes::has_refreshed() {
        return run_notes::note_and_find_opposite(&twins, PlanEvent::from_is_delete(is_delete)).is_some();
    }
    // This process applies or destroys, so the plan before it is over.
    run_notes::note(&twins, PlanEvent::Done);
    false
}

/// Records an object as an entity's owner in this process while it is being created. Dropping this without a commit
/// restores the previous owner.
pub struct PendingCreate<'a> {
    connections: &'a Connections,
    resource_key: String,
    previous_owner: Option<Option<TerraformObjectId>>,
    committed: bool,
}

impl<'a> PendingCreate<'a> {
    /// Records `object` as the owner of the entity in this process.
    pub fn new(connections: &'a Connections, resource_key: String, object: &TerraformObjectId) -> Self {
        let previous_owner = connections
            .newest_objects()
            .and_then(|newest| newest.record_owner(&resource_key, Some(object.clone())));
        Self {
            connections,
            resource_key,
            previous_owner,
            committed: false,
        }
    }

    /// Confirms that the object was created, so that it stays the owner.
    pub fn commit(mut self) {
        self.committed = true;
    }
}

impl Drop for PendingCreate<'_> {
    fn drop(&mut self) {
        if !self.committed
            && let Some(newest) = self.connections.newest_objects()
        {
            newest.restore_owner(&self.resource_key, self.previous_owner.take());
        }
    }
}
