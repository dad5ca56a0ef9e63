//! Tells the provider's programs from the user's, which may be in the same folder. Only the provider's are ever replaced or deleted.

use super::{BinaryError, local_binaries};
use crate::backend::etcd::member::model::{BinaryModel, MemberModel};
use crate::etcd::layout::ServerPath;
use crate::fleet::scripts::BINARIES_FUNCTIONS;
use crate::host::shell::quote;
use crate::host::{Fragment, Host, Script};

const FIND_USER_FILES_SCRIPT: Fragment = Fragment::commands(include_str!("not_ours.sh"), &[BINARIES_FUNCTIONS]);

/// The programs that a member's state says were uploaded.
#[derive(Clone, Debug)]
pub(crate) struct UploadedBinaries {
    version: String,
    file_names: Vec<&'static str>,
}

impl UploadedBinaries {
    /// `local` is the member's `binary.upload`. If that is gone, only etcd itself is known to have come from there.
    pub(crate) fn new(version: &str, local: &str) -> Self {
        let names = local_binaries(local).map(|files| files.into_iter().map(|(_, name)| name).collect());
        Self {
            version: version.to_owned(),
            file_names: names.unwrap_or_else(|_| vec!["etcd"]),
        }
    }

    fn add_marker_steps(&self, script: Script, cluster: &str) -> Script {
        let (unit, version) = (quote(&format!("etcd-{cluster}.service")), quote(&self.version));
        script.line(format!(
            "note_earlier_upload {unit} {version} {}",
            self.file_names.join(" ")
        ))
    }
}

/// Brings the marks up to date, before the member's unit is changed or removed. The script needs [`FUNCTIONS`].
pub(in crate::backend::etcd::member) fn add_ownership_marker_steps(
    mut script: Script,
    member: &MemberModel,
    before: Option<&UploadedBinaries>,
) -> Script {
    if let Some(before) = before {
        script = before.add_marker_steps(script, &member.cluster.name);
    }
    match member.binary.as_ref().and_then(|binary| binary.host_path.as_ref()) {
        Some(path) => script.line(format!("disown_binaries {}", quote(path))),
        None => script,
    }
}

/// The same for a member that leaves: its model is its state.
pub(in crate::backend::etcd::member) fn add_markers_before_removal(script: Script, member: &MemberModel) -> Script {
    let Some(BinaryModel { upload, .. }) = &member.binary else {
        return script;
    };
    let before = upload
        .as_ref()
        .map(|local| UploadedBinaries::new(&member.version, local));
    add_ownership_marker_steps(script, member, before.as_ref())
}

/// Refuses to bring programs to a folder where that would destroy a file of the user's. `uploads` has the name and checksum of each program that is
/// to be uploaded. Without any, an archive replaces the whole folder.
///
/// # Errors
/// [`BinaryError::WouldOverwriteUserFile`], or if the script fails.
pub(super) async fn check_no_user_file_is_replaced(
    host: &Host,
    member: &MemberModel,
    before: Option<&UploadedBinaries>,
    folder: &ServerPath,
    uploads: &[(&str, &str)],
) -> Result<(), BinaryError> {
    let uploads: Vec<String> = uploads.iter().map(|(name, sum)| format!("{name}:{sum}")).collect();
    let script = Script::new("looking for the user's files among the binaries")
        .set("folder", folder.as_str())
        .set("uploads", uploads.join(" "))
        .include(BINARIES_FUNCTIONS);
    let script = add_ownership_marker_steps(script, member, before).include(FIND_USER_FILES_SCRIPT);
    match host.run_checked(&script).await?.value("not-ours") {
        None => Ok(()),
        Some(name) => Err(BinaryError::WouldOverwriteUserFile {
            server: member.server.clone(),
            dir: folder.to_string(),
            file_name: crate::host::remote_text::sanitize_name(name),
        }),
    }
}
