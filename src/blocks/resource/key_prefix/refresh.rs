//! Reads the keys of a prefix. It reads no value of a key that is not the resource's own.

use std::collections::BTreeSet;

use super::{prefix_of, read_keys, values};
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{AccessError, REFRESH_TIMEOUT, prefix_records};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::KEY_PREFIX;
use crate::core::access::prefix::{MAX_BYTES, MAX_KEYS, Records};
use crate::core::access::{KeyRange, Owner};
use crate::etcd::api::MemberApi;
use crate::plugin::block::ReadRequest;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

const PAGE_KEYS: u16 = 2000;
const MAX_PAGES: usize = 50;

/// Returns the new state and private state.
pub(super) async fn refresh(
    api: &MemberApi,
    request: &ReadRequest,
    warnings: &mut Diagnostics,
) -> Result<(Value, PrivateState), AccessError> {
    let state = &request.state;
    let private = PrivateState::decode(&request.private);
    if private.is_imported() {
        let private = PrivateState::default()
            .with_flag(PrivateFlag::UnchangedSinceImport)
            .with_flag(PrivateFlag::OwnedByOtherTerraformObject);
        return Ok((state.clone(), private));
    }

    let prefix = prefix_of(state);
    let id = private.terraform_object_id;
    let page = prefix_records::list(api, state).await?;
    let Records { prefixes: records, keys: key_records, revision } =
        prefix_records::read_around(api, state, &page, id.as_ref(), &[prefix].into()).await?;
    let record = records.iter().find(|record| record.is_own);
    let recorded_keys = record.into_iter().flat_map(|record| record.keys.iter().cloned());
    let (keys_in_prefix, strays): (Vec<String>, Vec<String>) = recorded_keys.partition(|key| key.starts_with(prefix));
    if !strays.is_empty() {
        warnings.push(warnings::access_prefix_has_strays(prefix, &strays));
    }
    let own_keys: BTreeSet<String> = values::decode(state).into_keys().chain(keys_in_prefix).collect();
    // The value of an `etcd_key` may be a secret.
    let readable_keys = own_keys.iter().filter(|key| !key_records.contains_key(*key));
    let stored_keys = read_keys(api, &readable_keys.map(|key| (key.as_str(), true)).collect(), revision).await?;

    let mut new_state = values::refreshed(state, &stored_keys);
    let is_record_current = record.is_some_and(|record| {
        record.owner == Owner::ThisResource && record.prefix == prefix && record.keys.iter().eq(stored_keys.keys())
    });
    let mut private = PrivateState::with_only_object_id(id)
        .with_flag_set_to(!is_record_current, PrivateFlag::OwnedByOtherTerraformObject);
    if state.known(KEY_PREFIX.delete_other_keys()) == Some(true) {
        let has_owner = |key: &str| {
            own_keys.contains(key)
                || key_records.contains_key(key)
                || records.iter().any(|record| record.keys.contains(key))
        };
        let names = other_names(api, prefix, has_owner, warnings).await?;
        private.listed_at = (!names.is_empty()).then_some(revision);
        new_state.set(KEY_PREFIX.other_keys(), names);
    }
    Ok((new_state, private))
}

/// The names under the prefix that have no owner and no lease, and that a plan can show. If there are too many, the
/// refresh after their deletion lists the next ones. Warns if keys remain after the last page.
async fn other_names(
    api: &MemberApi,
    prefix: &str,
    has_owner: impl Fn(&str) -> bool,
    warnings: &mut Diagnostics,
) -> Result<Vec<Value>, AccessError> {
    let mut names = Vec::new();
    let mut bytes = 0;
    let mut range = KeyRange::from_prefix(prefix);
    for _ in 0..MAX_PAGES {
        let page = api.list_names(&range, PAGE_KEYS, REFRESH_TIMEOUT).await?;
        let text_keys = page.keys.iter().filter_map(|key| as_safe_text(key).ok());
        let unowned_keys = text_keys.filter(|key| !has_owner(key)).map(|key| (key, false)).collect();
        // A listing has no leases on etcd 3.7.
        for (key, stored) in read_keys(api, &unowned_keys, page.revision).await? {
            let Some(name) = key.strip_prefix(prefix).filter(|_| !stored.has_lease) else {
                continue;
            };
            names.push(name.into());
            bytes += name.len();
            if names.len() == MAX_KEYS || bytes > MAX_BYTES {
                return Ok(names);
            }
        }
        let Some(rest) = page.rest else { return Ok(names) };
        range = rest;
    }
    warnings.push(warnings::access_prefix_partly_searched(prefix, MAX_PAGES * usize::from(PAGE_KEYS)));
    Ok(names)
}
