//! The planning that all blocks share: defaults, unknown values, replacement, and keeping write-only values out of plan
//! and state. Pure.

use std::collections::BTreeMap;
use std::iter::zip;

use super::codec::object_type_of_attributes;
use super::diagnostics::{Diagnostic, Diagnostics};
use super::path::Path;
use super::schema::{Attribute, AttributeKind, Presence, Schema, Type};
use super::value::Value;

/// Computes the planned state from the schema alone, before a block refines it.
///
/// `proposed` is Terraform's merge of configuration and prior state. Defaults replace nulls of the configuration. If
/// the result differs from `prior`, computed attributes become unknown, unless they keep their state. Without a
/// difference the plan *is* the prior state.
#[must_use]
pub(crate) fn plan_from_schema(schema: &Schema, prior: &Value, proposed: Value, config: &Value) -> Value {
    let mut planned = proposed;
    fill_defaults(&schema.attributes, &mut planned, config);
    set_write_only_to_null(&schema.attributes, &mut planned);
    if values_equal(&object_type_of_attributes(&schema.attributes), prior, &planned) {
        return prior.clone();
    }
    mark_computed_unknown(&schema.attributes, &mut planned, config, prior);
    planned
}

/// A configuration with the schema's defaults where it has null, for blocks that have no plan.
#[must_use]
pub(crate) fn config_with_defaults(schema: &Schema, config: &Value) -> Value {
    let mut complete_config = config.clone();
    fill_defaults(&schema.attributes, &mut complete_config, config);
    complete_config
}

pub(super) fn fill_defaults(attributes: &[Attribute], planned: &mut Value, config: &Value) {
    let Value::Map(object) = planned else { return };
    for attribute in attributes {
        let slot = object.entry(attribute.name.to_owned()).or_default();
        let configured_value = match (config.entry(attribute.name), &attribute.default) {
            (Value::Null, Some(default)) => {
                *slot = default.clone();
                default
            }
            (configured_value, _) => configured_value,
        };
        for_each_nested_object(
            &attribute.kind,
            slot,
            configured_value,
            &Value::Null,
            &mut |attributes, planned, config, _| {
                fill_defaults(attributes, planned, config);
            },
        );
    }
}

fn is_computed(attribute: &Attribute) -> bool {
    matches!(attribute.presence, Presence::Computed | Presence::OptionalComputed)
}

fn mark_computed_unknown(attributes: &[Attribute], planned: &mut Value, config: &Value, prior: &Value) {
    let Value::Map(object) = planned else { return };
    for attribute in attributes {
        let slot = object.entry(attribute.name.to_owned()).or_default();
        let configured_value = config.entry(attribute.name);
        let prior_value = prior.entry(attribute.name);
        if configured_value.is_null() && is_computed(attribute) && attribute.default.is_none() {
            *slot = if attribute.use_state_for_unknown && !prior_value.is_null() {
                prior_value.clone()
            } else {
                Value::Unknown
            };
        } else {
            let configured_value = if configured_value.is_null() {
                attribute.default.as_ref().unwrap_or(configured_value)
            } else {
                configured_value
            };
            for_each_nested_object(&attribute.kind, slot, configured_value, prior_value, &mut mark_computed_unknown);
        }
    }
}

/// A callback for one nested object: its attributes, its plan, its configuration, its prior state.
type NestedObjectCallback<'a> = dyn FnMut(&[Attribute], &mut Value, &Value, &Value) + 'a;

/// Calls `visit` with each nested object of `planned` and those that belong to it in `config` and `prior`. Objects
/// that the configuration doesn't have are passed over.
fn for_each_nested_object(
    kind: &AttributeKind,
    planned: &mut Value,
    config: &Value,
    prior: &Value,
    visit: &mut NestedObjectCallback<'_>,
) {
    match (kind, planned) {
        (AttributeKind::SingleNested(attributes), planned) if !config.is_null() => {
            visit(attributes, planned, config, prior)
        }
        (AttributeKind::MapNested(attributes), Value::Map(entries)) => {
            for (key, planned) in entries {
                if !config.entry(key).is_null() {
                    visit(attributes, planned, config.entry(key), prior.entry(key));
                }
            }
        }
        (AttributeKind::ListNested(attributes), Value::List(items)) => {
            for (index, planned) in items.iter_mut().enumerate() {
                if let Some(config) = config.as_list().and_then(|items| items.get(index)) {
                    let prior_value = prior.as_list().and_then(|items| items.get(index)).unwrap_or(&Value::Null);
                    visit(attributes, planned, config, prior_value);
                }
            }
        }
        // Finding an element takes a search, which a set of plain arguments is spared.
        (AttributeKind::SetNested(attributes), Value::List(items))
            if any_attribute_at_any_depth(attributes, &|attribute| {
                attribute.default.is_some() || is_computed(attribute)
            }) =>
        {
            // Elements of a set have no names: they belong together where they agree in what was configured.
            for planned in items {
                if let Some(config) = config
                    .as_list()
                    .and_then(|items| items.iter().find(|item| equals_config_where_configured(item, planned)))
                {
                    let prior_value = prior
                        .as_list()
                        .and_then(|items| items.iter().find(|item| equals_config_where_configured(config, item)));
                    visit(attributes, planned, config, prior_value.unwrap_or(&Value::Null));
                }
            }
        }
        _ => {}
    }
}

