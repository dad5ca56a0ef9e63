//! Which blocks take a k3s cluster as their `cluster`, and what the others advise.

use super::warnings;
use crate::config::model::k3s::{has_embedded_etcd, is_k3s_cluster};
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Refuses a k3s cluster that the block can't work with. One with a `datastore` gets only a warning, since the block
/// may reach an etcd cluster of the same name.
pub(crate) fn check_cluster_argument(block: &str, config: &Value) -> Option<Diagnostic> {
    let cluster = config.get(MEMBER.cluster());
    if !is_k3s_cluster(cluster) || block.starts_with("etcd_k3s_") {
        return None;
    }
    if !has_embedded_etcd(cluster)? {
        return Some(warnings::k3s_cluster_has_datastore(block).at(MEMBER.cluster()));
    }
    let detail = format!(
        "`cluster` is an etcd_k3s_cluster, and this block needs an etcd_cluster. This step changed nothing. Remove the block. {}",
        alternative_to(block)?
    );
    let error = Diagnostic::error(format!("{block} does not work with k3s"), detail).at(MEMBER.cluster());
    Some(error.with_default_code(Some("k3s-cluster-unsupported")))
}

/// `None` if the block works with the embedded etcd.
fn alternative_to(block: &str) -> Option<&'static str> {
    Some(match block {
        "etcd_cluster_status" | "etcd_move_leader" => return None,
        "etcd_member" => "Use etcd_k3s_server, which runs k3s with its embedded member.",
        "etcd_snapshot" => {
            "Run `sudo k3s etcd-snapshot save` on a server, or see \"Send snapshots to a bucket\" in the guide \"k3s operations\"."
        }
        "etcd_restart" => "For a rolling restart, change `restart_triggers` of each etcd_k3s_server, and apply.",
        "etcd_compact" | "etcd_defragment" | "etcd_disarm_alarms" => {
            "Kubernetes compacts the history, and k3s defragments its member and clears NOSPACE at each start. So change `restart_triggers` of \
             each etcd_k3s_server, and apply."
        }
        _ => {
            "The embedded etcd holds only the data of Kubernetes, which you reach with `kubeconfig` of an etcd_k3s_server. For your own keys \
             and clients, create an etcd_cluster."
        }
    })
}
