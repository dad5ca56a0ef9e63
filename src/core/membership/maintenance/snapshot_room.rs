//! Whether a directory has room for scheduled snapshots. An old one is deleted only after a new one is complete.

/// Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRoom {
    pub free: u64,
    /// The snapshots that the directory has.
    pub stored: u64,
    pub database: u64,
}

impl SnapshotRoom {
    /// The space that is missing for the next snapshot, or for all that are to be kept.
    pub fn shortfall(self, keep: u64, reserve: u64) -> Option<u64> {
        let still_to_store = self.database.saturating_mul(keep).saturating_sub(self.stored);
        let needed = still_to_store.saturating_add(self.database).saturating_add(reserve);
        (needed > self.free).then(|| needed - self.free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_snapshots_count_as_room_but_not_for_the_next_one() {
        let shortfall = |free, stored| SnapshotRoom { free, stored, database: 10 }.shortfall(3, 5);
        assert_eq!([shortfall(45, 0), shortfall(15, 30)], [None, None]);
        assert_eq!([shortfall(44, 0), shortfall(14, 900)], [Some(1), Some(1)]);
    }
}
