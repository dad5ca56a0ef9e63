//! To which object of Terraform's a key, a user, a role or access control belongs. They have no server to note it on, so a key in etcd says it. A
//! create writes it, for access control only if that is on already. It is removed with the thing.

use std::fmt;

use tokio::time::Instant;

use super::{AccessError, TargetCluster};
use crate::blocks::ownership::objects::{self, PendingCreate};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::random::random_object_id;
use crate::core::membership::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::etcd::api::{ApiError, MemberApi};
use crate::fleet::run_notes::{self, NoteSubject, PlanEvent};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

use super::QUERY_TIMEOUT;
use crate::config::schema::access::{AUTH, USER, name_or_key};
use crate::plugin::field::Field;

/// A user, a role or access control of a cluster.
pub struct AccessEntity {
    kind: String,
    name: String,
    cluster_token: Option<String>,
    /// The revision of the snapshot that the cluster was restored from.
    restored_revision: Option<i64>,
    resource_key: String,
    claim_key: String,
    /// The key, and whether it has a password. etcd needs another user to change the latter.
    replacement_key: String,
}

impl fmt::Display for AccessEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => f.write_str("access control"),
            name => write!(f, "the {} {name:?}", self.kind),
        }
    }
}

impl AccessEntity {
    /// Of this kind, as a plan or state has it.
    pub fn from_block(kind: &str, block: &Value) -> Self {
        let text = |field: Field<String>| block.known(field).unwrap_or_default().to_owned();
        let name = name_or_key(block).as_str().unwrap_or_default().to_owned();
        let claim_key = format!(
            "terraform-provider-etcd/{}/objects/{kind}/{name}",
            text(AUTH.cluster().name())
        );
        let password = if block.get(USER.password_wo_version()).is_null() {
            ""
        } else {
            " with a password"
        };
        Self {
            replacement_key: format!("{claim_key}{password}"),
            cluster_token: block.known(AUTH.cluster().token()).map(str::to_owned),
            restored_revision: block.known(AUTH.cluster().restored().revision()),
            resource_key: format!("{kind} {}/{name}", text(AUTH.cluster().token())),
            claim_key,
            kind: kind.to_owned(),
            name,
        }
    }

    /// The key in etcd that says to which object it belongs.
    pub fn claim_key(&self) -> &str {
        &self.claim_key
    }

    /// Whether a delete with this private state comes before a create of the same thing, tainted or not.
    pub fn is_being_replaced(&self, private: &[u8]) -> bool {
        let private = PrivateState::decode(private);
        private.has_flag(PrivateFlag::PlannedCreate)
            && private.planned_access_resource.as_ref() == Some(&self.replacement_key)
    }

    /// The private state for the create of its next object, where Terraform brought this.
    pub fn private_state_for_create(&self, private: &[u8]) -> PrivateState {
        let mut private_state = PrivateState::for_planned_create(private);
        private_state.planned_access_resource = Some(self.replacement_key.clone());
        private_state
    }

    /// Notes that this plan has one object of the thing come, or another one go. Returns whether both are so: its block has another address in the
    /// configuration. With `create_before_destroy` the new one was created before, and this process knows that.
    pub fn record_plan_and_detect_move(
        &self,
        connections: &Connections,
        goes: bool,
        own: Option<&TerraformObjectId>,
    ) -> bool {
        let Some(token) = &self.cluster_token else { return false };
        let known = connections
            .newest_objects()
            .and_then(|newest| newest.is_superseded(&self.resource_key, own));
        // Both take a note of the plan.
        let (here, elsewhere) = (
            connections
                .session(token)
                .plans
                .record_create_or_delete(&self.resource_key, goes),
            run_notes::note_and_find_opposite(&self.run_note_subject(), PlanEvent::from_is_delete(goes)).is_some(),
        );
        known.is_none() && (here || elsewhere)
    }

    /// It is created or deleted now, so the notes of this run's plan no longer count.
    pub fn record_applied(&self) {
        run_notes::note(&self.run_note_subject(), PlanEvent::Done);
    }

    fn run_note_subject(&self) -> NoteSubject {
        NoteSubject::Stored {
            kind: self.kind.clone(),
            cluster_token: self.cluster_token.clone().unwrap_or_default(),
            name: self.name.clone(),
        }
    }

    /// Refuses a plan that keeps this object, and deletes it at another address.
    pub fn refuse_if_at_two_addresses(&self, connections: &Connections, private: &[u8], goes: bool) -> Diagnostics {
        let private = PrivateState::decode(private);
        let (block, name) = (format!("etcd_{}", self.kind), self.to_string());
        objects::refuse_if_at_two_addresses(connections, (&block, &name), (&self.resource_key, &private), goes)
    }

