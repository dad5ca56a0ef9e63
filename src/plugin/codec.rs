//! Converts values to and from Terraform's `DynamicValue`. As in go-cty, the type determines the encoding.

mod json;
mod msgpack;
mod number;
mod types;

#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use json::from_json;
pub use types::{object_type_of_attributes, type_from_json, type_to_json};

use super::path::Path;
use super::proto::tfplugin6::DynamicValue;
use super::schema::Type;
use super::value::Value;

/// Why a value can't be decoded or encoded. The message names the kind of value but never the value, which may be a
/// secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("{path}: {expected} was expected, but there is {actual}")]
    TypeMismatch {
        path: ErrorPath,
        /// The kind of value that the type requires.
        expected: &'static str,
        /// The kind of value that was found.
        actual: &'static str,
    },
    /// There is an attribute that the type doesn't have.
    #[error("{path}: there is no attribute {name:?}")]
    UnknownAttribute {
        /// The path of the object that has the unknown attribute.
        path: ErrorPath,
        name: String,
    },
    /// The value at this path is not a valid, finite number.
    #[error("{0}: not a number")]
    InvalidNumber(ErrorPath),
    /// A type constraint that go-cty doesn't know.
    #[error("{0}: not a type constraint")]
    InvalidType(ErrorPath),
    /// The bytes are not msgpack, or not JSON.
    #[error("not {0}")]
    InvalidEncoding(&'static str),
}

/// The path of an error within a value. An empty path is displayed as `value`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ErrorPath(pub Path);

impl std::fmt::Display for ErrorPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.steps().is_empty() { f.write_str("value") } else { self.0.fmt(f) }
    }
}

/// Decodes a `DynamicValue` as a value of the given type. A message without any bytes is null.
///
/// # Errors
/// If the bytes aren't what they should be, or the value isn't of the type.
pub fn decode(message: &DynamicValue, r#type: &Type) -> Result<Value, CodecError> {
    if !message.msgpack.is_empty() {
        msgpack::decode(&message.msgpack, r#type)
    } else if !message.json.is_empty() {
        let json = serde_json::from_slice(&message.json).map_err(|_| CodecError::InvalidEncoding("JSON"))?;
        from_json(&json, r#type, json::ExtraAttributes::Refuse)
    } else {
        Ok(Value::Null)
    }
}

/// Decodes a `DynamicValue` that may be absent, which gives null.
///
/// # Errors
/// As [`decode`].
pub(crate) fn decode_optional(message: Option<&DynamicValue>, r#type: &Type) -> Result<Value, CodecError> {
    message.map_or(Ok(Value::Null), |message| decode(message, r#type))
}

/// Reads stored state, which may be of an older schema: attributes that the type doesn't have are dropped, those
/// that are missing become null.
///
/// # Errors
/// If an attribute is there but of another type.
pub(crate) fn decode_stored_state_leniently(json: &serde_json::Value, r#type: &Type) -> Result<Value, CodecError> {
    from_json(json, r#type, json::ExtraAttributes::Drop)
}

/// Reads a user's JSON. Missing attributes become null, and unknown attributes are an error.
///
/// # Errors
/// If it is not of the type.
pub fn decode_json_strictly(json: &serde_json::Value, r#type: &Type) -> Result<Value, CodecError> {
    from_json(json, r#type, json::ExtraAttributes::Refuse)
}

/// Encodes a value of the given type as a msgpack `DynamicValue`.
///
/// # Errors
/// If the value isn't of the type.
pub fn encode(value: &Value, r#type: &Type) -> Result<DynamicValue, CodecError> {
    Ok(DynamicValue { msgpack: Bytes::from(msgpack::encode(value, r#type)?), json: Bytes::new() })
}

/// Names the kind of a value, for error messages.
fn describe_value_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Unknown => "an unknown value",
        Value::Bool(_) => "a bool",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::List(_) => "a list",
        Value::Map(_) => "a map or object",
    }
}

/// Names the kind of value that a type requires, for error messages.
fn describe_expected_kind(r#type: &Type) -> &'static str {
    match r#type {
        Type::Bool => "a bool",
        Type::Number => "a number",
        Type::String => "a string",
        Type::Dynamic => "a value with its type",
        Type::List(_) => "a list",
        Type::Set(_) => "a set",
        Type::Map(_) => "a map",
        Type::Object(_) => "an object",
        Type::Tuple(_) => "a tuple",
    }
}
