//! A refresh or a delete that reached no server of a cluster knows nothing of it, and says so.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::connections::{ConnectionError, Connections};
use super::contact::Denied;
use super::each::StepError;
use crate::config::model::server::ServerModel;
use crate::config::refusals::SharedRefusal;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::warnings::Warning;
use crate::host::RunError;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};

const REACH: Duration = Duration::from_secs(20);

/// A server that a refresh could not observe.
pub struct Unseen<'a> {
    pub connections: &'a Connections,
    pub name: &'a str,
    pub server: Option<&'a ServerModel>,
    /// One sentence that names the missing information.
    pub what: String,
}

impl<'a> Unseen<'a> {
    /// Explains a failed observation of a cluster's server, and adds it to the errors for [`refuse`].
    pub fn note(self, error: &StepError, errors: &mut BTreeMap<&'a str, String>) -> Diagnostics {
        errors.insert(self.name, error.to_string());
        match (error, self.server) {
            (StepError::Connections(error), _) => return self.explain(error),
            // Without root the provider can do no more than without a login.
            (StepError::Run(RunError::BecomeRoot { .. }), Some(server)) => {
                self.connections.note_refusal(server, Denied::Access(error.to_string()))
            }
            _ => {}
        }
        let (name, what, error) = (self.name, self.what, error.to_string());
        Diagnostic::from(Warning::ServerNotObserved { name, what, error }).into()
    }

    /// A warning, once for a server and run, or once if the provider's configuration is not known yet. Each block asks the same server, and the first one to ask says it. An error, once for a run,
    /// if the provider's own configuration is at fault.
    pub fn explain(self, error: &ConnectionError) -> Diagnostics {
        if self
            .server
            .is_some_and(|server| !self.connections.should_report_unreachable(server))
        {
            return Diagnostics::new();
        }
        if let ConnectionError::Config(error) = error {
            return Diagnostic::error(
                "Invalid SSH configuration",
                format!("{error}. This setting is in the provider's `ssh`. This step changed nothing."),
            )
            .into();
        }
        if let ConnectionError::NotConfigured = error {
            return Diagnostic::from(Warning::ProviderNotConfigured).into();
        }
        let (name, what, error) = (self.name, self.what, error.to_string());
        Diagnostic::from(Warning::ServerUnreached { name, what, error }).into()
    }
}

/// An error for each unchanged server that refused this run. Its state can't be trusted, and no apply repairs that. A server is exempt if it leaves,
/// is replaced (`-replace`), or is reached in another way.
pub fn refuse_refusing(
    connections: &Connections,
    prior: &BTreeMap<String, &Value>,
    planned: &BTreeMap<String, &Value>,
) -> Diagnostics {
    if connections.allows_unreachable() {
        return Diagnostics::new();
    }
    let refusing = planned.iter().filter_map(|(name, server)| {
        // A server may be in the state before its cluster is.
        let before = prior.get(name).unwrap_or(server);
        let ways = [
            SERVER.ssh().untyped(),
            SERVER.private_address().untyped(),
            SERVER.public_address().untyped(),
            SERVER.host_key().untyped(),
        ];
        if ways.iter().any(|way| before.get(way) != server.get(way)) {
            return None;
        }
        let model = from_value::<ServerModel>(&before.unknown_as_null()).ok()?;
        let denied = connections.refused_by(&model)?;
        // If a new server refuses the login, its own apply waits for it.
        if !prior.contains_key(name) && matches!(denied, Denied::Access(_)) {
            return None;
        }
        connections.should_report_denial(&model).then(|| match denied {
            Denied::Access(error) => Diagnostic::from(SharedRefusal::ServerAccessDenied { name, error: &error }),
            Denied::Tunnels => Diagnostic::from(SharedRefusal::NoTunnels { name }),
        })
    });
    refusing.collect()
}

/// An error, if none of a cluster's servers could be observed. `errors` has those that could not. While the provider's configuration is not known, no
/// server can be, and that is no error.
pub fn refuse(
    connections: &Connections,
    cluster: &str,
    servers: &BTreeMap<String, ServerModel>,
    errors: &BTreeMap<&str, String>,
) -> Option<Diagnostic> {
    let none = !servers.is_empty() && servers.keys().all(|name| errors.contains_key(name.as_str()));
    (none && connections.defers().is_none() && !connections.allows_unreachable())
        .then(|| SharedRefusal::ClusterUnreached { cluster, errors }.into())
}

pub fn servers_in_block(block: &Value) -> BTreeMap<String, &Value> {
    let servers = block.known(CLUSTER.servers()).into_iter().flatten();
    servers.map(|(name, server)| (name.clone(), server)).collect()
}

/// The same for a block that was not told of any server: all servers of its cluster are asked.
pub async fn refuse_alone(
    connections: &Connections,
    cluster: &str,
    servers: &BTreeMap<String, ServerModel>,
    within: Duration,
) -> Option<Diagnostic> {
    refuse(
        connections,
        cluster,
        servers,
        &unreached(connections, servers, within).await,
    )
}

/// The error for each of these servers that can't be logged in to.
pub async fn unreached<'s>(
    connections: &Connections,
    servers: &'s BTreeMap<String, ServerModel>,
    within: Duration,
) -> BTreeMap<&'s str, String> {
    let all = servers.iter().map(|(name, server)| async move {
        let error = connections.connect(server, within, false).await.err()?;
        Some((name.as_str(), error.to_string()))
    });
    join_all(all).await.into_iter().flatten().collect()
}

/// The same before a delete in this cluster, of etcd or k3s. Its plan may be hours old, and from a job with other credentials.
pub async fn refuse_delete(
    connections: &Connections,
    cluster: &Value,
    plan_allows_unreachable: bool,
) -> Option<Diagnostic> {
    if plan_allows_unreachable || connections.allows_unreachable() {
        return None;
    }
    let servers = from_value(cluster.get(CLUSTER.servers())).ok()?;
    refuse_alone(connections, cluster.known(CLUSTER.name())?, &servers, REACH).await
}

/// What the refresh of a member says if its server is not reached. Its cluster is given by name, token and servers.
pub async fn member_unreachable_diagnostics(
    connections: &Connections,
    (cluster, token, servers): (&str, &str, &BTreeMap<String, ServerModel>),
    name: &str,
    error: &ConnectionError,
) -> Diagnostics {
    // The cluster's state may have new machines already, which its own refresh has reached.
    if connections.session(token).observations.unavailable_servers().is_none()
        && let Some(blind) = refuse_alone(connections, cluster, servers, REACH).await
    {
        return blind.into();
    }
    let (server, what) = (
        servers.get(name),
        "Keeping the last known state of its member.".to_owned(),
    );
    Unseen {
        connections,
        name,
        server,
        what,
    }
    .explain(error)
}
