//! The user's data on its way to Terraform: values and names that the user stores, or that are made of them. It is never altered. A text that
//! can't pass unchanged is withheld. [`super::text`] cleans all other text.

use serde::de::IgnoredAny;
use serde_json::Value as Json;

use super::diagnostics::{Diagnostic, Diagnostics, ProtocolCode};
use super::path::Path;
use super::schema::{Attribute, Kind, Presence};
use super::text;
use super::value::Value;

/// Why bytes can't be given to Terraform as a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    #[error("is not UTF-8")]
    NotUtf8,
    #[error("is not in Unicode's normal form C, to which Terraform would change it")]
    NotNormalized,
    #[error("has characters that control a terminal")]
    ControlsTerminal,
}

/// The bytes as a string that Terraform keeps as it is, and can show safely.
///
/// # Errors
/// [`Flaw`].
pub fn as_text(bytes: &[u8]) -> Result<&str, Flaw> {
    let text = std::str::from_utf8(bytes).map_err(|_| Flaw::NotUtf8)?;
    // Go's normalization also breaks up long runs of combining marks.
    if !unicode_normalization::is_nfc_stream_safe(text) {
        return Err(Flaw::NotNormalized);
    }
    match controls_terminal(text) {
        true => Err(Flaw::ControlsTerminal),
        false => Ok(text),
    }
}

/// Terraform prints a text of several lines as it is. It prints JSON decoded, also JSON within JSON.
fn controls_terminal(text: &str) -> bool {
    let acts = |(at, character): (usize, char)| match character {
        // Before a line feed it overwrites nothing.
        '\r' => !text[at..].starts_with("\r\n"),
        '\u{5}' | '\u{7}' | '\u{8}' | '\u{b}' | '\u{c}' | '\u{e}' | '\u{f}' | '\u{1b}' | '\u{80}'..='\u{9f}' => true,
        // They reverse the letters behind them.
        '\u{202d}' | '\u{202e}' => true,
        _ => false,
    };
    if text.char_indices().any(acts) {
        return true;
    }
    if !text.trim_start().starts_with(['[', '{', '"']) || !text.contains('\\') {
        return false;
    }
    // Skipping a value checks only its syntax.
    let count = serde_json::Deserializer::from_str(text)
        .into_iter::<IgnoredAny>()
        .map_while(Result::ok)
        .count();
    let values = serde_json::Deserializer::from_str(text).into_iter::<Json>();
    values.take(count).any(|json| match json {
        Ok(json) => has_control(&json),
        // Go reads more than this parser does, such as half a surrogate pair.
        Err(_) => ["\\u", "\\b", "\\f", "\\r"].iter().any(|escape| text.contains(escape)),
    })
}

fn has_control(json: &Json) -> bool {
    match json {
        Json::String(text) => controls_terminal(text),
        Json::Array(items) => items.iter().any(has_control),
        Json::Object(entries) => entries
            .iter()
            .any(|(name, value)| controls_terminal(name) || has_control(value)),
        _ => false,
    }
}

/// Withholds the flawed texts that a refresh, an import or a list has found, with a warning for each. The texts in `given` are the user's own, and stay.
///
/// An argument becomes null, since Terraform may write it into a configuration. A computed attribute is cleaned.
pub fn withhold(attributes: &[Attribute], found: &mut Value, given: &Value) -> Diagnostics {
    let mut withholding = Withholding {
        given,
        warnings: Diagnostics::new(),
    };
    withholding.object(attributes, found, &Path::root(), false);
    withholding.warnings
}

struct Withholding<'a> {
    given: &'a Value,
    warnings: Diagnostics,
}

