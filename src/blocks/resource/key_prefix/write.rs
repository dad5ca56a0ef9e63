//! Writes and deletes the keys of a prefix, as `core::access::prefix` decides.

use super::{prefix_of, read_keys, values};
use crate::blocks::keys_and_auth::create_or_update::cluster_data_was_replaced;
use crate::blocks::keys_and_auth::ownership_claims::record_directory;
use crate::blocks::keys_and_auth::prefix_records::{self, Contents, KIND};
use crate::blocks::keys_and_auth::regrouping::deletable_other_keys;
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{AccessError, REFRESH_TIMEOUT};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::KEY_PREFIX;
use crate::core::access::prefix::transactions::{Size, keys_after, next_batch};
use crate::core::access::prefix::{
    Action, Change, Claim, Conflict, Decision, Operation, Plan, PrefixRecord, Records, overlap,
};
use crate::core::access::{AccessRefusal, Owner};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::Transaction;
use crate::plugin::block::ApplyRequest;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// How often the keys are read again, if concurrent writers make a transaction fail.
const MAX_ATTEMPTS: usize = 10;
/// The two quotes and the comma that a record has around each key.
const JSON_BYTES_PER_KEY: usize = 3;

/// One create, update or delete of a prefix.
pub(super) struct Writer<'a> {
    api: &'a MemberApi,
    request: &'a ApplyRequest,
    /// The planned state, or the prior state of a delete.
    block: &'a Value,
    id: Option<&'a TerraformObjectId>,
    plan: Plan,
}

impl<'a> Writer<'a> {
    pub(super) fn new(api: &'a MemberApi, request: &'a ApplyRequest, id: Option<&'a TerraformObjectId>) -> Self {
        let ApplyRequest { prior, planned, .. } = request;
        let private = PrivateState::decode(&request.private);
        let (operation, block) = if planned.is_null() {
            (Operation::Delete, prior)
        } else if prior.is_null() {
            (Operation::Create, planned)
        } else if private.is_imported() && prefix_of(prior) == prefix_of(planned) {
            (Operation::Adopt, planned)
        } else {
            (Operation::Update, planned)
        };
        let prefix = prefix_of(block);
        let plan = Plan {
            operation,
            prefix: prefix.to_owned(),
            old_prefix: prior.known(KEY_PREFIX.prefix()).map(str::to_owned),
            has_lost_id: private.terraform_object_id.is_none(),
            is_data_replaced: operation == Operation::Update && cluster_data_was_replaced(prior, planned),
            before: values::decode(prior),
            after: values::decode(planned),
            other_keys: deletable_other_keys(prior, planned),
            listed_at: private.listed_at.unwrap_or(0),
        };
        Self { api, request, block, id, plan }
    }

    /// Applies the plan, and returns its warnings.
    pub(super) async fn apply(&self) -> Result<Diagnostics, AccessError> {
        for _ in 0..MAX_ATTEMPTS {
            let records = self.read_records().await?;
            let claim = Claim::new(&self.plan, &records).map_err(|conflict| self.refusal(conflict))?;
            let stored_keys = read_keys(self.api, &claim.keys_to_read(), records.revision).await?;
            let decision = claim.decide(&stored_keys).map_err(|conflict| self.refusal(conflict))?;
            if self.commit(&claim, &decision.changes, records.revision).await? {
                return Ok(self.warnings(&claim, &decision));
            }
        }
        Err(AccessRefusal::KeyChangedConcurrently.into())
    }

    /// Leaves the keys to the create that replaces this resource, if its prefix may have some of them. Returns whether
    /// it did.
    pub(super) async fn leave_to_successor(&self) -> Result<bool, AccessError> {
        let private = PrivateState::decode(&self.request.private);
        let successor = private.access_resource_to_create.unwrap_or_default();
        let Some(new_prefix) = successor.strip_prefix(&record_directory(KIND, self.block)) else {
            return Ok(false);
        };
        if new_prefix != self.plan.prefix && !self.plan.before.keys().any(|key| key.starts_with(new_prefix)) {
            return Ok(false);
        }
        let records = self.read_records().await?.prefixes;
        // With `create_before_destroy`, the successor has taken its keys already.
        let is_successor =
            |record: &PrefixRecord| record.prefix == new_prefix && record.owner == Owner::OtherBlockInThisConfig;
        if new_prefix != self.plan.prefix && records.iter().any(is_successor) {
            return Ok(false);
        }
        for record in records.into_iter().filter(|record| record.is_own) {
            let location = [record.location.strip_suffix(&record.prefix).unwrap_or_default(), new_prefix].concat();
            let value = Contents { left: true, keys: record.keys }.encode();
            let mut changes = vec![(location.as_str(), Some(value.as_slice()))];
            if location != record.location {
                changes.push((&record.location, None));
            }
            let unchanged = [(record.location.as_str(), record.revision)];
            let written_at = self.api.compare_and_swap(&unchanged, &changes, REFRESH_TIMEOUT).await?;
            written_at.ok_or(AccessRefusal::KeyChangedConcurrently)?;
        }
        Ok(true)
    }

