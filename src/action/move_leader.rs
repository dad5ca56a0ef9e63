//! `etcd_move_leader`: another member leads.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::site::{self, SITE, Site, members, name_of};
use crate::membership::upkeep::successor;
use crate::plugin::block::{Action, Context, Progress};
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::survey::{QUESTION, Survey};
use crate::shared::servers::connections::Connections;

/// How long the new leader may take to show.
const SHOWS: Duration = Duration::from_secs(30);

attributes! {
    /// The action's own attributes.
    struct Arguments as MOVE {
        /// The server whose member is to lead. Default: the healthy voting member that has applied most of the log.
        server: String,
    }
}

/// The block.
pub struct MoveLeader {
    connections: Arc<Connections>,
}

impl MoveLeader {
    /// The block, with the provider's connections to the servers.
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &Progress) -> Result<(), Diagnostics> {
        let site = Site::of(&self.connections, config)?;
        let etcd_client = site.etcd_client().await?;
        let (turn, seen) = site.turn(&etcd_client, "").await?;
        let outcome = to(&site, &etcd_client, &seen, config.known(MOVE.server()), progress).await;
        turn.end().await;
        Ok(outcome?)
    }
}

async fn to(
    site: &Site<'_>,
    etcd_client: &EtcdClient<'_>,
    seen: &Survey,
    wanted: Option<&str>,
    progress: &Progress,
) -> Result<(), Diagnostic> {
    let refused = |why: String| {
        let at = if wanted.is_some() {
            MOVE.server().any()
        } else {
            SITE.cluster().any()
        };
        Diagnostic::error(
            "The leadership stays where it is",
            format!("Nothing was changed: {why}."),
        )
        .at(at)
    };
    let chosen = successor(&members(seen), seen.leader, wanted).map_err(refused)?;
    let from = name_of(seen, seen.leader);
    let Some(id) = chosen else {
        progress.say(format!("{from} leads already"));
        return Ok(());
    };
    hand_to(site, etcd_client, seen, id).await?;
    progress.say(format!("{} leads now, {from} did before", name_of(seen, id)));
    Ok(())
}

/// Hands the leadership to this member, and waits until it has it.
pub(super) async fn hand_to(
    site: &Site<'_>,
    etcd_client: &EtcdClient<'_>,
    seen: &Survey,
    id: u64,
) -> Result<(), Diagnostic> {
    let (from, name) = (name_of(seen, seen.leader), name_of(seen, id));
    let failed = |why: String| {
        site.trouble(
            "has its old leader",
            format!("{from} did not hand over to {name}: {why}."),
        )
    };
    // Only the leader itself takes the wish.
    let leading = etcd_client
        .to(&from, QUESTION)
        .await
        .map_err(|error| failed(error.to_string()))?;
    // It may time out and still be done, so what counts is who leads.
    let asked = leading.move_leader(id, QUESTION).await;
    let successor = etcd_client
        .to(&name, QUESTION)
        .await
        .map_err(|error| failed(error.to_string()))?;
    let until = site.deadline.min(Instant::now() + SHOWS);
    loop {
        let status = successor.status(QUESTION).await;
        if status.as_ref().is_ok_and(|status| status.leader == id) {
            return Ok(());
        }
        if let Err(error) = &asked
            && Instant::now() + Duration::from_secs(1) >= until
        {
            return Err(failed(error.to_string()));
        }
        if Instant::now() >= until {
            return Err(failed("it does not lead yet".to_owned()));
        }
        let waited = site.connections.pause(Duration::from_millis(100)).await;
        waited.map_err(|_| site.stopped())?;
    }
}

#[async_trait]
impl Action for MoveLeader {
    fn name(&self) -> &'static str {
        "etcd_move_leader"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Moves the leadership to another member.",
            attributes: site::attributes_with(MOVE.attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = site::validate(config);
        let servers = config.get(SITE.cluster().servers());
        if let (Some(known), Some(name)) = (servers.as_map(), config.known(MOVE.server()))
            && !known.contains_key(name)
        {
            let known = known.keys().cloned().collect::<Vec<_>>().join(", ");
            let detail = format!("The cluster has no server {name:?}. It has: {known}.");
            diagnostics.push(Diagnostic::error("No such server", detail).at(MOVE.server()));
        }
        diagnostics
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &Progress) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
