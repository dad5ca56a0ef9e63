//! Information about the parent process, on systems without `/proc`.

use sysinfo::{Process, ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

/// Loads the requested details of the parent process, and passes it to `read`. It queries only two processes, since
/// listing all would slow each start.
fn of_parent<T>(wanted: ProcessRefreshKind, read: impl FnOnce(&Process) -> T) -> Option<T> {
    let mut system = System::new();
    let own = sysinfo::get_current_pid().ok()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, ProcessRefreshKind::nothing());
    let parent = system.process(own)?.parent()?;
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[parent]), false, wanted);
    system.process(parent).map(read)
}

/// Identifies the parent process by its ID and its start time, since IDs are reused.
#[must_use]
pub fn parent() -> Option<String> {
    of_parent(ProcessRefreshKind::nothing(), |parent| {
        format!("{}-{}", parent.pid(), parent.start_time())
    })
}

/// Returns the command line of the parent process.
#[must_use]
pub fn parent_arguments() -> Option<Vec<String>> {
    let wanted = ProcessRefreshKind::nothing().with_cmd(UpdateKind::Always);
    let words = of_parent(wanted, |parent| parent.cmd().to_vec())?;
    (!words.is_empty()).then(|| words.iter().map(|word| word.to_string_lossy().into_owned()).collect())
}