    /// The note in etcd, if there is one.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn read_owner_record(&self, api: &MemberApi) -> Result<Option<OwnerRecord>, ApiError> {
        Ok(api
            .get_key_entry(&self.claim_key, QUERY_TIMEOUT)
            .await?
            .map(|entry| OwnerRecord {
                owner: TerraformObjectId::parse(&String::from_utf8_lossy(&entry.value.unwrap_or_default())),
                revision: entry.mod_revision,
                is_from_snapshot: self
                    .restored_revision
                    .is_some_and(|restored| entry.mod_revision <= restored),
            }))
    }

    async fn read_owner(&self, api: &MemberApi) -> Result<Option<TerraformObjectId>, ApiError> {
        Ok(self.read_owner_record(api).await?.and_then(|note| note.owner))
    }

    /// Private state as a refresh leaves it.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn refreshed_private_state(&self, api: &MemberApi, private: &[u8]) -> Result<Vec<u8>, ApiError> {
        let note = self.read_owner_record(api).await?;
        let is_from_snapshot = note.as_ref().is_some_and(|note| note.is_from_snapshot);
        let now = note.and_then(|note| note.owner);
        let before = PrivateState::decode(private);
        let from_import =
            before.has_flag(PrivateFlag::JustImported) || before.has_flag(PrivateFlag::UnchangedSinceImport);
        let own = if before.has_flag(PrivateFlag::JustImported) {
            now.clone()
        } else {
            before.object_id
        };
        let other = is_from_snapshot || is_superseded_by_newer_object(own.as_ref(), now.as_ref());
        let private = PrivateState::for_object(own).with_flag_set_to(other, PrivateFlag::OwnedByOtherObject);
        Ok(private
            .with_flag_set_to(from_import, PrivateFlag::UnchangedSinceImport)
            .encode())
    }

    /// Notes that the object with this private state is to stay. Says whether the thing belongs to another one, so that an apply has to change
    /// that.
    pub fn record_kept_and_check_other_owner(&self, connections: &Connections, private: &[u8]) -> bool {
        let private = PrivateState::decode(private);
        let other = private.has_flag(PrivateFlag::OwnedByOtherObject);
        if let Some(newest) = connections.newest_objects() {
            newest.record_owner(&self.resource_key, private.object_id);
        }
        other
    }

    /// Whether the thing belongs to a newer object than the one with this private state.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn has_newer_owner(
        &self,
        connections: &Connections,
        api: &MemberApi,
        private: &[u8],
    ) -> Result<bool, ApiError> {
        let own = PrivateState::decode(private).object_id;
        let known = connections
            .newest_objects()
            .and_then(|newest| newest.is_superseded(&self.resource_key, own.as_ref()));
        Ok(match known {
            Some(known) => known,
            None => is_superseded_by_newer_object(own.as_ref(), self.read_owner(api).await?.as_ref()),
        })
    }

    /// The delete before a create of the same thing leaves it as it is. The create may be part of another apply.
    ///
    /// # Errors
    /// If etcd does not write.
    pub async fn leave_to_successor(&self, api: &MemberApi) -> Result<(), ApiError> {
        api.put(&self.claim_key, LEFT_TO_SUCCESSOR_VALUE.as_bytes(), QUERY_TIMEOUT)
            .await
    }

    /// Removes the claim on a thing that is gone.
    ///
    /// # Errors
    /// If etcd does not answer.
    pub async fn delete_owner_record(&self, api: &MemberApi) -> Result<(), ApiError> {
        match self.read_owner(api).await? {
            Some(_) => api.delete(&self.claim_key, QUERY_TIMEOUT).await,
            None => Ok(()),
        }
    }
}

/// The key's value for a thing whose delete left it to the next object. No identity has this text.
const LEFT_TO_SUCCESSOR_VALUE: &str = "left";

/// The key in etcd that names the owner of a thing.
#[derive(Clone, Debug)]
pub struct OwnerRecord {
    pub owner: Option<TerraformObjectId>,
    /// The revision at which it was written.
    pub revision: i64,
    /// Whether it came with the snapshot that the cluster was restored from. Any create may take such a thing, so a living owner writes it again.
    pub is_from_snapshot: bool,
}

impl OwnerRecord {
    /// Whether the delete of the thing's previous object left it to the next one.
    pub fn is_left_to_successor(&self) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|object| object.to_string() == LEFT_TO_SUCCESSOR_VALUE)
    }

    /// Whether this run keeps the object that it names ([`PlanEvent::Comes`]), or deletes or replaces it ([`PlanEvent::Goes`]).
    pub(crate) fn owner_event_in_this_run(&self) -> Option<PlanEvent> {
        let object = NoteSubject::Object(self.owner.as_ref()?.to_string());
        run_notes::last_event_in_run(&run_notes::current_run_id()?, &object)
    }
}

/// Notes what this run does with an object, for [`OwnerRecord::owner_event_in_this_run`].
pub(crate) fn record_object_event(object: Option<&TerraformObjectId>, event: PlanEvent) {
    if let Some(object) = object {
        run_notes::note(&NoteSubject::Object(object.to_string()), event);
    }
}

/// An object that is created or changed.
pub struct EntityClaim<'a> {
    entity: AccessEntity,
    object: TerraformObjectId,
    pending_create: Option<PendingCreate<'a>>,
    /// Whether its private state had an identity, or the thing has got one.
    should_save_object_id: bool,
    /// The previous claim in etcd, if it was changed.
    replaced_record: Option<Option<OwnerRecord>>,
}

