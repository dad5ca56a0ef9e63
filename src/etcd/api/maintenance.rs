//! Database maintenance: compaction, defragmentation, and the alarm of a full database.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions, GetOptions};

use super::{Alarm, Api, ApiError};

pub struct KeysHash {
    pub value: u32,
    /// The revision of the member's last compaction.
    pub compaction: i64,
    /// The member's revision when it began to hash.
    pub current: i64,
}

impl Api {
    /// The cluster's revision, read linearizably.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn revision(&self, timeout: Duration) -> Result<i64, ApiError> {
        let mut client = self.client();
        let answer = self
            .call(
                "get",
                timeout,
                client.get("health", Some(GetOptions::new().with_count_only())),
            )
            .await?;
        Ok(answer.header().map_or(0, etcd_client::ResponseHeader::revision))
    }

    /// The hash of this member's keys up to a revision. Revision 0 is its current one.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn hash(&self, revision: i64, timeout: Duration) -> Result<KeysHash, ApiError> {
        let mut client = self.client();
        let answer = self.call("endpoint hashkv", timeout, client.hash_kv(revision)).await?;
        Ok(KeysHash {
            value: answer.hash(),
            compaction: answer.compact_version(),
            current: answer.header().map_or(0, etcd_client::ResponseHeader::revision),
        })
    }

    /// Makes the member commit its database, as a side effect of hashing the whole file.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn commit(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call("hash", timeout, client.hash()).await.map(drop)
    }

    /// Drops the history before a revision. With `physical`, etcd answers after it has removed the entries from the database.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn compact(&self, revision: i64, physical: bool, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        let options = CompactionOptions::new();
        let options = if physical { options.with_physical() } else { options };
        let asked = client.compact(revision, Some(options));
        self.call("compact", timeout, asked).await.map(drop)
    }

    /// Writes this member's database again, without the space that is free in it. The member answers no requests meanwhile.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn defragment(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call("defrag", timeout, client.defragment()).await.map(drop)
    }

    /// Takes a member's alarm back.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn disarm(&self, member: u64, alarm: Alarm, timeout: Duration) -> Result<(), ApiError> {
        let kind = match alarm {
            Alarm::NoSpace => AlarmType::Nospace,
            Alarm::Corrupt => AlarmType::Corrupt,
        };
        let mut options = AlarmOptions::new();
        options.with_member(member);
        let mut client = self.client();
        let asked = client.alarm(AlarmAction::Deactivate, kind, Some(options));
        self.call("alarm disarm", timeout, asked).await.map(drop)
    }
}
