//! The files of revocations on a server: the numbers that deletes have recorded, the configured ones, and the list that
//! etcd reads.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::etcd::certificates::{ExpiringSerials, RevocationList};
use crate::etcd::layout::{Layout, ServerPath};
use crate::host::{FileToWrite, PRIVILEGE_FUNCTIONS, Script, ScriptOutput, ShellFragment};

pub(crate) const REVOCATION_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("files.sh"), &[]);

/// What `tell_revocations` reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedRevocations {
    /// With the expired ones.
    pub serials: ExpiringSerials,
    /// `None` if it is missing or damaged.
    pub list: Option<RevocationList>,
}

impl ObservedRevocations {
    pub(crate) fn from_output(output: &ScriptOutput) -> Self {
        let der = output.value("revocation-list").and_then(|text| STANDARD.decode(text).ok());
        Self {
            serials: ExpiringSerials::from_lines(output.multiline_value("revoked").unwrap_or_default()),
            list: der.and_then(|der| RevocationList::from_der(&der)),
        }
    }
}

pub(crate) fn serials_file(layout: &Layout, serials: &ExpiringSerials) -> FileToWrite {
    FileToWrite::owned_by_root(layout.revoked_serials_file().to_string(), 0o600, serials.to_string())
}

/// Extends a script so that it writes the files under the lock, unless another run has changed one of the paths in `sums`
/// since it had that SHA-256, which is empty for a missing file. The script then reports `revocations-changed`.
pub(crate) fn write_unless_changed(
    mut script: Script,
    layout: &Layout,
    sums: &[(ServerPath, &str)],
    files: &[FileToWrite],
) -> Script {
    script = script.include(PRIVILEGE_FUNCTIONS).include(REVOCATION_FUNCTIONS);
    script = script.set("lock", format!("revoked-{}", layout.cluster())).line("(\nalone_on \"$lock\" 60");
    for (path, sum) in sums {
        script = script
            .set("path", path.as_str())
            .set("sum", sum)
            .line(r#"if [ "$(sum_if_there "$path")" != "$sum" ]; then tell revocations-changed yes; exit 0; fi"#);
    }
    files.iter().fold(script, Script::write_file).line(")")
}
