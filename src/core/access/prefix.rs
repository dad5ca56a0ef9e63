//! Decides which keys an `etcd_key_prefix` writes, takes and deletes.
//!
//! One record lists the keys that the resource owns. It changes in the same transaction as they do, so it is true
//! wherever an apply is interrupted. Keys are full names here, which lets one record span a change of the prefix.
//!
//! Ownership is by key. An import takes single keys from other records, so records may overlap. An overlap refuses only
//! a resource that newly enters it.

#[cfg(test)]
mod tests;
pub mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use super::{AccessRefusal, Owner};

pub const MAX_KEYS: usize = 5000;
pub const MAX_BYTES: usize = 2 << 20;
// One value, and a record with all old and all new names, fit into a request of etcd's default size.
const MAX_NAME_BYTES: usize = 384 << 10;
const MAX_VALUE_BYTES: usize = 512 << 10;

/// Values by key. `None` is a value that Terraform does not have, and is never written.
pub type Values = BTreeMap<String, Option<Vec<u8>>>;

/// Whether some key begins with both prefixes.
#[must_use]
pub fn overlap(prefix: &str, other: &str) -> bool {
    prefix.starts_with(other) || other.starts_with(prefix)
}

/// Refuses more keys or bytes than one prefix may have.
///
/// # Errors
///
/// [`AccessRefusal::PrefixTooLarge`].
pub fn check_size(values: &Values) -> Result<(), AccessRefusal> {
    let name_bytes: usize = values.keys().map(String::len).sum();
    let value_sizes = || values.values().flatten().map(Vec::len);
    for (unit, actual, limit) in [
        ("keys", values.len(), MAX_KEYS),
        ("bytes in its largest value", value_sizes().max().unwrap_or(0), MAX_VALUE_BYTES),
        ("bytes in the full names of its keys", name_bytes, MAX_NAME_BYTES),
        ("bytes in all", name_bytes + value_sizes().sum::<usize>(), MAX_BYTES),
    ] {
        if actual > limit {
            return Err(AccessRefusal::PrefixTooLarge(format!(
                "the prefix has {actual} {unit}, and the limit is {limit}"
            )));
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    /// The first update after an import.
    Adopt,
    Update,
    Delete,
}

/// What Terraform's plan showed for a prefix.
#[derive(Clone, Debug)]
pub struct Plan {
    pub operation: Operation,
    pub prefix: String,
    /// The prefix in the state. `None` for a create.
    pub old_prefix: Option<String>,
    /// Whether the state lacks the object's ID, as after a killed apply.
    pub has_lost_id: bool,
    pub is_data_replaced: bool,
    pub before: Values,
    pub after: Values,
    /// The keys of others that are to be deleted, unless they have changed after the revision `listed_at`.
    pub other_keys: BTreeSet<String>,
    pub listed_at: i64,
}

/// The ownership record of a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixRecord {
    /// The record's own key in etcd.
    pub location: String,
    pub revision: i64,
    pub prefix: String,
    /// Whether the record names this Terraform object, even if it came with a snapshot.
    pub is_own: bool,
    pub owner: Owner,
    /// Whether any create may take the keys: they were left to a successor, or the record came with a snapshot.
    pub is_left: bool,
    pub keys: BTreeSet<String>,
}

impl PrefixRecord {
    /// Who the record's owner is to another resource that has one of its keys. A plan refuses a key that two blocks
    /// have, so a prefix of this configuration is giving the key up.
    #[must_use]
    pub fn owner_of_shared_key(&self) -> Owner {
        match self.owner {
            Owner::OtherBlockInThisConfig => Owner::Predecessor,
            owner => owner,
        }
    }

    fn shares_key(&self, values: &Values) -> bool {
        self.keys.iter().any(|key| values.contains_key(key))
    }
}

/// The ownership record of an `etcd_key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRecord {
    pub location: String,
    pub revision: i64,
    pub owner: Owner,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredKey {
    /// Empty if the value was not read.
    pub value: Vec<u8>,
    pub revision: i64,
    pub has_lease: bool,
}

/// The records that bear on a prefix.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The resource's own record, and those that overlap its old or new prefix.
    pub prefixes: Vec<PrefixRecord>,
    pub keys: BTreeMap<String, KeyRecord>,
    /// The revision at which all of them were read.
    pub revision: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    Prefix(PrefixRecord),
    /// Keys that exist and are not this resource's, or that belong to an `etcd_key` of another state.
    ForeignKeys(Vec<String>),
    /// A key of an `etcd_key` in this configuration.
    DuplicateKey(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Put(Vec<u8>),
    /// Adds the key to the record, without a write.
    Claim,
    /// Deletes a key of the record, unless it has a lease.
    Delete,
    /// Deletes a key that is in no record, unless it has a lease or has got a record.
    DeleteUnowned,
    /// Removes the key from the record, without a delete.
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub action: Action,
    /// The revision that the key must still have, or 0 if it must be missing.
    pub expected_revision: Option<i64>,
    /// The record of the `etcd_key` that the key is taken from.
    pub taken_from: Option<KeyRecord>,
    /// Whether the key is taken from one of [`Claim::donors`].
    pub has_donor: bool,
}

#[derive(Debug, Default)]
pub struct Decision {
    /// Writes come before deletes.
    pub changes: Vec<Change>,
    /// The keys that differ from the configuration, and are left for a plan that shows that.
    pub differing: Vec<String>,
    /// The keys that stay although the plan deletes them.
    pub spared: Vec<String>,
}

/// What a resource owns at the start of its apply.
#[derive(Debug)]
pub struct Claim<'a> {
    plan: &'a Plan,
    records: &'a Records,
    /// The records that the resource's new record replaces.
    pub sources: Vec<&'a PrefixRecord>,
    /// The other records that have a configured key. They lose only those keys.
    pub donors: Vec<&'a PrefixRecord>,
    pub keys: BTreeSet<String>,
}

