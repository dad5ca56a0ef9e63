//! The ordinary create, update and delete of a key, in one request. Its conditions say what the reads would have found.
//! If one fails, nothing has changed, and the caller reads and decides as usual.
//!
//! Each request falsifies its own conditions. So it may be repeated, and does no harm if it arrives late.

use super::{key_name, value};
use crate::blocks::keys_and_auth::create_or_update::cluster_data_was_replaced;
use crate::blocks::keys_and_auth::ownership_claims::{KeyOrAuthEntity, record_directory};
use crate::blocks::keys_and_auth::{ABSENT_REVISION, AccessError, REFRESH_TIMEOUT, TargetCluster, prefix_records};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::KEY;
use crate::core::access::key_ownership::KeyWriteReason;
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::Transaction;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::ApplyRequest;
use crate::plugin::value::Value;

/// A larger value takes longer than the reads. On a thin line, its member would seem to have failed.
const MAX_VALUE_BYTES: usize = 64 << 10;

pub(super) enum OrdinaryWrite {
    /// There is no key, no record of it, and no record of a prefix that is newer than the revision.
    Create { prefix_directory: String, revision_without_prefix: i64 },
    /// The key is as the state has it, and the record is this object's.
    Update { key_revision: i64 },
}

impl OrdinaryWrite {
    pub(super) fn of(
        cluster: &TargetCluster<'_>,
        request: &ApplyRequest,
        reason: KeyWriteReason,
        value: &[u8],
    ) -> Option<Self> {
        let ApplyRequest { prior, planned, private, .. } = request;
        // A new version of a secret may have the same value, which is not written again.
        let changes_known_value = || {
            value::non_secret_value(prior).is_some_and(|prior_value| prior_value != value)
                && PrivateState::decode(private).has_flag(PrivateFlag::StateHasExactKeyValue)
        };
        match reason {
            _ if value.len() > MAX_VALUE_BYTES => None,
            KeyWriteReason::Create => Some(Self::Create {
                prefix_directory: record_directory(prefix_records::KIND, planned),
                revision_without_prefix: cluster.revision_without_prefix_for(key_name(planned))?,
            }),
            KeyWriteReason::ValueChanged if changes_known_value() && !cluster_data_was_replaced(prior, planned) => {
                Some(Self::Update { key_revision: prior.known(KEY.revision())? })
            }
            _ => None,
        }
    }

    /// Writes the key and its record, each given with its value. Returns their revision, or `None` if it wrote nothing.
    pub(super) async fn commit(
        &self,
        api: MemberApi,
        (key, value): (&str, &[u8]),
        (record, object_id): (&str, &[u8]),
    ) -> Result<Option<i64>, AccessError> {
        let mut transaction =
            Transaction { changes: vec![(record, Some(object_id)), (key, Some(value))], ..Transaction::default() };
        match self {
            Self::Create { prefix_directory, revision_without_prefix } => {
                transaction.unchanged = vec![(key, ABSENT_REVISION), (record, ABSENT_REVISION)];
                transaction.nothing_new = Some((prefix_directory, *revision_without_prefix));
            }
            Self::Update { key_revision } => {
                transaction.unchanged = vec![(key, *key_revision)];
                transaction.equal = vec![(record, object_id)];
            }
        }
        match api.commit(&transaction, REFRESH_TIMEOUT).await {
            // The usual transaction has fewer conditions, and explains the limit.
            Err(error) if error.is_request_too_large() || error.has_too_many_operations() => Ok(None),
            outcome => Ok(outcome?),
        }
    }
}

/// The ID that the key's record has to have for an ordinary delete. `None` if a create of the key follows, or this
/// process has created a newer object.
pub(super) fn id_for_delete(connections: &Connections, entity: &KeyOrAuthEntity, private: &[u8]) -> Option<String> {
    let id = PrivateState::decode(private).terraform_object_id?;
    (!entity.is_being_replaced(private) && !entity.has_newer_owner(connections, None, private)).then(|| id.to_string())
}

/// Deletes the key and its record, if that has this ID. Returns whether it did.
pub(super) async fn delete(
    api: MemberApi,
    prior: &Value,
    entity: &KeyOrAuthEntity,
    id: &str,
) -> Result<bool, AccessError> {
    let record = entity.owner_record_etcd_key();
    let transaction = Transaction {
        equal: vec![(record, id.as_bytes())],
        changes: vec![(key_name(prior), None), (record, None)],
        ..Transaction::default()
    };
    Ok(api.commit(&transaction, REFRESH_TIMEOUT).await?.is_some())
}
