//! Terraform values, including null and unknown, and their conversion to and from typed structures.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

/// A Terraform number: an integer, a double, or decimal text if it fits neither.
#[derive(Clone, Debug, PartialEq)]
pub enum Number {
    Int(i64),
    Float(f64),
    /// The decimal text of a number that fits neither an `i64` nor an `f64`.
    Decimal(String),
}

/// A Terraform value. `Debug` shows only its shape, since values may be secrets.
#[derive(Clone, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    /// A value that is known only after apply.
    Unknown,
    Bool(bool),
    Number(Number),
    String(String),
    /// A list, set or tuple.
    List(Vec<Value>),
    /// A map or an object.
    Map(BTreeMap<String, Value>),
}

static NULL: Value = Value::Null;

impl Value {
    /// The element of a map; null if there is none. Blocks read attributes with [`Self::get`].
    pub fn entry(&self, name: &str) -> &Value {
        match self {
            Value::Map(entries) => entries.get(name).unwrap_or(&NULL),
            _ => &NULL,
        }
    }

    /// Follows the attribute `names` through nested maps. Returns null if one of them is missing.
    pub fn at_path(&self, names: &[&str]) -> &Value {
        names.iter().fold(self, |value, name| value.entry(name))
    }

    /// Sets an element of a map; does nothing to other values. Blocks write attributes with [`Self::set`].
    pub fn set_entry(&mut self, name: &str, value: impl Into<Value>) {
        if let Value::Map(entries) = self {
            entries.insert(name.to_owned(), value.into());
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Whether the value itself is unknown. Unknown parts of a list or map don't count.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Value::Unknown)
    }

    /// Whether neither the value nor any of its parts is unknown.
    pub fn is_wholly_known(&self) -> bool {
        match self {
            Value::Unknown => false,
            Value::List(items) => items.iter().all(Value::is_wholly_known),
            Value::Map(entries) => entries.values().all(Value::is_wholly_known),
            _ => true,
        }
    }

    /// Returns a copy with null in place of every unknown part.
    #[must_use]
    pub fn unknown_as_null(&self) -> Value {
        match self {
            Value::Unknown => Value::Null,
            Value::List(items) => Value::List(items.iter().map(Value::unknown_as_null).collect()),
            Value::Map(entries) => {
                Value::Map(entries.iter().map(|(name, value)| (name.clone(), value.unknown_as_null())).collect())
            }
            known => known.clone(),
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the boolean, if the value is one.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(boolean) => Some(*boolean),
            _ => None,
        }
    }

    /// Returns the integer, if the value is one.
    pub fn as_i64(&self) -> Option<i64> {
        match self {
            Value::Number(Number::Int(number)) => Some(*number),
            _ => None,
        }
    }

    /// The elements, if it is a list, set or tuple.
    pub fn as_list(&self) -> Option<&[Value]> {
        match self {
            Value::List(items) => Some(items),
            _ => None,
        }
    }

    /// The entries, if it is a map or an object.
    pub fn as_map(&self) -> Option<&BTreeMap<String, Value>> {
        match self {
            Value::Map(entries) => Some(entries),
            _ => None,
        }
    }

    pub fn object<const N: usize>(entries: [(&str, Value); N]) -> Value {
        Value::Map(entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Null => f.write_str("null"),
            Value::Unknown => f.write_str("unknown"),
            Value::Bool(_) => f.write_str("bool"),
            Value::Number(_) => f.write_str("number"),
            Value::String(_) => f.write_str("string"),
            Value::List(items) => f.debug_list().entries(items).finish(),
            Value::Map(entries) => f.debug_map().entries(entries).finish(),
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::String(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::String(text)
    }
}

impl From<bool> for Value {
    fn from(boolean: bool) -> Self {
        Value::Bool(boolean)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Value::Number(Number::Int(number))
    }
}

/// A NaN or infinite number becomes null, since Terraform would reject the whole response that contains it.
impl From<f64> for Value {
    fn from(number: f64) -> Self {
        if number.is_finite() { Value::Number(Number::Float(number)) } else { Value::Null }
    }
}

impl From<Vec<Value>> for Value {
    fn from(items: Vec<Value>) -> Self {
        Value::List(items)
    }
}

impl From<BTreeMap<String, Value>> for Value {
    fn from(entries: BTreeMap<String, Value>) -> Self {
        Value::Map(entries)
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Value::Null, Into::into)
    }
}

/// The key of the JSON object that represents an unknown value in serde. No Terraform name can equal it.
const UNKNOWN_MARKER_KEY: &str = "\u{0}unknown";

/// Why a value can't be converted to or from a Rust structure.
#[derive(Debug, thiserror::Error)]
#[error("the value does not have the expected form: {0}")]
pub struct ConversionError(#[from] serde_json::Error);

/// Deserializes a Rust structure from a value. The parts that the structure reads must be known.
///
/// # Errors
/// If the value does not have the structure's form.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, ConversionError> {
    Ok(serde_json::from_value(to_json(value))?)
}

/// Deserializes an optional list or map without its null elements, for serde's `deserialize_with`.
///
/// # Errors
/// If another element does not have the collection's form.
pub fn without_null_elements<'de, D: Deserializer<'de>, T: DeserializeOwned>(source: D) -> Result<T, D::Error> {
    let mut collection = serde_json::Value::deserialize(source)?;
    match &mut collection {
        serde_json::Value::Array(items) => items.retain(|item| !item.is_null()),
        serde_json::Value::Object(entries) => entries.retain(|_, entry| !entry.is_null()),
        _ => {}
    }
    serde_json::from_value(collection).map_err(serde::de::Error::custom)
}

/// Serializes a Rust structure into a value.
///
/// # Errors
/// If the structure has something that Terraform has no value for, such as a map whose keys are no strings.
pub fn to_value<T: Serialize>(structure: &T) -> Result<Value, ConversionError> {
    Ok(from_json(serde_json::to_value(structure)?))
}

fn to_json(value: &Value) -> serde_json::Value {
    use serde_json::Value as Json;
    match value {
        Value::Null => Json::Null,
        Value::Unknown => serde_json::json!({ UNKNOWN_MARKER_KEY: true }),
        Value::Bool(boolean) => Json::Bool(*boolean),
        Value::Number(Number::Int(number)) => (*number).into(),
        Value::Number(Number::Float(number)) => (*number).into(),
        Value::Number(Number::Decimal(digits)) => Json::String(digits.clone()),
        Value::String(text) => Json::String(text.clone()),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(entries) => entries.iter().map(|(name, value)| (name.clone(), to_json(value))).collect(),
    }
}

fn from_json(json: serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Null,
        Json::Bool(boolean) => Value::Bool(boolean),
        Json::Number(number) => Value::Number(match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => Number::Int(integer),
            (None, Some(fraction)) => Number::Float(fraction),
            (None, None) => Number::Decimal(number.to_string()),
        }),
        Json::String(text) => Value::String(text),
        Json::Array(items) => Value::List(items.into_iter().map(from_json).collect()),
        Json::Object(entries) => {
            Value::Map(entries.into_iter().map(|(name, value)| (name, from_json(value))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Example {
        name: String,
        port: Option<u16>,
        address: Option<String>,
    }

    #[test]
    fn structures_keep_null() {
        let value = Value::object([("name", "a1".into()), ("port", 2379.into()), ("address", Value::Null)]);
        let example: Example = from_value(&value).unwrap();
        assert_eq!(example, Example { name: "a1".into(), port: Some(2379), address: None });
        assert_eq!(to_value(&example).unwrap(), value);
    }

    #[test]
    fn unknown_does_not_fit_in_a_structure() {
        let value = Value::object([("name", Value::Unknown), ("port", 1.into()), ("address", Value::Null)]);
        assert!(from_value::<Example>(&value).is_err());
    }

    #[test]
    fn debug_shows_no_values() {
        assert_eq!(format!("{:?}", Value::object([("key", "secret".into())])), r#"{"key": string}"#);
    }
}
