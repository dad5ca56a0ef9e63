//! The API calls for users' keys. Their values are larger than any other response, so they have their own size limit.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, GetOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use futures::stream::{self, StreamExt as _};

use super::{ApiError, MemberApi, response_limits};
use crate::core::access::KeyRange;
use crate::core::access::prefix::StoredKey;
use crate::core::access::prefix::transactions::DEFAULT_MAX_OPERATIONS;

/// The maximum number of keys in one listing.
pub const MAX_LISTING_KEYS: usize = 10_000;
/// The maximum total size of one listing's keys and values. etcd's default limit for one value is 1.5 MiB.
pub const MAX_LISTING_BYTES: usize = 2 << 20;
/// The number of keys in the first page of a listing. It is small, since etcd builds a whole page in memory and the
/// sizes of the values are not known yet.
const FIRST_PAGE_KEYS: i64 = 16;
const PAGE_GROWTH_FACTOR: i64 = 4;
/// The room in a response for everything but keys and values.
const LISTING_OVERHEAD_BYTES: usize = 256 << 10;
const MAX_PAGE_KEYS: i64 = 1024;
const CONCURRENT_READS: usize = 10;
/// The revision at which a read sees the newest data.
pub const LATEST_REVISION: i64 = 0;
const NO_LEASE: i64 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// The revision of the key's last change.
    pub mod_revision: i64,
}

/// The value and revision of one key that was read by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueAndRevision {
    /// The key's value. `None` if key and value together exceed [`MAX_LISTING_BYTES`].
    pub value: Option<Vec<u8>>,
    /// The revision of the key's last change.
    pub mod_revision: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum KeyListing {
    /// All keys of the range, as they were at one revision.
    Complete { keys: Vec<KeyValue>, revision: i64 },
    /// The range has more than [`MAX_LISTING_KEYS`] keys or [`MAX_LISTING_BYTES`] bytes.
    TooLarge,
}

/// The first keys of a range, without their values.
pub struct NamePage {
    pub keys: Vec<Vec<u8>>,
    /// The cluster's revision.
    pub revision: i64,
    /// The part of the range that follows these keys, if it has more.
    pub rest: Option<KeyRange>,
}