/// Whether `value` equals `config` wherever `config` is not null.
fn equals_config_where_configured(config: &Value, value: &Value) -> bool {
    match (config, value) {
        (Value::Null, _) => true,
        (Value::Map(entries), Value::Map(_)) => {
            entries.iter().all(|(name, config)| equals_config_where_configured(config, value.entry(name)))
        }
        (Value::List(configs), Value::List(values)) => {
            configs.len() == values.len()
                && configs.iter().zip(values).all(|(config, value)| equals_config_where_configured(config, value))
        }
        _ => config == value,
    }
}

/// Whether two values of a type are the same; the order in sets doesn't count.
#[must_use]
pub(crate) fn values_equal(r#type: &Type, left: &Value, right: &Value) -> bool {
    match (r#type, left, right) {
        (Type::List(item_type), Value::List(left), Value::List(right)) => {
            left.len() == right.len() && zip(left, right).all(|(left, right)| values_equal(item_type, left, right))
        }
        (Type::Tuple(types), Value::List(left), Value::List(right)) => {
            left.len() == right.len()
                && zip(types, zip(left, right)).all(|(item_type, (left, right))| values_equal(item_type, left, right))
        }
        (Type::Set(item_type), Value::List(left), Value::List(right)) => sets_equal(item_type, left, right),
        (Type::Map(item_type), Value::Map(left), Value::Map(right)) => {
            left.keys().eq(right.keys())
                && zip(left.values(), right.values()).all(|(left, right)| values_equal(item_type, left, right))
        }
        (Type::Object(types), Value::Map(_), Value::Map(_)) => {
            types.iter().all(|(name, item_type)| values_equal(item_type, left.entry(name), right.entry(name)))
        }
        _ => left == right,
    }
}

fn sets_equal(item_type: &Type, left: &[Value], right: &[Value]) -> bool {
    if left.len() != right.len() {
        return false;
    }
    let mut unmatched: BTreeMap<Vec<&str>, Vec<&Value>> = BTreeMap::new();
    for item in right {
        unmatched.entry(sorted_strings(item)).or_default().push(item);
    }
    left.iter().all(|item| {
        let candidates = unmatched.entry(sorted_strings(item)).or_default();
        let index = candidates.iter().position(|other| values_equal(item_type, item, other));
        index.map(|index| candidates.swap_remove(index)).is_some()
    })
}

/// All strings in a value. Equal values have the same ones, whatever the order of their sets.
fn sorted_strings(value: &Value) -> Vec<&str> {
    let mut strings = match value {
        Value::String(text) => vec![text.as_str()],
        Value::List(items) => items.iter().flat_map(sorted_strings).collect(),
        Value::Map(entries) => entries.values().flat_map(sorted_strings).collect(),
        _ => Vec::new(),
    };
    strings.sort_unstable();
    strings
}

/// Returns the paths of the `requires_replace` attributes that differ between `prior` and `planned`.
#[must_use]
pub(crate) fn paths_requiring_replace(schema: &Schema, prior: &Value, planned: &Value) -> Vec<Path> {
    let mut paths = Vec::new();
    if !prior.is_null() && !planned.is_null() {
        collect_paths_requiring_replace(&schema.attributes, prior, planned, &Path::root(), &mut paths);
    }
    paths
}

fn collect_paths_requiring_replace(
    attributes: &[Attribute],
    prior: &Value,
    planned: &Value,
    path: &Path,
    paths: &mut Vec<Path>,
) {
    for attribute in attributes {
        let prior_value = prior.entry(attribute.name);
        let planned_value = planned.entry(attribute.name);
        let path = path.attribute(attribute.name);
        let has_changed = || !values_equal(&object_type_of_attributes(std::slice::from_ref(attribute)), prior, planned);
        if attribute.requires_replace {
            if has_changed() {
                paths.push(path);
            }
            continue;
        }
        match &attribute.kind {
            AttributeKind::Plain(_) => {}
            AttributeKind::SingleNested(attributes) => {
                collect_paths_requiring_replace(attributes, prior_value, planned_value, &path, paths)
            }
            AttributeKind::MapNested(attributes) => {
                let prior_entries = prior_value.as_map().into_iter().flatten();
                let new_entries =
                    planned_value.as_map().into_iter().flatten().filter(|(key, _)| prior_value.entry(key).is_null());
                for (key, _) in prior_entries.chain(new_entries) {
                    collect_paths_requiring_replace(
                        attributes,
                        prior_value.entry(key),
                        planned_value.entry(key),
                        &path.key(key),
                        paths,
                    );
                }
            }
            AttributeKind::ListNested(attributes) => {
                let prior_items = prior_value.as_list().unwrap_or_default();
                let planned_items = planned_value.as_list().unwrap_or_default();
                for (position, index) in zip(0..prior_items.len().max(planned_items.len()), 0..) {
                    let prior_value = prior_items.get(position).unwrap_or(&Value::Null);
                    let planned_value = planned_items.get(position).unwrap_or(&Value::Null);
                    collect_paths_requiring_replace(attributes, prior_value, planned_value, &path.index(index), paths);
                }
            }
            AttributeKind::SetNested(attributes) => {
                if any_attribute_at_any_depth(attributes, &|attribute| attribute.requires_replace) && has_changed() {
                    paths.push(path);
                }
            }
        }
    }
}

