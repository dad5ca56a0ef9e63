//! Resolves the type of an untagged value by YAML's core schema.

use saphyr_parser::{ScalarStyle, Tag};
use serde_json::{Number, Value};

use super::YamlError;

/// Converts a scalar to a JSON value. A tag outside the core schema is an error.
pub(super) fn resolve_scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, YamlError> {
    match tag {
        None if style == ScalarStyle::Plain => Ok(resolve_plain_scalar(text)),
        None => Ok(text.into()),
        Some(tag) if tag.is_yaml_core_schema() => match tag.suffix.as_str() {
            "str" => Ok(text.into()),
            "null" | "bool" | "int" | "float" => Ok(resolve_plain_scalar(text)),
            _ => Err(YamlError::UnsupportedTag(tag.to_string())),
        },
        // The tag `!` alone marks a string.
        Some(tag) if tag.handle.len() + tag.suffix.len() == 1 => Ok(text.into()),
        Some(tag) => Err(YamlError::UnsupportedTag(tag.to_string())),
    }
}

fn resolve_plain_scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        _ => parse_number(text).map_or_else(|| text.into(), Value::Number),
    }
}

fn parse_number(text: &str) -> Option<Number> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, radix) = [("0x", 16), ("0o", 8), ("0b", 2)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, radix)))
        .unwrap_or((digits, 10));
    if !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix)) {
        if radix == 10 && digits.len() > 1 && digits.starts_with('0') {
            return None;
        }
        let magnitude = u64::from_str_radix(digits, radix).ok()?;
        return if text.starts_with('-') {
            Some(i64::try_from(-i128::from(magnitude)).ok()?.into())
        } else {
            Some(magnitude.into())
        };
    }
    // Rust reads `nan` and `inf` too, which are texts here; JSON has no number for them.
    Number::from_f64(text.parse().ok()?)
}