/// Changes that etcd applies together, and only if all conditions hold.
#[derive(Default)]
pub struct Transaction<'a> {
    /// Keys, each with the revision of its last change. A missing key has the revision 0.
    pub unchanged: Vec<(&'a str, i64)>,
    /// Keys, each with the value that it must have.
    pub equal: Vec<(&'a str, &'a [u8])>,
    /// Keys that must not exist.
    pub absent: Vec<String>,
    /// Keys that must have no lease.
    pub unleased: Vec<&'a str>,
    /// A prefix, and the revision after which no key may have been created under it.
    pub nothing_new: Option<(&'a str, i64)>,
    /// Keys, each with its new value. A key without a value is deleted.
    pub changes: Vec<(&'a str, Option<&'a [u8]>)>,
}

/// The smallest key that sorts after `key`.
fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn key_value(pair: etcd_client::KeyValue) -> KeyValue {
    let mod_revision = pair.mod_revision();
    let (key, value) = pair.into_key_value();
    KeyValue { key, value, mod_revision }
}

fn stored_key(pair: etcd_client::KeyValue) -> (Vec<u8>, StoredKey) {
    let revision = pair.mod_revision();
    let has_lease = pair.lease() != NO_LEASE;
    let (key, value) = pair.into_key_value();
    (key, StoredKey { value, revision, has_lease })
}

/// The key that each read of a transaction has found.
fn first_entries(response: &TxnResponse) -> impl Iterator<Item = etcd_client::KeyValue> {
    response.op_responses().into_iter().filter_map(|response| match response {
        TxnOpResponse::Get(mut response) => response.take_kvs().pop(),
        _ => None,
    })
}

impl MemberApi {
    async fn client_for_large_values(&self) -> Result<Client, ApiError> {
        let client = Client::from_channel(
            response_limits::with_size_limits_and_auth_retries(
                self.channel.clone(),
                MAX_LISTING_BYTES + LISTING_OVERHEAD_BYTES,
            ),
            None,
        );
        client
            .await
            .map_err(|error| ApiError::Unreachable { member: self.member_name.clone(), detail: error.to_string() })
    }

    /// Lists the keys from `key` up to `end` with their values, or `key` alone if `end` is empty.
    pub async fn list_keys(&self, key: &[u8], end: &[u8], timeout: Duration) -> Result<KeyListing, ApiError> {
        self.list_keys_at(key, end, LATEST_REVISION, timeout).await
    }

    /// Like [`Self::list_keys`], at a revision.
    pub async fn list_keys_at(
        &self,
        key: &[u8],
        end: &[u8],
        mut revision: i64,
        timeout: Duration,
    ) -> Result<KeyListing, ApiError> {
        let mut client = self.client_for_large_values().await?;
        let mut keys = Vec::new();
        let mut total_bytes = 0;
        let mut start_key = key.to_vec();
        let mut limit = FIRST_PAGE_KEYS;
        loop {
            let options = GetOptions::new().with_range(end).with_limit(limit).with_revision(revision);
            let read = self.call_with_timeout("get", timeout, client.get(start_key, Some(options)));
            let mut page = match self.recent_read_proof.prove_by(read).await {
                Err(ApiError::ResponseTooLarge { .. }) => return Ok(KeyListing::TooLarge),
                page => page?,
            };
            if revision == LATEST_REVISION {
                revision = page.header().map_or(0, etcd_client::ResponseHeader::revision);
            }

            let pairs = page.take_kvs();
            total_bytes += pairs.iter().map(|pair| pair.key().len() + pair.value().len()).sum::<usize>();
            let remaining_keys = usize::try_from(page.count()).unwrap_or(0).max(pairs.len());
            if total_bytes > MAX_LISTING_BYTES || keys.len().saturating_add(remaining_keys) > MAX_LISTING_KEYS {
                return Ok(KeyListing::TooLarge);
            }

            let next_key = pairs.last().filter(|_| page.more()).map(|last| key_after(last.key()));
            keys.extend(pairs.into_iter().map(key_value));
            let Some(next_key) = next_key else {
                return Ok(KeyListing::Complete { keys, revision });
            };
            start_key = next_key;
            limit = MAX_PAGE_KEYS.min(limit * PAGE_GROWTH_FACTOR);
        }
    }

    /// Reads one key; `None` if it does not exist. A value that is too large to be read is left out.
    pub async fn get_key_entry(
        &self,
        key: &str,
        revision: i64,
        timeout: Duration,
    ) -> Result<Option<ValueAndRevision>, ApiError> {
        if let KeyListing::Complete { mut keys, .. } = self.list_keys_at(key.as_bytes(), &[], revision, timeout).await?
        {
            return Ok(keys
                .pop()
                .map(|entry| ValueAndRevision { value: Some(entry.value), mod_revision: entry.mod_revision }));
        }
        let mut client = self.client_for_large_values().await?;
        let request = client.get(key, Some(GetOptions::new().with_revision(revision).with_keys_only()));
        let response = self.call_with_timeout("get", timeout, request).await?;
        Ok(response.kvs().first().map(|pair| ValueAndRevision { value: None, mod_revision: pair.mod_revision() }))
    }

    /// Reads two keys from the member's own data, without a quorum. `None` unless both exist, and the member has
    /// recently proved that it is current.
    pub async fn get_pair_if_current(
        &self,
        keys: [&str; 2],
        timeout: Duration,
    ) -> Result<Option<[KeyValue; 2]>, ApiError> {
        if !self.recent_read_proof.is_proved() {
            return Ok(None);
        }
        let gets = keys.map(|key| TxnOp::get(key, Some(GetOptions::new().with_serializable())));
        let mut client = self.client_for_large_values().await?;
        let response = match self.call_with_timeout("get", timeout, client.txn(Txn::new().and_then(gets))).await {
            Err(ApiError::ResponseTooLarge { .. }) => return Ok(None),
            response => response?,
        };
        let entries = first_entries(&response).map(key_value);
        let readable = entries.filter(|entry| entry.key.len() + entry.value.len() <= MAX_LISTING_BYTES);
        Ok(Vec::from_iter(readable).try_into().ok())
    }

    /// Lists up to `limit` keys of a range, without their values.
    pub async fn list_names(&self, range: &KeyRange, limit: u16, timeout: Duration) -> Result<NamePage, ApiError> {
        let mut client = self.client_for_large_values().await?;
        let options = GetOptions::new().with_range(range.end()).with_limit(limit.into()).with_keys_only();
        let mut page = self.call_with_timeout("get", timeout, client.get(range.key(), Some(options))).await?;
        let last = page.kvs().last().filter(|_| page.more());
        Ok(NamePage {
            rest: last.map(|last| KeyRange::from_bytes(&key_after(last.key()), range.end())),
            revision: page.header().map_or(0, etcd_client::ResponseHeader::revision),
            keys: page.take_kvs().into_iter().take(limit.into()).map(|pair| pair.into_key_value().0).collect(),
        })
    }

    /// Reads those of the keys that exist, with the values of those that are marked `true`. `None` if the values have
    /// more than `max_bytes`.
    pub async fn get_many(
        &self,
        keys: &BTreeMap<&str, bool>,
        revision: i64,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<Option<BTreeMap<String, StoredKey>>, ApiError> {
        let to_operation = |(key, with_value): (&&str, &bool)| {
            let mut options = GetOptions::new().with_revision(revision);
            if !with_value {
                // Unless it has to sort by value, etcd 3.7 answers from its index, which has no leases.
                options = options.with_keys_only().with_sort(SortTarget::Value, SortOrder::Ascend);
            }
            TxnOp::get(*key, Some(options))
        };
        let gets: Vec<TxnOp> = keys.iter().map(to_operation).collect();
        let mut batch_size = DEFAULT_MAX_OPERATIONS;
        'with_smaller_batches: loop {
            let requests: Vec<_> = gets.chunks(batch_size).map(|batch| self.get_batch(batch, timeout)).collect();
            let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_READS);
            let mut entries = BTreeMap::new();
            let mut total_bytes = 0;
            while let Some(response) = responses.next().await {
                let exceeds_limit = |error: &ApiError| {
                    error.has_too_many_operations() || matches!(error, ApiError::ResponseTooLarge { .. })
                };
                if batch_size > 1 && response.as_ref().is_err_and(exceeds_limit) {
                    batch_size /= 2;
                    continue 'with_smaller_batches;
                }
                for (key, entry) in response? {
                    total_bytes += entry.value.len();
                    if let Ok(key) = String::from_utf8(key)
                        && keys.contains_key(key.as_str())
                    {
                        entries.insert(key, entry);
                    }
                }
                if total_bytes > max_bytes {
                    return Ok(None);
                }
            }
            return Ok(Some(entries));
        }
    }

    async fn get_batch(&self, gets: &[TxnOp], timeout: Duration) -> Result<Vec<(Vec<u8>, StoredKey)>, ApiError> {
        let mut client = self.client_for_large_values().await?;
        let response = self.call_with_timeout("get", timeout, client.txn(Txn::new().and_then(gets))).await?;
        Ok(first_entries(&response).map(stored_key).collect())
    }

    /// Commits a [`Transaction`] of these conditions and changes.
    pub async fn compare_and_swap(
        &self,
        unchanged: &[(&str, i64)],
        changes: &[(&str, Option<&[u8]>)],
        timeout: Duration,
    ) -> Result<Option<i64>, ApiError> {
        let transaction =
            Transaction { unchanged: unchanged.to_vec(), changes: changes.to_vec(), ..Transaction::default() };
        self.commit(&transaction, timeout).await
    }

    /// Commits a transaction. Returns the cluster's revision, or `None` if a condition does not hold.
    pub async fn commit(&self, transaction: &Transaction<'_>, timeout: Duration) -> Result<Option<i64>, ApiError> {
        let to_condition = |(key, revision): &(&str, i64)| Compare::mod_revision(*key, CompareOp::Equal, *revision);
        let mut conditions: Vec<Compare> = transaction.unchanged.iter().map(to_condition).collect();
        conditions.extend(transaction.equal.iter().map(|(key, value)| Compare::value(*key, CompareOp::Equal, *value)));
        conditions.extend(transaction.absent.iter().map(|key| Compare::version(key.as_str(), CompareOp::Equal, 0)));
        conditions.extend(transaction.unleased.iter().map(|key| Compare::lease(*key, CompareOp::Equal, NO_LEASE)));
        if let Some((prefix, revision)) = transaction.nothing_new {
            conditions
                .push(Compare::create_revision(prefix, CompareOp::Less, revision.saturating_add(1)).with_prefix());
        }
        let to_operation = |(key, value): &(&str, Option<&[u8]>)| match value {
            Some(value) => TxnOp::put(*key, *value, None),
            None => TxnOp::delete(*key, None),
        };
        let txn =
            Txn::new().when(conditions).and_then(transaction.changes.iter().map(to_operation).collect::<Vec<_>>());
        let mut client = self.client_for_large_values().await?;
        let response = self.call_with_timeout("txn", timeout, client.txn(txn)).await?;
        if !response.succeeded() {
            return Ok(None);
        }
        Ok(response.header().map(etcd_client::ResponseHeader::revision))
    }
}
