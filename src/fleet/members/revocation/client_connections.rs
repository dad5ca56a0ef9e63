//! Closes the connections of a member's clients. etcd checks a certificate only in a handshake, and a permission only
//! when a watch begins, so an open watch would go on for weeks. The kernel does not know which connection is whose, so
//! all clients dial again.

use std::collections::BTreeMap;
use std::time::Instant;

use super::{RevocationTarget, warnings};
use crate::etcd::layout::Layout;
use crate::etcd::{urls, yaml};
use crate::fleet::members::survey::CONNECT_TIMEOUT;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::revoked_in_process::RevocationOnServer;
use crate::host::{Host, RunError, Script, ScriptOutput, manual_commands};
use crate::plugin::diagnostics::Diagnostic;

/// Extends a script so that it closes the connections to the client ports of the member with this configuration file.
pub(crate) fn add_close_steps(script: Script, layout: &Layout, configuration: &str) -> Script {
    let options = yaml::parse_options(configuration).unwrap_or_default();
    let lists = ["listen-client-urls", "listen-client-http-urls"]
        .into_iter()
        .filter_map(|option| options.get(option)?.as_str());
    let ports = lists.flat_map(|list| list.split(',')).filter_map(|url| urls::host_and_port(url.trim()));
    // An empty filter would select every connection. Nothing listens on port 0.
    let ports = Vec::from_iter(ports.map(|(_, port)| port).chain([0]));
    let filter =
        |end| format!("( {} )", Vec::from_iter(ports.iter().map(|port| format!("{end} = :{port}"))).join(" or "));
    script
        .set("accepted", filter("sport"))
        .set("dialed", filter("dport"))
        .set("member_user", layout.system_user_name())
        .set("pending", layout.restart_pending_marker().as_str())
        .line(include_str!("close_clients.sh"))
}

/// Whether those steps found that the server can't close connections.
pub(super) fn were_kept_open(output: &ScriptOutput) -> bool {
    output.value("clients-kept").is_some()
}

impl RevocationTarget<'_> {
    /// Returns after a closing on all servers that began after this call. Calls that wait share one, and only the call
    /// that made it gets its warning.
    pub(crate) async fn close_connections(&self) -> Option<Diagnostic> {
        let requested_at = Instant::now();
        let in_process = self.connections.revoked_in_process();
        let mut last_closings = in_process.last_closings.lock().await;
        if last_closings.get(&self.batch()).is_some_and(|began_at| *began_at > requested_at) {
            return None;
        }
        let began_at = Instant::now();
        let close = |_, host: Host| async move { self.close_on_server(&host).await };
        let results = run_on_each_server(self.connections, &self.servers, CONNECT_TIMEOUT, close).await;
        last_closings.insert(self.batch(), began_at);

        let mut reasons = BTreeMap::new();
        let command = manual_commands::restart_on_any_init_system(&format!("etcd-{}", self.layout.cluster()));
        let restart = format!("Run `{command}` there, while the other members are healthy.");
        for (server, result) in results {
            let (effect, unknown_servers) =
                result.unwrap_or_else(|error| (RevocationOnServer::NotWritten(error.to_string()), Vec::new()));
            reasons.extend(
                unknown_servers.into_iter().map(|server| (server, format!("{} {restart}", super::NOT_IN_STATE))),
            );
            match effect {
                RevocationOnServer::KeepsConnections => reasons.insert(server, super::CANT_CLOSE.to_owned()),
                RevocationOnServer::NotWritten(error) => reasons.insert(
                    server,
                    format!("it was not reached. If its member runs: {restart} The error was: {error}"),
                ),
                _ => None,
            };
        }
        (!reasons.is_empty()).then(|| warnings::clients_stay_connected(&reasons))
    }

    /// Also returns the servers that this one knows, and the caller does not.
    async fn close_on_server(&self, host: &Host) -> Result<(RevocationOnServer, Vec<String>), RunError> {
        let Some(output) = self.observe(host).await? else { return Ok((RevocationOnServer::NoMember, Vec::new())) };
        let script = Script::new("closing the clients' connections");
        let script = add_close_steps(script, self.layout, output.multiline_value("config").unwrap_or_default());
        let effect = match were_kept_open(&host.run_checked(&script).await?) {
            true => RevocationOnServer::KeepsConnections,
            false => RevocationOnServer::Enforced,
        };
        Ok((effect, self.unknown_servers(&output)))
    }
}
