//! A key's value in configuration, plan and state: as text, in base64, or as a secret that is not stored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::key_name;
use crate::blocks::keys_and_auth::{AccessError, error_diagnostic};
use crate::config::field::Field;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::{KEY, decode_base64};
use crate::core::access::AccessRefusal;
use crate::etcd::api::keys::{MAX_LISTING_BYTES, ValueAndRevision};
use crate::plugin::block::ApplyRequest;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

fn value_bytes(block: &Value, text_field: Field<String>, base64_field: Field<String>) -> Option<Vec<u8>> {
    block.known(text_field).map(Into::into).or_else(|| decode_base64(block.known(base64_field)?))
}

/// The key's value from `value` or `value_base64`, which plans and the state show. `None` for a write-only secret.
pub(super) fn non_secret_value(block: &Value) -> Option<Vec<u8>> {
    value_bytes(block, KEY.value(), KEY.value_base64())
}

pub(super) fn write_only_value(config: &Value) -> Option<Vec<u8>> {
    value_bytes(config, KEY.value_wo(), KEY.value_base64_wo())
}

/// Whether the planned value is known to be byte-exact, so that it may be written. With `ignore_changes` it comes from
/// the state, which may have a sanitized copy unless a private flag says otherwise.
pub(super) fn planned_value_is_byte_exact(request: &ApplyRequest) -> bool {
    non_secret_value(&request.planned) == non_secret_value(&request.config)
        || PrivateState::decode(&request.private).has_flag(PrivateFlag::StateHasExactKeyValue)
}

pub(super) fn validate(config: &Value) -> Option<Diagnostic> {
    let forms = [KEY.value(), KEY.value_base64(), KEY.value_wo(), KEY.value_base64_wo()].map(|form| config.get(form));
    let version = config.get(KEY.value_wo_version());
    if version.is_unknown() || forms.iter().any(|form| form.is_unknown()) {
        return None;
    }
    let set_forms = forms.iter().filter(|form| !form.is_null()).count();
    let is_secret = !config.get(KEY.value_wo()).is_null() || !config.get(KEY.value_base64_wo()).is_null();
    let has_version = !version.is_null();
    if set_forms != 1 || is_secret != has_version {
        let detail = "Set `value` or `value_base64`. For a secret, set `value_wo` or `value_base64_wo` instead, together with `value_wo_version`. \
                      Terraform does not store a secret, so only its version shows a change.";
        return Some(Diagnostic::error("A key needs exactly one value", detail).at(KEY.value()));
    }
    let refusal =
        check_key_and_value_size(key_name(config), &write_only_value(config).or_else(|| non_secret_value(config))?)
            .err()?;
    Some(error_diagnostic("The key's value is too large", &refusal).at(KEY.value()))
}

/// Refuses a key and value that together are too large for a refresh to read back.
pub(super) fn check_key_and_value_size(key: &str, value: &[u8]) -> Result<(), AccessError> {
    match key.len() + value.len() {
        size if size > MAX_LISTING_BYTES => Err(AccessRefusal::ValueTooLargeToRefresh(size).into()),
        _ => Ok(()),
    }
}

/// Plans `value_base64` if the configuration does not set it: null, or the prior value if the configuration has no
/// value at all. That happens if `ignore_changes` has copied the state's null.
pub(super) fn plan_value_base64(prior: &Value, config: &Value, planned: &mut Value) {
    if config.get(KEY.value_base64()).is_null() {
        let has_no_value =
            [KEY.value(), KEY.value_wo(), KEY.value_base64_wo()].iter().all(|form| config.get(*form).is_null());
        let value_base64 = if has_no_value { prior.get(KEY.value_base64()).clone() } else { Value::Null };
        planned.set(KEY.value_base64(), value_base64);
    }
}