    async fn read_records(&self) -> Result<Records, AccessError> {
        let prefix = self.plan.prefix.as_str();
        let old_prefix = self.plan.old_prefix.as_deref().unwrap_or(prefix);
        let page = prefix_records::list(self.api, self.block).await?;
        let mut records =
            prefix_records::read_around(self.api, self.block, &page, self.id, &[prefix, old_prefix].into()).await?;

        // Terraform gives the delete of a tainted object no ID, so its record is the one that has its keys.
        if self.id.is_none() && PrivateState::decode(&self.request.private).has_flag(PrivateFlag::PlanCreatesResource) {
            for record in &mut records.prefixes {
                record.is_own =
                    record.prefix == *prefix && self.plan.before.keys().any(|key| record.keys.contains(key));
            }
        }

        // A killed provider loses the ID too. If it was changing the prefix, its record is elsewhere and has the old keys.
        if self.plan.operation == Operation::Update && records.prefixes.iter().all(|record| !record.is_own) {
            let mut all_records = prefix_records::read(self.api, self.block, &page, None, |_| true).await?;
            for record in &mut all_records {
                let is_old_key = |key: &String| !key.starts_with(&record.prefix) && self.plan.before.contains_key(key);
                record.is_own = record.keys.iter().any(is_old_key);
            }
            all_records.retain(|record| {
                record.is_own || overlap(&record.prefix, prefix) || overlap(&record.prefix, old_prefix)
            });
            records.prefixes = all_records;
        }
        Ok(records)
    }

