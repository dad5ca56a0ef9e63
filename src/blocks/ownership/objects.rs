//! The identities of Terraform's objects. A create makes one, and private state keeps it. This process knows those that it has created or planned.
//! The decisions are in [`crate::core::membership::object_id`].

use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals::SharedRefusal;
use crate::config::schema::member::MEMBER;
use crate::core::membership::leaving::ClusterPlan;
use crate::core::membership::object_id::TerraformObjectId;
use crate::fleet::run_notes::{self, NoteSubject, PlanEvent};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::value::Value;

/// Members of one kind, as their blocks have them.
pub struct MemberResourceType {
    /// The type of the block.
    pub type_name: &'static str,
    /// The attribute of its `cluster` that sets clusters apart.
    pub cluster_id_field: Field<String>,
    /// The name of one in this process, by its cluster and its server.
    pub resource_key: fn(&str, &str) -> String,
}

impl MemberResourceType {
    /// The private state and the refusals of a plan that creates or keeps a member.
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
        // Only what is to stay is planned so: a deposed object never is.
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

    /// The same for a plan that deletes a member. The private state tells the delete whether the cluster stays.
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

    /// The same as [`refuse_if_at_two_addresses`] for the member with this state.
    fn refuse_if_at_two_addresses(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
        goes: bool,
    ) -> Diagnostics {
        let Some((cluster, server)) = self.cluster_token(prior).zip(prior.known(MEMBER.server())) else {
            return Diagnostics::new();
        };
        let (thing, private) = ((self.resource_key)(cluster, server), PrivateState::decode(private));
        let name = format!("member {server}");
        refuse_if_at_two_addresses(connections, (self.type_name, &name), (&thing, &private), goes)
    }
}

/// Refuses a plan that keeps an object at one address, and deletes it at another one. `block` is its type, and `name` is for the user.
pub fn refuse_if_at_two_addresses(
    connections: &Connections,
    (resource_type, name): (&str, &str),
    (thing, private): (&str, &PrivateState),
    goes: bool,
) -> Diagnostics {
    let object = private.object_id.as_ref();
    let elsewhere = record_plan_and_detect_duplicate(thing, private.has_flag(PrivateFlag::UnchangedSinceImport), goes);
    let newest = connections.newest_objects();
    let Some(newest) =
        newest.filter(|newest| newest.record_plan_and_detect_duplicate(thing, object, goes) || elsewhere)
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

/// Notes that this plan keeps or deletes an object. Returns whether another alias does the opposite to a second object of the same thing.
/// Exactly one of two such objects was imported. Otherwise the other process may have planned the same object in an earlier run of `terraform test`.
fn record_plan_and_detect_duplicate(thing: &str, imported: bool, goes: bool) -> bool {
    let twins = NoteSubject::Twins {
        resource_key: thing.to_owned(),
        imported_object_is_kept: imported != goes,
    };
    if run_notes::has_refreshed() {
        return run_notes::note_and_find_opposite(&twins, PlanEvent::from_is_delete(goes)).is_some();
    }
    // This process applies or destroys, so the plan before it is over.
    run_notes::note(&twins, PlanEvent::Done);
    false
}

/// An object that is being created. Unless it is kept, what was known before counts again.
pub struct PendingCreate<'a> {
    connections: &'a Connections,
    resource_key: String,
    previous_owner: Option<Option<TerraformObjectId>>,
    committed: bool,
}

impl<'a> PendingCreate<'a> {
    /// The thing belongs to this object from now on.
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

    /// It is there.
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
