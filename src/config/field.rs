//! Typed access to the attributes of a declaration (`super::declare`).
//!
//! Plans and states stay [`Value`]s, since any part of them may be unknown. A [`Field`] names one part, and knows its
//! type.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, AttributeKind};
use crate::plugin::selector::AttributeSelector;
use crate::plugin::value::Value;

/// The maximum nesting depth of a field. A test checks that no schema needs more.
pub const MAX_FIELD_NESTING_DEPTH: usize = 4;

/// A declared attribute of type `T`, such as `MEMBER.cluster().name()`. `Field<Value>` may have any type.
pub struct Field<T = Value> {
    attribute_names_from_root: [&'static str; MAX_FIELD_NESTING_DEPTH],
    path_length: usize,
    build_schema: fn() -> Attribute,
    value_type: PhantomData<fn() -> T>,
}

impl<T> Field<T> {
    /// Creates the field for a declared object itself, with an empty path. Only declarations call it.
    pub(crate) const fn root(build_schema: fn() -> Attribute) -> Self {
        Self {
            attribute_names_from_root: [""; MAX_FIELD_NESTING_DEPTH],
            path_length: 0,
            build_schema,
            value_type: PhantomData,
        }
    }

    /// Creates the field for an attribute of this object. Only declarations call it.
    pub(crate) const fn child<U>(mut self, name: &'static str, build_schema: fn() -> Attribute) -> Field<U> {
        self.attribute_names_from_root[self.path_length] = name;
        Field {
            attribute_names_from_root: self.attribute_names_from_root,
            path_length: self.path_length + 1,
            ..Field::root(build_schema)
        }
    }

    /// Drops the type, for a list of fields with different types.
    pub const fn untyped(self) -> Field {
        Field {
            attribute_names_from_root: self.attribute_names_from_root,
            path_length: self.path_length,
            ..Field::root(self.build_schema)
        }
    }

    /// The attribute's own name, without those of the objects around it.
    pub const fn attribute_name(self) -> &'static str {
        self.attribute_names_from_root[self.path_length.saturating_sub(1)]
    }

    /// The field's path, if the declared object is the block itself. For a nested object use [`Path::join`].
    pub fn to_path(self) -> Path {
        Path::root().join(self)
    }

    pub fn attribute(self) -> Attribute {
        (self.build_schema)()
    }

    /// Returns the field's schema for a block that takes the value from another block: optional, with the same name and
    /// type.
    pub fn optional_input_schema(self) -> Attribute {
        let declaration = self.attribute();
        Attribute::new(declaration.name, declaration.kind).describe(declaration.description)
    }

    /// Returns the field's schema as an optional input, like [`Self::optional_input_schema`], but with this
    /// description.
    pub fn described_input_schema(self, description: &'static str) -> Attribute {
        self.optional_input_schema().describe(description)
    }

    /// Returns the schemas of the attributes that are nested in this field.
    pub fn attributes(self) -> Vec<Attribute> {
        match self.attribute().kind {
            AttributeKind::Plain(_) => Vec::new(),
            AttributeKind::SingleNested(attributes)
            | AttributeKind::ListNested(attributes)
            | AttributeKind::SetNested(attributes)
            | AttributeKind::MapNested(attributes) => attributes,
        }
    }

    /// Returns the schemas of the nested attributes, except for those in `omitted`.
    pub fn attributes_without(self, omitted: &[Field]) -> Vec<Attribute> {
        let mut attributes = self.attributes();
        attributes.retain(|attribute| omitted.iter().all(|field| field.attribute_name() != attribute.name));
        attributes
    }
}

/// A field whose value is a map.
pub type MapField = Field<BTreeMap<String, Value>>;

impl MapField {
    /// Returns the path of the map's element with this key.
    pub fn entry_path(self, key: &str) -> Path {
        self.to_path().key(key)
    }
}

// A derive would demand these traits of `T` too.
impl<T> Copy for Field<T> {}

impl<T> Clone for Field<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, U> PartialEq<Field<U>> for Field<T> {
    fn eq(&self, other: &Field<U>) -> bool {
        self.attribute_names_from_root == other.attribute_names_from_root
    }
}

impl<T> fmt::Display for Field<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_path().fmt(f)
    }
}

impl<T> fmt::Debug for Field<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl<T> From<Field<T>> for Path {
    fn from(field: Field<T>) -> Self {
        field.to_path()
    }
}

impl<T> AttributeSelector for Field<T> {
    type Holds = T;
    fn attribute_names_from_root(&self) -> &[&str] {
        &self.attribute_names_from_root[..self.path_length]
    }
}

/// Lets unit tests spell attributes as users do, so that they fail if a declaration renames one.
#[cfg(test)]
mod test_selection_by_name {
    use std::collections::BTreeMap;

    use crate::plugin::selector::{AssignableTo, AttributeSelector};
    use crate::plugin::value::Value;

    /// The type of an attribute that a test selects by its name.
    pub struct UncheckedFieldType;

    impl AttributeSelector<UncheckedFieldType> for &str {
        type Holds = UncheckedFieldType;
        fn attribute_names_from_root(&self) -> &[&str] {
            std::slice::from_ref(self)
        }
    }

    impl AssignableTo<UncheckedFieldType> for &str {}
    impl AssignableTo<UncheckedFieldType> for String {}
    impl AssignableTo<UncheckedFieldType> for bool {}
    impl AssignableTo<UncheckedFieldType> for i64 {}
    impl AssignableTo<UncheckedFieldType> for f64 {}
    impl AssignableTo<UncheckedFieldType> for Vec<Value> {}
    impl AssignableTo<UncheckedFieldType> for BTreeMap<String, Value> {}
}