impl<'a> Claim<'a> {
    /// # Errors
    ///
    /// If the prefix overlaps one that the resource may not take.
    pub fn new(plan: &'a Plan, records: &'a Records) -> Result<Self, Conflict> {
        let has_own_record = records.prefixes.iter().any(|record| record.is_own);
        let (sources, mut others): (Vec<_>, Vec<_>) =
            records.prefixes.iter().partition(|record| record.is_own || (!has_own_record && may_replace(plan, record)));
        let has_entered = sources.iter().any(|record| record.prefix == plan.prefix);
        if !has_entered && let Some(record) = others.iter().find(|record| bars_entry(plan, record)) {
            return Err(Conflict::Prefix((*record).clone()));
        }
        others.retain(|record| record.shares_key(&plan.after));
        Ok(Self {
            plan,
            records,
            keys: sources.iter().flat_map(|record| record.keys.clone()).collect(),
            sources,
            donors: others,
        })
    }

    /// The keys that [`Self::decide`] needs, each with whether it needs the value too.
    #[must_use]
    pub fn keys_to_read(&self) -> BTreeMap<&str, bool> {
        let Plan { before, after, other_keys, .. } = self.plan;
        let keys = after.keys().chain(before.keys()).chain(&self.keys).chain(other_keys);
        keys.map(|key| (key.as_str(), after.contains_key(key) && (self.may_own(key) || other_keys.contains(key))))
            .collect()
    }

