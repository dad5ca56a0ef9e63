//! Remembered attributes: write-only attributes whose values the provider keeps in private state. Pure.
//!
//! A block that takes a whole other object would have all of it in its state, and every plan would show it. Such an
//! attribute is write-only for Terraform: it is null in each plan and state. Between runs its value is in private
//! state, which no plan shows. Before a block is called, [`restore_values`] puts the value back, and afterward
//! [`extract_values`] removes it again, so blocks see it like any other attribute. Terraform needs a visible difference
//! to plan a change, so a short computed text, the revision, changes with the value.
//!
//! A state of an older provider version has the value itself. A state upgrade has no private state, so
//! [`carry_over_values`] puts the value into a sensitive attribute until the next refresh or change.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use sha2::{Digest as _, Sha256};

use super::codec::{attributes_type, decode_state};
use super::path::{Path, Step};
use super::plan;
use super::schema::{Attribute, AttributeKind, RememberedSpec, Schema, Type};
use super::value::{Value, from_value};

/// The prefix of a private state that has remembered values. The values fill the first line, and the block's own
/// private state follows.
const PRIVATE_STATE_PREFIX: &[u8] = b"remembered=";

/// The values of remembered attributes by name, as private state has them.
pub(crate) type SavedValues = BTreeMap<String, Json>;

/// A state with its remembered values restored, as the block sees it.
pub(crate) struct RestoredState {
    /// The state, including the values of remembered attributes.
    pub state: Value,
    /// The block's own part of the private state.
    pub block_private_state: Vec<u8>,
    /// The remembered values from the private state.
    pub saved_values: SavedValues,
    /// The name of a remembered attribute whose value is neither in the state nor in private state, if there is one.
    pub missing_attribute: Option<&'static str>,
}

fn remembered_attributes(schema: &Schema) -> impl Iterator<Item = (&Attribute, RememberedSpec)> {
    schema.attributes.iter().filter_map(|one| Some((one, one.remembered?)))
}

fn attribute_type(one: &Attribute) -> Type {
    match attributes_type(std::slice::from_ref(one)) {
        Type::Object(mut types) => types.remove(one.name).unwrap_or(Type::Dynamic),
        other => other,
    }
}

#[must_use]
pub(crate) fn has_remembered_attributes(schema: &Schema) -> bool {
    remembered_attributes(schema).next().is_some()
}

/// Whether `value` has null for a remembered attribute that the configuration sets. That shows that this Terraform
/// supports write-only attributes.
#[must_use]
pub(crate) fn terraform_omitted_values(schema: &Schema, config: &Value, value: &Value) -> bool {
    !value.is_null()
        && remembered_attributes(schema)
            .any(|(one, _)| !config.entry(one.name).is_null() && value.entry(one.name).is_null())
}

