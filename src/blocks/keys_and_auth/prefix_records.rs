//! The ownership records of prefixes in etcd. A record's key ends in `<object ID>/<prefix>`, so one listing without
//! values finds an object's record and all overlaps.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ownership_claims::{KeyOrAuthEntity, record_directory};
use super::{AccessError, REFRESH_TIMEOUT, manual_commands};
use crate::config::schema::access::AUTH;
use crate::core::access::prefix::{self, KeyRecord, PrefixRecord};
use crate::core::access::{AccessRefusal, KeyRange, Owner};
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::KeyListing;
use crate::plugin::value::Value;

pub const KIND: &str = "key_prefix";
const MAX_RECORDS: u16 = 10_000;
/// The limit for one read of keys or records. It leaves room for drift, and for an interrupted change.
pub const MAX_READ_BYTES: usize = 4 * prefix::MAX_BYTES;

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

/// Reads the record of the object `own_id`, and the records whose prefix is wanted. Also returns the cluster's
/// revision.
///
/// # Errors
///
/// If etcd does not respond, or the records are too large.
pub async fn read(
    api: &MemberApi,
    block: &Value,
    own_id: Option<&TerraformObjectId>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(Vec<PrefixRecord>, i64), AccessError> {
    let directory = record_directory(KIND, block);
    let page = api
        .list_names(&KeyRange::from_prefix(&directory), MAX_RECORDS, REFRESH_TIMEOUT)
        .await?;
    let is_own = |id: &str| own_id.is_some_and(|own_id| own_id.to_string() == id);
    let candidates: Vec<(&str, &str, &str)> = page
        .keys
        .iter()
        .filter_map(|(location, _)| {
            let location = std::str::from_utf8(location).ok()?;
            let (id, prefix) = location.strip_prefix(&directory)?.split_once('/')?;
            (is_own(id) || is_wanted(prefix)).then_some((location, id, prefix))
        })
        .collect();
    let locations = candidates.iter().map(|(location, ..)| (*location, true)).collect();
    let stored = api.get_many(&locations, MAX_READ_BYTES, REFRESH_TIMEOUT).await?;

    let stored = stored
        .filter(|_| page.rest.is_none())
        .ok_or_else(|| too_large(&directory))?;
    let entity = KeyOrAuthEntity::from_block(KIND, block);
    let records = candidates.into_iter().filter_map(|(location, id, prefix)| {
        let stored = stored.get(location)?;
        let contents: Contents = serde_json::from_slice(&stored.value).unwrap_or_default();
        let owner = match entity
            .parse_record(id.as_bytes(), stored.revision)
            .classify(own_id, None)
        {
            owner if contents.left && owner != Owner::OtherBlockInThisConfig => Owner::Predecessor,
            owner => owner,
        };
        Some(PrefixRecord {
            location: location.to_owned(),
            revision: stored.revision,
            prefix: prefix.to_owned(),
            is_own: is_own(id),
            owner,
            keys: contents.keys,
        })
    });
    Ok((records.collect(), page.revision))
}

/// Reads the records of the `etcd_key`s under a prefix, by key.
///
/// # Errors
///
/// If etcd does not respond, or there are too many.
pub async fn read_key_records(
    api: &MemberApi,
    block: &Value,
    prefix: &str,
) -> Result<BTreeMap<String, KeyRecord>, AccessError> {
    let directory = record_directory("key", block);
    let range = KeyRange::from_prefix(&format!("{directory}{prefix}"));
    let KeyListing::Complete { keys, .. } = api.list_keys(range.key(), range.end(), REFRESH_TIMEOUT).await? else {
        return Err(too_large(&directory).into());
    };

    let entity = KeyOrAuthEntity::from_block(KIND, block);
    let records = keys.into_iter().filter_map(|pair| {
        let location = String::from_utf8(pair.key).ok()?;
        let key = location.strip_prefix(&directory)?.to_owned();
        let revision = pair.mod_revision;
        let owner = entity.parse_record(&pair.value, revision).classify(None, None);
        Some((
            key,
            KeyRecord {
                location,
                revision,
                owner,
            },
        ))
    });
    Ok(records.collect())
}

fn too_large(directory: &str) -> AccessRefusal {
    AccessRefusal::KeysTooLargeForState(format!("the prefix {directory:?}"))
}

/// Finds the prefix that owns a key. A record from a snapshot does not count until its owner has renewed it.
///
/// # Errors
///
/// As [`read`].
pub async fn find_owner_of_key(api: &MemberApi, block: &Value, key: &str) -> Result<Option<PrefixRecord>, AccessError> {
    let (records, _) = read(api, block, None, |prefix| key.starts_with(prefix)).await?;
    let owns_key = |record: &PrefixRecord| record.keys.contains(key) && !matches!(record.owner, Owner::Snapshot { .. });
    Ok(records.into_iter().find(owns_key))
}

pub fn overlap_refusal(block: &Value, record: &PrefixRecord) -> AccessRefusal {
    let cluster = block.known(AUTH.cluster().name()).unwrap_or_default();
    AccessRefusal::PrefixOverlaps {
        prefix: record.prefix.clone(),
        release: manual_commands::removal_command(cluster, "key", &record.location),
    }
}

/// The value of a prefix's record once an `etcd_key` has taken one of its keys. A plan refuses a key that two blocks
/// have, so a prefix of this configuration is giving the key up.
///
/// # Errors
///
/// If the prefix is another state's.
pub fn without_key(block: &Value, record: &PrefixRecord, key: &str) -> Result<Vec<u8>, AccessRefusal> {
    if record.owner == Owner::OtherTerraformObject {
        return Err(overlap_refusal(block, record));
    }
    let mut keys = record.keys.clone();
    keys.remove(key);
    Ok(Contents {
        left: record.owner == Owner::Predecessor,
        keys,
    }
    .encode())
}
