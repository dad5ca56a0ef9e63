//! The warnings of a server. `docs/guides/codes.md` says what each means.

use crate::config::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    ServerNotObserved(Diagnostic),
    NoTunnels(Diagnostic),
    HostKeyNotChecked {
        name: &'a str,
        lines: Vec<&'a str>,
    },
    WeakerSandbox {
        name: &'a str,
        cause: String,
    },
    MachineNotChecked {
        name: &'a str,
        error: String,
    },
    MachineReplaced {
        name: &'a str,
    },
    SshLinkIgnored,
    ServerPortClosed {
        name: &'a str,
        address: String,
        wait: std::time::Duration,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::ServerNotObserved(error) | Warning::NoTunnels(error) => error.into_warning(code),
            Warning::HostKeyNotChecked { name, lines } => {
                let summary = format!("The host key of server {name} was not checked");
                let detail = format!(
                    "host_key_checking is accept_new, so the key that it showed was pinned. These lines are about it \
                     or its bastion and were not used:\n{}",
                    lines.join("\n")
                );
                Diagnostic::warning(code, summary, detail).at(SERVER.ssh().host_key())
            }
            Warning::MachineNotChecked { name, error } => {
                let detail = format!(
                    "It did not answer, so the provider can't tell whether it is a new machine, which would have no \
                     member. Nothing was changed on it. Run `terraform apply` again when it answers, and replace no \
                     further machine until then. {error}"
                );
                Diagnostic::warning(code, format!("Server {name} may be a new machine"), detail).at(SERVER.ssh())
            }
            Warning::MachineReplaced { name } => {
                let detail = "The plan did not foresee that, so this apply may not bring its member back. Run `terraform \
                     apply` again, and replace no further machine until then. With `instance_id` one apply is enough.";
                Diagnostic::warning(code, format!("Server {name} is a new machine"), detail)
            }
            Warning::ServerPortClosed { name, address, wait } => {
                let detail = format!(
                    "No connection to {address} opens. The apply waits for it for {}, as for a machine that is still starting, and then fails. If \
                     the machine is up, check its address and SSH port, and open that port in its firewall or security group.",
                    humantime::format_duration(wait)
                );
                Diagnostic::warning(code, format!("SSH of server {name} does not answer"), detail)
            }
            Warning::SshLinkIgnored => {
                let detail = "Only a server that is `outbound_only` has links, so no link leads to this one's SSH. Set `outbound_only = true`, or \
                     take `ssh_link` out.";
                Diagnostic::warning(code, "ssh_link has no effect", detail).at(SERVER.ssh_link())
            }
            Warning::WeakerSandbox { name, cause } => {
                let detail = format!(
                    "{cause} The member still has a user of its own, and can't gain privileges. The attribute \
                     `sandbox_omits` records this."
                );
                Diagnostic::warning(code, format!("Services on server {name} get a weaker sandbox"), detail)
            }
        }
    }
}
