//! The API calls for leases, and for keys that are attached to a lease.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, Error, PutOptions, Txn, TxnOp, TxnOpResponse};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::rejection_reason::RejectionReason;
use super::{ApiError, MemberApi};

const MAX_CONCURRENT_REVOCATIONS: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreateKeyOutcome {
    /// The key was created, and is attached to the lease.
    Created,
    AlreadyExists {
        value: String,
        /// The ID of the existing key's lease; 0 if it has none.
        lease_id: i64,
    },
}

impl MemberApi {
    /// Grants a lease that expires unless it is kept alive. Returns its ID.
    pub async fn lease_grant(&self, ttl: Duration, timeout: Duration) -> Result<i64, ApiError> {
        let mut client = self.raw_client();
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let request = client.lease_grant(seconds, None);
        Ok(self.call_with_timeout("lease grant", timeout, request).await?.id())
    }

    /// Renews a lease for its full TTL. Returns `false` if it has already expired.
    pub async fn lease_keep_alive(&self, lease_id: i64, timeout: Duration) -> Result<bool, ApiError> {
        let mut client = self.raw_client();
        let request = async {
            match client.lease_keep_alive(lease_id).await {
                Ok(_) => Ok(true),
                Err(Error::LeaseKeepAliveError(_)) => Ok(false),
                Err(error) => Err(error),
            }
        };
        self.call_with_timeout("lease keep-alive", timeout, request).await
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn lease_revoke(&self, lease_id: i64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        let request = client.lease_revoke(lease_id);
        self.call_with_timeout("lease revoke", timeout, request).await.map(drop)
    }

    /// Revokes those of the leases that still exist.
    pub async fn revoke_leases(&self, lease_ids: &[i64], timeout_for_each: Duration) -> Result<(), ApiError> {
        let revoke = |lease_id| async move {
            match self.lease_revoke(lease_id, timeout_for_each).await {
                Err(error) if error.is_rejected_for(RejectionReason::NoSuchLease) => Ok(()),
                outcome => outcome,
            }
        };
        stream::iter(lease_ids.to_vec()).map(Ok).try_for_each_concurrent(MAX_CONCURRENT_REVOCATIONS, revoke).await
    }

    /// Creates a key that is attached to a lease, unless the key exists.
    pub async fn create_leased_key(
        &self,
        key: &str,
        value: &str,
        lease_id: i64,
        timeout: Duration,
    ) -> Result<CreateKeyOutcome, ApiError> {
        let mut client = self.raw_client();
        let create = TxnOp::put(key, value, Some(PutOptions::new().with_lease(lease_id)));
        let txn = Txn::new()
            .when([Compare::create_revision(key, CompareOp::Equal, 0)])
            .and_then([create])
            .or_else([TxnOp::get(key, None)]);
        let txn_response = self.call_with_timeout("txn", timeout, client.txn(txn)).await?;
        if txn_response.succeeded() {
            return Ok(CreateKeyOutcome::Created);
        }
        let existing_entry = txn_response.op_responses().into_iter().find_map(|response| match response {
            TxnOpResponse::Get(range) => {
                range.kvs().first().map(|kv| (String::from_utf8_lossy(kv.value()).into_owned(), kv.lease()))
            }
            _ => None,
        });
        let (value, lease_id) = existing_entry.unwrap_or_default();
        Ok(CreateKeyOutcome::AlreadyExists { value, lease_id })
    }
}
