//! A watch that records every delete of a key that begins with a slash.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use crate::harness::observe::{eventually, run_etcdctl, run_on, watch_key};

pub(super) struct DeleteWatch<'a> {
    lab: &'a Lab,
    lines_read: usize,
}

impl<'a> DeleteWatch<'a> {
    pub(super) fn start(lab: &'a Lab) -> Result<Self> {
        watch_key(lab, "a1", "--prefix /", "/root/events")?;
        Ok(Self { lab, lines_read: 0 })
    }

    /// The keys that were deleted since the last call.
    pub(super) fn take(&mut self) -> Result<Vec<String>> {
        // Events arrive in order, so the watch is complete once it has this one.
        let mark = format!("mark-{}", self.lines_read);
        run_etcdctl(self.lab, "a1", &format!("put /watched {mark}"))?;
        let mut events = String::new();
        eventually("the watch has all events", || {
            events = run_on(self.lab, "a1", "tr -cd '[:print:]\\n' </root/events")?;
            Ok(events.trim_end().ends_with(&mark))
        })?;
        let lines: Vec<&str> = events.lines().skip(self.lines_read).collect();
        self.lines_read += lines.len();
        let deletes = lines.windows(2).filter(|pair| pair[0] == "DELETE");
        Ok(deletes.map(|pair| pair[1].to_owned()).collect())
    }

    pub(super) fn expect(&mut self, expected: &[&str]) -> Result<()> {
        let deleted = self.take()?;
        ensure!(deleted == expected, "deleted: {deleted:?}, expected: {expected:?}");
        Ok(())
    }
}
