//! Database maintenance: compaction, defragmentation, and the alarm of a full database.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions, GetOptions};

use super::{Alarm, ApiError, MemberApi};

pub struct HashKvResult {
    pub hash: u32,
    /// The revision of the member's last compaction.
    pub compact_revision: i64,
    /// The member's revision when it began to hash.
    pub current_revision: i64,
}

impl MemberApi {
    /// The cluster's revision, read linearizably.
    pub async fn revision(&self, timeout: Duration) -> Result<i64, ApiError> {
        let mut client = self.raw_client();
        let response = self
            .call_with_timeout("get", timeout, client.get("health", Some(GetOptions::new().with_count_only())))
            .await?;
        Ok(response.header().map_or(0, etcd_client::ResponseHeader::revision))
    }

    /// The hash of this member's keys up to a revision, as `etcdctl endpoint hashkv` computes it. Revision 0 means the
    /// current one.
    pub async fn hash_kv(&self, revision: i64, timeout: Duration) -> Result<HashKvResult, ApiError> {
        let mut client = self.raw_client();
        let response = self.call_with_timeout("endpoint hashkv", timeout, client.hash_kv(revision)).await?;
        Ok(HashKvResult {
            hash: response.hash(),
            compact_revision: response.compact_version(),
            current_revision: response.header().map_or(0, etcd_client::ResponseHeader::revision),
        })
    }

    /// Makes the member commit its database, as a side effect of hashing the whole file.
    pub async fn force_backend_commit(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("hash", timeout, client.hash()).await.map(drop)
    }

    /// Drops the history before a revision. With `physical`, etcd responds after it has removed the entries from the
    /// database.
    pub async fn compact(&self, revision: i64, physical: bool, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        let options = CompactionOptions::new();
        let options = if physical { options.with_physical() } else { options };
        let request = client.compact(revision, Some(options));
        self.call_with_timeout("compact", timeout, request).await.map(drop)
    }

    /// Defragments this member's database, which releases its free space. The member serves no requests until that is
    /// done.
    pub async fn defragment(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("defrag", timeout, client.defragment()).await.map(drop)
    }

    /// Disarms an alarm of the member with this ID.
    pub async fn disarm_alarm(&self, member_id: u64, alarm: Alarm, timeout: Duration) -> Result<(), ApiError> {
        self.change_alarm("alarm disarm", AlarmAction::Deactivate, (member_id, alarm), timeout).await
    }

    /// Raises an alarm for the member with this ID, which need not exist.
    pub async fn raise_alarm(&self, member_id: u64, alarm: Alarm, timeout: Duration) -> Result<(), ApiError> {
        self.change_alarm("alarm raise", AlarmAction::Activate, (member_id, alarm), timeout).await
    }

    async fn change_alarm(
        &self,
        call: &str,
        action: AlarmAction,
        (member_id, alarm): (u64, Alarm),
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let kind = match alarm {
            Alarm::NoSpace => AlarmType::Nospace,
            Alarm::Corrupt => AlarmType::Corrupt,
        };
        let mut options = AlarmOptions::new();
        options.with_member(member_id);
        let mut client = self.raw_client();
        let request = client.alarm(action, kind, Some(options));
        self.call_with_timeout(call, timeout, request).await.map(drop)
    }
}
