//! The warnings of a server. `docs/guides/codes.md` lists their codes.

use crate::config::schema::server::SERVER;
use crate::host::PRINT_FINGERPRINTS_COMMAND;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn server_not_observed(error: Diagnostic) -> Diagnostic {
    error.into_warning("server-not-observed")
}

pub(crate) fn no_tunnels(error: Diagnostic) -> Diagnostic {
    error.into_warning("no-tunnels")
}

pub(crate) fn host_key_not_checked(server: &str, unusable_known_hosts_lines: Vec<&str>) -> Diagnostic {
    let summary = format!("The host key of server {server} was not checked");
    let detail = format!(
        "host_key_checking is accept_new, so the key that the server presented was pinned. These known_hosts lines refer to the server or \
         its bastion, but were not used:\n{}\n\nCompare the pinned key with the server's own key (`{PRINT_FINGERPRINTS_COMMAND}` on the server prints each \
         key's fingerprint). If the keys are the same, no action is needed.",
        unusable_known_hosts_lines.join("\n")
    );
    Diagnostic::warning("host-key-not-checked", summary, detail).at(SERVER.ssh().host_key())
}

pub(crate) fn machine_not_checked(server: &str, error: String) -> Diagnostic {
    let detail = format!(
        "The server did not respond, so the provider can't tell whether it is a new machine, which would have no member. This step \
         changed nothing on the server. Run `terraform apply` again when the server responds, and replace no further machine until then. {error}"
    );
    Diagnostic::warning("machine-not-checked", format!("Server {server} may be a new machine"), detail).at(SERVER.ssh())
}

pub(crate) fn machine_replaced(server: &str) -> Diagnostic {
    let detail = "The plan did not expect a new machine, so this apply may not bring the server's member back. Run `terraform apply` \
        again, and replace no further machine until then. If you set `instance_id`, one apply is enough.";
    Diagnostic::warning("machine-replaced", format!("Server {server} is a new machine"), detail)
}

pub(crate) fn server_port_closed(server: &str, address: String, create_timeout: std::time::Duration) -> Diagnostic {
    let detail = format!(
        "No connection to {address} can be opened. The apply waits for {}, in case the machine is still starting, and then fails. If the \
         machine is up, check its address and SSH port, and open that port in its firewall or security group.",
        humantime::format_duration(create_timeout)
    );
    Diagnostic::warning("server-port-closed", format!("Server {server} does not answer on its SSH port"), detail)
}

pub(crate) fn ssh_link_ignored() -> Diagnostic {
    let detail = "Only an `outbound_only` server has SSH links, and this server is not `outbound_only`. Set `outbound_only = true`, or \
        remove `ssh_link`.";
    Diagnostic::warning("ssh-link-ignored", "ssh_link has no effect", detail).at(SERVER.ssh_link())
}
