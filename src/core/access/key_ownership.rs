//! Decides what a create or update of an `etcd_key` does with the key that already exists in etcd.

use super::Owner;

/// The key in etcd, compared with the resource's desired value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedKeyValue {
    Missing,
    SameValue,
    DifferentValue,
}

/// The reason why an `etcd_key` resource is created or updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyWriteReason {
    Create,
    /// The plan changes the key's value.
    ValueChanged,
    /// The cluster was replaced, restored or recovered.
    ClusterDataReplaced,
    /// The ownership claim is missing, names another owner, or came with a snapshot.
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
pub fn decide_key_step(reason: KeyWriteReason, value: ObservedKeyValue, owner: Owner) -> KeyStep {
    use {KeyWriteReason::*, ObservedKeyValue::*};
    match (reason, value, owner) {
        // The other owner's delete has just removed the key and its claim.
        (RecordedOwnerDiffers, Missing, Owner::Unclaimed) => KeyStep::WriteValueAndOwnerRecord,
        (RecordedOwnerDiffers, Missing, _) => KeyStep::WriteOwnerRecordOnly,
        (_, Missing, _) => KeyStep::WriteValueAndOwnerRecord,
        (_, _, Owner::OtherBlockInThisConfig) => KeyStep::RefuseDuplicateKey,
        (ValueChanged, DifferentValue, _)
        | (Create, DifferentValue, Owner::Predecessor | Owner::Snapshot { terraform_wrote_value: true }) => {
            KeyStep::WriteValueAndOwnerRecord
        }
        (Create, _, Owner::Unclaimed) | (Create, DifferentValue, Owner::OtherTerraformObject) => {
            KeyStep::RefuseForeignKey
        }
        // A create finds its own write if the answer to it was lost.
        (Create, SameValue, Owner::ThisResource)
        | (ValueChanged | ClusterDataReplaced | RecordedOwnerDiffers, _, Owner::ThisResource) => KeyStep::NoChange,
        _ => KeyStep::WriteOwnerRecordOnly,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyStep::*;

    const OWNERS: [Owner; 6] = [
        Owner::Unclaimed,
        Owner::Predecessor,
        Owner::Snapshot { terraform_wrote_value: true },
        Owner::Snapshot { terraform_wrote_value: false },
        Owner::OtherBlockInThisConfig,
        Owner::OtherTerraformObject,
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
    fn a_create_whose_answer_was_lost_is_not_repeated() {
        assert_eq!(decide_key_step(KeyWriteReason::Create, ObservedKeyValue::SameValue, Owner::ThisResource), NoChange);
    }

    #[test]
    fn an_update_overwrites_only_what_the_plan_showed() {
        for owner in OWNERS {
            for trigger in [KeyWriteReason::ClusterDataReplaced, KeyWriteReason::RecordedOwnerDiffers] {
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
            assert_eq!(is_written, owner != Owner::OtherBlockInThisConfig);
        }
        assert_eq!(
            decide_key_step(
                KeyWriteReason::RecordedOwnerDiffers,
                ObservedKeyValue::DifferentValue,
                Owner::OtherTerraformObject
            ),
            WriteOwnerRecordOnly
        );
    }
}
