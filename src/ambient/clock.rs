//! The wall clock. It may jump, so deadlines and pauses use `tokio::time`.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;

/// Returns the wall clock's time, for comparisons with the times of files and of servers.
pub fn system_time() -> SystemTime {
    SystemTime::now()
}

/// Returns the current date and time in UTC.
pub fn now() -> OffsetDateTime {
    system_time().into()
}

/// Returns the time since the Unix epoch, or zero if the clock is set to a time before 1970.
pub fn since_unix_epoch() -> Duration {
    system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
