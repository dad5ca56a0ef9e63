//! Puts the revoked numbers into a key before a snapshot, so that a rollback that reaches no old server has them. The
//! script of scheduled snapshots does the same.

use crate::etcd::api::{ApiError, MemberApi};
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::snapshot::REVOKED_KEY_PREFIX;
use crate::fleet::members::survey::QUERY_TIMEOUT;

/// Each member has a key of its own, so that one with fewer numbers overwrites no other's.
pub(crate) async fn store(api: &MemberApi, member_id: u64, serials: &ExpiringSerials) -> Result<(), ApiError> {
    let (key, lines) = (format!("{REVOKED_KEY_PREFIX}{member_id}"), serials.to_string());
    if serials.is_empty()
        || api
            .get_key_entry(&key, 0, QUERY_TIMEOUT)
            .await?
            .is_some_and(|stored| stored.value.as_deref() == Some(lines.as_bytes()))
    {
        return Ok(());
    }
    api.put(&key, lines.as_bytes(), QUERY_TIMEOUT).await
}
