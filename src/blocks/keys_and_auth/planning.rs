//! The plans of keys, users, roles and access control.

use super::ownership_claims::{KeyOrAuthEntity, record_directory, record_object_event_in_run_notes};
use super::terraform_responses::{error_diagnostic, private_state_after_failed_delete};
use super::warnings;
use super::{cluster_token_or_name_and_addresses, prefix_records, regrouping};
use crate::blocks::ownership::cluster_destroy_notes;
use crate::blocks::ownership::terraform_objects::ObjectPlan;
use crate::config::model::cluster::topology_of_cluster_argument;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals;
use crate::config::schema::access::{AUTH, KEY, KEY_PREFIX, entity_name};
use crate::core::access::AccessRefusal;
use crate::core::reconcile::cluster_session::SharedPlanInfo;
use crate::fleet::repeated_plans::object_identity;
use crate::fleet::run_notes::RunNoteEvent;
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::block::{PlanRequest, PlanResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::terminal_text_sanitizing;
use crate::plugin::value::Value;

/// Returns the state for a planned create or update, with the ID set and all unknown values null.
pub fn state_from_plan(planned: &Value) -> Value {
    let mut state = planned.unknown_as_null();
    let id = resource_id(&state);
    state.set(AUTH.id(), id);
    state
}

fn resource_id(block: &Value) -> Value {
    match (block.known(AUTH.cluster().name()), entity_name(block)) {
        (None, _) | (_, Value::Unknown) => Value::Unknown,
        (Some(cluster), Value::String(name)) => {
            terminal_text_sanitizing::sanitize_id(&format!("{cluster}/{name}")).into()
        }
        (Some(cluster), _) => cluster.into(),
    }
}

/// Plans the ID of a block, and a replacement if its cluster changes. A recovered or restored cluster of the same name
/// keeps its users and roles. So they are observed there, and not deleted from the dead cluster.
pub fn plan_id_and_replacement(connections: &Connections, kind: &str, request: PlanRequest) -> PlanResponse {
    let prior = request.prior;
    let mut planned = request.planned;
    let prior_entity = KeyOrAuthEntity::from_block(kind, &prior);
    let planned_entity = KeyOrAuthEntity::from_block(kind, &planned);
    let mut private = PrivateState::decode(&request.private);
    // An update moves the keys of a prefix.
    let is_movable =
        kind == prefix_records::KIND && prior.get(AUTH.cluster().name()) == planned.get(AUTH.cluster().name());
    let is_delete = !prior.is_null()
        && !is_movable
        && !entity_name(&planned).is_unknown()
        && prior_entity.owner_record_etcd_key() != planned_entity.owner_record_etcd_key();
    let stays = !prior.is_null() && !is_delete;
    let belongs_to_another = stays && prior_entity.record_kept_and_is_owned_by_other(connections, &request.private);
    let id = if belongs_to_another { Value::Unknown } else { resource_id(&planned) };
    planned.set(AUTH.id(), id);
    let event = if stays { RunNoteEvent::Comes } else { RunNoteEvent::Goes };
    record_object_event_in_run_notes(private.terraform_object_id.as_ref(), event);

    let mut diagnostics = Diagnostics::new();
    topology_of_cluster_argument(&planned, AUTH.cluster(), &mut diagnostics);
    if stays || (prior.is_null() && !private.has_flag(PrivateFlag::ResourceStaysInConfig)) {
        let identity = object_identity(&prior, &request.private);
        diagnostics.extend(detect_duplicate_block(connections, &planned_entity, &planned, identity));
    }
    if stays && !is_movable && entity_name(&planned).is_unknown() {
        let resource_description = prior_entity.to_string();
        diagnostics.push(warnings::access_name_unknown(resource_description));
    }
    if stays {
        diagnostics.append(prior_entity.refuse_if_at_two_terraform_addresses(
            connections,
            &request.private,
            ObjectPlan::CreateOrKeep,
        ));
        // Without a private state the object has no ID, so its update claims the entity again.
        let must_reclaim = request.private.is_empty() || private.has_flag(PrivateFlag::OwnedByOtherTerraformObject);
        private = private
            .with_flag(PrivateFlag::ResourceStaysInConfig)
            .with_flag_set_to(must_reclaim, PrivateFlag::OwnedByOtherTerraformObject);
    } else if is_delete {
        diagnostics.extend(rename_warning(kind, &prior, &planned));
        // A replacement, whose delete gets this, is no deposed object.
        diagnostics.append(refuse_moved_block(connections, &prior_entity, ObjectPlan::Delete, &private));
        private = private.without_flag(PrivateFlag::ResourceStaysInConfig);
    } else {
        private = plan_create(connections, &planned_entity, &planned, &request.private, &mut diagnostics);
    }
    let regrouped = regrouping::check(connections, &prior, &planned, &request.private);
    diagnostics.extend(regrouped.filter(|_| !diagnostics.has_errors()));

    let changes_cluster = !prior.is_null() && prior.get(AUTH.cluster().name()) != planned.get(AUTH.cluster().name());
    PlanResponse {
        planned,
        requires_replace: changes_cluster.then(|| AUTH.cluster().to_path()).into_iter().collect(),
        private: private.encode(),
        diagnostics,
    }
}

/// Returns the private state of a planned create, which the delete of a replacement gets too. Refuses a moved block.
fn plan_create(
    connections: &Connections,
    entity: &KeyOrAuthEntity,
    planned: &Value,
    prior_private: &[u8],
    diagnostics: &mut Diagnostics,
) -> PrivateState {
    let private = if planned.get(AUTH.id()).is_unknown() {
        PrivateState::for_planned_create(prior_private)
    } else {
        let private = entity.private_state_for_create(prior_private);
        diagnostics.append(refuse_moved_block(connections, entity, ObjectPlan::CreateOrKeep, &private));
        private
    };
    cluster_destroy_notes::private_state_for_delete(connections, planned.get(AUTH.cluster()), private)
}

fn rename_warning(kind: &str, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let old = entity_name(prior).as_str()?;
    let new = entity_name(planned).as_str().filter(|new| *new != old)?;
    match kind {
        "role" => Some(warnings::access_role_renamed(old, new)),
        "user" => Some(warnings::access_user_renamed(old, new)),
        _ => None,
    }
}

/// Registers a prefix and its keys for this plan, and refuses those that another block has.
fn declare_prefix(plan_info: &SharedPlanInfo, prefix: &str, planned: &Value) -> Result<(), AccessRefusal> {
    if let Some(other_prefix) = plan_info.declare_prefix(prefix) {
        return Err(AccessRefusal::DuplicatePrefix(other_prefix, prefix.to_owned()));
    }
    let directory = record_directory("key", planned);
    for key in regrouping::full_keys(planned) {
        if !plan_info.try_declare_key_user_or_role(&format!("{directory}{key}")) {
            return Err(AccessRefusal::DuplicateKey(key));
        }
    }
    Ok(())
}

/// Registers the block's entity for this plan, and returns a diagnostic if a second block manages the same one. If the
/// plan can't detect that, the create of a key does.
fn detect_duplicate_block(
    connections: &Connections,
    entity: &KeyOrAuthEntity,
    planned: &Value,
    object_identity: Option<String>,
) -> Option<Diagnostic> {
    if entity_name(planned).is_unknown() || !terraform_command::has_one_plan_per_process() {
        return None;
    }
    let session = connections.session_without_token(&cluster_token_or_name_and_addresses(planned)?);
    // The second plan of a tainted or vanished object has no identity, and looks like that of a second block.
    if terraform_command::has_minimal_refresh_option() {
        let is_first = session.once_per_run.mark_reported_if_first_in_run(&format!("a block declares {entity}"));
        if !is_first && object_identity.is_none() {
            return None;
        }
    }
    let declaration = object_identity.map(|object| format!("{object} declares {entity}"));
    if declaration.is_some_and(|key| !session.once_per_run.mark_reported_if_first_in_run(&key)) {
        return None;
    }
    if let Some(prefix) = planned.known(KEY_PREFIX.prefix()) {
        let refusal = declare_prefix(&session.shared_plan_info, prefix, planned).err()?;
        return Some(error_diagnostic("Two blocks manage the same keys", &refusal.into()).at(KEY_PREFIX.prefix()));
    }
    if session.shared_plan_info.try_declare_key_user_or_role(entity.owner_record_etcd_key()) {
        return None;
    }

    let Some(key) = planned.known(KEY.key()) else {
        let warning = warnings::access_declared_twice(&entity.kind, entity.to_string());
        return Some(warning);
    };
    let refusal = AccessRefusal::DuplicateKey(key.to_owned()).into();
    Some(error_diagnostic("Two blocks manage one key", &refusal).at(KEY.key()))
}

/// Refuses a plan that deletes an entity and creates it again because its block has another Terraform address. The
/// delete in between would shut clients out, or let everyone in.
fn refuse_moved_block(
    connections: &Connections,
    entity: &KeyOrAuthEntity,
    plan: ObjectPlan,
    private: &PrivateState,
) -> Diagnostics {
    let object_id = private.terraform_object_id.as_ref();
    if !entity.record_plan_and_detect_moved_block(connections, plan == ObjectPlan::Delete, object_id) {
        return Diagnostics::new();
    }
    refusals::access_block_moved(&entity.kind, entity.to_string()).into()
}

/// Plans a delete, and returns the private state for it.
pub async fn plan_destroy(
    connections: &Connections,
    kind: &str,
    prior: &Value,
    private: &[u8],
) -> (Vec<u8>, Diagnostics) {
    // A saved plan may be applied on another machine, where only the private state can tell that the cluster stays.
    if let Some(token) = prior.known(AUTH.cluster().token())
        && !terraform_command::is_destroy()
    {
        connections.cluster_session(token).shared_plan_info.wait_for_cluster_plan().await;
    }
    let delete_private = private_state_after_failed_delete(PrivateState::decode(private));
    let cluster = prior.get(AUTH.cluster());
    let delete_private = cluster_destroy_notes::private_state_for_delete(connections, cluster, delete_private)
        .with_flag_set_to(cluster_destroy_notes::is_in_whole_destroy(cluster), PrivateFlag::PlanDestroysCluster);
    record_object_event_in_run_notes(delete_private.terraform_object_id.as_ref(), RunNoteEvent::Goes);
    let entity = KeyOrAuthEntity::from_block(kind, prior);
    let mut refusals = refuse_moved_block(connections, &entity, ObjectPlan::Delete, &delete_private);
    refusals.append(entity.refuse_if_at_two_terraform_addresses(connections, private, ObjectPlan::Delete));
    let regrouped = regrouping::check(connections, prior, &Value::Null, private);
    refusals.extend(regrouped.filter(|_| !refusals.has_errors()));
    (delete_private.encode(), refusals)
}
