//! The warnings and errors for servers that can't be reached. A refresh or a delete that reached no server of a cluster
//! knows nothing about it, and fails.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::connection_record::SshAccessDenial;
use super::connections::{ConnectionError, Connections};
use super::parallel::ServerStepError;
use crate::config::model::server::ServerModel;
use crate::config::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::warnings;
use crate::core::membership::cluster_token::ClusterToken;
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::host::{ConnectError, RunError};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};

const ANY_SERVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A server that a refresh could not observe.
pub struct UnobservedServer<'a> {
    pub connections: &'a Connections,
    pub name: &'a str,
    pub server: Option<&'a ServerModel>,
    /// One sentence for the warning, on which information is missing as a result.
    pub missing_information_sentence: String,
}

impl<'a> UnobservedServer<'a> {
    /// Returns the diagnostics for a failed observation of a cluster's server, and adds the error to `errors` for
    /// [`refuse_if_all_unreachable`].
    pub fn report_and_record_error(
        self,
        error: &ServerStepError,
        errors: &mut BTreeMap<&'a str, String>,
    ) -> Diagnostics {
        errors.insert(self.name, error.to_string());
        match (error, self.server) {
            (ServerStepError::SshConnectionFailed(error), _) => return self.report_connection_error(error),
            // Without root the provider can do no more than without a login.
            (ServerStepError::ScriptFailed(RunError::BecomeRoot { .. }), Some(server)) => {
                self.connections.record_ssh_access_denial(server, SshAccessDenial::LoginOrSudoFailed(error.to_string()))
            }
            _ => {}
        }
        let server = self.name;
        let consequence = self.missing_information_sentence;
        let error = error.to_string();
        warnings::server_not_observed(server, consequence, error).into()
    }

    /// The diagnostics for a failed connection. Each block tries the same server, so only the first reports it: a
    /// warning once for each server and run, or once if the provider's configuration is not known yet. An invalid SSH
    /// configuration of the provider is an error, once for each run.
    pub fn report_connection_error(self, error: &ConnectionError) -> Diagnostics {
        run_notes::append_note(&RunNoteSubject::UnreachedServer(self.name.to_owned()), RunNoteEvent::Done);
        if self.connections.is_offline()
            || self.server.is_some_and(|server| !self.connections.is_first_report_of_unreachable(server))
        {
            return Diagnostics::new();
        }
        if let ConnectionError::InvalidSshConfig(error) = error {
            return Diagnostic::error(
                "Invalid SSH configuration",
                format!("{error}. This setting is in the provider's `ssh`. This step changed nothing."),
            )
            .into();
        }
        if let ConnectionError::ProviderNotConfigured = error {
            return warnings::provider_not_configured().into();
        }
        let server = self.name;
        let consequence = self.missing_information_sentence;
        let error = match self.connections.allows_unreachable() {
            true => error.to_string(),
            false => summarize_changed_host_key(error).unwrap_or_else(|| error.to_string()),
        };
        warnings::server_unreached(server, consequence, error).into()
    }
}

/// Whether a refresh of this run, in any process, could not connect to a server of this name.
pub fn was_unreached_in_refresh(server: &str) -> bool {
    let subject = RunNoteSubject::UnreachedServer(server.to_owned());
    run_notes::current_run_id().and_then(|run| run_notes::last_event_in_run(&run, &subject)).is_some()
}

/// A short text for a changed host key, since [`access_denied_errors`] prints the whole error with its commands.
fn summarize_changed_host_key(error: &ConnectionError) -> Option<String> {
    let ConnectionError::SshConnectFailed(error) = error else { return None };
    let ConnectError::HostKeyChanged { server, presented_key, .. } = error.root_cause() else { return None };
    Some(format!(
        "{server} presented the unexpected host key {}. See \"A host key has changed\" in the guide \"SSH\"",
        presented_key.fingerprint()
    ))
}

