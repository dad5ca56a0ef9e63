//! The refusals of a server. `docs/guides/codes.md` lists their codes.

use std::net::IpAddr;
use std::time::Duration;

use crate::config::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn server_address_missing(server: &str, address: &str, actual_addresses: &[IpAddr]) -> Diagnostic {
    let actual_addresses: Vec<String> = actual_addresses.iter().map(ToString::to_string).collect();
    let detail = format!(
        "None of the server's interfaces has this address. The server's addresses are: {}. Either private_address is wrong, or the SSH \
         connection leads to a different machine, or the private network is not attached yet, as at Hetzner shortly after the boot. \
         Correct `private_address` or `ssh.host` of this etcd_server, or wait until `ip addr` on the server shows the address. Then apply \
         again.",
        actual_addresses.join(", ")
    );
    let summary = format!("Server {server} does not have the address {address}");
    Diagnostic::refusal("server-address-missing", summary, detail).at(SERVER.private_address())
}

pub(crate) fn server_init_unsupported(summary: String, detail: String) -> Diagnostic {
    Diagnostic::refusal("server-init-unsupported", summary, detail)
}

pub(crate) fn server_cloud_init_unfinished(server: &str, timeout: Duration) -> Diagnostic {
    let detail = format!(
        "cloud-init was still running after {}. Run `cloud-init status --long` on the server to see why, or raise timeouts.create to \
         wait longer.",
        humantime::format_duration(timeout)
    );
    let summary = format!("cloud-init has not finished on server {server}");
    Diagnostic::refusal("server-cloud-init-unfinished", summary, detail)
}

pub(crate) fn server_lockout(ssh_link_port: u16) -> Diagnostic {
    let detail = format!(
        "Terraform reaches the server through the server's SSH link, at port {ssh_link_port}, and this change closes that port. This step \
         changed nothing. Set `ssh_link`, `outbound_only` and `peer_port` back to their previous values. To change them, first configure a \
         different route to the server in `ssh`."
    );
    Diagnostic::refusal("server-lockout", "Terraform would lock itself out", detail).at(SERVER.ssh_link())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_address_may_be_that_of_a_late_network() {
        let refusal = server_address_missing("a1", "10.0.0.2", &[]);
        let detail = refusal.detail;
        assert!(["`private_address`", "`ssh.host`", "`ip addr`"].iter().all(|way| detail.contains(way)), "{detail}");
    }
}
