//! Passes the user's data to Terraform unaltered: values and names that the user stores, or that are derived from them.
//! A text that can't pass unchanged is withheld. [`super::terminal_text_sanitizing`] sanitizes all other text.

use serde::de::IgnoredAny;
use serde_json::Value as Json;

use super::diagnostics::{Diagnostic, Diagnostics};
use super::path::Path;
use super::schema::{Attribute, AttributeKind, Presence};
use super::terminal_text_sanitizing;
use super::value::Value;

/// Why bytes can't be given to Terraform as a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeTextError {
    #[error("is not UTF-8")]
    NotUtf8,
    #[error("is not in Unicode's normal form C, to which Terraform would change it")]
    NotUnicodeNfc,
    #[error("has characters that control a terminal")]
    ControlsTerminal,
}

/// Returns the bytes as a string, if it is one that Terraform keeps as it is, and can show safely.
pub fn as_safe_text(bytes: &[u8]) -> Result<&str, UnsafeTextError> {
    let text = std::str::from_utf8(bytes).map_err(|_| UnsafeTextError::NotUtf8)?;
    // Go's normalization also breaks up long runs of combining marks.
    if !unicode_normalization::is_nfc_stream_safe(text) {
        return Err(UnsafeTextError::NotUnicodeNfc);
    }
    match controls_terminal(text) {
        true => Err(UnsafeTextError::ControlsTerminal),
        false => Ok(text),
    }
}

/// Whether the text has characters that control a terminal. Terraform prints a text of several lines unescaped, and
/// decodes JSON first, even JSON within JSON.
fn controls_terminal(text: &str) -> bool {
    has_control_character(text) || json_escapes_control_terminal(text)
}

fn has_control_character(text: &str) -> bool {
    text.char_indices().any(|(index, character)| match character {
        // Before a line feed it overwrites nothing.
        '\r' => !text[index..].starts_with("\r\n"),
        // The controls that a terminal acts on: ENQ, BEL, BS, VT, FF, SO, SI, ESC and the C1 set.
        '\u{5}' | '\u{7}' | '\u{8}' | '\u{b}' | '\u{c}' | '\u{e}' | '\u{f}' | '\u{1b}' | '\u{80}'..='\u{9f}' => true,
        // They reverse the letters behind them.
        '\u{202d}' | '\u{202e}' => true,
        _ => false,
    })
}

/// Whether the text begins with JSON values whose escapes decode to control characters.
fn json_escapes_control_terminal(text: &str) -> bool {
    if !text.trim_start().starts_with(['[', '{', '"']) || !text.contains('\\') {
        return false;
    }
    // Skipping a value checks only its syntax, so decoding it may still fail.
    let well_formed_count =
        serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>().map_while(Result::ok).count();
    let values = serde_json::Deserializer::from_str(text).into_iter::<Json>();
    values.take(well_formed_count).any(|json| match json {
        Ok(json) => json_controls_terminal(&json),
        // Go reads more than this parser does, such as half a surrogate pair.
        Err(_) => ["\\u", "\\b", "\\f", "\\r"].iter().any(|escape| text.contains(escape)),
    })
}

fn json_controls_terminal(json: &Json) -> bool {
    match json {
        Json::String(text) => controls_terminal(text),
        Json::Array(items) => items.iter().any(json_controls_terminal),
        Json::Object(entries) => {
            entries.iter().any(|(name, value)| controls_terminal(name) || json_controls_terminal(value))
        }
        _ => false,
    }
}

/// Withholds the unsafe strings that a refresh, an import or a list has read, with a warning for each. Strings that
/// occur in `exempt_user_values` are the user's own, and stay.
///
/// An argument becomes null, since Terraform may write it into a configuration. A computed attribute is sanitized.
pub(crate) fn withhold_unsafe_strings(
    attributes: &[Attribute],
    state: &mut Value,
    exempt_user_values: &Value,
) -> Diagnostics {
    let mut filter = UnsafeStringFilter { exempt_user_values, warnings: Diagnostics::new() };
    filter.filter_object(attributes, state, &Path::root(), Presence::Required);
    filter.warnings
}

struct UnsafeStringFilter<'a> {
    exempt_user_values: &'a Value,
    warnings: Diagnostics,
}

