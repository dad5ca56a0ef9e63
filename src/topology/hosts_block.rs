//! The guarded block in a hosts file that makes a server's view real.
//!
//! Everything outside of the block stays as it was, byte by byte, whatever it is. The file is edited in place: a hosts
//! file that is bind-mounted into a container never sees a file that replaces it.

use super::names::ClusterName;

/// What comes before the cluster's name in the first line of any cluster's block.
const BEGIN_PREFIX: &str = "# BEGIN etcd cluster ";

/// The first line of the cluster's block, without line end.
#[must_use]
pub fn begin_mark(cluster: &ClusterName) -> String {
    format!("{BEGIN_PREFIX}{cluster} (managed by Terraform)")
}

/// The last line of the cluster's block, without line end.
#[must_use]
pub fn end_mark(cluster: &ClusterName) -> String {
    format!("# END etcd cluster {cluster} (managed by Terraform)")
}

/// The cluster's block with these lines between its marks; every line ends with a newline.
#[must_use]
pub fn render(cluster: &ClusterName, lines: &[String]) -> String {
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
/// `BLOCK` is what [`render`] gives, or empty to remove the block. It prints `changed` or `unchanged` and returns 0;
/// if the marks are not what it wrote, it returns 65 and says why on standard error, and 74 if the file can't be read
/// or written. The file is written in place, never replaced, and only when its content changes; a lock (where the
/// host has `flock`) keeps two clusters' edits apart. Needs only awk, head, tail, tr, wc, mktemp and cat.
#[must_use]
pub fn script() -> &'static str {
    include_str!("hosts_block/edit.sh")
}

/// The shell function `edit_templates BEGIN_MARK END_MARK BLOCK`, for programs that write the hosts file from a template.
pub const TEMPLATES: &str = include_str!("hosts_block/template.sh");

/// A POSIX shell function that checks the outcome for other users than root:
///
/// ```text
/// names_hold FILE BLOCK
/// ```
///
/// It ends the script with the reason if a name has another address than the block says.
#[must_use]
pub fn check_script() -> &'static str {
    include_str!("hosts_block/names.sh")
}

/// POSIX shell functions that look up the names of servers whose address may change:
///
/// ```text
/// look_up_names BLOCK KNOWN; all_known BLOCK; at_present PLACE...
/// ```
#[must_use]
pub fn look_up_script() -> &'static str {
    include_str!("hosts_block/look_up.sh")
}

/// A line of a block on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Line<'a> {
    /// The address that the member's name has there.
    pub address: &'a str,
    /// The member's name.
    pub member: &'a str,
    /// The name of the server whose address that is now.
    pub name: Option<&'a str>,
}

impl<'a> Line<'a> {
    /// Reads a line that is no comment.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (entry, name) = match text.split_once(" # ") {
            Some((entry, name)) => (entry, Some(name.trim())),
            None => (text, None),
        };
        let mut words = entry.split_whitespace();
        let (address, member) = (words.next()?, words.next()?);
        Some(Self { address, member, name })
    }

    /// The text in the configuration: the name, or else the address.
    #[must_use]
    pub fn configured(&self) -> &'a str {
        self.name.unwrap_or(self.address)
    }
}

#[cfg(test)]
#[path = "hosts_block/tests.rs"]
mod tests;
