//! Records which Terraform object owns a key, a user, a role or access control. These have no server to store that on,
//! so a claim key in etcd does. A create writes the claim, for access control only if that is already enabled. It is
//! removed with the entity.

use std::fmt;

use super::{ABSENT_REVISION, AccessError, TargetCluster, is_owned_by_newer_terraform_object};
use crate::blocks::ownership::terraform_objects::{self, ObjectPlan, ProvisionalOwnerGuard};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::random::random_object_id;
use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::membership::terraform::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::etcd::api::keys::LATEST_REVISION;
use crate::etcd::api::{ApiError, MemberApi};
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::run_phase;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

use super::QUERY_TIMEOUT;
use crate::config::schema::access::{AUTH, USER, entity_name};
use crate::core::access::{AccessRefusal, Owner, RESERVED_PREFIX};

/// The prefix of the ownership records of one kind, in the cluster of this block.
pub fn record_directory(kind: &str, block: &Value) -> String {
    let cluster = block.known(AUTH.cluster().name()).unwrap_or_default();
    format!("{RESERVED_PREFIX}{cluster}/objects/{kind}/")
}

/// A key, a user, a role or the access control of a cluster: an entity in etcd that a Terraform object can own.
pub struct KeyOrAuthEntity {
    pub(super) kind: String,
    name: String,
    cluster_token: Option<ClusterTokenBuf>,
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
            name => write!(f, "the {} {name:?}", self.kind.replace('_', " ")),
        }
    }
}

impl KeyOrAuthEntity {
    /// Returns the entity of this kind that a plan or state describes.
    pub fn from_block(kind: &str, block: &Value) -> Self {
        let name = entity_name(block).as_str().unwrap_or_default().to_owned();
        let owner_record_etcd_key = record_directory(kind, block) + &name;
        let password_suffix = if block.get(USER.password_wo_version()).is_null() { "" } else { " with a password" };
        Self {
            identity_across_replacement: format!("{owner_record_etcd_key}{password_suffix}"),
            cluster_token: block.known(AUTH.cluster().token()).map(ClusterToken::to_owned),
            restored_snapshot_revision: block.known(AUTH.cluster().restored().revision()),
            key_in_process: format!("{kind} {}/{name}", block.known(AUTH.cluster().token()).unwrap_or_default()),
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
        own_id: Option<&TerraformObjectId>,
    ) -> bool {
        let Some(token) = &self.cluster_token else { return false };
        let has_newer_owner = connections
            .newest_terraform_objects()
            .and_then(|newest_objects| newest_objects.has_newer_owner(&self.key_in_process, own_id));
        // Both calls record the plan.
        let moved_in_process = connections
            .cluster_session(token)
            .shared_plan_info
            .record_rbac_plan_and_detect_recreate(&self.key_in_process, is_delete);
        let moved_across_processes = run_notes::append_note_and_find_opposite_plan(
            &self.run_note_subject(),
            RunNoteEvent::from_is_delete(is_delete),
        )
        .is_some();
        has_newer_owner.is_none() && (moved_in_process || moved_across_processes)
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
        plan: ObjectPlan,
    ) -> Diagnostics {
        let private = PrivateState::decode(private);
        let resource_type = format!("etcd_{}", self.kind);
        let description = self.to_string();
        terraform_objects::refuse_if_at_two_terraform_addresses(
            connections,
            &resource_type,
            &description,
            &self.key_in_process,
            &private,
            plan,
        )
    }

    /// Reads the entity's ownership record from etcd, if there is one.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn read_owner_record(&self, api: &MemberApi) -> Result<Option<OwnerRecord>, ApiError> {
        self.read_owner_record_at(api, LATEST_REVISION).await
    }

    pub async fn read_owner_record_at(&self, api: &MemberApi, revision: i64) -> Result<Option<OwnerRecord>, ApiError> {
        let entry = api.get_key_entry(&self.owner_record_etcd_key, revision, QUERY_TIMEOUT).await?;
        Ok(entry.map(|entry| self.parse_record(&entry.value.unwrap_or_default(), entry.mod_revision)))
    }

    /// Interprets a record of this entity's cluster that names `owner`, and was written at `revision`.
    pub fn parse_record(&self, owner: &[u8], revision: i64) -> OwnerRecord {
        OwnerRecord {
            owner: TerraformObjectId::parse(&String::from_utf8_lossy(owner)),
            written_at_revision: revision,
            was_restored_from_snapshot: self
                .restored_snapshot_revision
                .is_some_and(|snapshot_revision| revision <= snapshot_revision),
        }
    }

