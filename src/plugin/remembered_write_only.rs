//! Remembered attributes: write-only attributes whose values the provider keeps in private state. Pure.
//!
//! A block that takes a whole other object would have all of it in its state, and every plan would show it. Such an
//! attribute is write-only for Terraform: it is null in each plan and state. Between runs its value is in private
//! state, which no plan shows. Before a block is called, [`restore_values_from_private_state`] puts the value back, and
//! afterward [`take_values_for_private_state`] removes it again, so blocks see it like any other attribute. Terraform
//! needs a visible difference to plan a change, so a short computed text, the revision, changes with the value.
//!
//! A state of schema version 0 has the value itself. A state upgrade has no private state, so
//! [`move_values_to_carry_over_attributes`] puts the value into a sensitive attribute until the next refresh or change.

pub(crate) mod renewal;

use std::collections::BTreeMap;

use serde_json::Value as Json;
use sha2::{Digest as _, Sha256};

use super::codec::{decode_stored_state_leniently, object_type_of_attributes};
use super::path::{Path, Step};
use super::plan;
pub(crate) use super::private_state_format::{SavedWriteOnlyValues, encode as encode_private_state};
use super::schema::{Attribute, AttributeKind, CompanionAttributeNames, Schema, Type};
use super::value::{Value, from_value};

const SHORT_DIGEST_DIGITS: usize = 8;
const LONG_DIGEST_DIGITS: usize = 32;

/// A state with its remembered values restored, as the block sees it.
pub(crate) struct StateWithSavedValues {
    /// The state, including the values of remembered attributes.
    pub state: Value,
    /// The block's own part of the private state.
    pub block_private_state: Vec<u8>,
    /// The remembered values from the private state.
    pub saved_values: SavedWriteOnlyValues,
    /// The name of a remembered attribute whose value is neither in the state nor in private state, if there is one.
    pub attribute_with_lost_value: Option<&'static str>,
}

fn attributes_kept_in_private_state(schema: &Schema) -> impl Iterator<Item = (&Attribute, CompanionAttributeNames)> {
    schema.attributes.iter().filter_map(|attribute| Some((attribute, attribute.kept_in_private_state?)))
}

fn set_if_declared(schema: &Schema, block: &mut Value, name: &str, value: Value) {
    if schema.attributes.iter().any(|attribute| attribute.name == name) {
        block.set_entry(name, value);
    }
}

fn attribute_type(attribute: &Attribute) -> Type {
    match object_type_of_attributes(std::slice::from_ref(attribute)) {
        Type::Object(mut types) => types.remove(attribute.name).unwrap_or(Type::Dynamic),
        other => other,
    }
}

#[must_use]
pub(crate) fn keeps_attributes_in_private_state(schema: &Schema) -> bool {
    attributes_kept_in_private_state(schema).next().is_some()
}

/// The name of a remembered attribute that is null in `config`.
#[must_use]
pub(crate) fn first_null_attribute(schema: &Schema, config: &Value) -> Option<&'static str> {
    let mut names = attributes_kept_in_private_state(schema).map(|(attribute, _)| attribute.name);
    names.find(|name| config.entry(name).is_null())
}

/// Whether `value` has null for a remembered attribute that the configuration sets. That shows that this Terraform
/// supports write-only attributes.
#[must_use]
pub(crate) fn terraform_nulled_write_only_values(schema: &Schema, config: &Value, value: &Value) -> bool {
    !value.is_null()
        && attributes_kept_in_private_state(schema)
            .any(|(attribute, _)| !config.entry(attribute.name).is_null() && value.entry(attribute.name).is_null())
}

