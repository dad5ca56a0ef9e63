//! Tells a new machine from the one that was at the same addresses.
//!
//! If an instance is replaced, its addresses are unknown in the plan. Terraform plans the server again during the apply, and skips it, the cluster and
//! the members if the addresses turn out the same. So that second plan looks at the machine, and a new one changes `machine_revision`.

use serde::{Deserialize, Serialize};

use crate::host::Facts;

/// A server's private state: its machine, as the last refresh or change saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Machine {
    /// See [`Facts::identity`].
    identity: String,
    /// Images may bring their identity along, but not the files of a cluster.
    has_clusters: bool,
}

impl Machine {
    pub(super) fn of(facts: &Facts) -> Self {
        Self {
            identity: facts.identity.clone(),
            has_clusters: facts.has_clusters,
        }
    }

    /// `None` for a server that an earlier release created, until its next refresh.
    pub(super) fn read(private: &[u8]) -> Option<Self> {
        serde_json::from_slice(private).ok()
    }

    pub(super) fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether it is another machine than the one before. If none is known, a machine without a cluster's files counts as new.
    pub(super) fn is_new(&self, before: Option<&Self>) -> bool {
        match before {
            Some(before) => self.identity != before.identity || (before.has_clusters && !self.has_clusters),
            None => !self.has_clusters,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_new_by_its_identity_or_by_its_empty_disk() {
        let machine = |identity: &str, has_clusters| Machine {
            identity: identity.to_owned(),
            has_clusters,
        };
        let before = Machine::read(&machine("one", true).write());
        assert!(!machine("one", true).is_new(before.as_ref()));
        assert!(machine("two", true).is_new(before.as_ref()));
        assert!(machine("one", false).is_new(before.as_ref()));
        assert!(!machine("one", true).is_new(Some(&machine("one", false))));
        assert!(machine("one", false).is_new(None) && !machine("one", true).is_new(Machine::read(b"").as_ref()));
    }
}
