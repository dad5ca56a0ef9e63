//! The connections between members that can't be opened. Dialling takes seconds, so it is for members that show a sign of it.

use std::collections::BTreeSet;
use std::fmt;

use futures::future::join_all;

use super::etcd_client::EtcdClient;
use crate::core::topology::DialResult;
use crate::fleet::servers::dialling::{self, Target};

/// How many connections a message lists.
const LISTED: usize = 12;

/// A peer port that a server could not connect to.
pub struct Closed {
    pub from: String,
    pub to: Target,
    pub outcome: DialResult,
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, outcome } = self;
        write!(
            f,
            "{from} does not reach {}, which it dials at {} port {}: {outcome}",
            to.name, to.address, to.port
        )
    }
}

/// Dials from each server to each peer for which `is_asked(from, to)` holds. A server that can't be asked reports nothing.
pub async fn find(etcd_client: &EtcdClient<'_>, is_asked: impl Fn(&str, &str) -> bool) -> Vec<Closed> {
    let (connections, cluster, topology) = (etcd_client.connections, etcd_client.cluster, etcd_client.topology());
    let dialled = cluster.servers.iter().map(|(from, server)| {
        let peers = cluster.servers.keys().filter(|to| *to != from && is_asked(from, to));
        let targets = peers.filter_map(|to| {
            let at = topology.peer_endpoint_from(from, to).ok()?;
            Some(Target {
                name: to.clone(),
                address: at.address,
                port: at.port,
            })
        });
        let targets: Vec<Target> = targets.collect();
        async move {
            let mut outcomes = dialling::dial_peers(connections, server, &targets).await;
            let closed = targets.into_iter().filter_map(|to| {
                let outcome = outcomes
                    .remove(&to.name)
                    .filter(|outcome| !matches!(outcome, DialResult::Open(_)))?;
                let from = from.clone();
                Some(Closed { from, to, outcome })
            });
            closed.collect::<Vec<_>>()
        }
    });
    join_all(dialled).await.into_iter().flatten().collect()
}

/// The closed ports between a member that has restarted and these others, in both directions. The metrics can't tell: etcd counts a peer that has
/// dialled it as connected, until its own dialling of that peer times out.
pub async fn around(etcd_client: &EtcdClient<'_>, own: &str, others: &BTreeSet<String>) -> Vec<Closed> {
    find(etcd_client, |from, to| {
        (from == own && others.contains(to)) || (to == own && others.contains(from))
    })
    .await
}

/// The connections and their repair, as paragraphs at the end of a message; nothing if none is closed.
pub fn paragraphs(all: &[Closed]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let lines: Vec<String> = all.iter().take(LISTED).map(Closed::to_string).collect();
    let more = match all.len() - lines.len() {
        0 => String::new(),
        more => format!("\n  and {more} more"),
    };
    format!(
        "\n\nThese connections between members are closed:\n  {}{more}\n\nAllow TCP to these addresses and ports in the firewalls. The members then \
         connect by themselves.",
        lines.join("\n  ")
    )
}
