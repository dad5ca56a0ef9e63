//! Decides what a create or update of an `etcd_key` does with the key that already exists in etcd.

/// The key in etcd, compared with the resource's desired value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedKey {
    Missing,
    SameValue,
    DifferentValue,
}

/// The owner of a key, according to the ownership claim that the provider stores in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner {
    /// The key has no ownership claim.
    Unclaimed,
    ThisResource,
    /// The key is claimed by a resource that is being deleted or replaced.
    Predecessor,
    /// The claim came with the snapshot that the cluster was restored from. It may name this resource, which then
    /// writes the claim again.
    ClaimFromSnapshot {
        /// Whether an `etcd_key` resource made the key's last change. If not, an application wrote the value.
        terraform_wrote_value: bool,
    },
    /// The key is claimed by another `etcd_key` block of this configuration.
    OtherBlock,
    /// The key is claimed by some other `etcd_key` object, which may be this resource in an apply that was interrupted.
    OtherResource,
}

/// The reason why an `etcd_key` resource is created or updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeTrigger {
    Create,
    /// The plan changes the key's value.
    ValueChanged,
    /// The cluster was replaced, restored or recovered.
    ClusterDataReplaced,
    /// The ownership claim names another owner, or came with a snapshot.
    Reclaim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Writes the key's value and its ownership claim.
    WriteValueAndClaim,
    /// Writes the ownership claim, and leaves the value unchanged.
    WriteClaimOnly,
    NoChange,
    /// Refuses, because the key may belong to another writer. Even an equal value is no proof of ownership, and a
    /// destroy would delete the key.
    RefuseForeignKey,
    RefuseDuplicateKey,
}

/// Decides whether to write, claim or refuse a key. A value is overwritten only if the plan showed that, or if a
/// snapshot brought back a value that Terraform itself had written.
#[must_use]
pub fn decide_key_step(trigger: ChangeTrigger, found: ObservedKey, owner: KeyOwner) -> KeyStep {
    use {ChangeTrigger::*, ObservedKey::*};
    match (trigger, found, owner) {
        // The other owner's delete has just removed the key and its claim.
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
            for trigger in [ChangeTrigger::ClusterDataReplaced, ChangeTrigger::Reclaim] {
                for found in [ObservedKey::SameValue, ObservedKey::DifferentValue] {
                    assert_ne!(decide_key_step(trigger, found, owner), WriteValueAndClaim);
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
