//! `etcd_restart`: the members are restarted one after the other, under the rules of any restart.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::invocation::{self, COMMON, Invocation, Members};
use crate::backend::member::restart;
use crate::etcd::metrics::active_peers;
use crate::membership::links;
use crate::plugin::block::{Action, Context, Progress};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::reconcile::ports::Fleet;
use crate::reconcile::upkeep::restart::{Backend, restart};
use crate::shared::members::stale_connections;
use crate::shared::members::survey::{QUESTION, Survey};
use crate::shared::servers::connections::Connections;

pub struct Restart {
    connections: Arc<Connections>,
}

impl Restart {
    /// The block, with the provider's connections to the servers.
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &Progress) -> Result<(), Diagnostics> {
        let invocation = Invocation::of(&self.connections, config)?;
        let backend = invocation.members(progress).await?;
        let restarted = restart(&backend, &backend.session, invocation.wanted(config), &backend.limits).await;
        Ok(restarted.map_err(|obstacle| invocation.explain(obstacle))?)
    }
}

fn failed(invocation: &Invocation<'_>, name: &str, why: &dyn Display) -> Diagnostic {
    invocation.trouble("has a member that does not come back", format!("{name}: {why}."))
}

#[async_trait]
impl Fleet for Members<'_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        let invocation = self.invocation;
        stale_connections::end(
            invocation.connections,
            &invocation.model,
            &invocation.topology,
            Some(&self.etcd_client),
        )
        .await;
    }
}

#[async_trait]
impl Backend for Members<'_> {
    type Missing = String;

    async fn restart(&self, name: &str, _: &Survey) -> Result<(), Diagnostic> {
        let invocation = self.invocation;
        self.progress.say(format!("{name} is being restarted"));
        let server = invocation
            .model
            .server(name)
            .map_err(|error| failed(invocation, name, &error))?;
        let host = invocation.connections.connect(server, QUESTION * 3, false).await;
        let host = host.map_err(|error| failed(invocation, name, &error))?;
        let ran = restart::restart(&host, &invocation.model, invocation.remaining()).await;
        ran.map_err(|error| failed(invocation, name, &error))
    }

    async fn is_back(&self, name: &str, before: &Survey) -> Result<(), String> {
        let etcd_client = &self.etcd_client;
        let (api, status) = etcd_client
            .ask(name, QUESTION)
            .await
            .map_err(|error| error.to_string())?;
        let committed = before.healthy.values().map(|status| status.raft_index).max();
        if !status.has_leader() || status.raft_applied_index < committed.unwrap_or_default() {
            return Err("it has not caught up".to_owned());
        }
        if !status.is_learner {
            api.confirm_quorum(QUESTION).await.map_err(|error| error.to_string())?;
        }
        let members = api.members(QUESTION).await.map_err(|error| error.to_string())?;
        let names = etcd_client.names_of(&members);
        let others = before.list.answering().into_iter().filter(|other| other != name);
        let all: Vec<String> = others.chain([name.to_owned()]).collect();
        let reached = links::by_name(&active_peers(&etcd_client.metrics_of(&all, QUESTION).await), &names);
        match links::missing(&all, &reached).first() {
            Some((from, to)) => Err(format!("{from} is not connected to {to}")),
            None => Ok(()),
        }
    }

    fn report_back(&self, name: &str, after: Duration) {
        self.progress
            .say(format!("{name} is back after {:.1} s", after.as_secs_f64()));
    }

    fn not_back_error(&self, name: &str, last: String) -> Diagnostic {
        failed(
            self.invocation,
            name,
            &format!("it was restarted, and did not become healthy: {last}"),
        )
    }
}

#[async_trait]
impl Action for Restart {
    fn name(&self) -> &'static str {
        "etcd_restart"
    }

    fn schema(&self) -> Schema {
        let servers = COMMON
            .servers()
            .input("The servers whose members are restarted. Default: all.");
        Schema {
            version: 0,
            description: "Restarts the members one at a time, the leader last, and only if a quorum stays.",
            attributes: invocation::attributes_with(vec![servers]),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        invocation::validate(config)
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &Progress) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