    /// Returns the private state after a refresh, which records whether another object owns the entity in etcd.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn refreshed_private_state(&self, api: &MemberApi, private: &[u8]) -> Result<Vec<u8>, ApiError> {
        Ok(private_state_for_record(self.read_owner_record(api).await?, private).encode())
    }

    /// Records that the plan keeps the object with this private state. Returns whether another object owns the entity,
    /// so that an apply has to claim it back.
    pub fn record_kept_and_is_owned_by_other(&self, connections: &Connections, private: &[u8]) -> bool {
        let private = PrivateState::decode(private);
        let is_owned_by_other = private.has_flag(PrivateFlag::OwnedByOtherTerraformObject);
        if let Some(newest_objects) = connections.newest_terraform_objects() {
            newest_objects.record_owner(&self.key_in_process, private.terraform_object_id);
        }
        is_owned_by_other
    }

    /// Whether the entity with this record belongs to a newer object than the one with this private state.
    pub fn has_newer_owner(&self, connections: &Connections, record: Option<&OwnerRecord>, private: &[u8]) -> bool {
        let own_id = PrivateState::decode(private).terraform_object_id;
        let recorded_owner = record.and_then(|record| record.owner.as_ref());
        connections
            .newest_terraform_objects()
            .and_then(|newest_objects| newest_objects.has_newer_owner(&self.key_in_process, own_id.as_ref()))
            .unwrap_or_else(|| is_superseded_by_newer_object(own_id.as_ref(), recorded_owner))
    }

    /// Connects for the entity's delete, and runs `observe` beside the read of its owner. `None` if a newer object
    /// owns the entity.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn begin_delete<T, F: Future<Output = Result<T, AccessError>>>(
        &self,
        connections: &Connections,
        prior: &Value,
        private: &[u8],
        observe: impl Fn(MemberApi) -> F,
    ) -> Result<Option<(MemberApi, T)>, AccessError> {
        let read = |api: MemberApi| {
            let observation = observe(api.clone());
            async move { tokio::try_join!(async { Ok(self.read_owner_record(&api).await?) }, observation) }
        };
        let (api, (record, observed)) = TargetCluster::from_block(connections, prior)?.begin_delete(read).await?;
        Ok((!is_owned_by_newer_terraform_object(connections, self, record.as_ref(), private))
            .then_some((api, observed)))
    }

    /// Marks the entity in etcd as left to its next object, instead of deleting it before a create of the same entity.
    /// That create may be part of another apply.
    ///
    /// # Errors
    ///
    /// If the write to etcd fails.
    pub async fn mark_as_left_to_next_owner(&self, api: &MemberApi) -> Result<(), ApiError> {
        api.put(&self.owner_record_etcd_key, LEFT_TO_NEXT_OWNER_MARKER.as_bytes(), QUERY_TIMEOUT).await
    }

    /// Removes the ownership record of an entity that is gone.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn delete_owner_record(&self, api: &MemberApi) -> Result<(), ApiError> {
        api.delete(&self.owner_record_etcd_key, QUERY_TIMEOUT).await
    }
}

/// The private state after a refresh that has read this record.
pub fn private_state_for_record(record: Option<OwnerRecord>, private: &[u8]) -> PrivateState {
    let is_from_snapshot = record.as_ref().is_some_and(|record| record.was_restored_from_snapshot);
    let owner = record.and_then(|record| record.owner);
    let prior_private = PrivateState::decode(private);
    let is_imported = prior_private.is_imported();
    let own_id = if prior_private.has_flag(PrivateFlag::JustImported) {
        owner.clone()
    } else {
        prior_private.terraform_object_id
    };
    let is_owned_by_other = is_from_snapshot || is_superseded_by_newer_object(own_id.as_ref(), owner.as_ref());
    PrivateState::with_only_object_id(own_id)
        .with_flag_set_to(is_owned_by_other, PrivateFlag::OwnedByOtherTerraformObject)
        .with_flag_set_to(is_imported, PrivateFlag::UnchangedSinceImport)
}

/// The record of an entity that the next create may change: a delete left it, or a create has not finished it. No
/// object ID has this text.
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
    /// Who the record's owner is to the object `own_id`. `key_revision` is the revision of the key that the record is
    /// for.
    pub fn classify(&self, own_id: Option<&TerraformObjectId>, key_revision: Option<i64>) -> Owner {
        let Some(owner) = &self.owner else {
            return Owner::Unclaimed;
        };
        let snapshot_owner = self
            .was_restored_from_snapshot
            .then_some(Owner::Snapshot { terraform_wrote_value: key_revision == Some(self.written_at_revision) });
        if Some(owner) == own_id {
            return snapshot_owner.unwrap_or(Owner::ThisResource);
        }
        if owner.to_string() == LEFT_TO_NEXT_OWNER_MARKER {
            return Owner::Predecessor;
        }
        let subject = RunNoteSubject::Object(owner.to_string());
        match run_notes::current_run_id().and_then(|run| run_notes::last_event_in_run(&run, &subject)) {
            Some(RunNoteEvent::Comes) => Owner::OtherBlockInThisConfig,
            Some(_) => Owner::Predecessor,
            None => snapshot_owner.unwrap_or(Owner::OtherTerraformObject),
        }
    }
}

