//! Lets a declared attribute hold a [`ClusterToken`]. The token and the plugin's traits are in crates that don't know each
//! other, so a type of this crate connects them.

use crate::core::membership::cluster_token::ClusterToken;
use crate::plugin::selector::{AssignableTo, ReadableFieldType};
use crate::plugin::value::Value;

/// The `T` of a `Field<T>` whose value is a [`ClusterToken`].
pub enum TokenAttribute {}

impl ReadableFieldType for TokenAttribute {
    type Known<'a> = &'a ClusterToken;
    fn read(value: &Value) -> Option<&ClusterToken> {
        value.as_str().map(ClusterToken::new)
    }
}

impl AssignableTo<TokenAttribute> for &str {}
impl AssignableTo<TokenAttribute> for String {}