/// Returns `state` with the value and revision that the key has in etcd. A secret stays out of the state: if its
/// revision has changed, `value_wo_version` becomes null, so that the plan shows the drift.
pub(super) fn refreshed_state(
    mut state: Value,
    entry: &ValueAndRevision,
    private: &PrivateState,
) -> Result<Value, AccessError> {
    let prior_value = non_secret_value(&state);
    // An import can't tell whether the value is a secret.
    let is_secret = !state.get(KEY.value_wo_version()).is_null() || prior_value.is_none();
    if is_secret {
        if state.known(KEY.revision()) != Some(entry.mod_revision) {
            state.set(KEY.value_wo_version(), Value::Null);
            // `ignore_changes` may have kept the value from before the secret.
            state.set(KEY.value(), Value::Null);
        }
    } else {
        let too_large = || AccessRefusal::KeysTooLargeForState(format!("the key {:?}", key_name(&state)));
        let value = entry.value.as_deref().ok_or_else(too_large)?;
        // The configuration's own spelling stays, also with escape sequences.
        if prior_value.as_deref() != Some(value) {
            let text =
                as_safe_text(value).ok().filter(|_| !private.has_flag(PrivateFlag::KeyValueIsConfiguredAsBase64));
            state.set(KEY.value(), text);
            state.set(KEY.value_base64(), text.is_none().then(|| STANDARD.encode(value)));
        }
    }
    state.set(KEY.revision(), entry.mod_revision);
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(attributes: &[(&str, Value)]) -> Value {
        let named = attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        Value::Map(named.collect())
    }

    fn refreshed_text_and_base64(state: &[(&str, Value)], value: &[u8], private: &PrivateState) -> [Option<String>; 2] {
        let there = ValueAndRevision { value: Some(value.to_vec()), mod_revision: 7 };
        let state = refreshed_state(block(state), &there, private).unwrap();
        ["value", "value_base64"].map(|name| state.get(name).as_str().map(str::to_owned))
    }

    #[test]
    fn a_refresh_gives_text_or_base64_and_no_secret() {
        let plain = |text: &str| [Some(text.to_owned()), None];
        let none = PrivateState::default();
        let encoded = |text: &str| [None, Some(text.to_owned())];
        let old = [("value", "old".into())];
        assert_eq!(refreshed_text_and_base64(&old, b"a\r\n", &none), plain("a\r\n"));
        assert_eq!(refreshed_text_and_base64(&old, b"\xff", &none), encoded("/w=="));
        assert_eq!(refreshed_text_and_base64(&old, b"\x1b", &none), encoded("Gw=="));
        assert_eq!(refreshed_text_and_base64(&[("value", "\u{1b}".into())], b"\x1b", &none), plain("\u{1b}"));
        let binary = [("value_base64", "/w\r\n".into())];
        assert_eq!(refreshed_text_and_base64(&binary, b"\xff", &none), encoded("/w\r\n"));
        assert_eq!(refreshed_text_and_base64(&binary, b"a", &none), plain("a"));
        assert_eq!(
            refreshed_text_and_base64(
                &binary,
                b"a",
                &none.clone().with_flag(PrivateFlag::KeyValueIsConfiguredAsBase64)
            ),
            encoded("YQ==")
        );
        assert_eq!(refreshed_text_and_base64(&[], b"hush", &none), [None, None]);
        let switched = [("value", "old".into()), ("value_wo_version", 1.into())];
        assert_eq!(refreshed_text_and_base64(&switched, b"hush", &none), [None, None]);
    }

    #[test]
    fn a_key_needs_exactly_one_value_within_the_size_limit() {
        let version = ("value_wo_version", Value::from(1));
        assert!(validate(&block(&[("value_base64", "".into())])).is_none());
        assert!(validate(&block(&[("value_base64_wo", "YQ==".into()), version.clone()])).is_none());
        assert!(validate(&block(&[("value", "a".into()), ("value_base64", "YQ==".into())])).is_some());
        assert!(validate(&block(&[("value", "a".into()), version])).is_some());
        let large = validate(&block(&[("key", "k".into()), ("value", "v".repeat(MAX_LISTING_BYTES).into())]));
        assert_eq!(large.unwrap().code, Some("access-value-too-large"));
    }
}
