//! The ownership records of prefixes in etcd. A record's key ends in `<object ID>/<prefix>`, so one listing without
//! values finds an object's record and all overlaps.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::ownership_claims::{KeyOrAuthEntity, record_directory};
use super::warnings;
use super::{AccessError, REFRESH_TIMEOUT, TargetCluster, manual_commands};
use crate::config::schema::access::AUTH;
use crate::core::access::prefix::{self, KeyRecord, PrefixRecord, Records};
use crate::core::access::{AccessRefusal, KeyRange, Owner};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::{KeyListing, NamePage};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub const KIND: &str = "key_prefix";
const MAX_RECORDS: u16 = 10_000;
/// The limit for one read of keys or records. It leaves room for drift, and for an interrupted change.
pub const MAX_READ_BYTES: usize = 4 * prefix::MAX_BYTES;

/// This process writes the records one at a time, since each write makes the transactions of the others fail.
pub static TURN: Mutex<()> = Mutex::const_new(());

/// The value of a record, in JSON.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Contents {
    /// Whether the next create may take the keys: a replacement's delete left them, or a create has not finished.
    pub left: bool,
    pub keys: BTreeSet<String>,
}

impl Contents {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The key of an object's record for a prefix, in the cluster of `block`.
pub fn location(block: &Value, id: &TerraformObjectId, prefix: &str) -> String {
    format!("{}{id}/{prefix}", record_directory(KIND, block))
}

/// Lists the records of all prefixes. Keys move between records, so all further reads use the listing's revision.
pub async fn list(api: &MemberApi, block: &Value) -> Result<NamePage, AccessError> {
    let range = KeyRange::from_prefix(&record_directory(KIND, block));
    Ok(api.list_names(&range, MAX_RECORDS, REFRESH_TIMEOUT).await?)
}

/// Takes a record's key apart, into its object ID and its prefix.
fn id_and_prefix<'a>(directory: &str, location: &'a [u8]) -> Option<(&'a str, &'a str)> {
    std::str::from_utf8(location).ok()?.strip_prefix(directory)?.split_once('/')
}

impl TargetCluster<'_> {
    /// Keeps a listing for [`Self::revision_without_prefix_for`].
    pub fn remember_prefixes(&self, block: &Value, page: &NamePage) {
        if let (Ok(connection), None) = (self.shared_etcd_connection(), &page.rest) {
            let directory = record_directory(KIND, block);
            let prefixes =
                page.keys.iter().filter_map(|location| Some(id_and_prefix(&directory, location)?.1.to_owned()));
            *connection.listed_prefixes.lock() = (prefixes.collect(), page.revision);
        }
    }

    /// A revision at which no prefix could have this key. Until a listing is known that is 0, when there was none.
    pub fn revision_without_prefix_for(&self, key: &str) -> Option<i64> {
        let connection = self.shared_etcd_connection().ok()?;
        let (prefixes, revision) = &*connection.listed_prefixes.lock();
        (!prefixes.iter().any(|prefix| key.starts_with(prefix))).then_some(*revision)
    }
}

/// Reads the record of the object `own_id`, and those of the prefixes and keys that overlap one of `prefixes`.
pub async fn read_around(
    api: &MemberApi,
    block: &Value,
    page: &NamePage,
    own_id: Option<&TerraformObjectId>,
    prefixes: &BTreeSet<&str>,
) -> Result<Records, AccessError> {
    let overlaps = |other: &str| prefixes.iter().any(|own| prefix::overlap(own, other));
    let key_reads: Vec<_> = prefixes.iter().map(|prefix| read_key_records(api, block, prefix, page.revision)).collect();
    let (prefixes, keys) =
        tokio::try_join!(read(api, block, page, own_id, overlaps), futures::future::try_join_all(key_reads))?;
    Ok(Records { prefixes, keys: keys.into_iter().flatten().collect(), revision: page.revision })
}

