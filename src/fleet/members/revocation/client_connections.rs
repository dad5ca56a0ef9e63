//! Closes the connections of a member's clients. etcd checks the revocation list only in a handshake, so an open watch
//! would go on for weeks. The kernel does not know which connection has which certificate, so all clients dial again.

use crate::etcd::{urls, yaml};
use crate::host::{Script, ScriptOutput};

/// Extends a script so that it closes the connections to the client ports of the member with this configuration file.
pub(crate) fn add_close_steps(script: Script, configuration: &str) -> Script {
    let options = yaml::parse_options(configuration).unwrap_or_default();
    let lists = ["listen-client-urls", "listen-client-http-urls"]
        .into_iter()
        .filter_map(|option| options.get(option)?.as_str());
    let ports = lists.flat_map(|list| list.split(',')).filter_map(|url| urls::host_and_port(url.trim()));
    // An empty filter would select every connection. Nothing listens on port 0.
    let conditions = ports.map(|(_, port)| port).chain([0]).map(|port| format!("sport = :{port}"));
    script.set("client_ports", Vec::from_iter(conditions).join(" or ")).line(include_str!("close_clients.sh"))
}

/// Whether those steps found that the server can't close connections.
pub(super) fn were_kept_open(output: &ScriptOutput) -> bool {
    output.value("clients-kept").is_some()
}
