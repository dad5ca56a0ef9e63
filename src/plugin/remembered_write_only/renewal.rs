//! Keeps a block out of a plan that changes only one map of its remembered value, such as a cluster's servers. The
//! block's next refresh renews that map from its original. Pure.
//!
//! A refresh renews nothing else, since a block has to see every other change in a plan.

use super::{attribute_type, attributes_kept_in_private_state, narrowed, tracked_parts};
use crate::block::OriginalMap;
use crate::plan;
use crate::schema::{Attribute, Schema, Type};
use crate::value::Value;

/// Renews the map of each remembered value in a state that is about to be refreshed.
pub(crate) fn renew(schema: &Schema, state: &mut Value, original_of: impl Fn(&Value) -> OriginalMap) {
    for (attribute, companions) in attributes_kept_in_private_state(schema) {
        let copy = state.entry(attribute.name);
        if let Some((name, map)) = companions.renewed_map_attribute.zip(original_of(copy).refreshed) {
            let renewed = with_map(attribute, copy, name, map);
            state.set_entry(attribute.name, renewed);
        }
    }
}

/// Whether the plan changes the remembered values only in their maps, and so little that the copies work until the next
/// refresh.
pub(crate) fn can_wait_for_refresh(
    schema: &Schema,
    prior: &Value,
    planned: &Value,
    original_of: impl Fn(&Value) -> OriginalMap,
) -> bool {
    attributes_kept_in_private_state(schema).all(|(attribute, companions)| {
        let copy = prior.entry(attribute.name);
        let Some((name, map)) = companions.renewed_map_attribute.zip(original_of(copy).planned) else {
            return false;
        };
        let mut configured = planned.entry(attribute.name).clone();
        configured.set_entry(name, copy.entry(name).clone());
        let [copy, configured, renewed] = [copy, &configured, &with_map(attribute, copy, name, map)]
            .map(|value| tracked_parts(attribute, value, companions));
        configured == copy && most_entries_stay(copy.entry(name), renewed.entry(name))
    })
}

/// Whether most old entries stay the same, and every majority of the new entries has one of them.
fn most_entries_stay(old: &Value, new: &Value) -> bool {
    old.as_map().zip(new.as_map()).is_some_and(|(old, new)| {
        let staying = old.iter().filter(|(key, entry)| new.get(*key) == Some(entry)).count();
        2 * staying > old.len() && 2 * staying >= new.len()
    })
}

/// The copy as it would be remembered if the configuration had this map.
fn with_map(attribute: &Attribute, copy: &Value, name: &str, map: Value) -> Value {
    let mut value = copy.clone();
    value.set_entry(name, map);
    let mut block = Value::object([(attribute.name, with_attributes_of(&attribute_type(attribute), &value))]);
    plan::set_write_only_to_null(std::slice::from_ref(attribute), &mut block);
    narrowed(attribute, block.entry(attribute.name))
}

/// Gives each object exactly the attributes of its type, as Terraform does with an argument.
fn with_attributes_of(r#type: &Type, value: &Value) -> Value {
    match (r#type, value) {
        (Type::Object(types), Value::Map(_)) => Value::Map(
            types.iter().map(|(name, r#type)| (name.clone(), with_attributes_of(r#type, value.entry(name)))).collect(),
        ),
        (Type::Map(r#type), Value::Map(entries)) => {
            Value::Map(entries.iter().map(|(key, entry)| (key.clone(), with_attributes_of(r#type, entry))).collect())
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an entry. A capital one has changed, and `?` after a letter makes it unknown.
    fn map(letters: &str) -> Value {
        let entry = |word: &str| if word.ends_with('?') { Value::Unknown } else { word.into() };
        Value::Map(letters.split(' ').map(|word| (word[..1].to_lowercase(), entry(word))).collect())
    }

    #[test]
    fn a_copy_waits_only_while_it_reaches_every_majority() {
        for new in ["a b c", "a b", "a b C", "a b d", "a b c? d?", "a b c d e"] {
            assert!(most_entries_stay(&map("a b c"), &map(new)), "{new}");
        }
        for new in ["a", "a B C", "a b? d", "d e f", "a b c d e f g"] {
            assert!(!most_entries_stay(&map("a b c"), &map(new)), "{new}");
        }
        assert!(!most_entries_stay(&map("a b c"), &Value::Unknown));
    }
}
