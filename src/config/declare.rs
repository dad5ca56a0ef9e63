//! One declaration of a block or nested object gives its schema, its fields, its model and its checks.
//!
//! ```text
//! attributes! {
//!     /// A house.
//!     #[derive(Deserialize)]
//!     pub struct House as HOUSE {
//!         /// Its street.
//!         pub street: String [required, requires_replace, check(is_street)],
//!         /// Its door.
//!         pub door: Option<Door>,
//!         /// Its ID.
//!         id: String [computed],
//!     }
//! }
//! ```
//!
//! * `HOUSE.attributes()` is the schema. A doc comment is the description. The brackets call methods of `Attribute`.
//! * `HOUSE.door().colour()` is a [`Field`](super::field::Field). It reads and writes values, and is the path of a
//!   diagnostic.
//! * The struct `House` is the model. It has only the `pub` attributes, so the others may be unknown or secret.
//! * `+ { … }` after the struct adds fields to the model that are no attributes.

use std::collections::{BTreeMap, BTreeSet};

use crate::plugin::schema::{Attribute, AttributeKind, Type};
use crate::plugin::value::Value;

/// A Rust type that an attribute may have.
pub trait DeclaredType {
    /// The `T` of the `Field<T>` that accesses an attribute of this type.
    type Holds;
    fn kind() -> AttributeKind;
}

macro_rules! declared {
    ($($rust:ty $(where $of:ident)? => $holds:ty, $kind:expr;)*) => {$(
        impl$(<$of: DeclaredType>)? DeclaredType for $rust {
            type Holds = $holds;
            fn kind() -> AttributeKind {
                $kind
            }
        }
    )*};
}

declared! {
    String => String, AttributeKind::Plain(Type::String);
    bool => bool, AttributeKind::Plain(Type::Bool);
    f64 => f64, AttributeKind::Plain(Type::Number);
    i64 => i64, AttributeKind::Plain(Type::Number);
    u16 => i64, AttributeKind::Plain(Type::Number);
    u32 => i64, AttributeKind::Plain(Type::Number);
    u64 => i64, AttributeKind::Plain(Type::Number);
    usize => i64, AttributeKind::Plain(Type::Number);
    Option<T> where T => T::Holds, T::kind();
    Vec<T> where T => Vec<Value>, collection_kind(T::kind(), Type::List, AttributeKind::ListNested);
    BTreeSet<T> where T => Vec<Value>, collection_kind(T::kind(), Type::Set, AttributeKind::SetNested);
    BTreeMap<String, T> where T => BTreeMap<String, Value>, collection_kind(T::kind(), Type::Map, AttributeKind::MapNested);
    // An object inside itself would have an endless schema. It gets its attributes from `Attribute::nested`.
    Box<T> where T => Value, AttributeKind::SingleNested(Vec::new());
}

fn collection_kind(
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
            use $crate::config::{declare::DeclaredType, field::Field};

            impl $model {
                const FIELDS: Field<Self> = Field::root(|| schema::Attribute::new("", Self::kind()));
            }

            impl DeclaredType for $model {
                type Holds = Self;
                fn kind() -> schema::AttributeKind {
                    schema::AttributeKind::SingleNested(vec![$(Self::FIELDS.$name().attribute()),+])
                }
            }

            #[allow(missing_docs, clippy::wrong_self_convention, reason = "names and texts are those of the schema")]
            impl Field<$model> {$(
                $(#[doc = $doc])*
                $vis const fn $name(self) -> Field<<$type as DeclaredType>::Holds> {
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

/// The value of a declared object with these attributes: `object!(HOUSE { street: "High Street", id })`.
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
        struct House as HOUSE {
            /// Its "street",
            /// by name.
            pub street: String [required],
            door: Door,
            spare: Vec<Door>,
            rooms: BTreeMap<String, Door>,
        }

        struct Door as DOOR {
            width: u16 [check(|_| Some(Diagnostic::error("Too narrow", "")))],
        }
    }

    #[test]
    fn a_declaration_gives_the_schema() {
        let door = || vec![DOOR.width().attribute()];
        let by_hand = [
            Attribute::string("street")
                .required()
                .describe("Its \"street\", by name."),
            Attribute::object("door", door()),
            Attribute::new("spare", AttributeKind::ListNested(door())),
            Attribute::new("rooms", AttributeKind::MapNested(door())),
        ];
        assert_eq!(format!("{:?}", HOUSE.attributes()), format!("{by_hand:?}"));
    }

    #[test]
    fn fields_keep_null_and_unknown_apart() {
        let width = HOUSE.door().width();
        for absent in [Value::Null, Value::Unknown] {
            let mut house = object!(HOUSE { door: absent.clone() });
            house.set(width, 90);
            assert_eq!((house.get(HOUSE.door()), house.get(width)), (&absent, &Value::Null));
            house.set(HOUSE.door(), object!(DOOR { width: absent.clone() }));
            assert_eq!((house.get(width), house.known(width)), (&absent, None));
            house.set(width, 90);
            assert_eq!(house.known(width), Some(90));
        }
    }

    #[test]
    fn only_attributes_of_the_model_have_to_be_known() {
        let house = |street: Value| {
            from_value::<House>(&object!(HOUSE {
                street,
                door: Value::Unknown
            }))
        };
        assert_eq!(house("High Street".into()).unwrap().street, "High Street");
        assert!(house(Value::Unknown).is_err());
    }

    #[test]
    fn checks_see_known_values_at_their_paths() {
        let door = |width: Value| object!(DOOR { width });
        let house = object!(HOUSE {
            door: door(1.into()),
            spare: vec![door(Value::Null), door(Value::Unknown), Value::Unknown, door(1.into())],
            rooms: Value::object([("hall", door(1.into()))]),
        });
        let found = run_validators(&HOUSE.attributes(), &house).into_iter();
        let paths: Vec<String> = found.map(|one| one.path.unwrap().to_string()).collect();
        assert_eq!(paths, ["door.width", "spare[3].width", "rooms[\"hall\"].width"]);
    }
}
