//! How far a member has come that was started, and is not healthy yet.

use std::fmt;
use std::time::Duration;

/// Sizes are in bytes, and `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedStart {
    /// The age of the member's process. `None` if there is none, or if it responds already.
    pub starting_for: Option<Duration>,
    /// The part of the leader's database that has arrived, while a transfer runs.
    pub received: Option<u64>,
    pub own_db_size: Option<u64>,
    pub leader_db_size: Option<u64>,
    pub free_bytes: Option<u64>,
    /// Whether the member has logged a write that failed for lack of space.
    pub ran_out_of_space: bool,
    pub work: ProcessWork,
}

/// What a process has done since its start. `None` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessWork {
    pub read_bytes: Option<u64>,
    pub cpu_time: Option<Duration>,
}

impl ProcessWork {
    /// Whether the process may have worked in the `interval` since it had done `earlier`. An etcd that only waits for its
    /// peers reads nothing, and uses less than a twentieth of a core.
    pub fn continues(self, earlier: Self, interval: Duration) -> bool {
        let has_read = self.read_bytes.unwrap_or(0) > earlier.read_bytes.unwrap_or(0);
        let cpu_time = self.cpu_time.unwrap_or_default().saturating_sub(earlier.cpu_time.unwrap_or_default());
        has_read || cpu_time >= interval / 20 || self == Self::default()
    }
}

impl ObservedStart {
    /// A measure of the data that the member has. Its own database counts, since a leader with a complete log sends
    /// entries instead of its database.
    pub fn bytes(&self) -> u64 {
        let own = self.own_db_size.min(self.leader_db_size).unwrap_or(0);
        own.saturating_add(self.received.unwrap_or(0))
    }

    /// The size of the member's own files. etcd allocates ahead, so [`Self::bytes`] may grow with the leader alone.
    pub fn allocated_bytes(&self) -> u64 {
        self.own_db_size.unwrap_or(0).saturating_add(self.received.unwrap_or(0))
    }

    /// Whether the leader's database can't fit. The leader would send it again and again.
    pub fn transfer_cannot_fit(&self) -> bool {
        let Some((total, free)) = self.leader_db_size.zip(self.free_bytes) else {
            return false;
        };
        (self.received.is_some() || self.ran_out_of_space) && total > free.saturating_add(self.received.unwrap_or(0))
    }
}

impl fmt::Display for ObservedStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (activity, bytes) = match (self.received, self.starting_for) {
            (Some(received), _) => ("receiving the leader's database", received),
            (None, Some(_)) => ("starting with its database", self.own_db_size.unwrap_or(0)),
            (None, None) => return f.write_str("not healthy yet"),
        };
        write!(f, "{activity}: {:.1}", bytes as f64 / 1e6)?;
        if let Some(total) = self.leader_db_size {
            write!(f, " of {:.1}", total.max(bytes) as f64 / 1e6)?;
        }
        f.write_str(" MB")
    }
}
