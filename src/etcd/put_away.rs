//! The command that takes away by hand what this provider made on a server that it did not reach. The data is set aside there.

use super::layout::Layout;
use super::scheduled;
use crate::host::by_hand;
use crate::host::hosts_file::{self, look_up, watcher};

/// Timers that a server can have in addition to its member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Further {
    /// A timer that looks up the names of other servers.
    pub look_up: bool,
    /// A timer that takes snapshots.
    pub snapshots: bool,
}

/// The command, on one line. A later apply that has the server in the cluster again finds nothing in the way.
pub fn command(layout: &Layout, further: Further) -> String {
    let cluster = layout.cluster();
    let (mut units, mut files) = (vec![layout.unit_name(), watcher::path_name(cluster)], Vec::new());
    files.extend([layout.etc_dir().to_string(), layout.unit_file().to_string()]);
    files.extend(watcher::paths(cluster));
    if further.look_up {
        units.push(look_up::timer_name(cluster));
        files.extend(look_up::units(cluster));
    }
    if further.snapshots {
        units.push(scheduled::timer_name(cluster));
        files.extend([scheduled::timer_file(cluster), scheduled::service_file(cluster)]);
    }
    // Within the data directory, which may be a disk of its own.
    let data = format!("{}/member", layout.data_dir());
    format!(
        "{}; mv -T {data} {data}.removed-$(date -u +%Y%m%dT%H%M%SZ); rm -rf --one-file-system {}; {} 2>/dev/null; \
         userdel {}; {}",
        by_hand::retire(&units),
        files.join(" "),
        by_hand::RELOAD,
        layout.user(),
        hosts_file::remove_by_hand(cluster),
    )
}
