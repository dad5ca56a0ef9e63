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
    /// Any type, told with each value.
    Dynamic,
    List(Box<Type>),
    Set(Box<Type>),
    Map(Box<Type>),
    /// Named attributes, each of its type.
    Object(BTreeMap<String, Type>),
    /// Elements, each of its type.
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
    /// The configuration may, and else the provider does.
    OptionalComputed,
    Computed,
}

/// The computed attributes next to one that is remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedSpec {
    /// The attribute in the value whose text begins the revision.
    pub title_attribute: &'static str,
    /// The text that represents the value in plans.
    pub revision_attribute: &'static str,
    /// The attribute that holds an older provider's value until it moves to private state.
    pub carry_over_attribute: &'static str,
    /// The attribute in the value that is remembered with it, but is no reason for a change.
    pub change_ignored_attribute: &'static str,
}

/// Checks a value that is neither null nor unknown. The diagnostic gets the attribute's path.
pub type Validator = fn(&Value) -> Option<Diagnostic>;

/// One attribute of a block or nested object.
#[derive(Clone, Debug)]
pub struct Attribute {
    pub name: &'static str,
    pub kind: AttributeKind,
    /// Whether the user or the provider sets it.
    pub presence: Presence,
    /// Its description, in Markdown.
    pub description: &'static str,
    pub sensitive: bool,
    /// Never in plan or state (Terraform 1.11 and later).
    pub write_only: bool,
    /// It is write-only, and what a block needs of it between runs is kept in private state ([`super::remembered`]).
    pub remembered: Option<RememberedSpec>,
    /// Why not to use it any more.
    pub deprecation: Option<&'static str>,
    /// The value to use if the configuration has null.
    pub default: Option<Value>,
    pub requires_replace: bool,
    /// A computed value stays as it is when others change.
    pub use_state_for_unknown: bool,
    /// Its computed value is the user's data, or is made of it. So it is not cleaned for a terminal ([`super::verbatim`]).
    pub verbatim: bool,
    /// Checks its value in a configuration.
    pub validator: Option<Validator>,
}

impl Attribute {
    /// An optional attribute.
    pub fn new(name: &'static str, kind: AttributeKind) -> Self {
        Self {
            name,
            kind,
            presence: Presence::Optional,
            description: "",
            sensitive: false,
            write_only: false,
            remembered: None,
            deprecation: None,
            default: None,
            requires_replace: false,
            use_state_for_unknown: false,
            verbatim: false,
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

    pub fn list(name: &'static str, of: Type) -> Self {
        Self::plain(name, Type::List(Box::new(of)))
    }

    pub fn map(name: &'static str, of: Type) -> Self {
        Self::plain(name, Type::Map(Box::new(of)))
    }

    pub fn object(name: &'static str, attributes: Vec<Attribute>) -> Self {
        Self::new(name, AttributeKind::SingleNested(attributes))
    }

    /// The same, but the configuration must set it.
    #[must_use]
    pub fn required(mut self) -> Self {
        self.presence = Presence::Required;
        self
    }

    /// The same, but set by the provider where the configuration does not.
    #[must_use]
    pub fn optional_computed(mut self) -> Self {
        self.presence = Presence::OptionalComputed;
        self
    }

    /// The same, but set by the provider.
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

    /// The same, hidden in Terraform's output.
    #[must_use]
    pub fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// The same, never in plan or state.
    #[must_use]
    pub fn write_only(mut self) -> Self {
        self.write_only = true;
        self
    }

    /// The same, write-only and remembered in private state. The schema needs the two texts next to it, both computed. For a whole object at
    /// the top of a block alone.
    #[must_use]
    pub fn remembered_in_private_state(mut self, next_to_it: RememberedSpec) -> Self {
        self.remembered = Some(next_to_it);
        self
    }

    /// The same, with a default (which makes it computed as well, in Terraform's eyes).
    #[must_use]
    pub fn default(mut self, value: impl Into<Value>) -> Self {
        self.default = Some(value.into());
        self.presence = Presence::OptionalComputed;
        self
    }

    /// The same, but a change makes a new resource.
    #[must_use]
    pub fn requires_replace(mut self) -> Self {
        self.requires_replace = true;
        self
    }

    /// The same, but its computed value stays when other attributes change.
    #[must_use]
    pub fn use_state_for_unknown(mut self) -> Self {
        self.use_state_for_unknown = true;
        self
    }

    /// The same, but its computed value keeps every byte.
    #[must_use]
    pub fn verbatim(mut self) -> Self {
        self.verbatim = true;
        self
    }

    /// The same, with a check of its value.
    #[must_use]
    pub fn check(mut self, check: Validator) -> Self {
        self.validator = Some(check);
        self
    }

    /// The same, as an object with exactly these attributes.
    #[must_use]
    pub fn nested(mut self, attributes: Vec<Attribute>) -> Self {
        self.kind = AttributeKind::SingleNested(attributes);
        self
    }

    /// The same, with another type than its Rust type gives.
    #[must_use]
    pub fn with_type(mut self, r#type: Type) -> Self {
        self.kind = AttributeKind::Plain(r#type);
        self
    }

    /// Another attribute under this one's name.
    #[must_use]
    pub fn with_schema_of(self, other: Self) -> Self {
        Self {
            name: self.name,
            ..other
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Schema {
    /// Raised when older state needs an upgrade.
    pub version: i64,
    /// Its description, in Markdown.
    pub description: &'static str,
    pub attributes: Vec<Attribute>,
}

/// Runs the checks of these attributes, and of those in them, on a configuration.
pub fn run_validators(attributes: &[Attribute], config: &Value) -> Diagnostics {
    let mut found = Diagnostics::new();
    validate_object(attributes, config, &Path::root(), &mut found);
    found
}

fn validate_object(attributes: &[Attribute], object: &Value, at: &Path, found: &mut Diagnostics) {
    for attribute in attributes {
        let value = object.entry(attribute.name);
        if value.is_null() || value.is_unknown() {
            continue;
        }
        let at = at.attribute(attribute.name);
        match (&attribute.kind, value) {
            (AttributeKind::SingleNested(nested), _) => validate_object(nested, value, &at, found),
            (AttributeKind::ListNested(nested) | AttributeKind::SetNested(nested), Value::List(items)) => {
                for (index, item) in (0..).zip(items) {
                    validate_object(nested, item, &at.index(index), found);
                }
            }
            (AttributeKind::MapNested(nested), Value::Map(entries)) => {
                for (key, entry) in entries {
                    validate_object(nested, entry, &at.key(key), found);
                }
            }
            _ => {}
        }
        if let Some(diagnostic) = attribute.validator.and_then(|check| check(value)) {
            found.push(diagnostic.at(at));
        }
    }
}
