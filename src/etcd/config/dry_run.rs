//! Checks whether etcd accepts a configuration, before a member is stopped for it.
//!
//! No version of etcd has an option for that. But etcd validates its configuration, reads its certificates and opens
//! its ports before it creates its data directory. So the check starts etcd with the desired configuration, an
//! impossible data directory, and free loopback ports. Then etcd exits, and its last log lines show whether the
//! configuration was at fault.

use crate::host::{PRIVILEGE_FUNCTIONS, ScriptOutput, ShellFragment};

/// A directory that even root can't create, so that a dry run of etcd exits there.
const UNCREATABLE_DATA_DIR: &str = "/proc/etcd-is-only-asked";

/// The shell functions that run etcd on a configuration for a dry run. They need `host/privilege.sh`.
pub const DRY_RUN_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("check.sh"), &[PRIVILEGE_FUNCTIONS]);

/// Rewrites a configuration with an impossible data directory and free loopback ports, so that etcd validates it and
/// exits before it changes anything.
#[must_use]
pub fn to_dry_run_configuration(configuration: &str) -> String {
    let rewrite = |line: &str| match line.split_once(':') {
        Some(("data-dir", _)) => format!("data-dir: \"{UNCREATABLE_DATA_DIR}\"\n"),
        Some((key, value)) if key.starts_with("listen-") => {
            let scheme = if value.contains("https://") { "https" } else { "http" };
            format!("{key}: \"{scheme}://127.0.0.1:0\"\n")
        }
        _ => format!("{line}\n"),
    };
    configuration.lines().map(rewrite).collect()
}

#[must_use]
pub fn error_if_etcd_could_not_run(output: &ScriptOutput) -> Option<String> {
    output.multiline_value("not-run").map(str::to_owned)
}

/// etcd's error message, if it refused the configuration.
#[must_use]
pub fn error_if_etcd_refused_config(output: &ScriptOutput) -> Option<String> {
    output.multiline_value("refused-configuration").map(str::to_owned)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::PRIVILEGE_FUNCTIONS;

    #[test]
    fn a_binary_that_cannot_run_differs_from_a_refused_configuration() {
        let dir = tempfile::tempdir().expect("a folder");
        let program = dir.path().join("etcd");
        std::fs::write(&program, "no program").expect("written");
        let script = format!(
            "set -eu\ntell() {{ printf '%s=%s\\n' \"$1\" \"$2\"; }}\n{PRIVILEGE_FUNCTIONS}\nas_user() {{ shift 2; LC_ALL=C \"$@\"; }}\n{DRY_RUN_FUNCTIONS}\n\
             check=x program=$1 user=x arch=amd64\nask_etcd"
        );
        let output = Command::new("sh").args(["-c", &script, "sh"]).arg(&program).output();
        let output = output.expect("the shell runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "not-run=Permission denied\n");
    }

    const PLAINTEXT_CONFIGURATION: &str = "name: \"a1\"\ndata-dir: \"/var/lib/etcd/main\"\nlisten-peer-urls: \"http://10.0.0.11:2380\"\n\
                         listen-client-urls: \"http://10.0.0.11:2379,http://127.0.0.1:2379\"\n\
                         initial-advertise-peer-urls: \"http://a1.main.etcd.internal:2380\"\n\
                         advertise-client-urls: \"http://a1.main.etcd.internal:2379\"\ninitial-cluster: \"a1=http://10.0.0.11:2380\"\n";

    #[test]
    fn dry_run_changes_only_data_dir_and_ports() {
        let queried = to_dry_run_configuration(PLAINTEXT_CONFIGURATION);
        assert!(queried.contains("data-dir: \"/proc/etcd-is-only-asked\"\n"));
        assert!(queried.contains("listen-client-urls: \"http://127.0.0.1:0\"\n"));
        assert!(queried.contains("initial-cluster: \"a1=http://10.0.0.11:2380\"\n"));
        assert_eq!(queried.lines().count(), PLAINTEXT_CONFIGURATION.lines().count());
    }

    /// Runs each version of etcd that `tests/setup` has downloaded.
    #[test]
    fn each_etcd_version_reports_a_refused_configuration() {
        let versions = std::fs::read_dir(etcd_lab::cache_dir().join("etcd"));
        let versions: Vec<_> = versions.into_iter().flatten().flatten().collect();
        etcd_lab::needs::prerequisite("etcd", !versions.is_empty());
        for version in versions {
            let program = version.path().join("etcd");
            for (option, cause) in [
                ("", None),
                ("auto-compaction-retention: \"never\"\n", Some("never")),
                ("auto-compaction-mode: \"sometimes\"\n", Some("sometimes")),
                ("snapshot-count: \"many\"\n", Some("snapshot-count")),
                ("log-level: \"loud\"\n", Some("loud")),
            ] {
                let dir = tempfile::tempdir().expect("a folder");
                let file = dir.path().join("check.yaml");
                std::fs::write(&file, to_dry_run_configuration(&format!("{PLAINTEXT_CONFIGURATION}{option}")))
                    .expect("written");
                // Runs as the test's own user, since only root can switch users.
                let script = format!(
                    "set -eu\ntell() {{ printf '%s=%s\\n' \"$1\" \"$2\"; }}\n{PRIVILEGE_FUNCTIONS}\nas_user() {{ shift 2; \"$@\"; }}\n{DRY_RUN_FUNCTIONS}\n\
                     check=$1 program=$2 user=x arch=amd64\nask_etcd"
                );
                let output = Command::new("sh").args(["-c", &script, "sh"]).arg(&file).arg(&program).output();
                let output = output.expect("the shell runs");
                let reported = String::from_utf8_lossy(&output.stdout).into_owned();
                let expected = cause.is_none_or(|cause| reported.contains(cause));
                assert!(expected && reported.is_empty() == cause.is_none(), "{program:?} {option}: {reported}");
                assert!(!reported.contains("stacktrace") && !reported.contains("goroutine"), "{reported}");
            }
        }
    }
}
