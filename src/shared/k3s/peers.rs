//! The versions and tokens of all servers of a k3s cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use super::model::K3sClusterModel;
use crate::etcd::program;
use crate::host::{Output, PRIVILEGE, Script, said};
use crate::membership::k3s::tokens::{Fingerprint, Peer};
use crate::shared::servers::connections::Connections;
use crate::shared::servers::each::on_each;

const QUESTION: Duration = Duration::from_secs(15);

/// Asks all servers. Those that are not reached are left out.
pub async fn peers(connections: &Connections, cluster: &K3sClusterModel) -> BTreeMap<String, Peer> {
    let script = &Script::new("comparing k3s' version and token")
        .set("cluster", &cluster.name)
        .set("id", cluster.id())
        .line(PRIVILEGE)
        .line(program::SCRIPT)
        .line(include_str!("program.sh"))
        .line(include_str!("peers.sh"));
    let asked = on_each(connections, &cluster.servers, QUESTION, false, |_, host| async move {
        host.run_checked(script).await
    });
    let peer = |output: Output| Peer {
        version: output.value("version").map(said::one_line),
        given: output.text("given").map(Fingerprint::of),
        previous: output.text("former").map(Fingerprint::of),
        stored: output.text("stored").map(Fingerprint::of),
        stored_later: output.value("stored-later").is_some(),
    };
    asked
        .await
        .into_iter()
        .filter_map(|(name, output)| Some((name, peer(output.ok()?))))
        .collect()
}

/// Runs `kubectl delete` on the first of these servers on which it succeeds. The object belongs to `node`. If that is an agent, the object stays.
pub async fn delete_object(
    connections: &Connections,
    cluster: &K3sClusterModel,
    on: &[&String],
    node: &str,
    object: &str,
) {
    let script = Script::new("deleting an object of Kubernetes")
        .set("cluster", &cluster.name)
        .set("node", node)
        .set("object", object)
        .timeout(QUESTION * 2)
        .line(PRIVILEGE)
        .line(include_str!("delete.sh"));
    for name in on {
        if let Some(server) = cluster.servers.get(*name)
            && let Ok(host) = connections.connect(server, QUESTION / 3, false).await
            && host.run_checked(&script).await.is_ok()
        {
            return;
        }
    }
}
