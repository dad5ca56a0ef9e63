//! Decides which of several Terraform objects owns a member, user or service.
//!
//! With `create_before_destroy`, Terraform creates an object and then deletes the previous one. Both represent the same
//! member, user or service, and the protocol does not mark a delete as that of a superseded object. So every create
//! gets its own ID, the member, user or service records the ID of the newest object, and a delete with another ID
//! removes nothing.
//!
//! If the server goes down during such a replacement, the delete may still remove the member, which joins again later.

use std::fmt;

/// The ID of one Terraform resource instance object. Each create gets a new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TerraformObjectId(String);

impl TerraformObjectId {
    /// Parses a stored ID; `None` unless the trimmed text is 1 to 64 ASCII letters and digits.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let is_valid = !text.is_empty() && text.len() <= 64 && text.chars().all(|c| c.is_ascii_alphanumeric());
        is_valid.then(|| Self(text.to_owned()))
    }
}

impl fmt::Display for TerraformObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Whether the recorded owner of a member, user or service is a newer Terraform object than `object`. An object without
/// an ID has recorded none.
pub fn is_superseded_by_newer_object(
    object: Option<&TerraformObjectId>,
    recorded_owner: Option<&TerraformObjectId>,
) -> bool {
    recorded_owner.is_some() && recorded_owner != object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_different_recorded_owner_supersedes_an_object() {
        let one = |text| TerraformObjectId::parse(text);
        let (old, new) = (one("0a"), one("1b\n"));
        assert!(is_superseded_by_newer_object(old.as_ref(), new.as_ref()));
        assert!(!is_superseded_by_newer_object(new.as_ref(), new.as_ref()));
        // An object without an ID, replaced by one with an ID.
        assert!(is_superseded_by_newer_object(None, new.as_ref()));
        assert!(!is_superseded_by_newer_object(None, None));
        // The machine was set up again, or what is there has no record.
        assert!(!is_superseded_by_newer_object(old.as_ref(), None));
        for bad in ["", " ", "two words", "a;b"] {
            assert_eq!(one(bad), None);
        }
    }
}
