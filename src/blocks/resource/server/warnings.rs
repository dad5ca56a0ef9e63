//! The warnings of a server. `docs/guides/codes.md` lists their codes.

use crate::config::schema::server::SERVER;
use crate::host::PRINT_FINGERPRINTS_COMMAND;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    ServerNotObserved(Diagnostic),
    #[strum(serialize = "no-tunnels")]
    SshForwardingDisabled(Diagnostic),
    HostKeyNotChecked {
        server: &'a str,
        unusable_known_hosts_lines: Vec<&'a str>,
    },
    #[strum(serialize = "machine-not-checked")]
    MachineIdentityNotChecked {
        server: &'a str,
        error: String,
    },
    MachineReplaced {
        server: &'a str,
    },
    #[strum(serialize = "ssh-link-ignored")]
    SshLinkIgnoredWithoutOutboundOnly,
    #[strum(serialize = "server-port-closed")]
    SshPortClosed {
        server: &'a str,
        address: String,
        create_timeout: std::time::Duration,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::ServerNotObserved(error) | Warning::SshForwardingDisabled(error) => error.into_warning(code),
            Warning::HostKeyNotChecked { server, unusable_known_hosts_lines } => {
                let summary = format!("The host key of server {server} was not checked");
                let detail = format!(
                    "host_key_checking is accept_new, so the key that the server presented was pinned. These known_hosts lines refer to the server or \
                     its bastion, but were not used:\n{}\n\nCompare the pinned key with the server's own key (`{PRINT_FINGERPRINTS_COMMAND}` on the server prints each \
                     key's fingerprint). If the keys are the same, no action is needed.",
                    unusable_known_hosts_lines.join("\n")
                );
                Diagnostic::warning(code, summary, detail).at(SERVER.ssh().host_key())
            }
            Warning::MachineIdentityNotChecked { server, error } => {
                let detail = format!(
                    "The server did not respond, so the provider can't tell whether it is a new machine, which would have no member. This step \
                     changed nothing on the server. Run `terraform apply` again when the server responds, and replace no further machine until then. {error}"
                );
                Diagnostic::warning(code, format!("Server {server} may be a new machine"), detail).at(SERVER.ssh())
            }
            Warning::MachineReplaced { server } => {
                let detail = "The plan did not expect a new machine, so this apply may not bring the server's member back. Run `terraform apply` \
                    again, and replace no further machine until then. If you set `instance_id`, one apply is enough.";
                Diagnostic::warning(code, format!("Server {server} is a new machine"), detail)
            }
            Warning::SshPortClosed { server, address, create_timeout } => {
                let detail = format!(
                    "No connection to {address} can be opened. The apply waits for {}, in case the machine is still starting, and then fails. If the \
                     machine is up, check its address and SSH port, and open that port in its firewall or security group.",
                    humantime::format_duration(create_timeout)
                );
                Diagnostic::warning(code, format!("Server {server} does not answer on its SSH port"), detail)
            }
            Warning::SshLinkIgnoredWithoutOutboundOnly => {
                let detail = "Only an `outbound_only` server has SSH links, and this server is not `outbound_only`. Set `outbound_only = true`, or \
                    remove `ssh_link`.";
                Diagnostic::warning(code, "ssh_link has no effect", detail).at(SERVER.ssh_link())
            }
        }
    }
}
