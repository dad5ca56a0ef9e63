//! One declaration of a block or nested object gives its schema, its fields, its model and its checks.
//!
//! ```text
//! attributes! {
//!     /// A volume.
//!     #[derive(Deserialize)]
//!     pub struct Volume as VOLUME {
//!         /// Its label.
//!         pub label: String [required, requires_replace, check(is_label)],
//!         /// Its disk.
//!         pub disk: Option<Disk>,
//!         /// Its ID.
//!         id: String [computed],
//!     }
//! }
//! ```
//!
//! * `VOLUME.attributes()` is the schema. A doc comment is the description. The brackets call methods of `Attribute`.
//! * `VOLUME.disk().size()` is a [`Field`](super::field::Field). It reads and writes values, and is the path of a
//!   diagnostic.
//! * The struct `Volume` is the model. It has only the `pub` attributes, so the others may be unknown or secret.
//! * `+ { … }` after the struct adds fields to the model that are no attributes.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::token_attribute::TokenAttribute;
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::plugin::schema::{Attribute, AttributeKind, Type};
use crate::plugin::value::Value;

/// A Rust type that an attribute may have.
pub trait AttributeRustType {
    /// The `T` of the `Field<T>` that accesses an attribute of this type.
    type Holds;
    fn kind() -> AttributeKind;
}

macro_rules! declared {
    ($($rust:ty $(where $of:ident)? => $holds:ty, $kind:expr;)*) => {$(
        impl$(<$of: AttributeRustType>)? AttributeRustType for $rust {
            type Holds = $holds;
            fn kind() -> AttributeKind {
                $kind
            }
        }
    )*};
}

declared! {
    String => String, AttributeKind::Plain(Type::String);
    ClusterTokenBuf => TokenAttribute, AttributeKind::Plain(Type::String);
    bool => bool, AttributeKind::Plain(Type::Bool);
    f64 => f64, AttributeKind::Plain(Type::Number);
    i64 => i64, AttributeKind::Plain(Type::Number);
    u16 => i64, AttributeKind::Plain(Type::Number);
    u32 => i64, AttributeKind::Plain(Type::Number);
    u64 => i64, AttributeKind::Plain(Type::Number);
    usize => i64, AttributeKind::Plain(Type::Number);
    Option<T> where T => T::Holds, T::kind();
    Vec<T> where T => Vec<Value>, collection_attribute_kind(T::kind(), Type::List, AttributeKind::ListNested);
    BTreeSet<T> where T => Vec<Value>, collection_attribute_kind(T::kind(), Type::Set, AttributeKind::SetNested);
    BTreeMap<String, T> where T => BTreeMap<String, Value>, collection_attribute_kind(T::kind(), Type::Map, AttributeKind::MapNested);
    // An object inside itself would have an endless schema. It gets its attributes from `Attribute::nested`.
    Box<T> where T => Value, AttributeKind::SingleNested(Vec::new());
}

fn collection_attribute_kind(
    element: AttributeKind,
    plain: fn(Box<Type>) -> Type,
    nested: fn(Vec<Attribute>) -> AttributeKind,
) -> AttributeKind {
    match element {
        AttributeKind::Plain(element) => AttributeKind::Plain(plain(Box::new(element))),
        AttributeKind::SingleNested(attributes) => nested(attributes),
        _ => unreachable!("Terraform has no collections of collections of nested objects"),
    }
}

