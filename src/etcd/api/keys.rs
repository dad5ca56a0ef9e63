//! The API calls for users' keys. Their values are larger than any other response, so they have their own size limit.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};

use super::{ApiError, MemberApi, response_limits};

/// The maximum number of keys in one listing.
pub const MAX_LISTING_KEYS: usize = 10_000;
/// The maximum total size of one listing's keys and values. etcd's default limit for one value is 1.5 MiB.
pub const MAX_LISTING_BYTES: usize = 2 << 20;
/// The number of keys in the first page of a listing. It is small, since etcd builds a whole page in memory and the
/// sizes of the values are not known yet.
const FIRST_PAGE_KEYS: i64 = 16;
const MAX_PAGE_KEYS: i64 = 1024;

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

impl MemberApi {
    async fn client_for_large_values(&self) -> Result<Client, ApiError> {
        let client = Client::from_channel(
            response_limits::with_size_limits_and_auth_retries(self.channel.clone(), MAX_LISTING_BYTES + (256 << 10)),
            None,
        );
        client.await.map_err(|error| ApiError::Unreachable {
            member: self.member_name.clone(),
            detail: error.to_string(),
        })
    }

    /// Lists the keys from `key` up to `end` with their values, or `key` alone if `end` is empty.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn list_keys(&self, key: &[u8], end: &[u8], timeout: Duration) -> Result<KeyListing, ApiError> {
        let mut client = self.client_for_large_values().await?;
        let (mut keys, mut bytes, mut revision) = (Vec::new(), 0, 0);
        let (mut from, mut limit) = (key.to_vec(), FIRST_PAGE_KEYS);
        loop {
            let options = GetOptions::new()
                .with_range(end)
                .with_limit(limit)
                .with_revision(revision);
            let mut page = match self
                .call_with_timeout("get", timeout, client.get(from, Some(options)))
                .await
            {
                Err(ApiError::ResponseTooLarge { .. }) => return Ok(KeyListing::TooLarge),
                page => page?,
            };
            if revision == 0 {
                revision = page.header().map_or(0, etcd_client::ResponseHeader::revision);
            }
            let pairs = page.take_kvs();
            bytes += pairs
                .iter()
                .map(|pair| pair.key().len() + pair.value().len())
                .sum::<usize>();
            let left = usize::try_from(page.count()).unwrap_or(0).max(pairs.len());
            if bytes > MAX_LISTING_BYTES || keys.len().saturating_add(left) > MAX_LISTING_KEYS {
                return Ok(KeyListing::TooLarge);
            }
            let next = pairs
                .last()
                .filter(|_| page.more())
                .map(|last| [last.key(), &[0]].concat());
            keys.extend(pairs.into_iter().map(|pair| {
                let revision = pair.mod_revision();
                let (key, value) = pair.into_key_value();
                KeyValue {
                    key,
                    value,
                    mod_revision: revision,
                }
            }));
            let Some(next) = next else {
                return Ok(KeyListing::Complete { keys, revision });
            };
            (from, limit) = (next, MAX_PAGE_KEYS.min(limit * 4));
        }
    }

    /// Reads one key; `None` if it does not exist. A value that is too large to be read is left out.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn get_key_entry(&self, key: &str, timeout: Duration) -> Result<Option<ValueAndRevision>, ApiError> {
        if let KeyListing::Complete { mut keys, .. } = self.list_keys(key.as_bytes(), &[], timeout).await? {
            return Ok(keys.pop().map(|stored| ValueAndRevision {
                value: Some(stored.value),
                mod_revision: stored.mod_revision,
            }));
        }
        let mut client = self.client_for_large_values().await?;
        let queried = client.get(key, Some(GetOptions::new().with_keys_only()));
        let response = self.call_with_timeout("get", timeout, queried).await?;
        Ok(response.kvs().first().map(|pair| ValueAndRevision {
            value: None,
            mod_revision: pair.mod_revision(),
        }))
    }

    /// Applies all `changes` in one transaction, if each key in `observed` was last modified at the given revision.
    /// A missing key has the revision 0. A change without a value deletes its key. Returns the cluster's revision, or
    /// `None` if a comparison failed.
    ///
    /// # Errors
    ///
    /// [`ApiError`].
    pub async fn compare_and_swap(
        &self,
        observed: &[(&str, i64)],
        changes: &[(&str, Option<&[u8]>)],
        timeout: Duration,
    ) -> Result<Option<i64>, ApiError> {
        let unchanged = |(key, revision): &(&str, i64)| Compare::mod_revision(*key, CompareOp::Equal, *revision);
        let change = |(key, value): &(&str, Option<&[u8]>)| match value {
            Some(value) => TxnOp::put(*key, *value, None),
            None => TxnOp::delete(*key, None),
        };
        let txn = Txn::new()
            .when(observed.iter().map(unchanged).collect::<Vec<_>>())
            .and_then(changes.iter().map(change).collect::<Vec<_>>());
        let mut client = self.raw_client();
        let response = self.call_with_timeout("txn", timeout, client.txn(txn)).await?;
        Ok(response
            .header()
            .filter(|_| response.succeeded())
            .map(etcd_client::ResponseHeader::revision))
    }
}
