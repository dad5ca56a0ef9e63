//! The messages about file systems that are mounted below a directory to delete, which [`crate::host::MOUNT_FUNCTIONS`]
//! reports as `mounted`, and the one about a missing disk.

use crate::core::membership::data::unmounted_disk;
use crate::host::ScriptOutput;
use crate::host::shell_quoting::quote;
use crate::plugin::diagnostics::Diagnostic;

/// The mount points that a script reported as keeping a directory from being deleted.
pub fn parse_blocking_mounts(output: &ScriptOutput) -> Vec<String> {
    output.values("mounted").map(str::to_owned).collect()
}

/// Returns the mount point inside a member's data that a script reported, and that keeps the data from being renamed.
/// `None` if there is none.
pub fn mount_point_inside_data(output: &ScriptOutput) -> Option<String> {
    output.value("disk-inside").map(str::to_owned)
}

/// The message that lists the mounts which block a deletion; `None` if there are none. `what_changed` describes what was done
/// anyway.
pub fn blocking_mounts_message(server: &str, mount_points: &[String], what_changed: &str) -> Option<String> {
    if mount_points.is_empty() {
        return None;
    }
    let points: Vec<String> = mount_points.iter().map(|point| format!("  \"{point}\"")).collect();
    // A line end in a name is shown as `\n`, which no command takes for one.
    let first = mount_points.iter().find(|point| !point.contains('\\')).map(|point| quote(point));
    let commands = first.map_or_else(String::new, |first| {
        format!(" (`umount {first}`; `fuser -vm {first}` shows which processes use it)")
    });
    Some(format!(
        "On server {server} a file system is mounted below a directory that is to be deleted. The mounted files would be deleted too:\n{}\nNothing was \
         deleted. {what_changed} Unmount the file system on the server{commands}, and run the same Terraform command again.",
        points.join("\n")
    ))
}

/// Adds the code for blocking mounts to an error that has the text of [`blocking_mounts_message`].
pub fn with_blocking_mounts_error_code(error: Diagnostic) -> Diagnostic {
    error.with_default_code(Some("server-has-mounts"))
}

/// The error for a server that is not cleaned up because nothing is mounted at `point`.
pub fn unmounted_disk_error(server: &str, point: &str) -> Diagnostic {
    let detail = format!("This step changed nothing on this server: {}.", unmounted_disk::unmounted_disk_advice(point));
    Diagnostic::refusal("server-disk-not-mounted", format!("Server {server} could not be cleaned up"), detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mount_point_is_named_on_a_line_of_its_own() {
        assert_eq!(blocking_mounts_message("a1", &[], ""), None);
        let reported = blocking_mounts_message("a1", &["/v/a\\nb".to_owned(), "/v/x y".to_owned()], "It runs.")
            .unwrap_or_default();
        for part in ["\n  \"/v/a\\nb\"\n  \"/v/x y\"\n", "`umount '/v/x y'`", "Nothing was deleted. It runs. "] {
            assert!(reported.contains(part), "{reported}");
        }
    }
}
