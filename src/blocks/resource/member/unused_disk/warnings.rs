//! The warning and the refusal about a member whose data is not on its disk.

use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostic;

/// The two default data directories of a member.
pub(crate) struct DataDirs<'a> {
    pub on_root: &'a str,
    pub on_disk: String,
}

pub(crate) fn member_disk_unused(server: &str, dirs: DataDirs<'_>) -> Diagnostic {
    let summary = format!("The data of member {server} is not on its disk");
    Diagnostic::warning("member-disk-unused", summary, format!("{} {}", describe(server, &dirs), advice(&dirs)))
        .at(MEMBER.data_dir())
}

pub(crate) fn member_data_not_on_disk(server: &str, dirs: DataDirs<'_>) -> Diagnostic {
    let detail = format!(
        "{} In this plan, the `instance_id` of {server} and of a majority of all servers changes or is unknown. So the plan is refused, \
         whatever `deletion_protection` says. This step changed nothing. Move the data first, in applies that replace no machine. {}",
        describe(server, &dirs),
        advice(&dirs)
    );
    Diagnostic::refusal("member-data-not-on-disk", format!("This plan would lose the data of member {server}"), detail)
        .at(MEMBER.data_dir())
}

fn describe(server: &str, DataDirs { on_root, on_disk }: &DataDirs<'_>) -> String {
    format!(
        "On server {server}, a disk is mounted for {on_disk}, but the member's data is in {on_root}, on the root file system. A new machine that \
         keeps that disk would not have the data."
    )
}

fn advice(DataDirs { on_root, on_disk }: &DataDirs<'_>) -> String {
    format!(
        "To move the data, set `data_dir = {on_disk:?}` for one member at a time, and run:\n\n  terraform taint 'ADDRESS'\n  terraform apply\n\n\
         ADDRESS is the address of this etcd_member. The only member of a cluster needs a second one first. If the disk is for something else, set \
         `data_dir = {on_root:?}`. See \"Change the data directory\" in the guide \"Add, remove and replace servers\"."
    )
}
