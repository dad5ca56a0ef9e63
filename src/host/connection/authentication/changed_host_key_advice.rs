//! Advice for the user when a server's host key has changed. The commands depend on where the expected key came from.

use std::path::Path;

use crate::host::ConnectError;
use crate::host::login::known_hosts::{self, HostKey, HostKeyCheckResult, KnownKeysOfHost};
use crate::host::login::target::SshTarget;
use crate::host::shell_quoting::quote;

/// The option of `terraform state list` in the advice, until the server's name is known.
const UNNAMED_ID_OPTION: &str = "-id=NAME ";

impl ConnectError {
    /// Completes the advice for a changed host key with the server's name, which a connection does not know.
    pub fn name_server_in_advice(&mut self, name: &str) {
        match self {
            Self::HostKeyChanged { advice, .. } => {
                *advice = advice.replace(UNNAMED_ID_OPTION, &format!("-id={} ", quote(name)));
            }
            Self::BastionConnectionFailed { source, .. } => source.name_server_in_advice(name),
            _ => {}
        }
    }
}

/// Where the expected key came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedKeySource<'a> {
    Pinned,
    /// The key is in known_hosts files. The text names the files and lines.
    KnownHosts(&'a str),
    /// The server presented the key earlier in this run.
    PresentedEarlierInRun,
}

/// Returns the instructions for accepting a changed host key, without the final period. Commands and keys are indented,
/// so Terraform does not wrap them and they can be copied.
pub(super) fn advice(target: &SshTarget, expected: ExpectedKeySource<'_>, new_key: &HostKey) -> String {
    let origin = target.host_key_config_location;
    let attribute = format!("\n\n  host_key = \"{}\"\n\n", new_key.to_openssh_line());
    match expected {
        ExpectedKeySource::PresentedEarlierInRun => {
            "The server presented the expected key earlier in this run. Run `terraform apply` again".to_owned()
        }
        ExpectedKeySource::KnownHosts(lines) => {
            let commands = commands_to_update_known_hosts(target, new_key);
            format!(
                "The old key is in {lines}. If the fingerprints are equal, run:\n{commands}\n\nThen run `terraform apply` again"
            )
        }
        ExpectedKeySource::Pinned if !origin.is_pinned_in_state => {
            format!(
                "If the fingerprints are equal, replace the old key in {origin}:{attribute}Then run `terraform apply`"
            )
        }
        ExpectedKeySource::Pinned => {
            let commands = commands_to_update_known_hosts(target, new_key);
            // Without the bastion, the refresh may reach no server of a cluster.
            let (environment, address_hint) = match origin.is_bastion_key {
                true => (
                    "ETCD_ALLOW_UNREACHABLE=true ",
                    "Repeat `-replace` for each etcd_server behind this bastion, with its name as `-id`",
                ),
                false => ("", "`terraform state list` finds the resource address of this server's etcd_server"),
            };
            format!(
                "The old key is pinned in Terraform's state. If the fingerprints are equal, run:\n{commands}\n  {environment}terraform apply \
                 -replace=\"$(terraform state list {UNNAMED_ID_OPTION}| grep -F etcd_server.)\"\n\n{address_hint}. \
                 Replacing an etcd_server deletes nothing on a machine. If all \
                 servers of a cluster have new keys, first run the commands for known_hosts for each server. Then run one apply with a `-replace` \
                 for each server, and with ETCD_ALLOW_UNREACHABLE=true in the environment, since the refresh knows only the old keys.\n\nIf you \
                 can't pass `-replace`, write the key into {origin}:{attribute}Then run `terraform apply`"
            )
        }
    }
}

/// Returns the shell commands that remove the server's old keys from the known_hosts files, and add the new key to the
/// first file.
fn commands_to_update_known_hosts(target: &SshTarget, new_key: &HostKey) -> String {
    let (host, port) = target.known_hosts_host_and_port();
    let check_in = |file| {
        let entries = known_hosts::read(std::slice::from_ref(file)).ok()?;
        Some(KnownKeysOfHost::from_entries(entries, host, port).ok()?.check_key(new_key))
    };
    let files = target.host_key_policy.known_hosts();
    let quote_path = |file: &Path| quote(&file.display().to_string());
    let name = target.known_hosts_name();
    let outdated_files =
        files.iter().filter(|file| matches!(check_in(*file), Some(HostKeyCheckResult::Changed { .. })));
    let mut commands: Vec<String> =
        outdated_files.map(|file| format!("\n  ssh-keygen -R {} -f {}", quote(&name), quote_path(file))).collect();
    if let Some(first_file) = files.first()
        && files.iter().all(|file| check_in(file) != Some(HostKeyCheckResult::Trusted))
    {
        // The file's last line may have no line break.
        let line = quote(&format!("{name} {}", new_key.to_openssh_line()));
        commands.push(format!("\n  printf '\\n%s\\n' {line} >> {}", quote_path(first_file)));
    }
    commands.concat()
}
