//! Detects tmpfiles.d rules that lock a member out of its directories at each boot. Flatcar has one for
//! `/var/lib/etcd`.

use std::fmt;

use crate::host::{ScriptOutput, ShellFragment};

/// Defines the shell function `tell_reset USER DATA PATH…`, which reports a tmpfiles.d rule that would lock the member
/// out.
pub const REPORT_LOCKOUT_RULE_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("tmpfiles.sh"), &[]);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirLockoutRule {
    line_number: u32,
    affected_dir: String,
    config_file: String,
}

impl DirLockoutRule {
    /// Parses the rule that a script reported, if any. A report with shell metacharacters is ignored, since its paths
    /// go into a command for root.
    pub fn parse(output: &ScriptOutput) -> Option<Self> {
        let mut words = output.value("reset-at-boot")?.splitn(3, ' ');
        let line_number = words.next()?.parse().ok()?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@".contains(&byte);
        let mut path =
            || words.next().filter(|path| path.starts_with('/') && path.bytes().all(is_plain)).map(str::to_owned);
        Some(Self { line_number, affected_dir: path()?, config_file: path()? })
    }

    /// Returns a suffix for the suggested command that restores access to a directory that the rule has already locked.
    pub fn restore_access_command_suffix(&self) -> String {
        format!(" && chown root:root {0} && chmod o+x {0}", self.affected_dir)
    }
}

/// Describes the rule as the rest of a sentence, followed by a paragraph with the command that fixes it.
impl fmt::Display for DirLockoutRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line_number, affected_dir, config_file } = self;
        let override_file = format!("/etc/tmpfiles.d/{}", config_file.rsplit('/').next().unwrap_or_default());
        let copy_command = match override_file == *config_file {
            true => String::new(),
            false => format!("mkdir -p /etc/tmpfiles.d && cp {config_file} {override_file} && "),
        };
        write!(
            f,
            "line {line_number} of {config_file} resets {affected_dir} at each boot, so the member may not start after a reboot. A `chown` alone does not last. If no other \
             program needs that rule, disable the rule by running this on the server as root:\n\n  {copy_command}sed -i '{line_number}s/^/#/' {override_file}"
        )
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn only_an_effective_rule_that_locks_the_member_out_is_reported() {
        let flatcar = "# etcd\nd /var/lib/etcd 0700 etcd etcd - -\n";
        for (shipped, own_name, own, found) in [
            (flatcar, "other", "", "2 /var/lib/etcd"),
            (flatcar, "etcd", "", ""),
            (flatcar, "00-etcd", "d /var/lib/etcd 0755 root root", ""),
            (flatcar, "zz-etcd", "d /var/lib/etcd 0755 root root", "2 /var/lib/etcd"),
            ("d /var/lib 0755 - - -\nd /var/lib/etcd2 0700 etcd\nd /etc/etcd :0700", "other", "", ""),
            ("d /var/lib/etcd/main 0700 etcd-main\nd /etc/etcd 0750 root etcd-main", "other", "", ""),
            ("Z %S/etcd/ - root root", "other", "", "1 /var/lib/etcd"),
            ("z /var/lib/etcd/* 0700 etcd", "other", "", "1 /var/lib/etcd/main"),
            ("", "other", "d \"/etc/etcd\" 0750\r\n", "1 /etc/etcd"),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (folder, name, text) in [("usr/lib", "etcd", shipped), ("etc", own_name, own)] {
                let folder = root.path().join(folder).join("tmpfiles.d");
                fs::create_dir_all(&folder).unwrap();
                fs::write(folder.join(format!("{name}.conf")), text).unwrap();
            }
            let script = REPORT_LOCKOUT_RULE_FUNCTION.text().replace("in /etc", "in etc").replace(".conf /", ".conf ")
                + "tell() { echo \"${2% *}\"; }; tell_reset etcd-main /var/lib/etcd/main /etc/etcd";
            for shell in crate::host::installed_shells_for_tests() {
                let mut command = Command::new(shell[0]);
                let output =
                    command.args(&shell[1..]).args(["-euc", &script]).current_dir(root.path()).output().unwrap();
                assert!(output.stderr.is_empty(), "{output:?}");
                assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), found, "{shipped} {own_name} {shell:?}");
            }
        }
    }
}
