//! A server's hosts file, and the cluster's block in it. No other module reads or writes that file
//! (`tests/scripts.rs`).
//!
//! Everything outside of the block stays as it was, byte by byte, whatever it is. The file is edited in place: a hosts
//! file that is bind-mounted into a container never sees a file that replaces it.

pub mod look_up;
pub mod restore_watcher;

use std::time::Duration;

use super::file_system::privilege_safety::PRIVILEGE_FUNCTIONS;
use super::output::ScriptOutput;
use super::script::Script;
use super::script::atomic_file_writes::FileToWrite;
use crate::core::topology::{ClusterName, PeerAddressesOfServer, Topology};
use crate::host::ShellFragment;

/// The path of the hosts file on every server.
pub const PATH: &str = "/etc/hosts";
/// The Linux capabilities that a root service needs to write `/etc/hosts`, since any user may own that file.
const WRITE_CAPABILITIES: &str = "CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER";
/// How long the members may take to see a changed hosts file: Go keeps what it read of it for 5 s
/// (`net/hosts.go`, `cacheMaxAge`).
pub const GO_HOSTS_FILE_CACHE_TIME: Duration = Duration::from_secs(6);
/// The script line that reports the seconds since the server's hosts file was modified.
pub const REPORT_HOSTS_FILE_AGE_SCRIPT: &str =
    "tell age \"$(($(date +%s) - $(stat -L -c %Y /etc/hosts 2>/dev/null || echo 0)))\"";

/// Parses the age of the hosts file from the output of [`REPORT_HOSTS_FILE_AGE_SCRIPT`]. Zero if it is missing.
pub fn parse_hosts_file_age(output: &ScriptOutput) -> Duration {
    let seconds = output.value("age").and_then(|age| age.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}

/// The text before the cluster's name in the first line of a block.
const BEGIN_MARK_PREFIX: &str = "# BEGIN etcd cluster ";

/// The first line of the cluster's block, without line end.
fn begin_mark(cluster: &ClusterName) -> String {
    format!("{BEGIN_MARK_PREFIX}{cluster} (managed by Terraform)")
}

/// The last line of the cluster's block, without line end.
fn end_mark(cluster: &ClusterName) -> String {
    format!("# END etcd cluster {cluster} (managed by Terraform)")
}

/// Renders the cluster's block of the hosts file: `lines` between the begin and end marks, each ending with a newline.
#[must_use]
pub fn render_block(cluster: &ClusterName, lines: &[String]) -> String {
    let mut block = begin_mark(cluster);
    block.push('\n');
    for line in lines {
        block.push_str(line);
        block.push('\n');
    }
    block.push_str(&end_mark(cluster));
    block.push('\n');
    block
}

/// A POSIX shell function that puts the cluster's block into a hosts file, or takes it out:
///
/// ```text
/// edit_hosts FILE BEGIN_MARK END_MARK BLOCK
/// ```
///
/// `BLOCK` is what [`render_block`] gives, or empty to remove the block. It prints `changed` or `unchanged` and returns
/// 0; if the marks are not what it wrote, it returns 65 and says why on standard error, and 74 if the file can't be
/// read or written. The file is written in place, never replaced, and only when its content changes; a lock (where the
/// host has `flock`) keeps two clusters' edits apart. Needs [`DISK_SYNC_FUNCTIONS`](super::DISK_SYNC_FUNCTIONS), and
/// only awk, head, tail, tr, wc, mktemp and cat.
pub const EDIT_HOSTS_FUNCTION: &str = include_str!("hosts_file/edit.sh");

/// The shell function `edit_templates BEGIN_MARK END_MARK BLOCK`, for programs that write the hosts file from a
/// template.
const EDIT_HOSTS_TEMPLATES_FUNCTION: &str = include_str!("hosts_file/template.sh");

/// A POSIX shell function that checks that the block's names resolve correctly for users other than root:
///
/// ```text
/// names_hold FILE BLOCK
/// ```
///
/// It ends the script with the reason if a name has another address than the block says.
const CHECK_NAME_RESOLUTION_FUNCTION: &str = include_str!("hosts_file/names.sh");

/// POSIX shell functions that look up the names of servers whose address may change:
///
/// ```text
/// look_up_names BLOCK KNOWN; all_known BLOCK; at_present PLACE...
/// ```
pub const DNS_LOOKUP_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("hosts_file/look_up.sh"), &[PRIVILEGE_FUNCTIONS]);

/// The script that reports the lines of the cluster's block in the hosts file. It needs
/// [`with_block_delimiter_variables`].
pub const REPORT_BLOCK_SCRIPT: &str = include_str!("hosts_file/tell.sh");
/// The shell function `remove_block CLUSTER`. Needs [`with_edit_functions`] and [`with_block_delimiter_variables`].
pub const REMOVE_BLOCK_FUNCTION: &str =
    concat!(include_str!("hosts_file/look_up/forget.sh"), include_str!("hosts_file/remove.sh"));

