//! Finds the losses that the plan of a prefix does not show clearly.

use super::{prefix_of, values};
use crate::blocks::keys_and_auth::error_diagnostic;
use crate::blocks::keys_and_auth::regrouping::deletable_other_keys;
use crate::blocks::keys_and_auth::warnings;
use crate::config::schema::access::KEY_PREFIX;
use crate::core::access::AccessRefusal;
use crate::plugin::block::PlanRequest;
use crate::plugin::diagnostics::Diagnostic;

/// Refuses a new prefix for values that Terraform does not have. `ignore_changes` copies their null from the state.
pub(super) fn refuse_lost_values(PlanRequest { prior, planned, .. }: &PlanRequest) -> Option<Diagnostic> {
    let old_prefix = prior.known(KEY_PREFIX.prefix())?;
    let binary_values = planned.get(KEY_PREFIX.values_base64());
    if planned.known(KEY_PREFIX.prefix())? == old_prefix || binary_values.is_unknown() {
        return None;
    }
    let keys: Vec<String> = planned
        .known(KEY_PREFIX.values())?
        .iter()
        .filter(|(name, value)| value.is_null() && binary_values.entry(name).is_null())
        .map(|(name, _)| format!("{old_prefix}{name}"))
        .collect();
    if keys.is_empty() {
        return None;
    }
    let cluster = prior.known(KEY_PREFIX.cluster().name()).unwrap_or_default().to_owned();
    let refusal = AccessRefusal::NewPrefixLosesValues { cluster, keys };
    Some(error_diagnostic("The change of the prefix would lose values", &refusal.into()).at(KEY_PREFIX.prefix()))
}

/// Warns if a prefix that ends in the middle of a word deletes keys, as `/app` deletes `/apple`.
pub(super) fn warn_of_neighbors(PlanRequest { prior, planned, .. }: &PlanRequest) -> Option<Diagnostic> {
    let prefix = prefix_of(planned);
    if !prefix.ends_with(char::is_alphanumeric) {
        return None;
    }
    let configured = values::decode(planned);
    let directory = format!("{prefix}/");
    let keys: Vec<String> = deletable_other_keys(prior, planned)
        .into_iter()
        .filter(|key| !key.starts_with(&directory) && !configured.contains_key(key))
        .collect();
    let warning = warnings::access_prefix_deletes_neighbors(prefix, &keys);
    (!keys.is_empty()).then(|| warning.at(KEY_PREFIX.prefix()))
}
