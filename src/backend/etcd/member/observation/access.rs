//! What keeps a member's user out of its directories.

use std::collections::BTreeMap;

use crate::core::membership::member::file_access::{ObservedFiles, ServiceIds};
use crate::host::ScriptOutput;
use crate::host::file_system::{access, tmpfiles_lockout};

#[derive(Clone, Debug)]
pub(crate) struct ObservedAccess {
    /// A message about a path that the member's user needs and can't access, with the remedy.
    pub inaccessible_path: Option<String>,
    /// A message about a data directory whose owner has changed, with the remedy.
    pub wrong_owner: Option<String>,
    /// `None` unless the member is installed, and its user is a local one.
    pub ids: Option<ServiceIds>,
    /// Whether `ids` has the groups of a running etcd.
    pub has_process: bool,
    pub files: ObservedFiles,
    /// The cause and the remedy for each directory that another user controls.
    pub advice_by_foreign_directory: BTreeMap<String, String>,
    pub lockout_rule: Option<tmpfiles_lockout::DirLockoutRule>,
}

impl ObservedAccess {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        let text = |key: &str| output.value(key).map(str::to_owned);
        Self {
            inaccessible_path: text("closed"),
            ids: parse_ids(output),
            has_process: process_uid(output).is_some(),
            files: access::parse_report(output),
            advice_by_foreign_directory: BTreeMap::new(),
            wrong_owner: text("other-owner"),
            lockout_rule: tmpfiles_lockout::DirLockoutRule::parse(output),
        }
    }
}

fn parse_ids(output: &ScriptOutput) -> Option<ServiceIds> {
    let number = |key: &str| output.value(key)?.parse::<u32>().ok();
    let (uid, gid) = (number("ids.passwd")?, number("ids.group")?);
    let (process_uid, process_gids) = match process_uid(output) {
        Some(uid) => {
            let groups = output.value("ids.Groups").unwrap_or_default().split_whitespace();
            (uid, groups.filter_map(|gid| gid.parse().ok()).chain(number("ids.Gid")).collect())
        }
        None => (uid, vec![gid]),
    };
    Some(ServiceIds { uid, gid, process_uid, process_gids })
}

/// A process of root's has not become etcd yet.
fn process_uid(output: &ScriptOutput) -> Option<u32> {
    output.value("ids.Uid")?.parse().ok().filter(|uid| *uid != 0)
}
