//! What a change of an `etcd_key` does with the key that is there.

use super::AccessRefusal;

/// What is known of who wrote the key that is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// This resource, or the one that it replaces.
    This,
    /// Some `etcd_key`. It may be this one, in an apply that was interrupted.
    SomeResource,
    Unknown,
}

/// Whether to write `wanted` over `there`.
///
/// # Errors
/// [`AccessRefusal::KeyExists`] if the key may be another writer's. Even the same value is no proof, and a destroy would delete the key.
pub fn is_to_write(key: &str, wanted: &str, there: Option<&[u8]>, owner: Owner) -> Result<bool, AccessRefusal> {
    let is_same = there == Some(wanted.as_bytes());
    match (there, owner) {
        (None, _) | (_, Owner::This) => Ok(!is_same),
        (_, Owner::SomeResource) if is_same => Ok(false),
        _ => Err(AccessRefusal::KeyExists(key.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_own_key_is_overwritten() {
        let outcomes = |there: Option<&[u8]>| {
            [Owner::This, Owner::SomeResource, Owner::Unknown].map(|owner| is_to_write("k", "new", there, owner).ok())
        };
        assert_eq!(outcomes(None), [Some(true); 3]);
        assert_eq!(outcomes(Some(b"old")), [Some(true), None, None]);
        assert_eq!(outcomes(Some(b"new")), [Some(false), Some(false), None]);
    }
}
