//! Records which Terraform object owns a key, a user, a role or access control. These have no server to store that on,
//! so a claim key in etcd does. A create writes the claim, for access control only if that is already enabled. It is
//! removed with the entity.

use std::fmt;

use tokio::time::Instant;

use super::{AccessError, TargetCluster};
use crate::blocks::ownership::terraform_objects::{self, ProvisionalOwnerGuard};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::random::random_object_id;
use crate::core::membership::terraform_object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::etcd::api::{ApiError, MemberApi};
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

use super::QUERY_TIMEOUT;
use crate::config::field::Field;
use crate::config::schema::access::{AUTH, USER, user_role_or_key_name};

/// A key, a user, a role or the access control of a cluster: an entity in etcd that a Terraform object can own.
pub struct KeyOrAuthEntity {
    kind: String,
    name: String,
    cluster_token: Option<String>,
    /// The revision of the snapshot that the cluster was restored from. `None` if it was not restored.
    restored_snapshot_revision: Option<i64>,
    key_in_process: String,
    owner_record_etcd_key: String,
    /// The claim key, and whether the entity is a user with a password. A replacement keeps the entity only if this
    /// stays equal: etcd needs a new user to add or remove a password.
    identity_across_replacement: String,
}

impl fmt::Display for KeyOrAuthEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => f.write_str("access control"),
            name => write!(f, "the {} {name:?}", self.kind),
        }
    }
}

impl KeyOrAuthEntity {
    /// Returns the entity of this kind that a plan or state describes.
    pub fn from_block(kind: &str, block: &Value) -> Self {
        let text = |field: Field<String>| block.known(field).unwrap_or_default().to_owned();
        let name = user_role_or_key_name(block).as_str().unwrap_or_default().to_owned();
        let owner_record_etcd_key = format!(
            "terraform-provider-etcd/{}/objects/{kind}/{name}",
            text(AUTH.cluster().name())
        );
        let password = if block.get(USER.password_wo_version()).is_null() {
            ""
        } else {
            " with a password"
        };
        Self {
            identity_across_replacement: format!("{owner_record_etcd_key}{password}"),
            cluster_token: block.known(AUTH.cluster().token()).map(str::to_owned),
            restored_snapshot_revision: block.known(AUTH.cluster().restored().revision()),
            key_in_process: format!("{kind} {}/{name}", text(AUTH.cluster().token())),
            owner_record_etcd_key,
            kind: kind.to_owned(),
            name,
        }
    }

    /// Returns the key in etcd that records which Terraform object owns this entity.
    pub fn owner_record_etcd_key(&self) -> &str {
        &self.owner_record_etcd_key
    }

    /// Whether a delete with this private state precedes a create of the same entity, tainted or not.
    pub fn is_being_replaced(&self, private: &[u8]) -> bool {
        let private = PrivateState::decode(private);
        private.has_flag(PrivateFlag::PlanCreatesResource)
            && private.access_resource_to_create.as_ref() == Some(&self.identity_across_replacement)
    }

    /// Returns the private state for the planned create of this entity's next object. `private` is what Terraform
    /// passed to the plan.
    pub fn private_state_for_create(&self, private: &[u8]) -> PrivateState {
        let mut private_state = PrivateState::for_planned_create(private);
        private_state.access_resource_to_create = Some(self.identity_across_replacement.clone());
        private_state
    }

    /// Records that this plan creates an object of the entity, or with `is_delete` deletes one. Returns whether it does
    /// both, which means that the block has moved to another Terraform address. With `create_before_destroy` the new
    /// object was created earlier, and this process knows that.
    pub fn record_plan_and_detect_moved_block(
        &self,
        connections: &Connections,
        is_delete: bool,
        own: Option<&TerraformObjectId>,
    ) -> bool {
        let Some(token) = &self.cluster_token else { return false };
        let known = connections
            .newest_terraform_objects()
            .and_then(|newest| newest.has_newer_owner(&self.key_in_process, own));
        // Both calls record the plan.
        let (here, elsewhere) = (
            connections
                .cluster_session(token)
                .shared_plan_info
                .record_rbac_plan_and_detect_recreate(&self.key_in_process, is_delete),
            run_notes::append_note_and_find_opposite_plan(
                &self.run_note_subject(),
                RunNoteEvent::from_is_delete(is_delete),
            )
            .is_some(),
        );
        known.is_none() && (here || elsewhere)
    }

