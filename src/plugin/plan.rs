//! The planning that all blocks share: defaults, unknown values, replacement, and keeping write-only values out of plan
//! and state. Pure.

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
    let mut filled = config.clone();
    fill_defaults(&schema.attributes, &mut filled, config);
    filled
}

pub(super) fn fill_defaults(attributes: &[Attribute], planned: &mut Value, config: &Value) {
    let Value::Map(object) = planned else { return };
    for one in attributes {
        let slot = object.entry(one.name.to_owned()).or_default();
        let given = match (config.entry(one.name), &one.default) {
            (Value::Null, Some(default)) => {
                *slot = default.clone();
                default
            }
            (given, _) => given,
        };
        for_each_nested_object(
            &one.kind,
            slot,
            given,
            &Value::Null,
            &mut |attributes, planned, config, _| {
                fill_defaults(attributes, planned, config);
            },
        );
    }
}

fn mark_computed_unknown(attributes: &[Attribute], planned: &mut Value, config: &Value, prior: &Value) {
    let Value::Map(object) = planned else { return };
    for one in attributes {
        let slot = object.entry(one.name.to_owned()).or_default();
        let given = config.entry(one.name);
        let before = prior.entry(one.name);
        let computed = matches!(one.presence, Presence::Computed | Presence::OptionalComputed);
        if given.is_null() && computed && one.default.is_none() {
            *slot = if one.use_state_for_unknown && !before.is_null() {
                before.clone()
            } else {
                Value::Unknown
            };
        } else {
            let given = if given.is_null() {
                one.default.as_ref().unwrap_or(given)
            } else {
                given
            };
            for_each_nested_object(&one.kind, slot, given, before, &mut mark_computed_unknown);
        }
    }
}

/// A callback for one nested object: its attributes, its plan, its configuration, its prior state.
type NestedObjectCallback<'a> = dyn FnMut(&[Attribute], &mut Value, &Value, &Value) + 'a;