/// Reads the record of the object `own_id`, and the records whose prefix is wanted.
///
/// # Errors
///
/// If etcd does not respond, or the records are too large.
pub async fn read(
    api: &MemberApi,
    block: &Value,
    page: &NamePage,
    own_id: Option<&TerraformObjectId>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<PrefixRecord>, AccessError> {
    let directory = record_directory(KIND, block);
    let is_own = |id: &str| own_id.is_some_and(|own_id| own_id.to_string() == id);
    let candidates: Vec<(&str, &str, &str)> = page
        .keys
        .iter()
        .filter_map(|location| {
            let (id, prefix) = id_and_prefix(&directory, location)?;
            let location = std::str::from_utf8(location).ok()?;
            (is_own(id) || is_wanted(prefix)).then_some((location, id, prefix))
        })
        .collect();
    let locations = candidates.iter().map(|(location, ..)| (*location, true)).collect();
    let stored = api.get_many(&locations, page.revision, MAX_READ_BYTES, REFRESH_TIMEOUT).await?;

    let stored = stored.filter(|_| page.rest.is_none()).ok_or_else(|| too_large(&directory))?;
    let entity = KeyOrAuthEntity::from_block(KIND, block);
    let records = candidates.into_iter().filter_map(|(location, id, prefix)| {
        let stored = stored.get(location)?;
        let contents: Contents = serde_json::from_slice(&stored.value).unwrap_or_default();
        let owner = match entity.parse_record(id.as_bytes(), stored.revision).classify(own_id, None) {
            owner if contents.left && owner != Owner::OtherBlockInThisConfig => Owner::Predecessor,
            owner => owner,
        };
        Some(PrefixRecord {
            location: location.to_owned(),
            revision: stored.revision,
            prefix: prefix.to_owned(),
            is_own: is_own(id),
            owner,
            is_left: contents.left || matches!(owner, Owner::Snapshot { .. }),
            keys: contents.keys,
        })
    });
    Ok(records.collect())
}

/// Reads the records of the `etcd_key`s under a prefix, by key.
///
/// # Errors
///
/// If etcd does not respond, or there are too many.
async fn read_key_records(
    api: &MemberApi,
    block: &Value,
    prefix: &str,
    revision: i64,
) -> Result<BTreeMap<String, KeyRecord>, AccessError> {
    let directory = record_directory("key", block);
    let range = KeyRange::from_prefix(&format!("{directory}{prefix}"));
    let KeyListing::Complete { keys, .. } =
        api.list_keys_at(range.key(), range.end(), revision, REFRESH_TIMEOUT).await?
    else {
        return Err(too_large(&directory).into());
    };

    let entity = KeyOrAuthEntity::from_block(KIND, block);
    let records = keys.into_iter().filter_map(|pair| {
        let location = String::from_utf8(pair.key).ok()?;
        let key = location.strip_prefix(&directory)?.to_owned();
        let revision = pair.mod_revision;
        let owner = entity.parse_record(&pair.value, revision).classify(None, None);
        Some((key, KeyRecord { location, revision, owner }))
    });
    Ok(records.collect())
}

fn too_large(directory: &str) -> AccessRefusal {
    AccessRefusal::KeysTooLargeForState(format!("the prefix {directory:?}"))
}

/// Finds the record of the prefix that has a key.
pub async fn find_record_with_key(
    api: &MemberApi,
    block: &Value,
    page: &NamePage,
    key: &str,
) -> Result<Option<PrefixRecord>, AccessError> {
    let records = read(api, block, page, None, |prefix| key.starts_with(prefix)).await?;
    Ok(records.into_iter().find(|record| record.keys.contains(key)))
}

/// Whether a prefix owns a key. A record from a snapshot does not count until its owner has renewed it.
pub async fn is_key_of_prefix(api: &MemberApi, block: &Value, key: &str) -> Result<bool, AccessError> {
    let record = find_record_with_key(api, block, &list(api, block).await?, key).await?;
    Ok(record.is_some_and(|record| !matches!(record.owner, Owner::Snapshot { .. })))
}

fn release_command(block: &Value, record: &PrefixRecord) -> String {
    let cluster = block.known(AUTH.cluster().name()).unwrap_or_default();
    manual_commands::removal_command(cluster, "key", &record.location)
}

pub fn overlap_refusal(block: &Value, record: &PrefixRecord) -> AccessRefusal {
    AccessRefusal::PrefixOverlaps { prefix: record.prefix.clone(), release: release_command(block, record) }
}

/// The warning after an import has taken `keys` from a record, which may be another state's.
pub fn import_warning(block: &Value, record: &PrefixRecord, keys: &[String]) -> Diagnostic {
    let release = (keys.len() < record.keys.len()).then(|| release_command(block, record));
    warnings::access_keys_imported(release, &record.prefix, keys)
}

/// The value of a record from which another resource has taken keys. `None` if it has no key left, and is deleted.
pub fn encode_rest(record: &PrefixRecord) -> Option<Vec<u8>> {
    let contents = Contents { left: record.is_left, keys: record.keys.clone() };
    (!contents.keys.is_empty()).then(|| contents.encode())
}