impl UnsafeStringFilter<'_> {
    fn filter_object(&mut self, attributes: &[Attribute], object: &mut Value, path: &Path, parent_presence: Presence) {
        let Value::Map(entries) = object else { return };
        for attribute in attributes {
            let Some(value) = entries.get_mut(attribute.name) else {
                continue;
            };
            let path = path.attribute(attribute.name);
            let presence = attribute.presence.within(parent_presence);
            match (&attribute.kind, value) {
                (AttributeKind::Plain(_), value) => self.filter_plain_value(value, &path, presence),
                (AttributeKind::SingleNested(nested), value) => self.filter_object(nested, value, &path, presence),
                (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                    items.iter_mut().for_each(|item| self.filter_object(nested, item, &path, presence));
                }
                (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                    entries.retain(|name, _| self.is_allowed_or_add_warning(name, &path, presence));
                    for (name, entry) in entries {
                        self.filter_object(nested, entry, &path.key(name), presence);
                    }
                }
                _ => {}
            }
        }
    }

    fn filter_plain_value(&mut self, value: &mut Value, path: &Path, presence: Presence) {
        match value {
            Value::String(text)
                if presence == Presence::Computed
                    && self.reason_to_withhold(text) == Some(UnsafeTextError::ControlsTerminal) =>
            {
                *text = terminal_text_sanitizing::sanitize_state_string(text)
            }
            Value::String(text) if !self.is_allowed_or_add_warning(text, path, presence) => *value = Value::Null,
            Value::List(items) => items.iter_mut().for_each(|item| self.filter_plain_value(item, path, presence)),
            Value::Map(entries) => {
                entries.retain(|name, _| self.is_allowed_or_add_warning(name, path, presence));
                for (name, entry) in entries {
                    self.filter_plain_value(entry, &path.key(name), presence);
                }
            }
            _ => {}
        }
    }

    fn reason_to_withhold(&self, text: &str) -> Option<UnsafeTextError> {
        let flaw = if controls_terminal(text) {
            UnsafeTextError::ControlsTerminal
        } else {
            as_safe_text(text.as_bytes()).err()?
        };
        let is_exempt = contains_string(self.exempt_user_values, text);
        (!is_exempt).then_some(flaw)
    }

    /// Returns whether the string may go into the state, and adds a warning if not. The warning does not quote the
    /// string, since it may be a secret.
    fn is_allowed_or_add_warning(&mut self, text: &str, path: &Path, presence: Presence) -> bool {
        if presence == Presence::Computed {
            return true;
        }
        let Some(flaw) = self.reason_to_withhold(text) else {
            return true;
        };
        let detail = format!(
            "The string that was read for {path} {flaw}. The provider never alters such a string, so the state does not have it. If the configuration does \
             not have the string either, the next apply removes it."
        );
        let summary = format!("A string in {path} can't be stored in the Terraform state");
        self.warnings.push(Diagnostic::warning("text-withheld", summary, detail));
        false
    }
}

fn contains_string(value: &Value, text: &str) -> bool {
    match value {
        Value::String(string) => string == text,
        Value::List(items) => items.iter().any(|item| contains_string(item, text)),
        Value::Map(entries) => entries.iter().any(|(name, entry)| name == text || contains_string(entry, text)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Type;

    #[test]
    fn harmless_text_passes() {
        for text in [
            "[paths]\nroot=C:\\bin",
            r#"{"ca":"l1\nl2\r\n","path":"C:\\bin\\u001b"}"#,
            "one\r\ntwo\r\n",
            "no\u{a0}break",
            "nul\0\u{1}",
            "👩\u{200d}💻",
            "\u{feff}bom",
            r"C:\bin\u001b",
            "",
        ] {
            assert_eq!(as_safe_text(text.as_bytes()), Ok(text));
        }
    }

    #[test]
    fn each_kind_of_unsafe_text_is_detected() {
        assert_eq!(as_safe_text(b"\xff"), Err(UnsafeTextError::NotUtf8));
        for text in ["e\u{301}", "\u{212b}", &format!("q{}", "\u{301}".repeat(31))] {
            assert_eq!(as_safe_text(text.as_bytes()), Err(UnsafeTextError::NotUnicodeNfc), "{text:?}");
        }
        for text in [
            "x\n\u{1b}[2K",
            "x\n\u{9b}2K",
            "x\n\rNo changes.",
            r#"["a\n\u001b[2K"]"#,
            r#"{"a\u001b":1}"#,
            r#"{"a":"[\"\\n\\u001b[2K\"]"}"#,
            r#"["\ud800\n\u001b[2K"]"#,
            r#"["\n\u001b[2K"] and more"#,
            r#"{"a":1} {"b":"\b"}"#,
        ] {
            assert_eq!(as_safe_text(text.as_bytes()), Err(UnsafeTextError::ControlsTerminal), "{text:?}");
        }
    }

    #[test]
    fn a_refreshed_string_is_kept_exactly_or_withheld() {
        let attributes = [
            Attribute::list("roles", Type::String),
            Attribute::map("config", Type::String),
            Attribute::string("file").computed().verbatim(),
        ];
        let own = "own\u{1b}";
        let foreign = "x\n\u{1b}[2K";
        let json = r#"{"a":"b\nc"}"#;
        let state = |roles: Vec<Value>, config: &[(&str, Value)], file: &str| {
            let config = config.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
            Value::object([("roles", roles.into()), ("config", Value::Map(config.collect())), ("file", file.into())])
        };
        let config = [("json", json.into()), ("nfd", "e\u{301}".into()), (foreign, "1".into())];
        let mut found = state(vec![own.into(), foreign.into(), "a\r\n".into()], &config, foreign);
        let warnings = withhold_unsafe_strings(&attributes, &mut found, &state(vec![own.into()], &[], ""));
        let config = [("json", json.into()), ("nfd", Value::Null)];
        assert!(found == state(vec![own.into(), Value::Null, "a\r\n".into()], &config, "x\n\u{fffd}[2K"));
        let codes: Vec<_> = warnings.iter().map(|warning| warning.code).collect();
        assert_eq!(codes, [Some("text-withheld"); 3]);
    }
}