/// Records in the run's notes what this run does with a Terraform object, for [`OwnerRecord::classify`].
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
    /// The ownership record that [`Self::find_owner`] has read.
    record: Option<OwnerRecord>,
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
        is_create: bool,
        private: &[u8],
    ) -> Result<Self, Diagnostic> {
        let own_id = PrivateState::decode(private).terraform_object_id.filter(|_| !is_create);
        let should_save_object_id = is_create || own_id.is_some();
        let terraform_object_id = own_id.map_or_else(random_object_id, Ok)?;
        if is_create {
            run_phase::record_create();
            entity.mark_applied_in_run_notes();
            record_object_event_in_run_notes(Some(&terraform_object_id), RunNoteEvent::Comes);
        }
        let provisional_owner_guard = is_create
            .then(|| ProvisionalOwnerGuard::new(connections, entity.key_in_process.clone(), &terraform_object_id));
        Ok(Self { entity, terraform_object_id, provisional_owner_guard, should_save_object_id, record: None })
    }

    /// Runs `work`, and returns the private state to keep with the outcome.
    pub async fn run_with_claim(
        mut self,
        cluster: Result<TargetCluster<'a>, AccessError>,
        work: impl AsyncFnOnce(&TargetCluster<'a>, &mut Self) -> Result<(), AccessError>,
    ) -> (Vec<u8>, Result<(), AccessError>) {
        let outcome = async { work(&cluster?, &mut self).await }.await;
        if outcome.is_ok()
            && let Some(guard) = self.provisional_owner_guard
        {
            guard.commit();
        }
        let id = self.should_save_object_id.then_some(self.terraform_object_id);
        (PrivateState::with_only_object_id(id).encode(), outcome)
    }

    /// Connects, and reads who owns the entity, before the entity itself is read. An object that is in the state counts
    /// as the owner.
    ///
    /// # Errors
    ///
    /// If etcd does not respond.
    pub async fn find_owner(&mut self, cluster: &TargetCluster<'_>) -> Result<(MemberApi, Owner), AccessError> {
        let entity = &self.entity;
        let (api, record) =
            cluster.begin_change(async |api: MemberApi| Ok(entity.read_owner_record(&api).await?)).await?;
        self.record = record;
        let owner = match &self.record {
            _ if self.provisional_owner_guard.is_none() => Owner::ThisResource,
            Some(record) => record.classify(Some(&self.terraform_object_id), None),
            None => Owner::Unclaimed,
        };
        Ok((api, owner))
    }

    /// Marks an entity that a create is about to add as unfinished, until [`Self::take_ownership`]. After an
    /// interruption the next create has another ID, and still completes the entity.
    ///
    /// # Errors
    ///
    /// If the write fails, or another create has written the record since [`Self::find_owner`].
    pub async fn mark_unfinished(&self, api: &MemberApi) -> Result<(), AccessError> {
        if self.provisional_owner_guard.is_none() {
            return Ok(());
        }
        let key = self.entity.owner_record_etcd_key();
        let revision = self.record.as_ref().map(|record| record.written_at_revision);
        let conditions = [(key, revision.unwrap_or(ABSENT_REVISION))];
        let writes = [(key, Some(LEFT_TO_NEXT_OWNER_MARKER.as_bytes()))];
        match api.compare_and_swap(&conditions, &writes, QUERY_TIMEOUT).await? {
            Some(_) => Ok(()),
            None => Err(AccessRefusal::KeyChangedConcurrently.into()),
        }
    }

    /// Records this object as the entity's owner. It is the last step, so a failure leaves the previous owner.
    ///
    /// # Errors
    ///
    /// If the write to etcd fails.
    pub async fn take_ownership(&mut self, api: &MemberApi) -> Result<(), ApiError> {
        let needs_write = match &self.record {
            Some(record) => {
                record.owner.as_ref() != Some(&self.terraform_object_id) || record.was_restored_from_snapshot
            }
            None => self.should_save_object_id,
        };
        if needs_write {
            let id = self.terraform_object_id.to_string();
            api.put(&self.entity.owner_record_etcd_key, id.as_bytes(), QUERY_TIMEOUT).await?;
            self.should_save_object_id = true;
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
}
