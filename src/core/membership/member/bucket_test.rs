//! Whether a failed test of the bucket stops the apply of a member.
//!
//! A repair must not depend on the store. So the test is a condition only where the user is choosing a bucket, and
//! nothing is down.

use super::StartMode;

/// The situation in which a server gets new files for its bucket.
#[derive(Clone, Copy, Debug)]
pub struct BucketSetup {
    pub start: StartMode,
    /// Whether the member starts from the snapshot of a restore or a rollback.
    pub restores_snapshot: bool,
    pub member_is_running: bool,
    /// Whether the plan changes `snapshots.s3` of an existing member, and no recovery or rollback gives it a new cluster.
    pub is_planned_change: bool,
}

impl BucketSetup {
    pub fn requires_working_bucket(self) -> bool {
        match self.start {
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
        let change = BucketSetup {
            start: StartMode::KeepRunning,
            restores_snapshot: false,
            member_is_running: true,
            is_planned_change: true,
        };
        let bootstrap =
            BucketSetup { start: StartMode::Bootstrap, member_is_running: false, is_planned_change: false, ..change };
        for setup in [change, BucketSetup { start: StartMode::Restart, ..change }, bootstrap] {
            assert!(setup.requires_working_bucket(), "{setup:?}");
        }
        for setup in [
            BucketSetup { restores_snapshot: true, ..bootstrap },
            BucketSetup { is_planned_change: false, ..change },
            BucketSetup { start: StartMode::Restart, member_is_running: false, ..change },
            BucketSetup { start: StartMode::Join, ..change },
            BucketSetup { start: StartMode::ResumeWithData, ..change },
        ] {
            assert!(!setup.requires_working_bucket(), "{setup:?}");
        }
    }
}
