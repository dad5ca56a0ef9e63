//! Schemas of blocks, as Terraform sees them.

use std::collections::BTreeMap;

use super::diagnostics::{Diagnostic, Diagnostics};
use super::path::Path;
use super::value::Value;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    Bool,
    Number,
    String,
    /// Any type. Each value is encoded together with its type.
    Dynamic,
    List(Box<Type>),
    Set(Box<Type>),
    Map(Box<Type>),
    /// An object with named attributes, each with its own type.
    Object(BTreeMap<String, Type>),
    /// A fixed sequence of elements, each with its own type.
    Tuple(Vec<Type>),
}

/// The type of an attribute: plain or nested.
#[derive(Clone, Debug)]
pub enum AttributeKind {
    Plain(Type),
    SingleNested(Vec<Attribute>),
    ListNested(Vec<Attribute>),
    SetNested(Vec<Attribute>),
    MapNested(Vec<Attribute>),
}

/// Whether the user or the provider sets an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Required,
    Optional,
    /// The configuration may set the attribute. If it does not, the provider computes it.
    OptionalComputed,
    Computed,
}

impl Presence {
    /// The presence that a nested attribute has in effect: everything in a computed object is computed.
    pub(crate) fn within(self, parent: Self) -> Self {
        if parent == Self::Computed { parent } else { self }
    }
}

/// The names of the attributes that support a remembered attribute, which is write-only and kept in private state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompanionAttributeNames {
    /// The nested attribute whose value begins the revision text.
    pub revision_label_attribute: &'static str,
    /// The computed attribute whose text represents the remembered value in plans.
    pub revision_text_attribute: &'static str,
    /// The attribute that holds the value of a state without write-only attributes, until it moves to private state. A
    /// schema lacks it if no stored format has the value in the state.
    pub state_upgrade_carry_over_attribute: &'static str,
    /// The nested attribute that is remembered with the value, but whose changes cause no update.
    pub attribute_whose_changes_are_ignored: &'static str,
    /// The nested map that a refresh renews from its original, so that its changes need no update
    /// (`super::remembered_write_only::renewal`).
    pub renewed_map_attribute: Option<&'static str>,
}

/// Checks a value that is neither null nor unknown. The diagnostic gets the attribute's path.
pub type Validator = fn(&Value) -> Option<Diagnostic>;

/// One attribute of a block or nested object.
#[derive(Clone, Debug)]
pub struct Attribute {
    pub name: &'static str,
    pub kind: AttributeKind,
    /// Whether the user or the provider sets the attribute.
    pub presence: Presence,
    /// The attribute's description, in Markdown.
    pub description: &'static str,
    pub sensitive: bool,
    /// Whether the value is kept out of plan and state (Terraform 1.11 and later).
    pub write_only: bool,
    /// Set if the attribute is write-only, and the provider keeps its value in private state between runs
    /// (`super::remembered_write_only`).
    pub kept_in_private_state: Option<CompanionAttributeNames>,
    /// Reduces a remembered value to the parts that the block needs. Other parts are not kept, and cause no update.
    pub narrow: Option<fn(&mut Value)>,
    /// The value to use if the configuration has null.
    pub default: Option<Value>,
    pub requires_replace: bool,
    /// Whether a computed value keeps its prior state in a plan, instead of becoming unknown when other attributes
    /// change.
    pub use_state_for_unknown: bool,
    /// Whether the computed value is the user's data, or is derived from it, and so is not sanitized for a terminal
    /// ([`super::verbatim_user_data`]).
    pub is_exempt_from_sanitizing: bool,
    /// Whether the attribute and everything in it may be null, even where it is required. Terraform only demands that a
    /// required attribute is written.
    pub is_nullable: bool,
    /// The function that validates the attribute's configured value, if any.
    pub validator: Option<Validator>,
}

