//! The warnings about a server that answers, but has a fault. `docs/guides/codes.md` lists their codes.

use crate::host::manual_commands;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::shell_quoting::quote;
use crate::plugin::diagnostics::Diagnostic;

/// The warning that `delete_data` has left the data that earlier deletes moved aside, if there is any.
pub(crate) fn earlier_data_warning(
    server: &str,
    directories: impl IntoIterator<Item = impl AsRef<str>>,
) -> Option<Diagnostic> {
    let directories = Vec::from_iter(directories.into_iter().map(|directory| to_single_line(directory.as_ref())));
    (!directories.is_empty()).then(|| earlier_data_stays(server, directories))
}

pub(crate) fn earlier_data_stays(server: &str, directories: Vec<String>) -> Diagnostic {
    let paths = Vec::from_iter(directories.iter().map(|directory| quote(directory)));
    let detail = format!(
        "`delete_data` has deleted the current data, but not what earlier replacements or destroys have moved aside. To delete that too, \
         run as root on {server}:\n\n  rm -rf --one-file-system -- {}",
        paths.join(" ")
    );
    Diagnostic::warning("earlier-data-stays", format!("Earlier data stays on server {server}"), detail)
}

pub(crate) fn disk_read_only(server: &str, disk: &str) -> Diagnostic {
    let detail = format!(
        "{disk} is read-only, and holds the member's data or configuration. The kernel does that after an I/O error: see `dmesg` on the \
         server. Repair the disk, or remove the server from the configuration. Then apply. See \"A read-only or failed disk\" in the \
         guide \"Troubleshooting\"."
    );
    Diagnostic::warning("disk-read-only", format!("A disk of server {server} is read-only"), detail)
}

pub(crate) fn member_left_on_failed_disk(
    server: &str,
    error: &str,
    cleanup_command: String,
    serials_to_revoke: Option<String>,
) -> Diagnostic {
    let revoke = serials_to_revoke
        .map(|lines| format!("If you can't erase the disk, add its peer certificates to `tls` of the cluster:{lines}"))
        .unwrap_or_default();
    let detail = format!(
        "The member has left the cluster and the state, but its data and keys remain on the server. {revoke}If the disk is repaired, \
         uninstall the member there as root:\n\n  {cleanup_command}\n\nNever run that after the server has rejoined the cluster. The \
         error was: {error}"
    );
    let summary = format!("The member's files stay on the failed disk of server {server}");
    Diagnostic::warning("member-left-on-failed-disk", summary, detail)
}

pub(crate) fn server_left_on_failed_disk(server: &str, error: &str) -> Diagnostic {
    let detail = format!(
        "The server has left the cluster and the state, but any data and keys remain on it. Erase its disk, or see \"A read-only or failed \
         disk\" in the guide \"Troubleshooting\". The error was: {error}"
    );
    let summary = format!("The cluster's files stay on the failed disk of server {server}");
    Diagnostic::warning("server-left-on-failed-disk", summary, detail)
}

/// `blocked_write`: whether an apply had to write there, and has waited for the drive.
pub(crate) fn snapshot_directory_silent(server: &str, directory: &str, blocked_write: bool) -> Diagnostic {
    let detail = match blocked_write {
        true => format!(
            "{directory} gave no usable answer within 30 seconds, as when the server of a network drive is down. The provider has not \
             prepared that directory, so scheduled snapshots may fail. etcd is not affected. Repair the mount, or change or remove \
             `snapshots`, and apply."
        ),
        false => format!(
            "{directory} did not answer within five seconds, so it was not checked. A drive that sleeps may need longer. If a plan \
             in a minute warns again, check the mount. etcd is not affected."
        ),
    };
    let summary = format!("The snapshot directory on server {server} does not respond");
    Diagnostic::warning("snapshot-directory-silent", summary, detail)
}

pub(crate) fn snapshots_left(server: &str, directory: &str) -> Diagnostic {
    let detail = format!(
        "{directory} does not respond or can't be written, so the snapshots and the provider's hidden files stay there. The snapshots \
         hold all of the cluster's data. Once the drive works, delete what you no longer need."
    );
    Diagnostic::warning("snapshots-left", format!("The snapshots of server {server} stay on their drive"), detail)
}

pub(crate) fn hosts_watcher_failed(server: &str, unit: String, cause: &str) -> Diagnostic {
    let detail = format!(
        "{unit} has failed: {cause}\n\nIf another program removes the members' names from the hosts file, they return only at the \
         member's next start or with an apply. Correct the cause, such as a low fs.inotify.max_user_instances, and run on the server as \
         root:\n\n  {}",
        manual_commands::restart(&unit)
    );
    let summary = format!("The watcher of the hosts file on server {server} has failed");
    Diagnostic::warning("hosts-watcher-failed", summary, detail)
}