impl Withholding<'_> {
    fn object(&mut self, attributes: &[Attribute], object: &mut Value, path: &Path, in_computed: bool) {
        let Value::Map(entries) = object else { return };
        for one in attributes {
            let Some(value) = entries.get_mut(one.name) else {
                continue;
            };
            let (path, is_computed) = (
                path.attribute(one.name),
                in_computed || one.presence == Presence::Computed,
            );
            match (&one.kind, value) {
                (Kind::Plain(_), value) => self.plain(value, &path, is_computed),
                (Kind::Single(nested), value) => self.object(nested, value, &path, is_computed),
                (Kind::List(nested) | Kind::Set(nested), Value::List(items)) => {
                    items
                        .iter_mut()
                        .for_each(|item| self.object(nested, item, &path, is_computed));
                }
                (Kind::Map(nested), Value::Map(entries)) => {
                    entries.retain(|name, _| self.passes(name, &path, is_computed));
                    for (name, entry) in entries {
                        self.object(nested, entry, &path.key(name), is_computed);
                    }
                }
                _ => {}
            }
        }
    }

    fn plain(&mut self, value: &mut Value, path: &Path, is_computed: bool) {
        match value {
            Value::String(found) if is_computed && self.flaw(found) == Some(Flaw::ControlsTerminal) => {
                *found = text::clean_shown(found)
            }
            Value::String(found) if !self.passes(found, path, is_computed) => *value = Value::Null,
            Value::List(items) => items.iter_mut().for_each(|item| self.plain(item, path, is_computed)),
            Value::Map(entries) => {
                entries.retain(|name, _| self.passes(name, path, is_computed));
                for (name, entry) in entries {
                    self.plain(entry, &path.key(name), is_computed);
                }
            }
            _ => {}
        }
    }

    fn flaw(&self, found: &str) -> Option<Flaw> {
        let flaw = controls_terminal(found).then_some(Flaw::ControlsTerminal);
        flaw.or_else(|| as_text(found.as_bytes()).err())
            .filter(|_| !mentions(self.given, found))
    }

    /// Warns if the text does not pass. The warning does not quote it, since it may be a secret.
    fn passes(&mut self, found: &str, path: &Path, is_computed: bool) -> bool {
        let Some(flaw) = self.flaw(found).filter(|_| !is_computed) else {
            return true;
        };
        let detail = format!(
            "The string that was read for {path} {flaw}. The provider never alters such a string, so the state does not have it. If the configuration does \
             not have the string either, the next apply removes it."
        );
        let summary = format!("A string in {path} can't be stored in the Terraform state");
        self.warnings
            .push(Diagnostic::warning(ProtocolCode::TextWithheld.into(), summary, detail));
        false
    }
}

fn mentions(value: &Value, text: &str) -> bool {
    match value {
        Value::String(own) => own == text,
        Value::List(items) => items.iter().any(|item| mentions(item, text)),
        Value::Map(entries) => entries
            .iter()
            .any(|(name, entry)| name == text || mentions(entry, text)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::schema::Type;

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
            assert_eq!(as_text(text.as_bytes()), Ok(text));
        }
    }

    #[test]
    fn each_kind_of_unsafe_text_is_detected() {
        assert_eq!(as_text(b"\xff"), Err(Flaw::NotUtf8));
        for text in ["e\u{301}", "\u{212b}", &format!("q{}", "\u{301}".repeat(31))] {
            assert_eq!(as_text(text.as_bytes()), Err(Flaw::NotNormalized), "{text:?}");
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
            assert_eq!(as_text(text.as_bytes()), Err(Flaw::ControlsTerminal), "{text:?}");
        }
    }

    #[test]
    fn a_found_text_is_exact_or_withheld() {
        let attributes = [
            Attribute::list("roles", Type::String),
            Attribute::map("config", Type::String),
            Attribute::string("file").computed().verbatim(),
        ];
        let (own, foreign, json) = ("own\u{1b}", "x\n\u{1b}[2K", r#"{"a":"b\nc"}"#);
        let state = |roles: Vec<Value>, config: &[(&str, Value)], file: &str| {
            let config = config.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
            Value::object([
                ("roles", roles.into()),
                ("config", Value::Map(config.collect())),
                ("file", file.into()),
            ])
        };
        let config = [("json", json.into()), ("nfd", "e\u{301}".into()), (foreign, "1".into())];
        let mut found = state(vec![own.into(), foreign.into(), "a\r\n".into()], &config, foreign);
        let warnings = withhold(&attributes, &mut found, &state(vec![own.into()], &[], ""));
        let config = [("json", json.into()), ("nfd", Value::Null)];
        assert!(found == state(vec![own.into(), Value::Null, "a\r\n".into()], &config, "x\n\u{fffd}[2K"));
        let codes: Vec<_> = warnings.iter().map(|warning| warning.code).collect();
        assert_eq!(codes, [Some("text-withheld"); 3]);
    }
}
