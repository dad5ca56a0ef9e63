//! The member's file for the node exporter. It is there if the member has `metrics`.

use std::collections::BTreeMap;

use super::file::WantedFile;
use super::model::MemberModel;
use super::observe::Seen;
use super::revoked::FILES;
use crate::etcd::certificates::parse;
use crate::etcd::layout::Layout;
use crate::etcd::textfile::{FOLDER, member_file, of_member};
use crate::host::{PRIVILEGE, Script};

/// The file for a member with these certificates: in PEM, by their files' names.
pub(super) fn wanted(
    member: &MemberModel,
    layout: &Layout,
    certificates: &BTreeMap<String, String>,
) -> Option<WantedFile> {
    member.metrics?;
    let ends = FILES
        .into_iter()
        .filter_map(|(kind, file)| Some((kind, parse(certificates.get(file)?).ok()?.not_after)));
    let places: &[&str] = match &member.snapshots {
        None => &[],
        Some(snapshots) if snapshots.s3.is_some() => &["server", "bucket"],
        Some(_) => &["server"],
    };
    Some(WantedFile {
        path: member_file(layout.cluster()),
        mode: 0o644,
        contents: of_member(layout.cluster(), &ends.collect::<Vec<_>>(), places).into(),
    })
}

pub(super) fn in_place(wanted: Option<&WantedFile>, layout: &Layout, seen: &Seen) -> bool {
    match wanted {
        Some(file) => file.is_there(seen),
        None => !seen.files.contains_key(&member_file(layout.cluster())),
    }
}

/// Writes it, or removes all of the cluster's files there.
pub(super) fn put(script: Script, wanted: Option<&WantedFile>, layout: &Layout) -> Script {
    let script = script
        .set("metrics", FOLDER)
        .include(PRIVILEGE)
        .line("only_roots \"$metrics\"");
    match wanted {
        Some(file) => file.put(script.line("[ -d \"$metrics\" ] || mkdir -m 0755 \"$metrics\""), layout),
        None => script
            .set("cluster", layout.cluster().as_str())
            .line("remove_files \"$metrics/$cluster\".*.prom; rmdir \"$metrics\" 2>/dev/null || true"),
    }
}
