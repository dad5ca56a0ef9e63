//! Which Terraform object owns a member, or how its delete left it.

use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::fleet::members::removal_outcome::claim_says_left_running;
use crate::host::ScriptOutput;

#[derive(Clone, Debug)]
pub(crate) struct ObservedClaim {
    /// The Terraform object that owns the member.
    pub owner: Option<TerraformObjectId>,
    /// Whether the member's delete stopped it and kept its data in place, because no other member of its cluster was
    /// left.
    pub was_stopped_by_delete_with_data: bool,
    /// Whether the member's delete left it running, since its cluster may stay.
    pub was_left_running_by_delete: bool,
}

impl ObservedClaim {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        Self {
            owner: output.value("object").and_then(TerraformObjectId::parse),
            was_stopped_by_delete_with_data: output.value("resting").is_some(),
            was_left_running_by_delete: output.value("object").is_some_and(claim_says_left_running),
        }
    }
}
