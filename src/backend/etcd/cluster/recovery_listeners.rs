//! Has the first member of a recovery or a rollback listen at its server's configured private address.

use std::net::IpAddr;

use crate::core::membership::recovery::listeners::FirstServerAddresses;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::urls;
use crate::fleet::servers::machine_identity::{IDENTIFY_MACHINE_SCRIPT, parse_machine_identity};
use crate::host::{Host, RunError, Script, ShellFragment};

const REPORT_LISTENERS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("listeners.sh"), &[READ_CONFIG_FUNCTIONS]);

/// A server's private address in the state and in the configuration.
#[derive(Clone, Copy)]
pub(super) struct PrivateAddresses {
    pub stored: Option<IpAddr>,
    pub configured: IpAddr,
}

/// Extends a script that has the variables of `survivor.sh` with the steps that move the member's listeners, if any
/// have to move.
pub(super) async fn add_steps_to_move_listeners(
    script: Script,
    host: &Host,
    cluster: &str,
    PrivateAddresses { stored, configured }: PrivateAddresses,
) -> Result<Script, RunError> {
    let query = Script::new("reading the addresses of the member's listeners").set("cluster", cluster);
    let query = query.include(REPORT_LISTENERS_SCRIPT).set("member_name", "").line(IDENTIFY_MACHINE_SCRIPT);
    let output = host.run_checked(&query).await?;
    let server = FirstServerAddresses {
        listeners: output.values("urls").flat_map(|urls| urls.split(',')).filter_map(urls::ip_address).collect(),
        interfaces: parse_machine_identity(&output, |_| None).interface_addresses.into_iter().collect(),
        stored,
        configured,
    };
    let edits = server.listeners_to_move().into_iter().map(|old| {
        let pattern = url_host(old).replace('.', r"\.").replace('[', r"\[");
        format!("/^listen-[a-z-]*urls: /s|//{pattern}:|//{}:|g", url_host(configured))
    });
    let edits = Vec::from_iter(edits).join(";");
    Ok(if edits.is_empty() { script } else { script.set("edits", edits).line(include_str!("move_listeners.sh")) })
}

fn url_host(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}
