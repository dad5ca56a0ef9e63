//! The reasons against founding a cluster on a server, and their text.

use std::fmt;

use crate::core::membership::k3s::K3sRefusal;
use crate::core::membership::{quorum, unmounted};

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "founding-")]
pub enum FoundingRefusal {
    K3s(K3sRefusal),
    Unreached(String),
    /// It holds data of this cluster, and this run has not founded anything yet.
    HoldsData(String),
    /// It holds data, and nothing on it says of which cluster.
    HoldsUnknownData(String),
    /// Nothing is mounted at this mount point, which is for its data.
    #[strum(serialize = "disk-not-mounted")]
    Unmounted(String),
    /// It belongs to a cluster of this name with another token.
    OtherCluster(String),
    /// Another process has a port of the member.
    PortTaken(u16, String),
    /// Some founders have started and are no quorum. Other servers are wanted than those that found the cluster, or other peer ports.
    #[strum(serialize = "incomplete")]
    HalfFounded {
        /// How many were seen to have started.
        started: usize,
        /// How many found it.
        founders: usize,
    },
    /// Members are founded or being founded, but not enough of them ever got their data, and this server's
    /// permit is gone.
    PermitLost,
}

/// Says that a port is taken: by a process, or by the unit that listens for the preflight of a cluster.
pub(crate) fn port_taken(port: u16, process: &str) -> String {
    let cluster = process.strip_prefix("preflight-etcd-");
    match cluster.and_then(|name| name.strip_suffix(".service")) {
        Some(cluster) => format!(
            "port {port} is in use by the preflight of the etcd cluster {cluster}. Another run of this provider began it there. It ends with that \
             run, or within 45 s if that run was cut off. Then apply again"
        ),
        None => format!(
            "port {port} is in use by {process}. Choose another port with the server's peer_port or client_port. If that process is not needed, stop it instead"
        ),
    }
}

impl fmt::Display for FoundingRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FoundingRefusal::K3s(why) => why.fmt(f),
            FoundingRefusal::Unreached(why) => write!(f, "could not be observed: {why}"),
            FoundingRefusal::HoldsData(directory) => write!(
                f,
                "holds the data of a member of this cluster in {directory}. A cluster is founded only on servers without data. Import the cluster"
            ),
            FoundingRefusal::HoldsUnknownData(directory) => write!(
                f,
                "holds the data of an etcd member in {directory}, and nothing there says of which cluster. A cluster is founded only on \
                 servers without data. Run there as root:\n  mv -T {directory} {directory}.removed-$(date -u +%Y%m%dT%H%M%SZ) || mv -T \
                 {directory}/member {directory}/member.removed-$(date -u +%Y%m%dT%H%M%SZ)\nIf you need the data, \
                 continue with \"Back from data that was set aside\" in the guide on disaster recovery. If not, apply again"
            ),
            FoundingRefusal::Unmounted(point) => write!(f, "can't found the cluster: {}", unmounted::advice(point)),
            FoundingRefusal::OtherCluster(token) => write!(
                f,
                "belongs to a cluster of the same name with the token {token:?}. If it is the same cluster, import it. \
                 If it is another one, choose another name for this one"
            ),
            FoundingRefusal::PortTaken(port, process) => f.write_str(&port_taken(*port, process)),
            FoundingRefusal::HalfFounded { started, founders } => write!(
                f,
                "holds the data of a member of this cluster, whose founding is under way. {started} of {founders} founding members have started, and \
                 a quorum is {}. Other servers, or other peer ports, would found another cluster next to it. Put `servers` back as they were, and \
                 apply. Change them after that",
                quorum(*founders)
            ),
            FoundingRefusal::PermitLost => f.write_str(
                "has no founding permit any more, and its member never got any data. The other members have theirs, and are no quorum. Go on from \
                 one of these: see \"Go on from a survivor\" in the guide on disaster recovery",
            ),
        }
    }
}