/// Restores the remembered values into a state, from private state or from the attributes that carry them over a state
/// upgrade.
#[must_use]
pub(crate) fn restore_values(schema: &Schema, mut state: Value, private: &[u8]) -> RestoredState {
    let (saved_values, block_private_state) = decode_private_state(private);
    let mut missing_attribute = None;
    if !state.is_null() {
        for (one, next) in remembered_attributes(schema) {
            let r#type = attribute_type(one);
            if state.entry(one.name).is_null() {
                let carried = state.entry(next.carry_over_attribute).as_str();
                let carried = carried.and_then(|text| serde_json::from_str(text).ok());
                let value = [saved_values.get(one.name), carried.as_ref()]
                    .into_iter()
                    .flatten()
                    .find_map(|json| decode_state(json, &r#type).ok())
                    .unwrap_or_default();
                if value.is_null() {
                    missing_attribute = Some(one.name);
                }
                state.set_entry(one.name, value);
            }
            state.set_entry(next.carry_over_attribute, Value::Null);
        }
    }
    RestoredState {
        state,
        block_private_state,
        saved_values,
        missing_attribute,
    }
}

/// Copies remembered attributes from the configuration into a plan in which they are null.
pub(crate) fn fill_from_config(schema: &Schema, planned: &mut Value, config: &Value) {
    if planned.is_null() {
        return;
    }
    for (one, next) in remembered_attributes(schema) {
        if planned.entry(one.name).is_null() {
            let this = std::slice::from_ref(one);
            let mut value = Value::object([(one.name, config.entry(one.name).clone())]);
            plan::fill_defaults(this, &mut value, config);
            plan::set_write_only_to_null(this, &mut value);
            planned.set_entry(one.name, value.entry(one.name).clone());
        }
        planned.set_entry(next.carry_over_attribute, Value::Null);
    }
}

/// Copies the nested attributes whose changes are ignored from the plan into the prior state, so that no block sees a
/// change in them.
pub(crate) fn copy_ignored_attributes(schema: &Schema, prior: &mut Value, planned: &Value) {
    for (one, next) in remembered_attributes(schema) {
        let mut value = prior.entry(one.name).clone();
        let now = planned
            .entry(one.name)
            .as_map()
            .and_then(|all| all.get(next.change_ignored_attribute));
        if let Some(now) = now.filter(|_| !value.is_null()) {
            value.set_entry(next.change_ignored_attribute, now.unknown_as_null());
            prior.set_entry(one.name, value);
        }
    }
}

fn without_ignored_attribute(value: &Value, next: RememberedSpec) -> Value {
    let mut value = value.clone();
    if let Value::Map(attributes) = &mut value {
        attributes.remove(next.change_ignored_attribute);
    }
    value
}

/// Sets the revision text of each remembered attribute. If a state in `before` has the same value, its revision is
/// kept.
pub(crate) fn update_revisions(schema: &Schema, value: &mut Value, before: &[&Value]) {
    if value.is_null() {
        return;
    }
    for (one, next) in remembered_attributes(schema) {
        let now = &without_ignored_attribute(value.entry(one.name), next);
        let text = if now.is_null() {
            Value::Null
        } else if now.is_wholly_known() {
            choose_revision_text(one, now, next, before).into()
        } else {
            Value::Unknown
        };
        value.set_entry(next.revision_attribute, text);
        value.set_entry(next.carry_over_attribute, Value::Null);
    }
}

fn choose_revision_text(one: &Attribute, now: &Value, next: RememberedSpec, before: &[&Value]) -> String {
    let previous = || {
        before
            .iter()
            .filter_map(|before| Some((before.entry(one.name), before.entry(next.revision_attribute).as_str()?)))
    };
    if let Some((_, text)) = previous().find(|(value, _)| without_ignored_attribute(value, next) == *now) {
        return text.to_owned();
    }
    let text = |digits| format_revision_text(one, now, digits);
    let short = text(8);
    if previous().any(|(_, previous)| previous == short) {
        return text(32);
    }
    short
}

/// Formats a revision such as `main, 3 servers, 4f2a91c0`: the value's name, the number of entries in its maps of
/// objects, and a digest of the whole value.
fn format_revision_text(one: &Attribute, value: &Value, digits: usize) -> String {
    let title = one
        .remembered
        .and_then(|remembered| value.entry(remembered.title_attribute).as_str());
    let mut parts: Vec<String> = title.map(str::to_owned).into_iter().collect();
    if let AttributeKind::SingleNested(attributes) = &one.kind {
        for map in attributes
            .iter()
            .filter(|nested| matches!(nested.kind, AttributeKind::MapNested(_)))
        {
            let count = value.entry(map.name).as_map().map_or(0, BTreeMap::len);
            let name = if count == 1 {
                map.name.trim_end_matches('s')
            } else {
                map.name
            };
            parts.push(format!("{count} {name}"));
        }
    }
    let text = without_nulls(to_lossless_json(value)).to_string();
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(text.as_bytes()));
    parts.push(digest[..digits].to_owned());
    parts.join(", ")
}

/// Converts a value to JSON with fractions as strings, since parsing a JSON number may lose the last digit. Rust
/// formats them, since `serde_json` may end with another digit.
fn to_lossless_json(value: &Value) -> Json {
    fn floats_to_strings(json: Json) -> Json {
        match json {
            Json::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().to_string().into(),
            Json::Array(items) => items.into_iter().map(floats_to_strings).collect(),
            Json::Object(entries) => entries
                .into_iter()
                .map(|(name, value)| (name, floats_to_strings(value)))
                .collect(),
            other => other,
        }
    }
    floats_to_strings(from_value(value).unwrap_or_default())
}

/// Removes null attributes at any depth, so that a digest stays the same when a newer provider version adds attributes.
fn without_nulls(json: Json) -> Json {
    match json {
        Json::Array(items) => items.into_iter().map(without_nulls).collect(),
        Json::Object(entries) => entries
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name, without_nulls(value)))
            .collect(),
        other => other,
    }
}

/// Sets the remembered attributes of a plan or state to null, and returns their values.
pub(crate) fn extract_values(schema: &Schema, value: &mut Value) -> SavedValues {
    let mut saved = SavedValues::new();
    if value.is_null() {
        return saved;
    }
    for (one, _) in remembered_attributes(schema) {
        let taken = value.entry(one.name);
        if !taken.is_null() {
            saved.insert(one.name.to_owned(), to_lossless_json(&taken.unknown_as_null()));
        }
        value.set_entry(one.name, Value::Null);
    }
    saved
}

