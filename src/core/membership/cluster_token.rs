//! A cluster's token, or the ID of a k3s cluster. Two clusters may have one name, but never one token, so the token has a
//! type of its own: what belongs to a token can't be looked up by a name.

use std::fmt;
use std::ops::Deref;

use ref_cast::RefCast;

use crate::plugin::selector::{AssignableTo, ReadableFieldType};
use crate::plugin::value::Value;

#[derive(Debug, PartialEq, Eq, RefCast)]
#[repr(transparent)]
pub struct ClusterToken(str);

/// The owned form of a [`ClusterToken`], as models have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterTokenBuf(String);

impl ClusterToken {
    pub fn new(token: &str) -> &Self {
        Self::ref_cast(token)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Shadows `ToOwned`, which would only copy the reference.
    pub fn to_owned(&self) -> String {
        self.0.to_owned()
    }
}

impl Default for &ClusterToken {
    fn default() -> Self {
        ClusterToken::new("")
    }
}

impl Deref for ClusterToken {
    type Target = str;
    fn deref(&self) -> &str {
        &self.0
    }
}

impl Deref for ClusterTokenBuf {
    type Target = ClusterToken;
    fn deref(&self) -> &ClusterToken {
        ClusterToken::new(&self.0)
    }
}

impl AsRef<str> for ClusterToken {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl From<&str> for ClusterTokenBuf {
    fn from(token: &str) -> Self {
        Self(token.to_owned())
    }
}

impl fmt::Display for ClusterToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl ReadableFieldType for ClusterTokenBuf {
    type Known<'a> = &'a ClusterToken;
    fn read(value: &Value) -> Option<&ClusterToken> {
        value.as_str().map(ClusterToken::new)
    }
}

impl AssignableTo<ClusterTokenBuf> for &str {}
impl AssignableTo<ClusterTokenBuf> for String {}
