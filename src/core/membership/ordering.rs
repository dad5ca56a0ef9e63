//! The order of joins and restarts in one apply.
//!
//! With one or two voters, every restart interrupts the quorum. A cluster that is to have more gets them first.

use std::collections::BTreeSet;

/// The fewest voters of which one can restart while the others are a quorum.
const ENOUGH: usize = 3;

/// The numbers of a cluster's servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// By the member's prior state.
    pub before: usize,
    pub planned: usize,
}

impl Size {
    /// Whether a restart has to wait for a join. `join_needs_restart`: new members can't join before this restart. A cluster that was small all along
    /// then restarts as small clusters do.
    pub fn join_comes_first(self, voters: usize, join_needs_restart: bool) -> bool {
        voters < ENOUGH && self.planned >= ENOUGH && !(join_needs_restart && self.before < ENOUGH)
    }
}

/// Whether a change of servers leaves too few voters for restarts that its joins need. Terraform removes members before it creates any.
pub fn is_deadlock(before: &BTreeSet<&String>, planned: &BTreeSet<&String>) -> bool {
    before.len() >= ENOUGH && planned.len() >= ENOUGH && before.intersection(planned).count() < ENOUGH
}

/// How many servers stay, if a plan adds servers while fewer than a quorum of the old ones stay. A plan that keeps none is refused.
pub fn too_few_stay(before: &BTreeSet<&String>, planned: &BTreeSet<&String>) -> Option<usize> {
    let staying = before.intersection(planned).count();
    (planned.len() > staying && (1..super::quorum(before.len())).contains(&staying)).then_some(staying)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_was_small_restarts_without_a_quorum() {
        for (before, planned, voters, needed, waits) in [
            (3, 3, 3, false, false),
            (3, 3, 2, false, true),
            (3, 3, 2, true, true),
            (3, 2, 2, false, false),
            (2, 2, 2, false, false),
            (2, 3, 2, false, true),
            (2, 3, 2, true, false),
            (5, 5, 4, false, false),
        ] {
            let size = Size { before, planned };
            assert_eq!(
                size.join_comes_first(voters, needed),
                waits,
                "{size:?} {voters} {needed}"
            );
        }
    }
}
