//! Encodes schemas, paths and diagnostics as the protocol's messages.

use bytes::Bytes;

use super::block::{Function, Parameter};
use super::codec::type_to_json;
use super::diagnostics::{Diagnostic, Diagnostics, Severity};
use super::path::{Path, Step};
use super::proto::tfplugin6 as pb;
use super::proto::tfplugin6::attribute_path::step::Selector;
use super::proto::tfplugin6::schema::object::NestingMode;
use super::schema::{Attribute, AttributeKind, Presence, Schema, Type};
use super::terminal_text_sanitizing;

#[must_use]
pub fn encode_schema(schema: &Schema) -> pb::Schema {
    pb::Schema {
        version: schema.version,
        block: Some(pb::schema::Block {
            version: schema.version,
            attributes: schema.attributes.iter().map(encode_attribute).collect(),
            description: schema.description.to_owned(),
            description_kind: pb::StringKind::Markdown.into(),
            ..Default::default()
        }),
    }
}

fn encode_attribute(attribute: &Attribute) -> pb::schema::Attribute {
    let nested = |attributes: &[Attribute], nesting: NestingMode| {
        (
            Bytes::new(),
            Some(pb::schema::Object {
                attributes: attributes.iter().map(encode_attribute).collect(),
                nesting: nesting.into(),
            }),
        )
    };
    let (r#type, nested_type) = match &attribute.kind {
        AttributeKind::Plain(r#type) => (encode_type(r#type), None),
        AttributeKind::SingleNested(attributes) => nested(attributes, NestingMode::Single),
        AttributeKind::ListNested(attributes) => nested(attributes, NestingMode::List),
        AttributeKind::SetNested(attributes) => nested(attributes, NestingMode::Set),
        AttributeKind::MapNested(attributes) => nested(attributes, NestingMode::Map),
    };
    pb::schema::Attribute {
        name: attribute.name.to_owned(),
        r#type,
        nested_type,
        description: attribute.description.to_owned(),
        description_kind: pb::StringKind::Markdown.into(),
        required: attribute.presence == Presence::Required,
        optional: matches!(attribute.presence, Presence::Optional | Presence::OptionalComputed),
        computed: matches!(attribute.presence, Presence::Computed | Presence::OptionalComputed),
        sensitive: attribute.sensitive,
        write_only: attribute.write_only || attribute.kept_in_private_state.is_some(),
        ..Default::default()
    }
}

/// Encodes the identity schema of a resource. `None` if the resource has no identity attributes.
#[must_use]
pub(crate) fn encode_identity_schema(attributes: &[Attribute]) -> Option<pb::ResourceIdentitySchema> {
    let encode = |attribute: &Attribute| pb::resource_identity_schema::IdentityAttribute {
        name: attribute.name.to_owned(),
        r#type: match &attribute.kind {
            AttributeKind::Plain(r#type) => encode_type(r#type),
            // Identities are of primitive types; Terraform refuses anything else by name.
            _ => encode_type(&Type::Dynamic),
        },
        required_for_import: attribute.presence == Presence::Required,
        optional_for_import: attribute.presence != Presence::Required,
        description: attribute.description.to_owned(),
    };
    (!attributes.is_empty()).then(|| pb::ResourceIdentitySchema {
        version: 0,
        identity_attributes: attributes.iter().map(encode).collect(),
    })
}

#[must_use]
pub(crate) fn encode_function(function: &dyn Function) -> pb::Function {
    let encode_parameter = |parameter: &Parameter| pb::function::Parameter {
        name: parameter.name.to_owned(),
        r#type: encode_type(&parameter.r#type),
        allow_unknown_values: parameter.allows_unknown,
        description: parameter.description.to_owned(),
        description_kind: pb::StringKind::Markdown.into(),
        ..Default::default()
    };
    pb::Function {
        parameters: function.parameters().iter().map(encode_parameter).collect(),
        variadic_parameter: function.optional_last_parameter().as_ref().map(encode_parameter),
        r#return: Some(pb::function::Return { r#type: encode_type(&function.return_type()) }),
        summary: function.summary().to_owned(),
        description: function.description().to_owned(),
        description_kind: pb::StringKind::Markdown.into(),
        ..Default::default()
    }
}

fn encode_type(r#type: &Type) -> Bytes {
    type_to_json(r#type).to_string().into()
}

#[must_use]
pub fn encode_path(path: &Path) -> pb::AttributePath {
    let encode_step = |step: &Step| pb::attribute_path::Step {
        selector: Some(match step {
            Step::Attribute(name) => Selector::AttributeName(name.clone()),
            Step::Key(key) => Selector::ElementKeyString(key.clone()),
            Step::Index(index) => Selector::ElementKeyInt(*index),
        }),
    };
    pb::AttributePath { steps: path.steps().iter().map(encode_step).collect() }
}

/// The maximum number of diagnostics in one response.
const MAX_DIAGNOSTICS: usize = 100;

/// Encodes diagnostics for the protocol, with their text sanitized ([`super::terminal_text_sanitizing`]) and their
/// number and length limited.
#[must_use]
pub fn encode_diagnostics(diagnostics: Diagnostics) -> Vec<pb::Diagnostic> {
    let mut diagnostics: Vec<Diagnostic> = diagnostics.into_iter().collect();
    if diagnostics.len() > MAX_DIAGNOSTICS {
        // An omitted error must still count as an error, or Terraform would continue.
        let omitted: Vec<Diagnostic> = diagnostics.drain(MAX_DIAGNOSTICS - 1..).collect();
        let error_count = omitted.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count();
        let summary = format!("{} more messages are not shown, of which {error_count} are errors", omitted.len());
        let notice = Diagnostic::error(
            summary,
            "Correct the errors that are shown, and run Terraform again to see the remaining messages.",
        );
        let severity = if error_count > 0 { Severity::Error } else { Severity::Warning };
        let code = Some("messages-left-out");
        diagnostics.push(Diagnostic { severity, code, ..notice });
    }
    diagnostics.into_iter().map(encode_diagnostic).collect()
}

#[must_use]
pub(crate) fn encode_function_error(text: &str, argument: Option<i64>) -> pb::FunctionError {
    pb::FunctionError { text: terminal_text_sanitizing::sanitize_multiline(text), function_argument: argument }
}

fn encode_diagnostic(diagnostic: Diagnostic) -> pb::Diagnostic {
    let severity = match diagnostic.severity {
        Severity::Error => pb::diagnostic::Severity::Error,
        Severity::Warning => pb::diagnostic::Severity::Warning,
    };
    // Texts may quote a configuration or a server, so they stay out of the log.
    let code = diagnostic.code.unwrap_or("none");
    let is_error = diagnostic.severity == Severity::Error;
    tracing::info!(code, is_error, "diagnostic");
    let mut detail = diagnostic.detail;
    let mut attribute = None;
    if let Some(full_path) = &diagnostic.path {
        let short_path = full_path.shortened_to_what_terraform_locates();
        if *full_path != short_path
            && !full_path.last_attribute_is_named_in(&diagnostic.summary)
            && !full_path.last_attribute_is_named_in(&detail)
        {
            let separator = if detail.is_empty() { "" } else { "\n\n" };
            detail.push_str(&format!("{separator}This message is about the attribute {full_path}."));
        }
        attribute = Some(encode_path(&short_path));
    }
    pb::Diagnostic {
        severity: severity.into(),
        summary: terminal_text_sanitizing::sanitize_line(&diagnostic.summary),
        detail: append_code(terminal_text_sanitizing::sanitize_multiline(&detail), diagnostic.code),
        attribute,
    }
}

/// Appends the diagnostic's code to its detail. The detail is truncated beforehand, so that the code is never cut off.
fn append_code(detail: String, code: Option<&str>) -> String {
    match (detail.trim_end(), code) {
        (_, None) => detail,
        ("", Some(code)) => format!("Code: {code}"),
        (text, Some(code)) => format!("{text}\n\nCode: {code}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn arbitrary_strings() -> impl Strategy<Value = String> {
        prop::collection::vec(any::<char>(), 0..60).prop_map(|all| all.into_iter().collect())
    }

    #[test]
    fn a_message_ends_with_its_code() {
        let detail = |one: Diagnostic| encode_diagnostic(one).detail;
        assert_eq!(detail(Diagnostic::error("Summary", "Text.\n")), "Text.\n");
        assert_eq!(detail(Diagnostic::warning("slow", "Summary", "Text.\n")), "Text.\n\nCode: slow");
        assert_eq!(detail(Diagnostic::warning("slow", "Summary", "")), "Code: slow");
        let long = detail(Diagnostic::warning("slow", "Summary", "a".repeat(100_000)));
        assert!(long.ends_with("are left out.)\n\nCode: slow") && long.len() < 40_000);
    }

    proptest! {
        #[test]
        fn every_diagnostic_is_sanitized(all in prop::collection::vec((any::<bool>(), arbitrary_strings(), arbitrary_strings(), arbitrary_strings()), 0..130)) {
            let given: Diagnostics = all.into_iter()
                .map(|(error, summary, detail, key)| {
                    let one = if error { Diagnostic::error(summary, detail) } else { Diagnostic::warning("any", summary, detail) };
                    one.at(Path::from_attribute("servers").key(&key).attribute("port"))
                })
                .collect();
            let failed = given.has_errors();
            let messages = encode_diagnostics(given);
            prop_assert!(messages.len() <= MAX_DIAGNOSTICS);
            let is_error = |one: &pb::Diagnostic| one.severity == i32::from(pb::diagnostic::Severity::Error);
            prop_assert_eq!(messages.iter().any(is_error), failed);
            for one in messages {
                prop_assert!(one.summary == terminal_text_sanitizing::sanitize_line(&one.summary) && !one.summary.contains('\n'));
                prop_assert_eq!(&one.detail, &terminal_text_sanitizing::replace_unprintable(&one.detail));
                prop_assert!(!one.detail.chars().any(|character| character.is_control() && !matches!(character, '\n' | '\t')));
            }
            let failure = encode_function_error("a\u{1b}\nError: b", Some(1));
            prop_assert_eq!(failure.text, "a\u{fffd}\n  Error: b");
        }
    }
}