/// Moves the remembered values of an older state into their carry-over attributes, since a state upgrade has no private
/// state.
pub(crate) fn carry_over_values(schema: &Schema, state: &mut Value) {
    if state.is_null() {
        return;
    }
    update_revisions_of_set_values(schema, state);
    for (name, json) in extract_values(schema, state) {
        if let Some((_, next)) = remembered_attributes(schema).find(|(one, _)| one.name == name) {
            state.set_entry(next.carry_over_attribute, json.to_string());
        }
    }
}

/// Keeps the stored carry-over attributes in a plan that changes nothing else, so that the plan stays empty.
pub(crate) fn keep_carry_over_if_unchanged(schema: &Schema, stored: &Value, planned: &mut Value) {
    let carries = |(_, next): &(&Attribute, RememberedSpec)| !stored.entry(next.carry_over_attribute).is_null();
    if remembered_attributes(schema).any(|one| carries(&one)) {
        let mut same = planned.clone();
        for (_, next) in remembered_attributes(schema) {
            same.set_entry(
                next.carry_over_attribute,
                stored.entry(next.carry_over_attribute).clone(),
            );
        }
        if plan::values_equal(&attributes_type(&schema.attributes), stored, &same) {
            *planned = same;
        }
    }
}

fn update_revisions_of_set_values(schema: &Schema, state: &mut Value) {
    let before = state.clone();
    update_revisions(schema, state, &[&before]);
    for (one, next) in remembered_attributes(schema) {
        if before.entry(one.name).is_null() {
            for name in [next.revision_attribute, next.carry_over_attribute] {
                state.set_entry(name, before.entry(name).clone());
            }
        }
    }
}

/// Encodes the remembered values and the block's own private state into one private state.
#[must_use]
pub(crate) fn encode_private_state(saved: &SavedValues, own: &[u8]) -> Vec<u8> {
    if saved.is_empty() {
        return own.to_vec();
    }
    let json = serde_json::to_vec(saved).unwrap_or_default();
    [PRIVATE_STATE_PREFIX, STANDARD.encode(json).as_bytes(), b"\n", own].concat()
}

fn decode_private_state(private: &[u8]) -> (SavedValues, Vec<u8>) {
    let sealed = private.strip_prefix(PRIVATE_STATE_PREFIX);
    let parts = sealed.and_then(|rest| {
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        Some((&rest[..end], &rest[end + 1..]))
    });
    let Some((line, own)) = parts else {
        return (SavedValues::new(), private.to_vec());
    };
    let json = STANDARD.decode(line).ok();
    let saved = json.and_then(|json| serde_json::from_slice(&json).ok());
    (saved.unwrap_or_default(), own.to_vec())
}

/// Joins the revision texts of all remembered attributes of a state. `None` if it has no revision.
#[must_use]
pub(crate) fn joined_revisions(schema: &Schema, state: &Value) -> Option<String> {
    let texts: Vec<&str> = remembered_attributes(schema)
        .filter_map(|(_, next)| state.entry(next.revision_attribute).as_str())
        .collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}

/// Returns an object with only the remembered attributes of a state.
#[must_use]
pub(crate) fn select_remembered_values(schema: &Schema, state: &Value) -> Value {
    let values = remembered_attributes(schema).map(|(one, _)| (one.name.to_owned(), state.entry(one.name).clone()));
    Value::Map(values.collect())
}

/// Fills the null remembered attributes of a state or configuration from `values`.
#[must_use]
pub(crate) fn with_missing_values_from(schema: &Schema, mut state: Value, values: &Value) -> Value {
    for (one, _) in remembered_attributes(schema) {
        if state.entry(one.name).is_null() {
            state.set_entry(one.name, values.entry(one.name).clone());
        }
    }
    state
}

/// Maps a path inside a remembered attribute, which Terraform can't see, to the path of its revision. Other paths stay
/// unchanged.
#[must_use]
pub(crate) fn path_visible_to_terraform(schema: &Schema, path: Path) -> Path {
    let Some(Step::Attribute(first)) = path.steps().first() else {
        return path;
    };
    match remembered_attributes(schema).find(|(one, _)| one.name == first) {
        Some((_, next)) => Path::from_attribute(next.revision_attribute),
        None => path,
    }
}

#[cfg(test)]
mod tests;
