//! What a change of an `etcd_key` does with the key that is there.

/// The key in etcd, compared with the value that the resource wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedKey {
    Missing,
    Same,
    Different,
}

/// Whose key it is, by the provider's note in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// There is no note.
    Unknown,
    This,
    /// A resource that is deleted or replaced.
    Predecessor,
    /// The note came with the snapshot that the cluster was restored from. It may name this resource, which then writes it again.
    Snapshot {
        /// Whether an `etcd_key` made the key's last change. Otherwise the value is an application's.
        wrote_value: bool,
    },
    /// Another block of this configuration.
    OtherBlock,
    /// Some other `etcd_key`. It may be this one, in an apply that was interrupted.
    OtherResource,
}

/// Why a resource looks at its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    Create,
    /// The plan shows another value.
    NewValue,
    /// The cluster was replaced, restored or recovered.
    OtherData,
    /// The note names another owner, or came with a snapshot.
    Retake,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Writes the value and the note.
    Write,
    /// Writes the note only.
    Claim,
    Nothing,
    /// The key may be another writer's. Even the same value is no proof, and a destroy would delete the key.
    RefuseForeign,
    RefuseTwice,
}

/// A value is overwritten only if the plan showed that, or if a snapshot brought back a value that Terraform itself had written.
#[must_use]
pub fn step(occasion: Occasion, found: ObservedKey, owner: Owner) -> Step {
    use {ObservedKey::*, Occasion::*};
    match (occasion, found, owner) {
        // The other owner's delete has just taken the key and the note.
        (Retake, Missing, Owner::Unknown) => Step::Write,
        (Retake, Missing, _) => Step::Claim,
        (_, Missing, _) => Step::Write,
        (_, _, Owner::OtherBlock) => Step::RefuseTwice,
        (NewValue, Different, _) | (Create, Different, Owner::Predecessor | Owner::Snapshot { wrote_value: true }) => {
            Step::Write
        }
        (Create, _, Owner::Unknown) | (Create, Different, Owner::OtherResource) => Step::RefuseForeign,
        (Create, ..) | (_, _, Owner::Predecessor | Owner::Snapshot { .. } | Owner::OtherResource) => Step::Claim,
        (_, _, Owner::This | Owner::Unknown) => Step::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Step::*;

    const OWNERS: [Owner; 6] = [
        Owner::Unknown,
        Owner::Predecessor,
        Owner::Snapshot { wrote_value: true },
        Owner::Snapshot { wrote_value: false },
        Owner::OtherBlock,
        Owner::OtherResource,
    ];

    #[test]
    fn a_create_overwrites_only_what_terraform_wrote() {
        let steps = |found| OWNERS.map(|owner| step(Occasion::Create, found, owner));
        assert_eq!(steps(ObservedKey::Missing), [Write; 6]);
        assert_eq!(
            steps(ObservedKey::Same),
            [RefuseForeign, Claim, Claim, Claim, RefuseTwice, Claim]
        );
        assert_eq!(
            steps(ObservedKey::Different),
            [RefuseForeign, Write, Write, Claim, RefuseTwice, RefuseForeign]
        );
    }

    #[test]
    fn an_update_overwrites_only_what_the_plan_showed() {
        for owner in OWNERS {
            for occasion in [Occasion::OtherData, Occasion::Retake] {
                for found in [ObservedKey::Same, ObservedKey::Different] {
                    assert_ne!(step(occasion, found, owner), Write);
                }
            }
            assert_eq!(step(Occasion::OtherData, ObservedKey::Missing, owner), Write);
            let is_written = step(Occasion::NewValue, ObservedKey::Different, owner) == Write;
            assert_eq!(is_written, owner != Owner::OtherBlock);
        }
        assert_eq!(
            step(Occasion::Retake, ObservedKey::Different, Owner::OtherResource),
            Claim
        );
    }
}
