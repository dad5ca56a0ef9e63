//! Finds the owners and modes that another tool has changed on the files that the provider writes for k3s.

use std::collections::{BTreeMap, BTreeSet};

use super::config_files::{CONFIG_FILE, K3sServerModel, TOKEN_FILE};
use crate::backend::k3s::{cluster_config_dir, service_units};
use crate::core::membership::member::file_access::{FileAccessFinding, FileKind, FileRole, ManagedFile, ServiceIds};
use crate::host::file_system::access;
use crate::host::shell_quoting::quote;
use crate::host::unit_file_builder::unit_path;
use crate::host::{Host, RunError, Script, ScriptOutput};

// k3s runs as root, so no mode keeps it out, not even of the directory.
const DIRECTORY_OR_SCRIPT: FileKind = FileKind::new(FileRole::RootFile, 0o755);
const PUBLIC_FILE: FileKind = FileKind::new(FileRole::RootFile, 0o644);
const PRIVATE_FILE: FileKind = FileKind::new(FileRole::RootFile, 0o600);
const TOKEN: FileKind = FileKind::new(FileRole::RootSecret, 0o600);

#[derive(Clone, Debug, Default)]
pub(crate) struct FileAccess {
    pub findings: Vec<FileAccessFinding>,
    pub advice_by_foreign_directory: BTreeMap<String, String>,
}

impl FileAccess {
    pub(crate) fn paths(&self, is_wanted: impl Fn(&FileAccessFinding) -> bool) -> Vec<&str> {
        self.findings.iter().filter(|finding| is_wanted(finding)).map(|finding| finding.path.as_str()).collect()
    }

    pub(crate) fn paths_to_repair(&self) -> Vec<&str> {
        self.paths(|finding| finding.repair.is_some())
    }
}

/// Each file comes after its directory. Permits are left out, since a repair could bring back a used one.
fn managed_files(server: &K3sServerModel) -> Vec<ManagedFile> {
    let etc = cluster_config_dir(&server.cluster.name);
    let mut files = vec![
        DIRECTORY_OR_SCRIPT.at(&etc),
        PRIVATE_FILE.at(CONFIG_FILE),
        TOKEN.at(TOKEN_FILE),
        PUBLIC_FILE.at(unit_path("k3s.service")),
    ];
    files.extend(server.agent_token_file().map(|path| TOKEN.at(path)));
    for (kind, names) in [
        (DIRECTORY_OR_SCRIPT, &["guard", "translation"][..]),
        (PUBLIC_FILE, &["rules.nft", "basic-rules.nft", "address"]),
        (PRIVATE_FILE, &["binary", "id", "server", "object", "founded"]),
        (TOKEN, &["former-token"]),
    ] {
        files.extend(names.iter().map(|name| kind.at(format!("{etc}/{name}"))));
    }
    let unit = service_units::address_translation_unit_name(&server.cluster.name);
    files.extend(
        [".service", "-check.service", "-check.timer"].map(|end| PUBLIC_FILE.at(unit_path(&format!("{unit}{end}")))),
    );
    files
}

pub(super) fn add_observe_steps(script: Script, server: &K3sServerModel) -> Script {
    let paths: BTreeSet<String> =
        managed_files(server).iter().flat_map(|file| [file.directory(), &file.path]).map(quote).collect();
    script.include(access::REPORT_FUNCTION).line(format!("tell_permissions {}", Vec::from_iter(paths).join(" ")))
}

/// Judges what [`add_observe_steps`] has reported. It asks the server again only if a mode is in doubt.
pub(super) async fn judge(host: &Host, server: &K3sServerModel, output: &ScriptOutput) -> Result<FileAccess, RunError> {
    let root = ServiceIds { uid: 0, gid: 0, process_uid: 0, process_gids: vec![0] };
    let files = managed_files(server);
    let mut observed = access::parse_report(output);
    let mut advice_by_foreign_directory = BTreeMap::new();
    if let Some(questions) = root.open_questions(&files, &observed) {
        let answers = host.run_checked(&access::probe_script(&questions, &root, None)).await?;
        advice_by_foreign_directory = access::record_answers(&questions, &answers, &mut observed);
    }
    Ok(FileAccess { findings: root.judge(&files, &observed), advice_by_foreign_directory })
}