/// Calls `act` with each nested object of `planned` and those that belong to it in `config` and `prior`. Objects
/// that the configuration doesn't have are passed over.
fn for_each_nested_object(
    kind: &AttributeKind,
    planned: &mut Value,
    config: &Value,
    prior: &Value,
    act: &mut NestedObjectCallback<'_>,
) {
    match (kind, planned) {
        (AttributeKind::SingleNested(attributes), planned) if !config.is_null() => {
            act(attributes, planned, config, prior)
        }
        (AttributeKind::MapNested(attributes), Value::Map(entries)) => {
            for (key, planned) in entries {
                if !config.entry(key).is_null() {
                    act(attributes, planned, config.entry(key), prior.entry(key));
                }
            }
        }
        (AttributeKind::ListNested(attributes), Value::List(items)) => {
            for (at, planned) in items.iter_mut().enumerate() {
                if let Some(config) = config.as_list().and_then(|items| items.get(at)) {
                    let before = prior.as_list().and_then(|items| items.get(at)).unwrap_or(&Value::Null);
                    act(attributes, planned, config, before);
                }
            }
        }
        (AttributeKind::SetNested(attributes), Value::List(items)) => {
            // Elements of a set have no names: they belong together where they agree in what was configured.
            for planned in items {
                if let Some(config) = config
                    .as_list()
                    .and_then(|all| all.iter().find(|one| equals_config_where_configured(one, planned)))
                {
                    let before = prior
                        .as_list()
                        .and_then(|all| all.iter().find(|one| equals_config_where_configured(config, one)));
                    act(attributes, planned, config, before.unwrap_or(&Value::Null));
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
        (Value::Map(entries), Value::Map(_)) => entries
            .iter()
            .all(|(name, config)| equals_config_where_configured(config, value.entry(name))),
        (Value::List(configs), Value::List(values)) => {
            configs.len() == values.len()
                && configs
                    .iter()
                    .zip(values)
                    .all(|(config, value)| equals_config_where_configured(config, value))
        }
        _ => config == value,
    }
}

/// Whether two values of a type are the same; the order in sets doesn't count.
#[must_use]
pub(crate) fn values_equal(r#type: &Type, one: &Value, other: &Value) -> bool {
    match (r#type, one, other) {
        (Type::List(of), Value::List(ones), Value::List(others)) => {
            ones.len() == others.len() && ones.iter().zip(others).all(|(one, other)| values_equal(of, one, other))
        }
        (Type::Tuple(of), Value::List(ones), Value::List(others)) => {
            ones.len() == others.len()
                && of
                    .iter()
                    .zip(ones.iter().zip(others))
                    .all(|(of, (one, other))| values_equal(of, one, other))
        }
        (Type::Set(of), Value::List(ones), Value::List(others)) => {
            let mut left: Vec<&Value> = others.iter().collect();
            ones.len() == others.len()
                && ones
                    .iter()
                    .all(|one| match left.iter().position(|other| values_equal(of, one, other)) {
                        Some(at) => {
                            left.swap_remove(at);
                            true
                        }
                        None => false,
                    })
        }
        (Type::Map(of), Value::Map(ones), Value::Map(others)) => {
            ones.len() == others.len()
                && ones
                    .iter()
                    .all(|(key, one)| others.get(key).is_some_and(|other| values_equal(of, one, other)))
        }
        (Type::Object(of), Value::Map(_), Value::Map(_)) => of
            .iter()
            .all(|(name, of)| values_equal(of, one.entry(name), other.entry(name))),
        _ => one == other,
    }
}

/// Returns the paths of the `requires_replace` attributes that differ between `prior` and `planned`.
#[must_use]
pub(crate) fn paths_requiring_replace(schema: &Schema, prior: &Value, planned: &Value) -> Vec<Path> {
    let mut found = Vec::new();
    if !prior.is_null() && !planned.is_null() {
        collect_paths_requiring_replace(&schema.attributes, prior, planned, &Path::root(), &mut found);
    }
    found
}

fn collect_paths_requiring_replace(
    attributes: &[Attribute],
    prior: &Value,
    planned: &Value,
    path: &Path,
    found: &mut Vec<Path>,
) {
    for one in attributes {
        let (before, after) = (prior.entry(one.name), planned.entry(one.name));
        let here = path.attribute(one.name);
        let changed = || !values_equal(&object_type_of_attributes(std::slice::from_ref(one)), prior, planned);
        if one.requires_replace {
            if changed() {
                found.push(here);
            }
            continue;
        }
        match &one.kind {
            AttributeKind::Plain(_) => {}
            AttributeKind::SingleNested(attributes) => {
                collect_paths_requiring_replace(attributes, before, after, &here, found)
            }
            AttributeKind::MapNested(attributes) => {
                let keys = |value: &Value| {
                    value
                        .as_map()
                        .into_iter()
                        .flatten()
                        .map(|(key, _)| key.clone())
                        .collect()
                };
                let mut all: Vec<String> = keys(before);
                all.extend(keys(after).into_iter().filter(|key| before.entry(key).is_null()));
                for key in all {
                    collect_paths_requiring_replace(
                        attributes,
                        before.entry(&key),
                        after.entry(&key),
                        &here.key(&key),
                        found,
                    );
                }
            }
            AttributeKind::ListNested(attributes) => {
                let items = |value: &Value| value.as_list().map(<[Value]>::to_vec).unwrap_or_default();
                let (mut before, mut after) = (items(before), items(after));
                let length = before.len().max(after.len());
                before.resize(length, Value::Null);
                after.resize(length, Value::Null);
                for ((before, after), at) in before.iter().zip(&after).zip(0..) {
                    collect_paths_requiring_replace(attributes, before, after, &here.index(at), found);
                }
            }
            AttributeKind::SetNested(attributes) => {
                if any_attribute_at_any_depth(attributes, &|one| one.requires_replace) && changed() {
                    found.push(here);
                }
            }
        }
    }
}

fn any_attribute_at_any_depth(attributes: &[Attribute], test: &dyn Fn(&Attribute) -> bool) -> bool {
    attributes.iter().any(|one| {
        test(one)
            || match &one.kind {
                AttributeKind::Plain(_) => false,
                AttributeKind::SingleNested(nested)
                | AttributeKind::ListNested(nested)
                | AttributeKind::SetNested(nested)
                | AttributeKind::MapNested(nested) => any_attribute_at_any_depth(nested, test),
            }
    })
}

/// Sets all write-only attributes to null, at any depth.
pub(crate) fn set_write_only_to_null(attributes: &[Attribute], value: &mut Value) {
    set_null_where(attributes, value, &|one, _| one.write_only);
}

/// Derives a configuration from a state. Omits attributes that are write-only, computed-only or deprecated, or that
/// have their default value.
#[must_use]
pub(crate) fn config_from_state(schema: &Schema, state: &Value) -> Value {
    let mut config = state.clone();
    set_null_where(&schema.attributes, &mut config, &|one, value| {
        one.write_only
            || one.presence == Presence::Computed
            || one.deprecation.is_some()
            || one.default.as_ref() == Some(value)
    });
    config
}

/// Sets to null, at any depth, each attribute for which the predicate `which` is true.
fn set_null_where(attributes: &[Attribute], value: &mut Value, which: &dyn Fn(&Attribute, &Value) -> bool) {
    let Value::Map(object) = value else { return };
    for one in attributes {
        let Some(slot) = object.get_mut(one.name) else { continue };
        if which(one, slot) {
            *slot = Value::Null;
            continue;
        }
        match (&one.kind, slot) {
            (AttributeKind::SingleNested(nested), slot) => set_null_where(nested, slot, which),
            (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                entries
                    .values_mut()
                    .for_each(|entry| set_null_where(nested, entry, which));
            }
            (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                items.iter_mut().for_each(|item| set_null_where(nested, item, which));
            }
            _ => {}
        }
    }
}

/// An error for every write-only value in a configuration, for a Terraform that would store it.
#[must_use]
pub(crate) fn errors_for_write_only_values(schema: &Schema, config: &Value) -> Diagnostics {
    let mut found = Diagnostics::new();
    collect_write_only_errors(&schema.attributes, config, &Path::root(), &mut found);
    found
}

fn collect_write_only_errors(attributes: &[Attribute], config: &Value, path: &Path, found: &mut Diagnostics) {
    for one in attributes {
        let given = config.entry(one.name);
        let here = path.attribute(one.name);
        if one.write_only && !given.is_null() {
            let detail = format!(
                "{here} is write-only: it must not be stored, and this version of Terraform would store it. \
                 Use Terraform 1.11 or later (OpenTofu 1.11 or later), or leave the attribute out."
            );
            found.push(Diagnostic::error("Write-only attributes need Terraform 1.11", detail).at(here));
            continue;
        }
        match (&one.kind, given) {
            (AttributeKind::SingleNested(nested), given) => collect_write_only_errors(nested, given, &here, found),
            (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                entries
                    .iter()
                    .for_each(|(key, entry)| collect_write_only_errors(nested, entry, &here.key(key), found));
            }
            (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                items
                    .iter()
                    .zip(0..)
                    .for_each(|(item, at)| collect_write_only_errors(nested, item, &here.index(at), found));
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
            entries
                .iter_mut()
                .flat_map(|(name, value)| set_unknowns_to_null(value, &path.attribute(name)))
                .collect()
        }
        Value::List(items) => items
            .iter_mut()
            .zip(0..)
            .flat_map(|(item, at)| set_unknowns_to_null(item, &path.index(at)))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
