//! Decides what a create or update of an `etcd_key` does with the key that already exists in etcd.

/// The key in etcd, compared with the resource's desired value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedKeyValue {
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
    ResourceBeingDeleted,
    /// The claim came with the snapshot that the cluster was restored from. It may name this resource, which then
    /// writes the claim again.
    OwnerRestoredFromSnapshot {
        /// Whether an `etcd_key` resource made the key's last change. If not, an application wrote the value.
        terraform_wrote_value: bool,
    },
    /// The key is claimed by another `etcd_key` block of this configuration.
    OtherBlockInThisConfig,
    /// The key is claimed by some other `etcd_key` object, which may be this resource in an apply that was interrupted.
    OtherTerraformObject,
}

/// The reason why an `etcd_key` resource is created or updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyWriteReason {
    Create,
    /// The plan changes the key's value.
    ValueChanged,
    /// The cluster was replaced, restored or recovered.
    ClusterDataReplaced,
    /// The ownership claim names another owner, or came with a snapshot.
    RecordedOwnerDiffers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Writes the key's value and its ownership claim.
    WriteValueAndOwnerRecord,
    /// Writes the ownership claim, and leaves the value unchanged.
    WriteOwnerRecordOnly,
    NoChange,
    /// Refuses, because the key may belong to another writer. Even an equal value is no proof of ownership, and a
    /// destroy would delete the key.
    RefuseForeignKey,
    RefuseDuplicateKey,
}

/// Decides whether to write, claim or refuse a key. A value is overwritten only if the plan showed that, or if a
/// snapshot brought back a value that Terraform itself had written.
#[must_use]
pub fn decide_key_step(trigger: KeyWriteReason, found: ObservedKeyValue, owner: KeyOwner) -> KeyStep {
    use {KeyWriteReason::*, ObservedKeyValue::*};
    match (trigger, found, owner) {
        // The other owner's delete has just removed the key and its claim.
        (RecordedOwnerDiffers, Missing, KeyOwner::Unclaimed) => KeyStep::WriteValueAndOwnerRecord,
        (RecordedOwnerDiffers, Missing, _) => KeyStep::WriteOwnerRecordOnly,
        (_, Missing, _) => KeyStep::WriteValueAndOwnerRecord,
        (_, _, KeyOwner::OtherBlockInThisConfig) => KeyStep::RefuseDuplicateKey,
        (ValueChanged, DifferentValue, _)
        | (
            Create,
            DifferentValue,
            KeyOwner::ResourceBeingDeleted
            | KeyOwner::OwnerRestoredFromSnapshot {
                terraform_wrote_value: true,
            },
        ) => KeyStep::WriteValueAndOwnerRecord,
        (Create, _, KeyOwner::Unclaimed) | (Create, DifferentValue, KeyOwner::OtherTerraformObject) => {
            KeyStep::RefuseForeignKey
        }
        (Create, ..)
        | (
            _,
            _,
            KeyOwner::ResourceBeingDeleted
            | KeyOwner::OwnerRestoredFromSnapshot { .. }
            | KeyOwner::OtherTerraformObject,
        ) => KeyStep::WriteOwnerRecordOnly,
        (_, _, KeyOwner::ThisResource | KeyOwner::Unclaimed) => KeyStep::NoChange,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyStep::*;

    const OWNERS: [KeyOwner; 6] = [
        KeyOwner::Unclaimed,
        KeyOwner::ResourceBeingDeleted,
        KeyOwner::OwnerRestoredFromSnapshot {
            terraform_wrote_value: true,
        },
        KeyOwner::OwnerRestoredFromSnapshot {
            terraform_wrote_value: false,
        },
        KeyOwner::OtherBlockInThisConfig,
        KeyOwner::OtherTerraformObject,
    ];

    #[test]
    fn a_create_overwrites_only_what_terraform_wrote() {
        let steps = |found| OWNERS.map(|owner| decide_key_step(KeyWriteReason::Create, found, owner));
        assert_eq!(steps(ObservedKeyValue::Missing), [WriteValueAndOwnerRecord; 6]);
        assert_eq!(
            steps(ObservedKeyValue::SameValue),
            [
                RefuseForeignKey,
                WriteOwnerRecordOnly,
                WriteOwnerRecordOnly,
                WriteOwnerRecordOnly,
                RefuseDuplicateKey,
                WriteOwnerRecordOnly
            ]
        );
        assert_eq!(
            steps(ObservedKeyValue::DifferentValue),
            [
                RefuseForeignKey,
                WriteValueAndOwnerRecord,
                WriteValueAndOwnerRecord,
                WriteOwnerRecordOnly,
                RefuseDuplicateKey,
                RefuseForeignKey
            ]
        );
    }

    #[test]
    fn an_update_overwrites_only_what_the_plan_showed() {
        for owner in OWNERS {
            for trigger in [
                KeyWriteReason::ClusterDataReplaced,
                KeyWriteReason::RecordedOwnerDiffers,
            ] {
                for found in [ObservedKeyValue::SameValue, ObservedKeyValue::DifferentValue] {
                    assert_ne!(decide_key_step(trigger, found, owner), WriteValueAndOwnerRecord);
                }
            }
            assert_eq!(
                decide_key_step(KeyWriteReason::ClusterDataReplaced, ObservedKeyValue::Missing, owner),
                WriteValueAndOwnerRecord
            );
            let is_written = decide_key_step(KeyWriteReason::ValueChanged, ObservedKeyValue::DifferentValue, owner)
                == WriteValueAndOwnerRecord;
            assert_eq!(is_written, owner != KeyOwner::OtherBlockInThisConfig);
        }
        assert_eq!(
            decide_key_step(
                KeyWriteReason::RecordedOwnerDiffers,
                ObservedKeyValue::DifferentValue,
                KeyOwner::OtherTerraformObject
            ),
            WriteOwnerRecordOnly
        );
    }
}