    /// Commits the changes, each transaction with the record that is true after it. Returns `false` if another writer
    /// has interfered since the records were read at `revision`.
    async fn commit(&self, claim: &Claim<'_>, mut changes: &[Change], mut revision: i64) -> Result<bool, AccessError> {
        let is_delete = self.plan.operation == Operation::Delete;
        let directory = record_directory(KIND, self.block);
        let location = match self.id.filter(|_| !is_delete) {
            Some(id) => Some(prefix_records::location(self.block, id, &self.plan.prefix)),
            None => claim.sources.first().map(|record| record.location.clone()),
        };
        let location = location.as_deref();
        let mut records: Vec<(&str, i64)> =
            claim.sources.iter().map(|record| (record.location.as_str(), record.revision)).collect();
        let mut is_record_current = match claim.sources[..] {
            [record] => record.owner == Owner::ThisResource && Some(&*record.location) == location,
            _ => false,
        };
        let mut contents = Contents { left: false, keys: claim.keys.clone() };
        let mut donors: Vec<PrefixRecord> = claim.donors.iter().copied().cloned().collect();
        let mut limit = Size::FIRST_LIMIT;
        loop {
            let record_size = Size {
                operations: records.len() + 1,
                bytes: contents.keys.iter().map(|key| key.len() + JSON_BYTES_PER_KEY).sum(),
            };
            let (batch, size) = next_batch(changes, record_size, limit);
            let is_last = batch.len() == changes.len();
            let next_contents = Contents {
                left: self.plan.operation == Operation::Create && !is_last,
                keys: keys_after(contents.keys.clone(), batch),
            };
            let location = location.filter(|_| !(is_delete && is_last));
            let record_write = location
                .filter(|_| !is_record_current || next_contents != contents)
                .map(|location| (location, next_contents.encode()));

            let trimmed_donors = without_taken_keys(&donors, batch);
            let donor_values: Vec<_> = trimmed_donors.iter().map(prefix_records::encode_rest).collect();
            let mut transaction = transaction_for(batch, &record_directory("key", self.block));
            for (donor, value) in trimmed_donors.iter().zip(&donor_values) {
                transaction.unchanged.push((&donor.location, donor.revision));
                transaction.changes.push((&donor.location, value.as_deref()));
            }
            transaction.unchanged.extend(&records);
            let obsolete_records = records.iter().filter(|(record, _)| Some(*record) != location);
            transaction.changes.extend(obsolete_records.map(|(record, _)| (*record, None)));
            if let Some((location, value)) = &record_write {
                transaction.changes.push((location, Some(value)));
            }
            // A record that has appeared meanwhile may overlap a new one, or have a key that is to be deleted.
            let is_new = location.is_some_and(|location| records.iter().all(|(record, _)| *record != location));
            let excludes_new_records = is_new || batch.iter().any(|change| change.action == Action::DeleteUnowned);
            transaction.nothing_new = excludes_new_records.then_some((&directory, revision));
            match self.api.commit(&transaction, REFRESH_TIMEOUT).await {
                Ok(None) => return Ok(false),
                Ok(Some(_)) if is_last => return Ok(true),
                Ok(Some(written_at)) => {
                    if let Some((location, _)) = record_write {
                        records = vec![(location, written_at)];
                    }
                    if excludes_new_records {
                        revision = written_at;
                    }
                    for trimmed in trimmed_donors {
                        donors.retain(|donor| donor.location != trimmed.location);
                        donors.push(PrefixRecord { revision: written_at, ..trimmed });
                    }
                    changes = &changes[batch.len()..];
                    contents = next_contents;
                    is_record_current = true;
                }
                Err(error) if error.has_too_many_operations() && batch.len() > 1 => {
                    limit.operations = size.fewer_operations()
                }
                Err(error) if error.is_request_too_large() && batch.len() > 1 => limit.bytes = size.bytes / 2,
                Err(error) if error.is_request_too_large() => {
                    return Err(AccessRefusal::RequestTooLarge(size.bytes).into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn refusal(&self, conflict: Conflict) -> AccessRefusal {
        match conflict {
            Conflict::Prefix(record) => prefix_records::overlap_refusal(self.block, &record),
            Conflict::DuplicateKey(key) => AccessRefusal::DuplicateKey(key),
            Conflict::ForeignKeys(mut keys) => {
                let count_sentence = match keys.len() {
                    1 => String::new(),
                    count => format!("In all, {count} of the configured keys exist. "),
                };
                let state_rm_step = if self.plan.operation == Operation::Create {
                    ""
                } else {
                    "run `terraform state rm` for this resource, and "
                };
                AccessRefusal::KeyWrittenByOtherWriter {
                    key: keys.swap_remove(0),
                    advice: format!(
                        "{count_sentence}To take over the configured keys, {state_rm_step}import the prefix (`terraform import`). Otherwise choose different names"
                    ),
                }
            }
        }
    }

    fn warnings(&self, claim: &Claim<'_>, Decision { differing, spared, .. }: &Decision) -> Diagnostics {
        let prefix = &self.plan.prefix;
        // With `create_before_destroy`, the successor has the keys.
        let is_superseded = self.plan.operation == Operation::Delete && claim.sources.is_empty();
        let warnings = [
            claim.rival().map(|_| warnings::access_prefix_taken(prefix)),
            (!differing.is_empty()).then_some(warnings::access_prefix_differs(prefix, differing)),
            (!spared.is_empty() && !is_superseded).then_some(warnings::access_keys_spared(prefix, spared)),
        ];
        let mut warnings: Diagnostics = warnings.into_iter().flatten().collect();
        if self.plan.operation == Operation::Adopt {
            for donor in &claim.donors {
                let keys: Vec<String> =
                    self.plan.after.keys().filter(|key| donor.keys.contains(*key)).cloned().collect();
                warnings.push(prefix_records::import_warning(self.block, donor, &keys));
            }
        }
        warnings
    }
}

/// The records that lose keys by these changes, as they are afterward.
fn without_taken_keys(donors: &[PrefixRecord], changes: &[Change]) -> Vec<PrefixRecord> {
    let taken_keys = changes.iter().filter(|change| change.has_donor).map(|change| change.key.clone()).collect();
    let affected = donors.iter().filter(|donor| !donor.keys.is_disjoint(&taken_keys));
    affected.map(|donor| PrefixRecord { keys: &donor.keys - &taken_keys, ..donor.clone() }).collect()
}

fn transaction_for<'a>(changes: &'a [Change], key_record_directory: &str) -> Transaction<'a> {
    let mut transaction = Transaction::default();
    for change in changes {
        let key = change.key.as_str();
        if let Some(record) = &change.taken_from {
            transaction.unchanged.push((&record.location, record.revision));
            transaction.changes.push((&record.location, None));
        }
        transaction.unchanged.extend(change.expected_revision.map(|revision| (key, revision)));
        if change.action == Action::DeleteUnowned {
            transaction.absent.push(format!("{key_record_directory}{key}"));
        }
        match &change.action {
            Action::Put(value) => transaction.changes.push((key, Some(value))),
            Action::Delete | Action::DeleteUnowned => {
                transaction.unleased.push(key);
                transaction.changes.push((key, None));
            }
            Action::Claim | Action::Release => {}
        }
    }
    transaction
}
