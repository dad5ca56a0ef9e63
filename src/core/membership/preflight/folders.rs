//! Checks that the member's system user can enter the directory of its configuration. The member itself checks the
//! directories of its data and its binary.

use super::{Evaluator, PreflightCheck, PreflightIssue, PreflightReport, Probe, ServerMeasurements, Severity};

pub(super) const CHECK: PreflightCheck = PreflightCheck {
    name: "folders",
    description: "Whether the preflight checks that the member's system user can enter `/etc/etcd`. Default: true.",
    probe: Some(Probe {
        script: include_str!("folders.sh"),
        shell_function: "try_folders",
        parse: |answers, server| server.inaccessible_dir = answers.value("closed_folder").map(str::to_owned),
    }),
    evaluator: Evaluator::EachServer(check_dir_access),
};

fn check_dir_access(name: &str, server: &ServerMeasurements, report: &mut PreflightReport) {
    if let Some(dir) = &server.inaccessible_dir {
        report.add_issue(InaccessibleDir(name, dir));
    }
}

/// A server, and the directory on it that the member's system user can't enter.
struct InaccessibleDir<'a>(&'a str, &'a str);

impl From<InaccessibleDir<'_>> for PreflightIssue {
    fn from(InaccessibleDir(name, dir): InaccessibleDir<'_>) -> Self {
        let text = format!(
            "{name}: the member's system user can't enter {dir}. Unless another program needs these restricted permissions, run on the server: chown \
             root:root /etc/etcd && chmod o+x /etc/etcd"
        );
        Self::new("folder-closed", Severity::Error, text)
    }
}