impl Attribute {
    /// Creates an optional attribute.
    pub fn new(name: &'static str, kind: AttributeKind) -> Self {
        Self {
            name,
            kind,
            presence: Presence::Optional,
            description: "",
            sensitive: false,
            write_only: false,
            kept_in_private_state: None,
            narrow: None,
            default: None,
            requires_replace: false,
            use_state_for_unknown: false,
            is_exempt_from_sanitizing: false,
            is_nullable: false,
            validator: None,
        }
    }

    pub fn plain(name: &'static str, r#type: Type) -> Self {
        Self::new(name, AttributeKind::Plain(r#type))
    }

    pub fn string(name: &'static str) -> Self {
        Self::plain(name, Type::String)
    }

    pub fn number(name: &'static str) -> Self {
        Self::plain(name, Type::Number)
    }

    pub fn bool(name: &'static str) -> Self {
        Self::plain(name, Type::Bool)
    }

    #[cfg(test)]
    pub(crate) fn list(name: &'static str, item_type: Type) -> Self {
        Self::plain(name, Type::List(Box::new(item_type)))
    }

    pub fn map(name: &'static str, item_type: Type) -> Self {
        Self::plain(name, Type::Map(Box::new(item_type)))
    }

    pub fn object(name: &'static str, attributes: Vec<Attribute>) -> Self {
        Self::new(name, AttributeKind::SingleNested(attributes))
    }

    /// Marks the attribute as required in the configuration.
    #[must_use]
    pub fn required(mut self) -> Self {
        self.presence = Presence::Required;
        self
    }

    /// Sets [`Self::is_nullable`].
    #[must_use]
    pub fn nullable(mut self) -> Self {
        self.is_nullable = true;
        self
    }

    /// Marks the attribute as optional, and computed by the provider if the configuration does not set it.
    #[must_use]
    pub fn optional_computed(mut self) -> Self {
        self.presence = Presence::OptionalComputed;
        self
    }

    /// Marks the attribute as set only by the provider.
    #[must_use]
    pub fn computed(mut self) -> Self {
        self.presence = Presence::Computed;
        self
    }

    #[must_use]
    pub fn describe(mut self, description: &'static str) -> Self {
        self.description = description;
        self
    }

    /// Marks the attribute as sensitive, which hides it in Terraform's output.
    #[must_use]
    pub fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// Marks the attribute as write-only, which keeps it out of plan and state.
    #[must_use]
    pub fn write_only(mut self) -> Self {
        self.write_only = true;
        self
    }

    /// Marks the attribute as write-only, with its value kept in private state. The schema must also have the computed
    /// revision and carry-over attributes. This works only for a top-level object of a block.
    #[must_use]
    pub fn write_only_kept_in_private_state(mut self, companions: CompanionAttributeNames) -> Self {
        self.kept_in_private_state = Some(companions);
        self
    }

    /// Sets [`Self::narrow`]. The function has to leave its own result unchanged.
    #[must_use]
    pub fn narrowed_by(mut self, narrow: fn(&mut Value)) -> Self {
        self.narrow = Some(narrow);
        self
    }

    /// Sets the attribute's default value. For Terraform, that also makes it computed.
    #[must_use]
    pub fn default(mut self, value: impl Into<Value>) -> Self {
        self.default = Some(value.into());
        self.presence = Presence::OptionalComputed;
        self
    }

    /// Makes a change of the attribute replace the resource.
    #[must_use]
    pub fn requires_replace(mut self) -> Self {
        self.requires_replace = true;
        self
    }

    /// Makes the computed value keep its prior state in a plan when other attributes change.
    #[must_use]
    pub fn use_state_for_unknown(mut self) -> Self {
        self.use_state_for_unknown = true;
        self
    }

    /// Exempts the computed value from sanitizing, so that it keeps every byte.
    #[must_use]
    pub fn verbatim(mut self) -> Self {
        self.is_exempt_from_sanitizing = true;
        self
    }

    /// Sets the function that validates the attribute's configured value.
    #[must_use]
    pub fn check(mut self, check: Validator) -> Self {
        self.validator = Some(check);
        self
    }

    /// Makes the attribute a nested object with exactly these attributes.
    #[must_use]
    pub fn nested(mut self, attributes: Vec<Attribute>) -> Self {
        self.kind = AttributeKind::SingleNested(attributes);
        self
    }

    /// Overrides the Terraform type that the attribute's Rust type would give.
    #[must_use]
    pub fn with_type(mut self, r#type: Type) -> Self {
        self.kind = AttributeKind::Plain(r#type);
        self
    }

    /// Replaces this attribute's whole schema with that of `other`, and keeps only the name.
    #[must_use]
    pub fn with_schema_of(self, other: Self) -> Self {
        Self { name: self.name, ..other }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Schema {
    /// The schema version, which is raised when an older state needs an upgrade.
    pub version: i64,
    /// The block's description, in Markdown.
    pub description: &'static str,
    pub attributes: Vec<Attribute>,
}

/// Checks a block's whole configuration against its schema. Beyond the validators, that refuses null for a required
/// attribute, and for an object in a collection. Terraform lets both through.
pub(crate) fn check_config(attributes: &[Attribute], config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    refuse_nulls(attributes, config, &Path::root(), &mut diagnostics);
    diagnostics.append(run_validators(attributes, config));
    diagnostics
}

/// Runs the validators of these attributes and of their nested attributes on a configuration.
pub fn run_validators(attributes: &[Attribute], config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    validate_object(attributes, config, &Path::root(), &mut diagnostics);
    diagnostics
}

pub(crate) fn null_attribute_error(path: Path) -> Diagnostic {
    let way_out = if path.steps().len() > 1 { ", or leave out the whole object that it is in" } else { "" };
    let detail = format!("`{path}` is null, but it is required. Give it a value{way_out}.");
    Diagnostic::error("A required value is null", detail).at(path)
}

/// The objects in an attribute's value with their paths, and the attributes that each of them has.
fn nested_objects<'a>(
    kind: &'a AttributeKind,
    value: &'a Value,
    path: &Path,
) -> (&'a [Attribute], Vec<(Path, &'a Value)>) {
    match (kind, value) {
        (AttributeKind::SingleNested(nested), Value::Map(_)) => (nested, vec![(path.clone(), value)]),
        (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
            (nested, (0..).zip(items).map(|(index, item)| (path.index(index), item)).collect())
        }
        (AttributeKind::MapNested(nested), Value::Map(entries)) => {
            (nested, entries.iter().map(|(key, entry)| (path.key(key), entry)).collect())
        }
        _ => (&[], Vec::new()),
    }
}

fn refuse_nulls(attributes: &[Attribute], object: &Value, path: &Path, diagnostics: &mut Diagnostics) {
    for attribute in attributes.iter().filter(|attribute| !attribute.is_nullable) {
        let value = object.entry(attribute.name);
        let path = path.attribute(attribute.name);
        // A remembered attribute that is null keeps its last value, so only the plan of a create refuses it.
        if value.is_null() && attribute.presence == Presence::Required && attribute.kept_in_private_state.is_none() {
            diagnostics.push(null_attribute_error(path));
            continue;
        }
        let (nested, objects) = nested_objects(&attribute.kind, value, &path);
        for (path, object) in objects {
            match object {
                Value::Null => {
                    let detail =
                        format!("`{path}` is null. Give it a value, or leave it out with `if` in a `for` expression.");
                    diagnostics.push(Diagnostic::error("An element is null", detail).at(path));
                }
                Value::Unknown => {}
                _ => refuse_nulls(nested, object, &path, diagnostics),
            }
        }
    }
}

fn validate_object(attributes: &[Attribute], object: &Value, path: &Path, diagnostics: &mut Diagnostics) {
    for attribute in attributes {
        let value = object.entry(attribute.name);
        if value.is_null() || value.is_unknown() {
            continue;
        }
        let path = path.attribute(attribute.name);
        let (nested, objects) = nested_objects(&attribute.kind, value, &path);
        for (path, object) in objects {
            validate_object(nested, object, &path, diagnostics);
        }
        if let Some(diagnostic) = attribute.validator.and_then(|check| check(value)) {
            diagnostics.push(diagnostic.at(path));
        }
    }
}