/// Restores the remembered values into a state, from private state or from the attributes that carry them over a state
/// upgrade.
#[must_use]
pub(crate) fn restore_values_from_private_state(
    schema: &Schema,
    mut state: Value,
    private: &[u8],
) -> StateWithSavedValues {
    let (saved_values, block_private_state) = super::private_state_format::decode(private);
    let mut attribute_with_lost_value = None;
    if !state.is_null() {
        for (attribute, companions) in attributes_kept_in_private_state(schema) {
            let r#type = attribute_type(attribute);
            if state.entry(attribute.name).is_null() {
                let carry_over = state.entry(companions.state_upgrade_carry_over_attribute).as_str();
                let carry_over = carry_over.and_then(|text| serde_json::from_str(text).ok());
                let value = [saved_values.get(attribute.name), carry_over.as_ref()]
                    .into_iter()
                    .flatten()
                    .find_map(|json| decode_stored_state_leniently(json, &r#type).ok())
                    .unwrap_or_default();
                if value.is_null() {
                    attribute_with_lost_value = Some(attribute.name);
                }
                state.set_entry(attribute.name, value);
            }
            set_if_declared(schema, &mut state, companions.state_upgrade_carry_over_attribute, Value::Null);
        }
    }
    StateWithSavedValues { state, block_private_state, saved_values, attribute_with_lost_value }
}

/// Copies remembered attributes from the configuration into a plan in which they are null.
pub(crate) fn fill_planned_values_from_config(schema: &Schema, planned: &mut Value, config: &Value) {
    if planned.is_null() {
        return;
    }
    for (attribute, companions) in attributes_kept_in_private_state(schema) {
        if planned.entry(attribute.name).is_null() {
            let attributes = std::slice::from_ref(attribute);
            let mut value = Value::object([(attribute.name, config.entry(attribute.name).clone())]);
            plan::fill_defaults(attributes, &mut value, config);
            plan::set_write_only_to_null(attributes, &mut value);
            planned.set_entry(attribute.name, value.entry(attribute.name).clone());
        }
        set_if_declared(schema, planned, companions.state_upgrade_carry_over_attribute, Value::Null);
    }
}

/// Copies the nested attributes whose changes are ignored from the plan into the prior state, so that no block sees a
/// change in them.
pub(crate) fn copy_ignored_changes_into_prior(schema: &Schema, prior: &mut Value, planned: &Value) {
    for (attribute, companions) in attributes_kept_in_private_state(schema) {
        let mut value = prior.entry(attribute.name).clone();
        let ignored_value = planned
            .entry(attribute.name)
            .as_map()
            .and_then(|entries| entries.get(companions.attribute_whose_changes_are_ignored));
        if let Some(ignored_value) = ignored_value
            && !value.is_null()
        {
            value.set_entry(companions.attribute_whose_changes_are_ignored, ignored_value.unknown_as_null());
            prior.set_entry(attribute.name, value);
        }
    }
}

fn narrowed(attribute: &Attribute, value: &Value) -> Value {
    let mut value = value.clone();
    if let Some(narrow) = attribute.narrow {
        narrow(&mut value);
    }
    value
}

/// The parts of a remembered value whose changes cause an update.
fn tracked_parts(attribute: &Attribute, value: &Value, companions: CompanionAttributeNames) -> Value {
    let mut value = narrowed(attribute, value);
    if let Value::Map(attributes) = &mut value {
        attributes.remove(companions.attribute_whose_changes_are_ignored);
    }
    value
}

/// Sets the revision text of each remembered attribute. If a state in `earlier_states` has the same value, its revision
/// is kept.
pub(crate) fn update_revision_attributes(schema: &Schema, value: &mut Value, earlier_states: &[&Value]) {
    if value.is_null() {
        return;
    }
    for (attribute, companions) in attributes_kept_in_private_state(schema) {
        let tracked_value = &tracked_parts(attribute, value.entry(attribute.name), companions);
        let text = if tracked_value.is_null() {
            Value::Null
        } else if tracked_value.is_wholly_known() {
            reuse_or_format_revision_text(attribute, tracked_value, companions, earlier_states).into()
        } else {
            Value::Unknown
        };
        value.set_entry(companions.revision_text_attribute, text);
        set_if_declared(schema, value, companions.state_upgrade_carry_over_attribute, Value::Null);
    }
}

fn reuse_or_format_revision_text(
    attribute: &Attribute,
    tracked_value: &Value,
    companions: CompanionAttributeNames,
    earlier_states: &[&Value],
) -> String {
    let earlier_revisions = || {
        earlier_states.iter().filter_map(|state| {
            let text = state.entry(companions.revision_text_attribute).as_str()?;
            Some((state.entry(attribute.name), text))
        })
    };
    if let Some((_, text)) =
        earlier_revisions().find(|(value, _)| tracked_parts(attribute, value, companions) == *tracked_value)
    {
        return text.to_owned();
    }

    let short_text = format_revision_text(attribute, tracked_value, SHORT_DIGEST_DIGITS);
    // A changed value must change the text, even if the short digests collide.
    if earlier_revisions().any(|(_, text)| text == short_text) {
        return format_revision_text(attribute, tracked_value, LONG_DIGEST_DIGITS);
    }
    short_text
}

/// Formats a revision such as `main, 3 servers, 4f2a91c0`: the value's name, the number of entries in its maps of
/// objects, and a digest of the whole value.
fn format_revision_text(attribute: &Attribute, value: &Value, digits: usize) -> String {
    let companions = attribute.kept_in_private_state;
    let title = companions.and_then(|companions| value.entry(companions.revision_label_attribute).as_str());
    // The count of a renewed map would become wrong, since a refresh keeps the text.
    let is_counted = |nested: &&Attribute| {
        matches!(nested.kind, AttributeKind::MapNested(_))
            && companions.and_then(|companions| companions.renewed_map_attribute) != Some(nested.name)
    };
    let mut parts: Vec<String> = title.map(str::to_owned).into_iter().collect();
    if let AttributeKind::SingleNested(attributes) = &attribute.kind {
        for map in attributes.iter().filter(is_counted) {
            let count = value.entry(map.name).as_map().map_or(0, BTreeMap::len);
            let name = if count == 1 { map.name.trim_end_matches('s') } else { map.name };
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
            Json::Object(entries) => {
                entries.into_iter().map(|(name, value)| (name, floats_to_strings(value))).collect()
            }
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
pub(crate) fn take_values_for_private_state(schema: &Schema, value: &mut Value) -> SavedWriteOnlyValues {
    let mut saved_values = SavedWriteOnlyValues::new();
    if value.is_null() {
        return saved_values;
    }
    for (attribute, _) in attributes_kept_in_private_state(schema) {
        let attribute_value = value.entry(attribute.name);
        if !attribute_value.is_null() {
            let json = to_lossless_json(&narrowed(attribute, attribute_value).unknown_as_null());
            // What was dropped is null, and would still take up its name in each object's state.
            let json = if attribute.narrow.is_some() { without_nulls(json) } else { json };
            saved_values.insert(attribute.name.to_owned(), json);
        }
        value.set_entry(attribute.name, Value::Null);
    }
    saved_values
}

/// Moves the remembered values that a state has itself into their carry-over attributes, since a state upgrade has no private
/// state.
pub(crate) fn move_values_to_carry_over_attributes(schema: &Schema, state: &mut Value) {
    if state.is_null() {
        return;
    }
    update_revisions_of_non_null_values(schema, state);
    for (name, json) in take_values_for_private_state(schema, state) {
        if let Some((_, companions)) =
            attributes_kept_in_private_state(schema).find(|(attribute, _)| attribute.name == name)
        {
            set_if_declared(schema, state, companions.state_upgrade_carry_over_attribute, json.to_string().into());
        }
    }
}

/// Keeps the stored carry-over attributes in a plan that changes nothing else, so that the plan stays empty. With
/// `keeps_revisions`, it does the same for the revisions.
pub(crate) fn keep_companions_if_plan_is_empty(
    schema: &Schema,
    stored: &Value,
    planned: &mut Value,
    keeps_revisions: bool,
) {
    let names = attributes_kept_in_private_state(schema).flat_map(|(_, companions)| {
        let revision = keeps_revisions.then_some(companions.revision_text_attribute);
        revision.into_iter().chain([companions.state_upgrade_carry_over_attribute])
    });
    let stored_names: Vec<&str> = names.filter(|name| !stored.entry(name).is_null()).collect();
    if stored_names.is_empty() {
        return;
    }

    let mut candidate = planned.clone();
    for name in stored_names {
        candidate.set_entry(name, stored.entry(name).clone());
    }
    if plan::values_equal(&object_type_of_attributes(&schema.attributes), stored, &candidate) {
        *planned = candidate;
    }
}

fn update_revisions_of_non_null_values(schema: &Schema, state: &mut Value) {
    let original = state.clone();
    update_revision_attributes(schema, state, &[&original]);
    for (attribute, companions) in attributes_kept_in_private_state(schema) {
        if original.entry(attribute.name).is_null() {
            for name in [companions.revision_text_attribute, companions.state_upgrade_carry_over_attribute] {
                set_if_declared(schema, state, name, original.entry(name).clone());
            }
        }
    }
}

/// Joins the revision texts of all remembered attributes of a state. `None` if it has no revision.
#[must_use]
pub(crate) fn joined_revision_texts(schema: &Schema, state: &Value) -> Option<String> {
    let texts: Vec<&str> = attributes_kept_in_private_state(schema)
        .filter_map(|(_, companions)| state.entry(companions.revision_text_attribute).as_str())
        .collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}

/// Returns an object with only the remembered attributes of a state.
#[must_use]
pub(crate) fn select_values_kept_in_private_state(schema: &Schema, state: &Value) -> Value {
    let values = attributes_kept_in_private_state(schema)
        .map(|(attribute, _)| (attribute.name.to_owned(), state.entry(attribute.name).clone()));
    Value::Map(values.collect())
}

/// Fills the null remembered attributes of a state or configuration from `values`.
#[must_use]
pub(crate) fn with_missing_values_from(schema: &Schema, mut state: Value, values: &Value) -> Value {
    for (attribute, _) in attributes_kept_in_private_state(schema) {
        if state.entry(attribute.name).is_null() {
            state.set_entry(attribute.name, values.entry(attribute.name).clone());
        }
    }
    state
}

/// Maps a path inside a remembered attribute, which Terraform can't see, to the path of its revision. Other paths stay
/// unchanged.
#[must_use]
pub(crate) fn redirect_path_to_revision_attribute(schema: &Schema, path: Path) -> Path {
    let Some(Step::Attribute(root_name)) = path.steps().first() else {
        return path;
    };
    match attributes_kept_in_private_state(schema).find(|(attribute, _)| attribute.name == root_name) {
        Some((_, companions)) => Path::from_attribute(companions.revision_text_attribute),
        None => path,
    }
}

#[cfg(test)]
mod tests;