    /// Records that the entity is being created or deleted, so that the notes of this run's plan no longer count.
    pub fn mark_applied_in_run_notes(&self) {
        run_notes::append_note(&self.run_note_subject(), RunNoteEvent::Done);
    }

    fn run_note_subject(&self) -> RunNoteSubject {
        RunNoteSubject::Stored {
            kind: self.kind.clone(),
            cluster_token: self.cluster_token.clone().unwrap_or_default(),
            name: self.name.clone(),
        }
    }

    /// Refuses a plan that keeps this object, and deletes it at another address.
    pub fn refuse_if_at_two_terraform_addresses(
        &self,
        connections: &Connections,
        private: &[u8],
        is_delete: bool,
    ) -> Diagnostics {
        let private = PrivateState::decode(private);
        let (block, name) = (format!("etcd_{}", self.kind), self.to_string());
        terraform_objects::refuse_if_at_two_terraform_addresses(
            connections,
            (&block, &name),
            (&self.key_in_process, &private),
            is_delete,
        )
    }

    /// Reads the entity's ownership record from etcd, if there is one.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn read_owner_record(&self, api: &MemberApi) -> Result<Option<OwnerRecord>, ApiError> {
        Ok(api
            .get_key_entry(&self.owner_record_etcd_key, QUERY_TIMEOUT)
            .await?
            .map(|entry| OwnerRecord {
                owner: TerraformObjectId::parse(&String::from_utf8_lossy(&entry.value.unwrap_or_default())),
                written_at_revision: entry.mod_revision,
                was_restored_from_snapshot: self
                    .restored_snapshot_revision
                    .is_some_and(|restored| entry.mod_revision <= restored),
            }))
    }

    async fn read_owner(&self, api: &MemberApi) -> Result<Option<TerraformObjectId>, ApiError> {
        Ok(self.read_owner_record(api).await?.and_then(|note| note.owner))
    }

    /// Returns the private state after a refresh, which records whether another object owns the entity in etcd.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn refreshed_private_state(&self, api: &MemberApi, private: &[u8]) -> Result<Vec<u8>, ApiError> {
        let note = self.read_owner_record(api).await?;
        let is_from_snapshot = note.as_ref().is_some_and(|note| note.was_restored_from_snapshot);
        let now = note.and_then(|note| note.owner);
        let before = PrivateState::decode(private);
        let from_import =
            before.has_flag(PrivateFlag::JustImported) || before.has_flag(PrivateFlag::UnchangedSinceImport);
        let own = if before.has_flag(PrivateFlag::JustImported) {
            now.clone()
        } else {
            before.terraform_object_id
        };
        let other = is_from_snapshot || is_superseded_by_newer_object(own.as_ref(), now.as_ref());
        let private =
            PrivateState::with_only_object_id(own).with_flag_set_to(other, PrivateFlag::OwnedByOtherTerraformObject);
        Ok(private
            .with_flag_set_to(from_import, PrivateFlag::UnchangedSinceImport)
            .encode())
    }

    /// Records that the plan keeps the object with this private state. Returns whether another object owns the entity,
    /// so that an apply has to claim it back.
    pub fn record_kept_and_is_owned_by_other(&self, connections: &Connections, private: &[u8]) -> bool {
        let private = PrivateState::decode(private);
        let other = private.has_flag(PrivateFlag::OwnedByOtherTerraformObject);
        if let Some(newest) = connections.newest_terraform_objects() {
            newest.record_owner(&self.key_in_process, private.terraform_object_id);
        }
        other
    }

    /// Whether the entity belongs to a newer object than the one with this private state.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn has_newer_owner(
        &self,
        connections: &Connections,
        api: &MemberApi,
        private: &[u8],
    ) -> Result<bool, ApiError> {
        let own = PrivateState::decode(private).terraform_object_id;
        let known = connections
            .newest_terraform_objects()
            .and_then(|newest| newest.has_newer_owner(&self.key_in_process, own.as_ref()));
        Ok(match known {
            Some(known) => known,
            None => is_superseded_by_newer_object(own.as_ref(), self.read_owner(api).await?.as_ref()),
        })
    }

    /// Marks the entity in etcd as left to its next object, instead of deleting it before a create of the same entity.
    /// That create may be part of another apply.
    ///
    /// # Errors
    ///
    /// If the write to etcd fails.
    pub async fn mark_as_left_to_next_owner(&self, api: &MemberApi) -> Result<(), ApiError> {
        api.put(
            &self.owner_record_etcd_key,
            LEFT_TO_NEXT_OWNER_MARKER.as_bytes(),
            QUERY_TIMEOUT,
        )
        .await
    }

    /// Removes the ownership record of an entity that is gone.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn delete_owner_record(&self, api: &MemberApi) -> Result<(), ApiError> {
        match self.read_owner(api).await? {
            Some(_) => api.delete(&self.owner_record_etcd_key, QUERY_TIMEOUT).await,
            None => Ok(()),
        }
    }
}

