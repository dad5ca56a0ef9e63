//! Checks that the member's system user can enter the directory of its configuration. The member itself checks the
//! directories of its data and its binary.

use super::{
    CheckEvaluator, PreflightCheck, PreflightIssue, PreflightReport, ProbeScript, ServerMeasurements, Severity,
};

pub(super) const CHECK: PreflightCheck = PreflightCheck {
    name: "folders",
    description: "Whether the preflight checks that the member's system user can enter `/etc/etcd`. Default: true.",
    probe_script: Some(ProbeScript {
        script: include_str!("folders.sh"),
        shell_function: "try_folders",
        parse_output: |answers, server| {
            server.dir_inaccessible_to_member_user = answers.value("closed_folder").map(str::to_owned)
        },
    }),
    evaluator: CheckEvaluator::EachServer(check_config_dir_access),
};

fn check_config_dir_access(name: &str, server: &ServerMeasurements, report: &mut PreflightReport) {
    if let Some(dir) = &server.dir_inaccessible_to_member_user {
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
