//! The bootstrap permit on a member's server.

use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::etcd::restore::RestoreInstructions;
use crate::host::ScriptOutput;

#[derive(Clone, Debug)]
pub(crate) struct ObservedPermit {
    pub cluster_token: Option<ClusterTokenBuf>,
    /// The peer URLs that the bootstrap permit was issued for, in the form of `initial-cluster`.
    pub initial_cluster: Option<String>,
    /// The instructions to restore a snapshot, if the member is to bootstrap from one.
    pub restore: Option<RestoreInstructions>,
    /// Whether the snapshot has leases that are still to be revoked. That outlasts the permit.
    pub has_restored_leases: bool,
}

impl ObservedPermit {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        let text = |key: &str| output.value(key).map(str::to_owned);
        Self {
            cluster_token: text("permit").map(Into::into),
            initial_cluster: text("permit-peers"),
            has_restored_leases: output.value("restored-leases").is_some(),
            restore: RestoreInstructions::parse(|key| output.value(&format!("restore.{key}")).map(str::to_owned)),
        }
    }
}