/// The value of the claim key of an entity whose delete left it to the next object. No object ID has this text.
const LEFT_TO_NEXT_OWNER_MARKER: &str = "left";

/// The contents of the key in etcd that names the owner of an entity.
#[derive(Clone, Debug)]
pub struct OwnerRecord {
    pub owner: Option<TerraformObjectId>,
    /// The etcd revision at which the record was written.
    pub written_at_revision: i64,
    /// Whether the record came with the snapshot that the cluster was restored from. Any create may claim such an
    /// entity, so an owner that still exists writes the record again.
    pub was_restored_from_snapshot: bool,
}

impl OwnerRecord {
    /// Whether the delete of the entity's previous object left it to the next one.
    pub fn is_left_to_next_owner(&self) -> bool {
        self.owner
            .as_ref()
            .is_some_and(|object| object.to_string() == LEFT_TO_NEXT_OWNER_MARKER)
    }

    /// Returns whether this run keeps the object that the record names ([`RunNoteEvent::Comes`]), or deletes or
    /// replaces it ([`RunNoteEvent::Goes`]).
    pub(crate) fn planned_event_for_owner(&self) -> Option<RunNoteEvent> {
        let object = RunNoteSubject::Object(self.owner.as_ref()?.to_string());
        run_notes::last_event_in_run(&run_notes::current_run_id()?, &object)
    }
}

/// Records in the run's notes what this run does with a Terraform object, for [`OwnerRecord::planned_event_for_owner`].
pub(crate) fn record_object_event_in_run_notes(object: Option<&TerraformObjectId>, event: RunNoteEvent) {
    if let Some(object) = object {
        run_notes::append_note(&RunNoteSubject::Object(object.to_string()), event);
    }
}

/// The ownership claim of a Terraform object on a key, user, role or access control, during a create or update.
pub struct EntityOwnershipClaim<'a> {
    entity: KeyOrAuthEntity,
    terraform_object_id: TerraformObjectId,
    provisional_owner_guard: Option<ProvisionalOwnerGuard<'a>>,
    /// Whether the private state is to keep the object's ID: it had one, or the ID has been written to etcd.
    should_save_object_id: bool,
    /// The ownership record that this claim replaced in etcd: `Some(None)` if there was none, and `None` if nothing was
    /// written.
    overwritten_owner_record: Option<Option<OwnerRecord>>,
}

impl<'a> EntityOwnershipClaim<'a> {
    /// Makes the claim for a create, or for an update of the object with this private state.
    ///
    /// # Errors
    ///
    /// If the operating system provides no randomness for a new object ID.
    pub fn new(
        connections: &'a Connections,
        entity: KeyOrAuthEntity,
        creates: bool,
        private: &[u8],
    ) -> Result<Self, Diagnostic> {
        let own = PrivateState::decode(private).terraform_object_id.filter(|_| !creates);
        let should_save_object_id = creates || own.is_some();
        let terraform_object_id = own.map_or_else(random_object_id, Ok)?;
        if creates {
            entity.mark_applied_in_run_notes();
            record_object_event_in_run_notes(Some(&terraform_object_id), RunNoteEvent::Comes);
        }
        let provisional_owner_guard = creates
            .then(|| ProvisionalOwnerGuard::new(connections, entity.key_in_process.clone(), &terraform_object_id));
        Ok(Self {
            entity,
            terraform_object_id,
            provisional_owner_guard,
            should_save_object_id,
            overwritten_owner_record: None,
        })
    }

