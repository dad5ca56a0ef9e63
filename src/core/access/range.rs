//! Key ranges as etcd represents them: the first key, and the first key after the range.

/// The range end with which etcd means all keys from the first key on.
const UNBOUNDED_RANGE_END: &[u8] = b"\0";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    key: Vec<u8>,
    end: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// Neither `key` nor `prefix` is set, or both are.
    #[error("a permission needs either `key` or `prefix`: set exactly one of them")]
    NeedsKeyOrPrefix,
    /// `range_end` is set together with `prefix`, which already determines the end.
    #[error("range_end can be used with key, but not with prefix")]
    RangeEndWithPrefix,
    /// The range has no keys, because `range_end` does not come after this key.
    #[error("the range is empty: range_end is the first key after the range, and has to come after {0:?}")]
    Empty(String),
    /// `key` is the empty string, which etcd does not accept.
    #[error("key can't be empty. For all keys, write prefix = \"\"")]
    EmptyKey,
}

impl KeyRange {
    /// Builds a range from the attributes `key`, `prefix` and `range_end`.
    pub fn new(key: Option<&str>, prefix: Option<&str>, end: Option<&str>) -> Result<Self, RangeError> {
        match (key, prefix, end) {
            (None, Some(_), Some(_)) => Err(RangeError::RangeEndWithPrefix),
            (None, Some(prefix), None) => Ok(Self::from_prefix(prefix)),
            (Some(""), None, _) => Err(RangeError::EmptyKey),
            (Some(key), None, Some(end)) if end <= key && end.as_bytes() != UNBOUNDED_RANGE_END => {
                Err(RangeError::Empty(key.to_owned()))
            }
            (Some(key), None, end) => Ok(Self::from_bytes(key.as_bytes(), end.unwrap_or_default().as_bytes())),
            _ => Err(RangeError::NeedsKeyOrPrefix),
        }
    }

    #[must_use]
    pub fn from_bytes(key: &[u8], end: &[u8]) -> Self {
        Self { key: key.to_vec(), end: end.to_vec() }
    }

    #[must_use]
    pub fn from_prefix(prefix: &str) -> Self {
        if prefix.is_empty() {
            return Self::from_bytes(b"\0", UNBOUNDED_RANGE_END);
        }
        Self::from_bytes(prefix.as_bytes(), &prefix_range_end(prefix.as_bytes()))
    }

    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The first key after the range; empty for a range of one key.
    #[must_use]
    pub fn end(&self) -> &[u8] {
        &self.end
    }

    /// Whether this range has every key of the other one.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let reaches_its_end = match (self.end(), other.end()) {
            ([], _) => return self == other,
            (UNBOUNDED_RANGE_END, _) => true,
            (_, UNBOUNDED_RANGE_END) => false,
            (end, []) => other.key() < end,
            (end, other_end) => other_end <= end,
        };
        self.key <= other.key && reaches_its_end
    }

    /// The range as the values of the attributes `key`, `prefix` and `range_end`, in that order.
    #[must_use]
    pub fn to_key_prefix_and_range_end(&self) -> [Option<&[u8]>; 3] {
        let key = Some(self.key.as_slice());
        let end = Some(self.end.as_slice());
        if self.end.is_empty() {
            [key, None, None]
        } else if self.key == b"\0" && self.end == UNBOUNDED_RANGE_END {
            [None, Some(b""), None]
        } else if self.end == prefix_range_end(&self.key) {
            [None, key, None]
        } else {
            [key, None, end]
        }
    }
}

/// The first key after all keys that begin with `prefix`.
fn prefix_range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    UNBOUNDED_RANGE_END.to_vec()
}