    /// The record of another state that this claim takes without an import.
    #[must_use]
    pub fn rival(&self) -> Option<&'a PrefixRecord> {
        if self.plan.operation == Operation::Adopt {
            return None;
        }
        let is_rival = |record: &&PrefixRecord| record.owner == Owner::OtherTerraformObject && !record.is_own;
        self.sources.iter().copied().find(is_rival)
    }

    /// # Errors
    ///
    /// If a configured key is another owner's.
    pub fn decide(&self, stored: &BTreeMap<String, StoredKey>) -> Result<Decision, Conflict> {
        self.check_owners(stored)?;
        let mut decision = Decision::default();
        for (key, value) in &self.plan.after {
            self.decide_configured(key, value.as_ref(), stored.get(key), &mut decision);
        }
        let affected_keys: BTreeSet<&String> =
            self.keys.iter().chain(self.plan.before.keys()).chain(&self.plan.other_keys).collect();
        for key in affected_keys.into_iter().filter(|key| !self.plan.after.contains_key(*key)) {
            self.decide_unconfigured(key, stored.get(key), &mut decision);
        }
        match self.rival() {
            Some(rival) if self.plan.operation == Operation::Create && !decision.changes.is_empty() => {
                Err(Conflict::Prefix(rival.clone()))
            }
            _ => Ok(decision),
        }
    }

    fn donor_of(&self, key: &str) -> Option<&'a PrefixRecord> {
        self.donors.iter().copied().find(|record| record.keys.contains(key))
    }

    fn key_owner(&self, key: &str) -> Owner {
        match self.records.keys.get(key) {
            Some(record) => record.owner,
            None => self.donor_of(key).map_or(Owner::Unclaimed, PrefixRecord::owner_of_shared_key),
        }
    }

    /// Whether the plan showed this key in `other_keys`, and the key has not changed since.
    fn is_as_listed(&self, key: &str, stored: &StoredKey) -> bool {
        let plan = self.plan;
        plan.other_keys.contains(key) && !plan.is_data_replaced && stored.revision <= plan.listed_at
    }

    fn may_own(&self, key: &str) -> bool {
        match self.key_owner(key) {
            Owner::OtherBlockInThisConfig => false,
            _ if self.plan.operation == Operation::Adopt => true,
            Owner::OtherTerraformObject => false,
            Owner::Unclaimed => self.keys.contains(key) || self.plan.before.contains_key(key),
            Owner::ThisResource | Owner::Predecessor | Owner::Snapshot { .. } => true,
        }
    }

    fn check_owners(&self, stored: &BTreeMap<String, StoredKey>) -> Result<(), Conflict> {
        let mut foreign_keys = Vec::new();
        for key in self.plan.after.keys().filter(|key| !self.may_own(key)) {
            if self.key_owner(key) == Owner::OtherBlockInThisConfig {
                return Err(Conflict::DuplicateKey(key.clone()));
            }
            // A key that the apply could have deleted may as well be taken.
            let is_free = |stored| self.key_owner(key) == Owner::Unclaimed && self.is_as_listed(key, stored);
            if !stored.get(key).is_none_or(is_free) {
                foreign_keys.push(key.clone());
            }
        }
        if foreign_keys.is_empty() { Ok(()) } else { Err(Conflict::ForeignKeys(foreign_keys)) }
    }

    fn decide_configured(
        &self,
        key: &str,
        value: Option<&Vec<u8>>,
        stored: Option<&StoredKey>,
        decision: &mut Decision,
    ) {
        let is_planned = self.plan.before.get(key).map(Option::as_ref) != Some(value);
        // An application may have written the value in a snapshot, and the plan of a create does not show it.
        let mut owners = self.sources.iter().map(|record| record.owner).chain([self.key_owner(key)]);
        let is_unseen =
            self.plan.operation == Operation::Create && owners.any(|owner| matches!(owner, Owner::Snapshot { .. }));

        let action = match (value, stored) {
            (Some(value), None) if is_planned || self.plan.is_data_replaced => Action::Put(value.clone()),
            (Some(value), Some(stored)) if stored.value != *value => {
                if is_planned && !is_unseen {
                    Action::Put(value.clone())
                } else {
                    if is_unseen || self.plan.is_data_replaced {
                        decision.differing.push(key.to_owned());
                    }
                    Action::Claim
                }
            }
            _ => Action::Claim,
        };

        let taken_from = self.records.keys.get(key).cloned();
        let has_donor = self.donor_of(key).is_some();
        if action != Action::Claim || taken_from.is_some() || has_donor || !self.keys.contains(key) {
            let expected_revision = match stored {
                None => Some(0),
                // A planned change overwrites an own key, however often an application writes it.
                Some(_) if self.may_own(key) => None,
                Some(stored) => Some(stored.revision),
            };
            decision.changes.push(Change { key: key.to_owned(), action, expected_revision, taken_from, has_donor });
        }
    }

    fn decide_unconfigured(&self, key: &str, stored: Option<&StoredKey>, decision: &mut Decision) {
        let plan = self.plan;
        let is_other = plan.other_keys.contains(key);
        // The refresh has warned of keys outside the prefix, if the record had the resource's ID.
        let has_warned = self.sources.iter().all(|record| record.owner == Owner::ThisResource);
        let is_stray = plan.operation == Operation::Update && has_warned && !key.starts_with(&plan.prefix);
        let is_planned = plan.operation == Operation::Delete || plan.before.contains_key(key) || is_other || is_stray;
        let has_changed = |stored: &StoredKey| is_other && !self.is_as_listed(key, stored);

        let action = match stored {
            None => Action::Release,
            Some(_) if plan.operation == Operation::Delete && self.stays_configured(key) => Action::Release,
            Some(_) if !is_planned && self.has_other_owner(key) => Action::Release,
            Some(_) if !is_planned => {
                decision.differing.push(key.to_owned());
                return;
            }
            Some(stored) if stored.has_lease || has_changed(stored) || self.has_other_owner(key) => {
                decision.spared.push(key.to_owned());
                Action::Release
            }
            Some(_) if self.keys.contains(key) => Action::Delete,
            Some(_) => Action::DeleteUnowned,
        };
        let must_be_unchanged = is_other && action != Action::Release;
        decision.changes.push(Change {
            key: key.to_owned(),
            action,
            expected_revision: stored.filter(|_| must_be_unchanged).map(|stored| stored.revision),
            taken_from: None,
            has_donor: false,
        });
    }

    /// Whether another prefix of this configuration has taken the key, as a successor does with `create_before_destroy`.
    fn stays_configured(&self, key: &str) -> bool {
        let mut others = self.records.prefixes.iter().filter(|record| !record.is_own);
        others.any(|record| record.owner == Owner::OtherBlockInThisConfig && record.keys.contains(key))
    }

    fn has_other_owner(&self, key: &str) -> bool {
        let is_source = |record: &PrefixRecord| self.sources.iter().any(|source| source.location == record.location);
        // If another resource has taken the prefix, the state alone is no proof that a key is still this one's.
        let is_only_in_state = !self.keys.contains(key) && !self.plan.other_keys.contains(key);
        let covers =
            |record: &PrefixRecord| record.keys.contains(key) || (is_only_in_state && key.starts_with(&record.prefix));
        self.records.keys.contains_key(key)
            || self.records.prefixes.iter().any(|record| !is_source(record) && covers(record))
    }
}

