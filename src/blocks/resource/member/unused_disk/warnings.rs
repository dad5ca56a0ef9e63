//! The warning and the refusal about a member whose data is not on its disk.

use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostic;

/// The two default data directories of a member.
pub(crate) struct DataDirs<'a> {
    pub on_root: &'a str,
    pub on_disk: String,
}

/// `docs/guides/codes.md` lists the codes.
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub(crate) enum UnusedDiskFinding<'a> {
    DiskUnused { server: &'a str, dirs: DataDirs<'a> },
    DataNotOnDisk { server: &'a str, dirs: DataDirs<'a> },
}

impl From<UnusedDiskFinding<'_>> for Diagnostic {
    fn from(finding: UnusedDiskFinding<'_>) -> Self {
        let code: &'static str = (&finding).into();
        let diagnostic = match finding {
            UnusedDiskFinding::DiskUnused { server, dirs } => {
                let summary = format!("The data of member {server} is not on its disk");
                Diagnostic::warning(code, summary, format!("{} {}", describe(server, &dirs), advice(&dirs)))
            }
            UnusedDiskFinding::DataNotOnDisk { server, dirs } => {
                let detail = format!(
                    "{} In this plan, the `instance_id` of {server} and of a majority of all servers changes or is unknown. So the plan is refused, \
                     whatever `deletion_protection` says. This step changed nothing. Move the data first, in applies that replace no machine. {}",
                    describe(server, &dirs),
                    advice(&dirs)
                );
                Diagnostic::error(format!("This plan would lose the data of member {server}"), detail)
                    .with_default_code(Some(code))
            }
        };
        diagnostic.at(MEMBER.data_dir())
    }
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