/// Adds the shell functions that edit the hosts file and its templates to a script.
pub fn with_edit_functions(script: Script) -> Script {
    script.include(PRIVILEGE_FUNCTIONS).line(EDIT_HOSTS_FUNCTION).line(EDIT_HOSTS_TEMPLATES_FUNCTION)
}

/// Sets the script's variables `begin_mark` and `end_mark` to the first and the last line of the cluster's block.
pub fn with_block_delimiter_variables(script: Script, cluster: &ClusterName) -> Script {
    script.set("begin_mark", begin_mark(cluster)).set("end_mark", end_mark(cluster))
}

fn peer_addresses_used_by_server(topology: &Topology, server: &str) -> Option<PeerAddressesOfServer> {
    let (name, _) = topology.find_server(server).ok()?;
    topology.peer_addresses_used_by(name).ok()
}

fn render_block_for_server(topology: &Topology, server: &str, extra_lines: &[String]) -> String {
    let lines = peer_addresses_used_by_server(topology, server).map(|view| view.hosts_lines);
    render_block(topology.cluster_name(), &[&lines.unwrap_or_default(), extra_lines].concat())
}

/// The path of the file with a copy of the cluster's block, from which the [`restore_watcher`] restores it.
fn block_backup_path(cluster: &ClusterName) -> String {
    format!("/etc/etcd/{cluster}/hosts")
}

/// The script line that checks the block's names while it holds the lock on the hosts file. Another cluster's run may
/// be writing the file, which is empty for a moment then.
const CHECK_NAMES_UNDER_LOCK_SCRIPT: &str = r#"(alone_on hosts 30; names_hold /etc/hosts "$block" 9>&-)"#;

/// Adds the steps that write the server's peer addresses to its hosts file, and check that the names resolve.
/// `make_dir` adds the steps that create the cluster's directory, which gets a copy of the block. `extra_lines` are
/// additional lines of the block.
pub fn add_steps_to_write_peer_addresses(
    script: Script,
    topology: &Topology,
    server: &str,
    extra_lines: &[String],
    make_dir: impl FnOnce(Script) -> Script,
) -> Script {
    let cluster = topology.cluster_name();
    let block = render_block_for_server(topology, server, extra_lines);
    let has_dns_names = look_up::server_has_peers_with_dns_names(topology, server);
    let script = script.line(include_str!("hosts_file/dangling.sh"));
    let script = make_dir(with_block_delimiter_variables(with_edit_functions(script), cluster).set("block", &block));
    // The copy comes first, so that the watcher never puts an earlier block back.
    let script = match has_dns_names {
        true => look_up::add_steps_to_resolve_dns_names(script, topology)
            .set("copy", block_backup_path(cluster))
            .line("write_text \"$copy\" \"$block\""),
        false => script.write_file(&FileToWrite::owned_by_root(block_backup_path(cluster), 0o600, block)),
    };
    let script = script
        .line("edit_hosts /etc/hosts \"$begin_mark\" \"$end_mark\" \"$block\"")
        .line("edit_templates \"$begin_mark\" \"$end_mark\" \"$block\"")
        .line(CHECK_NAME_RESOLUTION_FUNCTION)
        .line(CHECK_NAMES_UNDER_LOCK_SCRIPT);
    match has_dns_names {
        true => look_up::add_install_steps(script, topology),
        false => script.line(look_up::UNINSTALL_FUNCTION).line(format!("forget_look_up {cluster}")),
    }
}

/// The command with which a user removes the cluster's block from the file and its templates.
pub fn manual_removal_command(cluster: &ClusterName) -> String {
    let begin = begin_mark(cluster);
    let end = end_mark(cluster);
    format!(
        "sed -i '/^{begin}$/,/^{end}$/d' $(readlink -f {PATH}) $(grep -ls '^# BEGIN etcd' /etc/cloud/templates/hosts.*)"
    )
}

/// One line of the cluster's block in a server's hosts file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockEntry<'a> {
    /// The address to which this line maps the member's host name.
    pub address: &'a str,
    pub member_host_name: &'a str,
    /// The DNS name from which `address` was resolved, if the server is configured by name.
    pub resolved_from_dns_name: Option<&'a str>,
}

impl<'a> BlockEntry<'a> {
    /// Parses the entries from the output of [`REPORT_BLOCK_SCRIPT`].
    pub fn parse_all(output: &'a ScriptOutput) -> impl Iterator<Item = Self> {
        output.values("hosts").filter_map(Self::parse)
    }

    fn parse(text: &'a str) -> Option<Self> {
        let (entry, name) = match text.split_once(" # ") {
            Some((entry, name)) => (entry, Some(name.trim())),
            None => (text, None),
        };
        let mut words = entry.split_whitespace();
        let address = words.next()?;
        let member_host_name = words.next()?;
        Some(Self { address, member_host_name, resolved_from_dns_name: name })
    }

    /// The address as the configuration has it: the DNS name if there is one, otherwise the IP address.
    #[must_use]
    pub fn configured_dns_name_or_address(&self) -> &'a str {
        self.resolved_from_dns_name.unwrap_or(self.address)
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