/// Whether a resource without a record takes all of this one.
fn may_replace(plan: &Plan, record: &PrefixRecord) -> bool {
    if record.prefix != plan.prefix {
        return false;
    }
    match (plan.operation, record.owner) {
        (Operation::Delete, _) | (_, Owner::OtherBlockInThisConfig) => false,
        (Operation::Adopt, _) => record.keys.is_empty(),
        (Operation::Create, Owner::OtherTerraformObject) => record.keys.iter().eq(plan.after.keys()),
        (Operation::Update, Owner::OtherTerraformObject) => {
            let was_own = plan.has_lost_id && record.shares_key(&plan.before);
            plan.old_prefix.as_ref() == Some(&plan.prefix)
                && (was_own || record.keys.is_empty() || record.shares_key(&plan.after))
        }
        _ => true,
    }
}

/// Whether the plan makes the prefix overlap that of a resource that stays.
fn bars_entry(plan: &Plan, record: &PrefixRecord) -> bool {
    let overlaps = |prefix: &String| overlap(&record.prefix, prefix);
    let stays = match record.owner {
        Owner::OtherTerraformObject => true,
        // Two blocks that swap their prefixes would bar each other for ever.
        Owner::OtherBlockInThisConfig => plan.operation == Operation::Create,
        Owner::Unclaimed | Owner::ThisResource | Owner::Predecessor | Owner::Snapshot { .. } => false,
    };
    stays && overlaps(&plan.prefix) && !plan.old_prefix.as_ref().is_some_and(overlaps)
}
