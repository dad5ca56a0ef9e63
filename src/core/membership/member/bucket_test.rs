//! Whether a failed test of the bucket stops the apply of a member.
//!
//! A repair must not depend on the store. So the test is a condition only where the user is choosing a bucket, and
//! nothing is down.

use super::StartMode;

/// The situation in which a server gets new files for its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketSetup {
    /// Whether the member starts from the snapshot of a restore or a rollback.
    pub restores_snapshot: bool,
    pub member_is_running: bool,
    /// Whether the plan changes `snapshots.s3` of an existing member, and no recovery or rollback gives it a new cluster.
    pub is_planned_change: bool,
}

impl BucketSetup {
    pub(super) fn requires_working_bucket(self, start: StartMode) -> bool {
        match start {
            StartMode::Bootstrap => !self.restores_snapshot,
            StartMode::KeepRunning | StartMode::Restart => self.member_is_running && self.is_planned_change,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_bootstrap_and_a_change_of_a_running_member_need_the_bucket() {
        let change = BucketSetup { restores_snapshot: false, member_is_running: true, is_planned_change: true };
        let new = BucketSetup { member_is_running: false, is_planned_change: false, ..change };
        for (setup, start) in
            [(change, StartMode::KeepRunning), (change, StartMode::Restart), (new, StartMode::Bootstrap)]
        {
            assert!(setup.requires_working_bucket(start), "{setup:?} {start:?}");
        }
        for (setup, start) in [
            (BucketSetup { restores_snapshot: true, ..new }, StartMode::Bootstrap),
            (BucketSetup { is_planned_change: false, ..change }, StartMode::KeepRunning),
            (BucketSetup { member_is_running: false, ..change }, StartMode::Restart),
            (change, StartMode::Join),
            (change, StartMode::ResumeWithData),
        ] {
            assert!(!setup.requires_working_bucket(start), "{setup:?} {start:?}");
        }
    }
}
