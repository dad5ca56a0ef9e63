//! What Terraform proposes to a provider, and what it demands of the provider's plans.

use terraform_provider_etcd::plugin::schema::{Attribute, AttributeKind, Presence};
use terraform_provider_etcd::plugin::value::Value;

fn is_write_only(attribute: &Attribute) -> bool {
    attribute.write_only || attribute.kept_in_private_state.is_some()
}

fn is_computed(attribute: &Attribute) -> bool {
    matches!(attribute.presence, Presence::Computed | Presence::OptionalComputed)
}

/// The configuration without write-only values, and with the prior values of the computed attributes that it lacks.
pub(super) fn proposed_state(attributes: &[Attribute], prior: &Value, config: &Value) -> Value {
    if config.as_map().is_none() {
        return config.clone();
    }
    let propose = |attribute: &Attribute| {
        let prior = prior.entry(attribute.name);
        match (&attribute.kind, config.entry(attribute.name)) {
            _ if is_write_only(attribute) => Value::Null,
            (_, Value::Null) if is_computed(attribute) => prior.clone(),
            (AttributeKind::SingleNested(nested), config) => proposed_state(nested, prior, config),
            (AttributeKind::MapNested(nested), Value::Map(entries)) => Value::Map(
                entries.iter().map(|(key, one)| (key.clone(), proposed_state(nested, prior.entry(key), one))).collect(),
            ),
            (_, config) => config.clone(),
        }
    };
    Value::Map(attributes.iter().map(|attribute| (attribute.name.to_owned(), propose(attribute))).collect())
}

/// The path of a planned value that is neither the configured one, nor the prior one, nor left to the provider.
pub(super) fn invalid_planned_value(
    attributes: &[Attribute],
    prior: &Value,
    config: &Value,
    planned: &Value,
) -> Option<String> {
    if config.as_map().is_none() || planned.as_map().is_none() {
        return (config != planned).then(String::new);
    }
    attributes.iter().find_map(|attribute| {
        let [prior, config, planned] = [prior, config, planned].map(|object| object.entry(attribute.name));
        let rest = match (&attribute.kind, config) {
            _ if is_write_only(attribute) => (!planned.is_null()).then(String::new),
            _ if planned == config || (planned == prior && !prior.is_null() && !config.is_null()) => None,
            (_, Value::Null) if is_computed(attribute) => None,
            (AttributeKind::SingleNested(nested), _) => invalid_planned_value(nested, prior, config, planned),
            (AttributeKind::MapNested(nested), Value::Map(entries)) => entries
                .iter()
                .find_map(|(key, one)| invalid_planned_value(nested, prior.entry(key), one, planned.entry(key))),
            _ => Some(String::new()),
        };
        rest.map(|rest| format!(".{}{rest}", attribute.name))
    })
}

/// The path of a value that the first plan knew, and that the final plan changes.
pub(super) fn inconsistent_value(first: &Value, last: &Value) -> Option<String> {
    match (first, last) {
        (Value::Unknown, _) => None,
        (Value::Map(first), Value::Map(last)) if first.keys().eq(last.keys()) => {
            first.iter().find_map(|(key, one)| inconsistent_value(one, &last[key]).map(|rest| format!(".{key}{rest}")))
        }
        (Value::List(first), Value::List(last)) if first.len() == last.len() => {
            first.iter().zip(last).find_map(|(one, other)| inconsistent_value(one, other))
        }
        _ => (first != last).then(String::new),
    }
}