fn any_attribute_at_any_depth(attributes: &[Attribute], predicate: &dyn Fn(&Attribute) -> bool) -> bool {
    attributes.iter().any(|attribute| {
        predicate(attribute)
            || match &attribute.kind {
                AttributeKind::Plain(_) => false,
                AttributeKind::SingleNested(nested)
                | AttributeKind::ListNested(nested)
                | AttributeKind::SetNested(nested)
                | AttributeKind::MapNested(nested) => any_attribute_at_any_depth(nested, predicate),
            }
    })
}

/// Sets all write-only attributes to null, at any depth.
pub(crate) fn set_write_only_to_null(attributes: &[Attribute], value: &mut Value) {
    set_null_where(attributes, value, &|attribute, _| attribute.write_only);
}

/// Derives a configuration from a state. Omits attributes that are write-only or computed-only, or that
/// have their default value.
#[must_use]
pub(crate) fn config_from_state(schema: &Schema, state: &Value) -> Value {
    let mut config = state.clone();
    set_null_where(&schema.attributes, &mut config, &|attribute, value| {
        attribute.write_only || attribute.presence == Presence::Computed || attribute.default.as_ref() == Some(value)
    });
    config
}

/// Sets to null, at any depth, each attribute for which the predicate `should_clear` is true.
fn set_null_where(attributes: &[Attribute], value: &mut Value, should_clear: &dyn Fn(&Attribute, &Value) -> bool) {
    let Value::Map(object) = value else { return };
    for attribute in attributes {
        let Some(slot) = object.get_mut(attribute.name) else {
            continue;
        };
        if should_clear(attribute, slot) {
            *slot = Value::Null;
            continue;
        }
        match (&attribute.kind, slot) {
            (AttributeKind::SingleNested(nested), slot) => set_null_where(nested, slot, should_clear),
            (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                entries.values_mut().for_each(|entry| set_null_where(nested, entry, should_clear));
            }
            (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                items.iter_mut().for_each(|item| set_null_where(nested, item, should_clear));
            }
            _ => {}
        }
    }
}

/// An error for every write-only value in a configuration, for a Terraform that would store it.
#[must_use]
pub(crate) fn errors_for_write_only_values(schema: &Schema, config: &Value) -> Diagnostics {
    let mut errors = Diagnostics::new();
    collect_write_only_errors(&schema.attributes, config, &Path::root(), &mut errors);
    errors
}

fn collect_write_only_errors(attributes: &[Attribute], config: &Value, path: &Path, errors: &mut Diagnostics) {
    for attribute in attributes {
        let configured_value = config.entry(attribute.name);
        let path = path.attribute(attribute.name);
        if attribute.write_only && !configured_value.is_null() {
            let detail = format!(
                "{path} is write-only: it must not be stored, and this version of Terraform would store it. \
                 Use Terraform 1.11 or later (OpenTofu 1.11 or later), or leave the attribute out."
            );
            errors.push(Diagnostic::error("Write-only attributes need Terraform 1.11", detail).at(path));
            continue;
        }
        match (&attribute.kind, configured_value) {
            (AttributeKind::SingleNested(nested), configured_value) => {
                collect_write_only_errors(nested, configured_value, &path, errors)
            }
            (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                entries
                    .iter()
                    .for_each(|(key, entry)| collect_write_only_errors(nested, entry, &path.key(key), errors));
            }
            (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                items
                    .iter()
                    .zip(0..)
                    .for_each(|(item, index)| collect_write_only_errors(nested, item, &path.index(index), errors));
            }
            _ => {}
        }
    }
}

/// Replaces unknown values with null, since a state can't have them. Returns the paths of the replaced values.
pub(crate) fn set_unknowns_to_null(value: &mut Value, path: &Path) -> Vec<Path> {
    match value {
        Value::Unknown => {
            *value = Value::Null;
            vec![path.clone()]
        }
        Value::Map(entries) => {
            // Whether a map or an object can't be seen here, and reads the same to the user.
            entries.iter_mut().flat_map(|(name, value)| set_unknowns_to_null(value, &path.attribute(name))).collect()
        }
        Value::List(items) => {
            items.iter_mut().zip(0..).flat_map(|(item, index)| set_unknowns_to_null(item, &path.index(index))).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
