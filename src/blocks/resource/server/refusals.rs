//! The refusals of a server. `docs/guides/codes.md` lists their codes.

use std::net::IpAddr;
use std::time::Duration;

use crate::config::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "server-")]
pub(crate) enum ServerRefusal<'a> {
    #[strum(serialize = "address-missing")]
    PrivateAddressNotOnMachine {
        server: &'a str,
        address: &'a str,
        actual_addresses: &'a [IpAddr],
    },
    #[strum(serialize = "init-unsupported")]
    InitSystemUnsupported {
        summary: String,
        detail: String,
    },
    CloudInitUnfinished {
        server: &'a str,
        timeout: Duration,
    },
    #[strum(serialize = "lockout")]
    WouldCloseTerraformsSshLink {
        ssh_link_port: u16,
    },
}

impl From<ServerRefusal<'_>> for Diagnostic {
    fn from(refusal: ServerRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            ServerRefusal::PrivateAddressNotOnMachine { server, address, actual_addresses } => {
                let actual_addresses: Vec<String> = actual_addresses.iter().map(ToString::to_string).collect();
                let detail = format!(
                    "None of the server's interfaces has this address. The server's addresses are: {}. Either private_address is wrong, or the SSH \
                     connection leads to a different machine, or the private network is not attached yet, as at Hetzner shortly after the boot. \
                     Correct `private_address` or `ssh.host` of this etcd_server, or wait until `ip addr` on the server shows the address. Then apply \
                     again.",
                    actual_addresses.join(", ")
                );
                let summary = format!("Server {server} does not have the address {address}");
                Diagnostic::error(summary, detail).at(SERVER.private_address())
            }
            ServerRefusal::InitSystemUnsupported { summary, detail } => Diagnostic::error(summary, detail),
            ServerRefusal::CloudInitUnfinished { server, timeout } => {
                let detail = format!(
                    "cloud-init was still running after {}. Run `cloud-init status --long` on the server to see why, or raise timeouts.create to \
                     wait longer.",
                    humantime::format_duration(timeout)
                );
                Diagnostic::error(format!("cloud-init has not finished on server {server}"), detail)
            }
            ServerRefusal::WouldCloseTerraformsSshLink { ssh_link_port } => {
                let detail = format!(
                    "Terraform reaches the server through the server's SSH link, at port {ssh_link_port}, and this change closes that port. This step \
                     changed nothing. Set `ssh_link`, `outbound_only` and `peer_port` back to their previous values. To change them, first configure a \
                     different route to the server in `ssh`."
                );
                Diagnostic::error("Terraform would lock itself out", detail).at(SERVER.ssh_link())
            }
        };
        error.with_default_code(Some(code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_address_may_be_that_of_a_late_network() {
        let refusal =
            ServerRefusal::PrivateAddressNotOnMachine { server: "a1", address: "10.0.0.2", actual_addresses: &[] };
        let detail = Diagnostic::from(refusal).detail;
        assert!(["`private_address`", "`ssh.host`", "`ip addr`"].iter().all(|way| detail.contains(way)), "{detail}");
    }
}