/// An error for each unchanged server that denied this run access. Its state can't be trusted, and no apply repairs
/// that. A server is exempt if it leaves, is replaced (`-replace`), or is reached in another way.
pub fn access_denied_errors(
    connections: &Connections,
    prior: &BTreeMap<String, &Value>,
    planned: &BTreeMap<String, &Value>,
) -> Diagnostics {
    if connections.allows_unreachable() {
        return Diagnostics::new();
    }
    let errors = planned.iter().filter_map(|(name, server)| {
        // A server may be in the state before its cluster is.
        let before = prior.get(name).unwrap_or(server);
        let route_fields = [
            SERVER.ssh().untyped(),
            SERVER.private_address().untyped(),
            SERVER.public_address().untyped(),
            SERVER.host_key().untyped(),
        ];
        if route_fields.iter().any(|field| before.get(field) != server.get(field)) {
            return None;
        }
        let model = from_value::<ServerModel>(&before.unknown_as_null()).ok()?;
        let denied = connections.ssh_access_denial(&model)?;
        // If a new server refuses the login, its own apply waits for it.
        if !prior.contains_key(name) && matches!(denied, SshAccessDenial::LoginOrSudoFailed(_)) {
            return None;
        }
        connections.is_first_report_of_access_denial(&model).then(|| match denied {
            SshAccessDenial::LoginOrSudoFailed(error) => refusals::server_access_denied(name, &error),
            SshAccessDenial::TcpForwardingDisabled => refusals::no_tunnels(name),
        })
    });
    errors.collect()
}

/// An error if none of a cluster's servers could be observed; `errors` has those that could not. It is no error with
/// `allow_unreachable`, offline, or while the provider's configuration is not known.
pub fn refuse_if_all_unreachable(
    connections: &Connections,
    cluster: &str,
    servers: &BTreeMap<String, ServerModel>,
    connect_errors_by_server: &BTreeMap<&str, String>,
) -> Option<Diagnostic> {
    let all_failed =
        !servers.is_empty() && servers.keys().all(|name| connect_errors_by_server.contains_key(name.as_str()));
    (all_failed && connections.tries_to_connect() && !connections.allows_unreachable())
        .then(|| refusals::cluster_unreached(cluster, connect_errors_by_server))
}

pub fn servers_attribute_by_name(block: &Value) -> BTreeMap<String, &Value> {
    let servers = block.known(CLUSTER.servers()).into_iter().flatten();
    servers.map(|(name, server)| (name.clone(), server)).collect()
}

/// Connects to all servers of a cluster, and returns an error if none is reachable. For a block that has not observed
/// the servers itself.
pub async fn refuse_unless_any_connects(
    connections: &Connections,
    cluster: &str,
    servers: &BTreeMap<String, ServerModel>,
    time_limit: Duration,
) -> Option<Diagnostic> {
    refuse_if_all_unreachable(
        connections,
        cluster,
        servers,
        &connection_errors_by_server(connections, servers, time_limit).await,
    )
}

/// Connects to all these servers, and returns the error of each that can't be logged in to.
pub async fn connection_errors_by_server<'s>(
    connections: &Connections,
    servers: &'s BTreeMap<String, ServerModel>,
    time_limit: Duration,
) -> BTreeMap<&'s str, String> {
    let attempts = servers.iter().map(|(name, server)| async move {
        let error = connections.connect(server, time_limit).await.err()?;
        Some((name.as_str(), error.to_string()))
    });
    join_all(attempts).await.into_iter().flatten().collect()
}

/// Before a delete in this cluster, of etcd or k3s, returns an error if none of its servers is reachable. The delete's
/// plan may be hours old, and from a job with other credentials.
pub async fn refuse_delete_if_unreachable(
    connections: &Connections,
    cluster: &Value,
    plan_allows_unreachable: bool,
) -> Option<Diagnostic> {
    if plan_allows_unreachable || connections.allows_unreachable() {
        return None;
    }
    let servers = from_value(cluster.get(CLUSTER.servers())).ok()?;
    refuse_unless_any_connects(connections, cluster.known(CLUSTER.name())?, &servers, ANY_SERVER_CONNECT_TIMEOUT).await
}

/// The diagnostics for the refresh of a member whose server is unreachable: a warning, or an error if the whole cluster
/// is.
pub async fn member_unreachable_diagnostics(
    connections: &Connections,
    cluster: &str,
    token: &ClusterToken,
    servers: &BTreeMap<String, ServerModel>,
    name: &str,
    error: &ConnectionError,
) -> Diagnostics {
    // The cluster's state may have new machines already, which its own refresh has reached.
    if connections.cluster_session(token).cluster_observations.unavailable_servers().is_none()
        && let Some(refusal) =
            refuse_unless_any_connects(connections, cluster, servers, ANY_SERVER_CONNECT_TIMEOUT).await
    {
        return refusal.into();
    }
    let server = servers.get(name);
    let missing_information_sentence = "Keeping the last known state of its member.".to_owned();
    UnobservedServer { connections, name, server, missing_information_sentence }.report_connection_error(error)
}
