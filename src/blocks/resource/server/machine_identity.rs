//! Distinguishes a new machine from the one that was at the same addresses.
//!
//! If an instance is replaced, its addresses are unknown in the plan. Terraform plans the server again during the
//! apply, and skips it, the cluster and the members if the addresses turn out the same. So that second plan observes
//! the machine, and a new one changes `machine_revision`.

use serde::{Deserialize, Serialize};

use crate::host::HostFacts;

/// A server's private state: the identity of its machine, as the last refresh or apply observed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMachineIdentity {
    /// The value that distinguishes this machine from a replacement at the same addresses. See
    /// [`HostFacts::machine_identity_digest`].
    identity: String,
}

impl StoredMachineIdentity {
    pub(super) fn from_facts(facts: &HostFacts) -> Self {
        Self { identity: facts.machine_identity_digest.clone() }
    }

    /// Decodes a server's private state. `None` if it has no identity, which the next refresh records.
    pub(super) fn decode(private: &[u8]) -> Option<Self> {
        serde_json::from_slice(private).ok()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}