/// Declares blocks and nested objects, as the module's documentation shows.
macro_rules! attributes {
    ($(
        $(#[$meta:meta])*
        $vis:vis struct $model:ident $(as $root:ident)? { $($body:tt)* } $(+ { $($further:tt)* })?
    )+) => {$(
        attributes!(@model [$(#[$meta])* $vis struct $model] [$($($further)*)?] $($body)*);
        attributes!(@fields $vis $model $($body)*);
        attributes!(@root $vis $model $($root)?);
    )+};

    (@root $vis:vis $model:ident) => {};
    (@root $vis:vis $model:ident $root:ident) => {
        #[doc = concat!("The attributes of [`", stringify!($model), "`].")]
        $vis const $root: $crate::config::field::Field<$model> = $model::FIELDS;
    };

    (@fields $vis:vis $model:ident $(
        $(#[doc = $doc:literal])* $_decoded:vis $name:ident: $type:ty $([$($flag:ident $(($argument:expr))?),+])?,
    )+) => {
        const _: () = {
            use $crate::plugin::schema;
            use $crate::config::{declare::AttributeRustType, field::Field};

            impl $model {
                const FIELDS: Field<Self> = Field::root(|| schema::Attribute::new("", Self::kind()));
            }

            impl AttributeRustType for $model {
                type Holds = Self;
                fn kind() -> schema::AttributeKind {
                    schema::AttributeKind::SingleNested(vec![$(Self::FIELDS.$name().attribute()),+])
                }
            }

            #[allow(missing_docs, clippy::wrong_self_convention, reason = "names and texts are those of the schema")]
            impl Field<$model> {$(
                $(#[doc = $doc])*
                $vis const fn $name(self) -> Field<<$type as AttributeRustType>::Holds> {
                    self.child(stringify!($name), || {
                        schema::Attribute::new(stringify!($name), <$type>::kind())
                            .describe(concat!($($doc),*).trim_start())
                            $($(.$flag($($argument)?))+)?
                    })
                }
            )+}
        };
    };

    // Takes one attribute at a time, and keeps it if it is `pub`.
    (@model [$($head:tt)*] [$($public:tt)*]) => { $($head)* { $($public)* } };
    (@model $head:tt [$($public:tt)*]
        $(#[$doc:meta])* pub $(($scope:tt))? $name:ident: $type:ty $([$($_flags:tt)*])?, $($rest:tt)*
    ) => {
        attributes!(@model $head [$($public)* $(#[$doc])* pub $(($scope))? $name: $type,] $($rest)*);
    };
    (@model $head:tt $public:tt $(#[$_doc:meta])* $_name:ident: $_type:ty $([$($_flags:tt)*])?, $($rest:tt)*) => {
        attributes!(@model $head $public $($rest)*);
    };
}

/// The value of a declared object with these attributes: `object!(VOLUME { label: "data", id })`.
macro_rules! object {
    ($root:ident { $($name:ident $(: $value:expr)?),+ $(,)? }) => {{
        let mut object = $crate::plugin::value::Value::object([]);
        $(object.set($root.$name(), object!(@value $name $($value)?));)+
        object
    }};
    (@value $name:ident) => { $name };
    (@value $_name:ident $value:expr) => { $value };
}

pub(crate) use {attributes, object};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::diagnostics::Diagnostic;
    use crate::plugin::schema::run_validators;
    use crate::plugin::value::from_value;

    attributes! {
        #[derive(serde::Deserialize)]
        struct Volume as VOLUME {
            /// Its "label",
            /// by name.
            pub label: String [required],
            disk: Disk,
            spare: Vec<Disk>,
            by_zone: BTreeMap<String, Disk>,
        }

        struct Disk as DISK {
            size: u16 [check(|_| Some(Diagnostic::error("Too small", "")))],
        }
    }

    #[test]
    fn a_declaration_gives_the_schema() {
        let disk = || vec![DISK.size().attribute()];
        let by_hand = [
            Attribute::string("label").required().describe("Its \"label\", by name."),
            Attribute::object("disk", disk()),
            Attribute::new("spare", AttributeKind::ListNested(disk())),
            Attribute::new("by_zone", AttributeKind::MapNested(disk())),
        ];
        assert_eq!(format!("{:?}", VOLUME.attributes()), format!("{by_hand:?}"));
    }

    #[test]
    fn fields_keep_null_and_unknown_apart() {
        let size = VOLUME.disk().size();
        for absent in [Value::Null, Value::Unknown] {
            let mut volume = object!(VOLUME { disk: absent.clone() });
            volume.set(size, 90);
            assert_eq!((volume.get(VOLUME.disk()), volume.get(size)), (&absent, &Value::Null));
            volume.set(VOLUME.disk(), object!(DISK { size: absent.clone() }));
            assert_eq!((volume.get(size), volume.known(size)), (&absent, None));
            volume.set(size, 90);
            assert_eq!(volume.known(size), Some(90));
        }
    }

    #[test]
    fn only_attributes_of_the_model_have_to_be_known() {
        let volume = |label: Value| from_value::<Volume>(&object!(VOLUME { label, disk: Value::Unknown }));
        assert_eq!(volume("data".into()).unwrap().label, "data");
        assert!(volume(Value::Unknown).is_err());
    }

    #[test]
    fn checks_see_known_values_at_their_paths() {
        let disk = |size: Value| object!(DISK { size });
        let volume = object!(VOLUME {
            disk: disk(1.into()),
            spare: vec![disk(Value::Null), disk(Value::Unknown), Value::Unknown, disk(1.into())],
            by_zone: Value::object([("east", disk(1.into()))]),
        });
        let found = run_validators(&VOLUME.attributes(), &volume).into_iter();
        let paths: Vec<String> = found.map(|one| one.path.unwrap().to_string()).collect();
        assert_eq!(paths, ["disk.size", "spare[3].size", "by_zone[\"east\"].size"]);
    }
}
