//! What clients notice of a rolling restart, for the warnings that announce one.

use super::model::k3s::has_embedded_etcd;
use super::schema::k3s::{K3S_CLUSTER, K3sClusterModel};
use crate::core::membership::quorum;
use crate::plugin::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartImpact {
    Harmless,
    /// The others are no quorum, or there are none.
    WritesStop,
    /// The cluster grows to a safe size, but a join may need the restart first.
    WritesStopBeforeJoins,
}

impl RestartImpact {
    /// The impact on a cluster with these numbers of voters before and after the apply. Zero means unknown.
    pub(crate) fn of_voters(prior: usize, planned: usize) -> Self {
        let needs_all = |voters| quorum(voters) == voters;
        match (needs_all(prior), needs_all(planned)) {
            (_, true) => Self::WritesStop,
            (true, false) => Self::WritesStopBeforeJoins,
            (false, false) => Self::Harmless,
        }
    }

    pub(crate) fn of_k3s(cluster: &K3sClusterModel) -> Self {
        Self::of_k3s_servers(cluster.servers.len(), cluster.servers.len(), cluster.datastore.is_some())
    }

    /// The impact for these values of a k3s server's `cluster`.
    pub(crate) fn of_k3s_plan(prior: &Value, planned: &Value) -> Self {
        let count = |cluster: &Value| cluster.known(K3S_CLUSTER.servers()).map_or(0, |servers| servers.len());
        Self::of_k3s_servers(count(prior), count(planned), has_embedded_etcd(prior) == Some(false))
    }

    /// With a datastore the servers don't vote, so a second server is enough.
    fn of_k3s_servers(prior: usize, planned: usize, has_datastore: bool) -> Self {
        if has_datastore && planned != 1 { Self::Harmless } else { Self::of_voters(prior, planned) }
    }

    /// The advice after a space, or nothing if writes continue.
    pub(crate) fn outage_note(self) -> &'static str {
        match self {
            Self::Harmless => "",
            Self::WritesStop => {
                " The cluster has no server to spare, so writes stop during each restart. Apply when its clients can tolerate that."
            }
            Self::WritesStopBeforeJoins => {
                " Until the cluster has three voting members, writes stop during each restart. Apply when its clients can tolerate that."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RestartImpact::{self, Harmless, WritesStop, WritesStopBeforeJoins};

    #[test]
    fn writes_stop_only_without_a_server_to_spare() {
        for (prior, planned, has_datastore, impact) in [
            (1, 1, false, WritesStop),
            (3, 2, false, WritesStop),
            (2, 3, false, WritesStopBeforeJoins),
            (3, 3, false, Harmless),
            (3, 0, false, Harmless),
            (1, 1, true, WritesStop),
            (2, 2, true, Harmless),
        ] {
            assert_eq!(RestartImpact::of_k3s_servers(prior, planned, has_datastore), impact, "{prior} {planned}");
        }
    }
}
