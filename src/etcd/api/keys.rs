//! Users' keys. Their values are larger than any other answer, so they have a bound of their own.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};

use super::{Api, ApiError, bounds};

/// The most keys of one listing.
pub const MOST_KEYS: usize = 10_000;
/// The most bytes of one listing's keys and values. etcd's default limit for one value is 1.5 MiB.
pub const MOST_BYTES: usize = 2 << 20;
/// etcd builds a whole page in memory, and the sizes of the values are not known yet. So pages begin small.
const FIRST_PAGE: i64 = 16;
const LARGEST_PAGE: i64 = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// The revision of its last change.
    pub revision: i64,
}

/// One key that was asked for by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `None` if key and value have more than [`MOST_BYTES`].
    pub value: Option<Vec<u8>>,
    /// The revision of its last change.
    pub revision: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Listing {
    /// All keys as they were at this revision.
    Complete { keys: Vec<Stored>, revision: i64 },
    /// More than [`MOST_KEYS`] or [`MOST_BYTES`].
    TooLarge,
}

impl Api {
    async fn client_for_large_values(&self) -> Result<Client, ApiError> {
        let client = Client::from_channel(bounds::bounded(self.channel.clone(), MOST_BYTES + (256 << 10)), None);
        client.await.map_err(|error| ApiError::Unreachable {
            member: self.member.clone(),
            detail: error.to_string(),
        })
    }

    /// The keys from `key` up to `end`, or `key` alone if `end` is empty.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn list(&self, key: &[u8], end: &[u8], timeout: Duration) -> Result<Listing, ApiError> {
        let mut client = self.client_for_large_values().await?;
        let (mut keys, mut bytes, mut revision) = (Vec::new(), 0, 0);
        let (mut from, mut limit) = (key.to_vec(), FIRST_PAGE);
        loop {
            let options = GetOptions::new()
                .with_range(end)
                .with_limit(limit)
                .with_revision(revision);
            let mut page = match self.call("get", timeout, client.get(from, Some(options))).await {
                Err(ApiError::TooMuch { .. }) => return Ok(Listing::TooLarge),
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
            if bytes > MOST_BYTES || keys.len().saturating_add(left) > MOST_KEYS {
                return Ok(Listing::TooLarge);
            }
            let next = pairs
                .last()
                .filter(|_| page.more())
                .map(|last| [last.key(), &[0]].concat());
            keys.extend(pairs.into_iter().map(|pair| {
                let revision = pair.mod_revision();
                let (key, value) = pair.into_key_value();
                Stored { key, value, revision }
            }));
            let Some(next) = next else {
                return Ok(Listing::Complete { keys, revision });
            };
            (from, limit) = (next, LARGEST_PAGE.min(limit * 4));
        }
    }

    /// One key, if it exists. A value that is too large to be read is left out.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn entry(&self, key: &str, timeout: Duration) -> Result<Option<Entry>, ApiError> {
        if let Listing::Complete { mut keys, .. } = self.list(key.as_bytes(), &[], timeout).await? {
            return Ok(keys.pop().map(|stored| Entry {
                value: Some(stored.value),
                revision: stored.revision,
            }));
        }
        let mut client = self.client_for_large_values().await?;
        let asked = client.get(key, Some(GetOptions::new().with_keys_only()));
        let answer = self.call("get", timeout, asked).await?;
        Ok(answer.kvs().first().map(|pair| Entry {
            value: None,
            revision: pair.mod_revision(),
        }))
    }

    /// Makes all changes at once, if each key in `seen` was last changed at its revision. A missing key has the revision 0. A change without a value
    /// deletes its key. Returns the cluster's revision if the changes were made.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn change_unless_changed(
        &self,
        seen: &[(&str, i64)],
        changes: &[(&str, Option<&[u8]>)],
        timeout: Duration,
    ) -> Result<Option<i64>, ApiError> {
        let unchanged = |(key, revision): &(&str, i64)| Compare::mod_revision(*key, CompareOp::Equal, *revision);
        let change = |(key, value): &(&str, Option<&[u8]>)| match value {
            Some(value) => TxnOp::put(*key, *value, None),
            None => TxnOp::delete(*key, None),
        };
        let txn = Txn::new()
            .when(seen.iter().map(unchanged).collect::<Vec<_>>())
            .and_then(changes.iter().map(change).collect::<Vec<_>>());
        let mut client = self.client();
        let answer = self.call("txn", timeout, client.txn(txn)).await?;
        Ok(answer
            .header()
            .filter(|_| answer.succeeded())
            .map(etcd_client::ResponseHeader::revision))
    }
}