impl<'a> EntityClaim<'a> {
    /// Of a create, or of an update of the object whose private state this is.
    ///
    /// # Errors
    /// If the machine gives no random text.
    pub fn new(
        connections: &'a Connections,
        entity: AccessEntity,
        creates: bool,
        private: &[u8],
    ) -> Result<Self, Diagnostic> {
        let own = PrivateState::decode(private).object_id.filter(|_| !creates);
        let should_save_object_id = creates || own.is_some();
        let object = own.map_or_else(random_object_id, Ok)?;
        if creates {
            entity.record_applied();
            record_object_event(Some(&object), PlanEvent::Comes);
        }
        let pending_create = creates.then(|| PendingCreate::new(connections, entity.resource_key.clone(), &object));
        Ok(Self {
            entity,
            object,
            pending_create,
            should_save_object_id,
            replaced_record: None,
        })
    }

    /// Enters the cluster, has `work` done there, and says what private state to keep. `work` takes the thing first.
    pub async fn run_in_cluster(
        mut self,
        cluster: Result<TargetCluster<'a>, AccessError>,
        deadline: Instant,
        work: impl AsyncFnOnce(&TargetCluster<'a>, &MemberApi, &mut Self) -> Result<(), AccessError>,
    ) -> (Vec<u8>, Result<(), AccessError>) {
        let entered = async {
            let cluster = cluster?;
            let api = cluster.connect_with_retries(deadline).await?;
            Ok((cluster, api))
        };
        let (api, outcome) = match entered.await {
            Ok((cluster, api)) => {
                let outcome = work(&cluster, &api, &mut self).await;
                (Some(api), outcome)
            }
            Err(error) => (None, Err(error)),
        };
        (self.commit_or_roll_back(api.as_ref(), &outcome).await, outcome)
    }

    /// Takes the thing, before anything else is changed. A create writes a first note only with `first_note`.
    ///
    /// # Errors
    /// If etcd does not write.
    pub async fn take_ownership(&mut self, api: &MemberApi, first_note: bool) -> Result<(), ApiError> {
        let before = self.entity.read_owner_record(api).await?;
        let write = match before.as_ref().and_then(|note| note.owner.as_ref()) {
            Some(owner) => *owner != self.object || before.as_ref().is_some_and(|note| note.is_from_snapshot),
            None => first_note && self.pending_create.is_some(),
        };
        if write {
            let object = self.object.to_string();
            api.put(&self.entity.claim_key, object.as_bytes(), QUERY_TIMEOUT)
                .await?;
            self.should_save_object_id = true;
            self.replaced_record = Some(before);
        }
        Ok(())
    }

    pub fn entity(&self) -> &AccessEntity {
        &self.entity
    }

    pub fn object(&self) -> &TerraformObjectId {
        &self.object
    }

    /// The caller has written the note itself.
    pub fn mark_record_written(&mut self) {
        self.should_save_object_id = true;
    }

    /// Whether no object has had the thing. Known once the thing was taken.
    pub fn is_first_owner(&self) -> bool {
        matches!(self.replaced_record, Some(None))
    }

    /// Leaves a first note in etcd even if the create fails, so that the next create recognizes a half-made thing.
    pub fn keep_record_on_failure(&mut self) {
        self.replaced_record.take_if(|note| note.is_none());
    }

    /// Whether the previous object left the thing to this block, by its delete or in a snapshot. Known once the thing was taken.
    pub fn was_left_by_previous_owner(&self) -> bool {
        matches!(&self.replaced_record, Some(Some(note)) if note.is_left_to_successor()) || self.is_from_snapshot()
    }

    /// Whether the thing came with a snapshot, as another object's. Known once the thing was taken.
    pub fn is_from_snapshot(&self) -> bool {
        matches!(&self.replaced_record, Some(Some(note)) if note.is_from_snapshot)
    }

    /// The private state to keep. Where a create failed Terraform keeps the object before it, and the thing is that one's again.
    async fn commit_or_roll_back(self, api: Option<&MemberApi>, outcome: &Result<(), AccessError>) -> Vec<u8> {
        let Some(creating) = self.pending_create else {
            return PrivateState::for_object(Some(self.object).filter(|_| self.should_save_object_id)).encode();
        };
        if outcome.is_ok() {
            creating.commit();
        } else if let (Some(api), Some(before)) = (api, &self.replaced_record) {
            let given = match before.as_ref().and_then(|note| note.owner.as_ref()) {
                Some(before) => {
                    api.put(&self.entity.claim_key, before.to_string().as_bytes(), QUERY_TIMEOUT)
                        .await
                }
                None => api.delete(&self.entity.claim_key, QUERY_TIMEOUT).await,
            };
            if let Err(error) = given {
                tracing::debug!(%error, "{} was not given back", self.entity.claim_key);
            }
        }
        PrivateState::for_object(Some(self.object)).encode()
    }
}