    /// Connects to the cluster, runs `work`, and returns the private state to keep with the outcome. `work` has to call
    /// [`Self::take_ownership`] first.
    pub async fn connect_and_run_with_claim(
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
        (self.finish_and_get_private_state(api.as_ref(), &outcome).await, outcome)
    }

    /// Writes this object as the entity's owner, before anything else is changed. If there is no record yet, only a
    /// create with `first_note` writes one.
    ///
    /// # Errors
    ///
    /// If the write to etcd fails.
    pub async fn take_ownership(&mut self, api: &MemberApi, first_note: bool) -> Result<(), ApiError> {
        let before = self.entity.read_owner_record(api).await?;
        let write = match before.as_ref().and_then(|note| note.owner.as_ref()) {
            Some(owner) => {
                *owner != self.terraform_object_id
                    || before.as_ref().is_some_and(|note| note.was_restored_from_snapshot)
            }
            None => first_note && self.provisional_owner_guard.is_some(),
        };
        if write {
            let object = self.terraform_object_id.to_string();
            api.put(&self.entity.owner_record_etcd_key, object.as_bytes(), QUERY_TIMEOUT)
                .await?;
            self.should_save_object_id = true;
            self.overwritten_owner_record = Some(before);
        }
        Ok(())
    }

    pub fn entity(&self) -> &KeyOrAuthEntity {
        &self.entity
    }

    pub fn terraform_object_id(&self) -> &TerraformObjectId {
        &self.terraform_object_id
    }

    /// Tells the claim that the caller has written the ownership record itself.
    pub fn mark_owner_record_written(&mut self) {
        self.should_save_object_id = true;
    }

    /// Whether no object has owned the entity before. Valid after [`Self::take_ownership`].
    pub fn is_first_owner(&self) -> bool {
        matches!(self.overwritten_owner_record, Some(None))
    }

    /// Leaves a first ownership record in etcd even if the create fails, so that the next create recognizes a half-made
    /// entity.
    pub fn keep_first_owner_record_on_failure(&mut self) {
        self.overwritten_owner_record.take_if(|note| note.is_none());
    }

    /// Whether the previous object left the entity to this block, by its delete or in a snapshot. Valid after
    /// [`Self::take_ownership`].
    pub fn was_left_by_previous_owner(&self) -> bool {
        matches!(&self.overwritten_owner_record, Some(Some(note)) if note.is_left_to_next_owner())
            || self.was_restored_from_snapshot()
    }

    /// Whether the entity came with a snapshot, in which another object owned it. Valid after [`Self::take_ownership`].
    pub fn was_restored_from_snapshot(&self) -> bool {
        matches!(&self.overwritten_owner_record, Some(Some(note)) if note.was_restored_from_snapshot)
    }

    /// Ends the claim, and returns the private state to keep. After a failed create Terraform keeps the previous
    /// object, so its ownership record is restored.
    async fn finish_and_get_private_state(self, api: Option<&MemberApi>, outcome: &Result<(), AccessError>) -> Vec<u8> {
        let Some(creating) = self.provisional_owner_guard else {
            return PrivateState::with_only_object_id(
                Some(self.terraform_object_id).filter(|_| self.should_save_object_id),
            )
            .encode();
        };
        if outcome.is_ok() {
            creating.commit();
        } else if let (Some(api), Some(before)) = (api, &self.overwritten_owner_record) {
            let given = match before.as_ref().and_then(|note| note.owner.as_ref()) {
                Some(before) => {
                    api.put(
                        &self.entity.owner_record_etcd_key,
                        before.to_string().as_bytes(),
                        QUERY_TIMEOUT,
                    )
                    .await
                }
                None => api.delete(&self.entity.owner_record_etcd_key, QUERY_TIMEOUT).await,
            };
            if let Err(error) = given {
                tracing::debug!(%error, "{} was not given back", self.entity.owner_record_etcd_key);
            }
        }
        PrivateState::with_only_object_id(Some(self.terraform_object_id)).encode()
    }
}
