//! A cluster's token, or the ID of a k3s cluster. Two clusters may have one name, but never one token, so the token has a
//! type of its own: what belongs to a token can't be looked up by a name.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use ref_cast::RefCast;

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash, RefCast)]
#[repr(transparent)]
pub struct ClusterToken(str);

/// The owned form of a [`ClusterToken`].
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct ClusterTokenBuf(String);

impl ClusterToken {
    pub fn new(token: &str) -> &Self {
        Self::ref_cast(token)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl ToOwned for ClusterToken {
    type Owned = ClusterTokenBuf;
    fn to_owned(&self) -> ClusterTokenBuf {
        self.0.into()
    }
}

impl Borrow<ClusterToken> for ClusterTokenBuf {
    fn borrow(&self) -> &ClusterToken {
        self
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

impl From<&str> for ClusterTokenBuf {
    fn from(token: &str) -> Self {
        Self(token.to_owned())
    }
}

impl From<String> for ClusterTokenBuf {
    fn from(token: String) -> Self {
        Self(token)
    }
}

impl PartialEq<ClusterToken> for ClusterTokenBuf {
    fn eq(&self, other: &ClusterToken) -> bool {
        **self == *other
    }
}

impl PartialEq<&ClusterToken> for ClusterTokenBuf {
    fn eq(&self, other: &&ClusterToken) -> bool {
        self == *other
    }
}

macro_rules! written_as_text {
    ($($token:ty),+) => {$(
        impl AsRef<str> for $token {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $token {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, formatter)
            }
        }

        impl fmt::Debug for $token {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, formatter)
            }
        }
    )+};
}

written_as_text!(ClusterToken, ClusterTokenBuf);
