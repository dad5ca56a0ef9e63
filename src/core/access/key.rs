//! What a change of an `etcd_key` does with the key that is there.

/// The key in etcd, compared with the value that the resource wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedKey {
    Missing,
    SameValue,
    DifferentValue,
}

/// Whose key it is, by the provider's note in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner {
    /// There is no note.
    Unclaimed,
    ThisResource,
    /// A resource that is deleted or replaced.
    Predecessor,
    /// The note came with the snapshot that the cluster was restored from. It may name this resource, which then writes it again.
    ClaimFromSnapshot {
        /// Whether an `etcd_key` made the key's last change. Otherwise the value is an application's.
        terraform_wrote_value: bool,
    },
    /// Another block of this configuration.
    OtherBlock,
    /// Some other `etcd_key`. It may be this one, in an apply that was interrupted.
    OtherResource,
}

/// Why a resource looks at its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeTrigger {
    Create,
    /// The plan shows another value.
    ValueChanged,
    /// The cluster was replaced, restored or recovered.
    ClusterDataReplaced,
    /// The note names another owner, or came with a snapshot.
    Reclaim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Writes the value and the note.
    WriteValueAndClaim,
    /// Writes the note only.
    WriteClaimOnly,
    NoChange,
    /// The key may be another writer's. Even the same value is no proof, and a destroy would delete the key.
    RefuseForeignKey,
    RefuseDuplicateKey,
}

/// A value is overwritten only if the plan showed that, or if a snapshot brought back a value that Terraform itself had written.
#[must_use]
pub fn decide_key_step(occasion: ChangeTrigger, found: ObservedKey, owner: KeyOwner) -> KeyStep {
    use {ChangeTrigger::*, ObservedKey::*};
    match (occasion, found, owner) {
        // The other owner's delete has just taken the key and the note.
        (Reclaim, Missing, KeyOwner::Unclaimed) => KeyStep::WriteValueAndClaim,
        (Reclaim, Missing, _) => KeyStep::WriteClaimOnly,
        (_, Missing, _) => KeyStep::WriteValueAndClaim,
        (_, _, KeyOwner::OtherBlock) => KeyStep::RefuseDuplicateKey,
        (ValueChanged, DifferentValue, _)
        | (
            Create,
            DifferentValue,
            KeyOwner::Predecessor
            | KeyOwner::ClaimFromSnapshot {
                terraform_wrote_value: true,
            },
        ) => KeyStep::WriteValueAndClaim,
        (Create, _, KeyOwner::Unclaimed) | (Create, DifferentValue, KeyOwner::OtherResource) => {
            KeyStep::RefuseForeignKey
        }
        (Create, ..) | (_, _, KeyOwner::Predecessor | KeyOwner::ClaimFromSnapshot { .. } | KeyOwner::OtherResource) => {
            KeyStep::WriteClaimOnly
        }
        (_, _, KeyOwner::ThisResource | KeyOwner::Unclaimed) => KeyStep::NoChange,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyStep::*;

    const OWNERS: [KeyOwner; 6] = [
        KeyOwner::Unclaimed,
        KeyOwner::Predecessor,
        KeyOwner::ClaimFromSnapshot {
            terraform_wrote_value: true,
        },
        KeyOwner::ClaimFromSnapshot {
            terraform_wrote_value: false,
        },
        KeyOwner::OtherBlock,
        KeyOwner::OtherResource,
    ];

    #[test]
    fn a_create_overwrites_only_what_terraform_wrote() {
        let steps = |found| OWNERS.map(|owner| decide_key_step(ChangeTrigger::Create, found, owner));
        assert_eq!(steps(ObservedKey::Missing), [WriteValueAndClaim; 6]);
        assert_eq!(
            steps(ObservedKey::SameValue),
            [
                RefuseForeignKey,
                WriteClaimOnly,
                WriteClaimOnly,
                WriteClaimOnly,
                RefuseDuplicateKey,
                WriteClaimOnly
            ]
        );
        assert_eq!(
            steps(ObservedKey::DifferentValue),
            [
                RefuseForeignKey,
                WriteValueAndClaim,
                WriteValueAndClaim,
                WriteClaimOnly,
                RefuseDuplicateKey,
                RefuseForeignKey
            ]
        );
    }

    #[test]
    fn an_update_overwrites_only_what_the_plan_showed() {
        for owner in OWNERS {
            for occasion in [ChangeTrigger::ClusterDataReplaced, ChangeTrigger::Reclaim] {
                for found in [ObservedKey::SameValue, ObservedKey::DifferentValue] {
                    assert_ne!(decide_key_step(occasion, found, owner), WriteValueAndClaim);
                }
            }
            assert_eq!(
                decide_key_step(ChangeTrigger::ClusterDataReplaced, ObservedKey::Missing, owner),
                WriteValueAndClaim
            );
            let is_written =
                decide_key_step(ChangeTrigger::ValueChanged, ObservedKey::DifferentValue, owner) == WriteValueAndClaim;
            assert_eq!(is_written, owner != KeyOwner::OtherBlock);
        }
        assert_eq!(
            decide_key_step(
                ChangeTrigger::Reclaim,
                ObservedKey::DifferentValue,
                KeyOwner::OtherResource
            ),
            WriteClaimOnly
        );
    }
}
