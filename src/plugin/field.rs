//! Typed access to the attributes of a declaration ([`super::declare`]).
//!
//! Plans and states stay [`Value`]s, since any part of them may be unknown. A [`Field`] names one part, and knows its
//! type.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use super::path::Path;
use super::schema::{Attribute, AttributeKind};
use super::value::Value;

/// The maximum nesting depth of a field. A test checks that no schema needs more.
pub const MAX_DEPTH: usize = 4;

/// A declared attribute of type `T`, such as `MEMBER.cluster().name()`. `Field<Value>` may have any type.
pub struct Field<T = Value> {
    path_names: [&'static str; MAX_DEPTH],
    depth: usize,
    declaration: fn() -> Attribute,
    value_type: PhantomData<fn() -> T>,
}

impl<T> Field<T> {
    /// Creates the field for a declared object itself, with an empty path. Only declarations call it.
    pub(crate) const fn root(declaration: fn() -> Attribute) -> Self {
        Self {
            path_names: [""; MAX_DEPTH],
            depth: 0,
            declaration,
            value_type: PhantomData,
        }
    }

    /// Creates the field for an attribute of this object. Only declarations call it.
    pub(crate) const fn child<U>(mut self, name: &'static str, declaration: fn() -> Attribute) -> Field<U> {
        self.path_names[self.depth] = name;
        Field {
            path_names: self.path_names,
            depth: self.depth + 1,
            ..Field::root(declaration)
        }
    }

    /// Drops the type, for a list of fields with different types.
    pub const fn untyped(self) -> Field {
        Field {
            path_names: self.path_names,
            depth: self.depth,
            ..Field::root(self.declaration)
        }
    }

    /// The attribute's own name, without those of the objects around it.
    pub const fn as_str(self) -> &'static str {
        self.path_names[self.depth.saturating_sub(1)]
    }

    /// The field's path, if the declared object is the block itself. For a nested object use [`Path::join`].
    pub fn to_path(self) -> Path {
        Path::root().join(self)
    }

    pub fn attribute(self) -> Attribute {
        (self.declaration)()
    }

    /// Returns the field's schema for a block that takes the value from another block: optional, with the same name and
    /// type.
    pub fn as_optional_input(self) -> Attribute {
        let declared = self.attribute();
        Attribute::new(declared.name, declared.kind).describe(declared.description)
    }

    /// Returns the field's schema as an optional input, like [`Self::as_optional_input`], but with this description.
    pub fn as_described_input(self, description: &'static str) -> Attribute {
        self.as_optional_input().describe(description)
    }

    /// Returns the schemas of the attributes that are nested in this field.
    pub fn attributes(self) -> Vec<Attribute> {
        match self.attribute().kind {
            AttributeKind::Plain(_) => Vec::new(),
            AttributeKind::SingleNested(all)
            | AttributeKind::ListNested(all)
            | AttributeKind::SetNested(all)
            | AttributeKind::MapNested(all) => all,
        }
    }

    /// Returns the schemas of the nested attributes, except for those in `omitted`.
    pub fn attributes_without(self, omitted: &[Field]) -> Vec<Attribute> {
        let mut all = self.attributes();
        all.retain(|one| omitted.iter().all(|field| field.as_str() != one.name));
        all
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
        self.path_names == other.path_names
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

impl Path {
    /// The path of a field of the object at this path.
    #[must_use]
    pub fn join<T>(&self, field: Field<T>) -> Self {
        field
            .path_names()
            .iter()
            .fold(self.clone(), |path, name| path.attribute(name))
    }
}

/// Selects an attribute of a value. Outside of unit tests only a [`Field`] does.
#[diagnostic::on_unimplemented(note = "use a declared field, or `entry` for the key of a map")]
pub trait AttributeSelector {
    type Holds;
    /// The attribute names that lead to the selected attribute, outermost first.
    fn path_names(&self) -> &[&str];
}

impl<T> AttributeSelector for Field<T> {
    type Holds = T;
    fn path_names(&self) -> &[&str] {
        &self.path_names[..self.depth]
    }
}

impl<K: AttributeSelector> AttributeSelector for &K {
    type Holds = K::Holds;
    fn path_names(&self) -> &[&str] {
        K::path_names(self)
    }
}

/// Tests spell names as users do. So they fail if a declaration renames an attribute.
#[cfg(test)]
impl AttributeSelector for &str {
    type Holds = Value;
    fn path_names(&self) -> &[&str] {
        std::slice::from_ref(self)
    }
}

impl Value {
    /// Returns the value of an attribute, which may be null or unknown. It is null if an enclosing object is null or
    /// unknown.
    pub fn get(&self, field: impl AttributeSelector) -> &Value {
        self.at_path(field.path_names())
    }

    /// Returns an attribute's value as a Rust type. `None` if it is null or unknown. A list or map may still have
    /// unknown elements.
    pub fn known<T: ReadableFieldType>(&self, field: impl AttributeSelector<Holds = T>) -> Option<T::Known<'_>> {
        T::read(self.get(field))
    }

    /// Sets the attribute. Does nothing if an object around it is null or unknown.
    pub fn set<K: AttributeSelector>(&mut self, field: K, value: impl AssignableTo<K::Holds>) {
        let Some((name, around)) = field.path_names().split_last() else {
            return;
        };
        let object = around.iter().try_fold(self, |object, name| match object {
            Value::Map(entries) => entries.get_mut(*name),
            _ => None,
        });
        if let Some(object) = object {
            object.set_entry(name, value);
        }
    }

    /// Builds an object from fields that are chosen at run time. For a fixed set of fields use `object!`.
    pub fn from_fields<T>(fields: impl IntoIterator<Item = (Field<T>, Value)>) -> Value {
        let named = fields
            .into_iter()
            .map(|(field, value)| (field.as_str().to_owned(), value));
        Value::Map(named.collect())
    }
}

/// A type of field that [`Value::known`] reads.
pub trait ReadableFieldType {
    /// The Rust type of a known value, borrowed from the [`Value`].
    type Known<'a>;
    /// Extracts the Rust value. `None` if the value is null, unknown or of another type.
    fn read(value: &Value) -> Option<Self::Known<'_>>;
}

macro_rules! reads {
    ($($holds:ty => $known:ty, $read:ident;)*) => {$(
        impl ReadableFieldType for $holds {
            type Known<'a> = $known;
            fn read(value: &Value) -> Option<Self::Known<'_>> {
                value.$read()
            }
        }
    )*};
}

reads! {
    String => &'a str, as_str;
    bool => bool, as_bool;
    i64 => i64, as_i64;
    Vec<Value> => &'a [Value], as_list;
    BTreeMap<String, Value> => &'a BTreeMap<String, Value>, as_map;
}

/// A type that [`Value::set`] writes to a `Field<T>`. A [`Value`] fits every field, since each may be null or unknown.
pub trait AssignableTo<T>: Into<Value> {}

impl<T> AssignableTo<T> for Value {}
impl<T, V: AssignableTo<T>> AssignableTo<T> for Option<V> {}

macro_rules! fits {
    ($($given:ty => $holds:ty),*) => {$(
        impl AssignableTo<$holds> for $given {}
        #[cfg(test)]
        impl AssignableTo<Value> for $given {}
    )*};
}

fits!(&str => String, String => Self, bool => Self, i64 => Self, f64 => Self, Vec<Value> => Self, BTreeMap<String, Value> => Self);
