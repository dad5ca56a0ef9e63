//! The reasons for refusing to bootstrap a cluster on a server, and their messages.

use std::fmt;

use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::data::unmounted_disk;
use crate::membership::k3s::K3sStartRefusal;
use crate::membership::quorum;

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum BootstrapRefusal {
    #[strum(serialize = "founding-k3s")]
    K3s(K3sStartRefusal),
    #[strum(serialize = "founding-unreached")]
    Unreachable(String),
    /// The server already holds data of this cluster in this directory, although this run has not bootstrapped
    /// anything.
    #[strum(serialize = "founding-holds-data")]
    HasMemberData(String),
    /// The server holds member data in this directory, and has no token that identifies the cluster.
    #[strum(serialize = "founding-holds-unknown-data")]
    HasUnknownClusterData(String),
    /// Nothing is mounted at this mount point, which is for the member's data.
    #[strum(serialize = "founding-disk-not-mounted")]
    DataDiskUnmounted(String),
    /// The server belongs to a cluster of the same name with this other token.
    #[strum(serialize = "founding-other-cluster")]
    BelongsToOtherCluster(ClusterTokenBuf),
    /// One of the member's ports is in use by the named process.
    #[strum(serialize = "founding-port-taken")]
    PortInUse(u16, String),
    /// Some initial members have started but are not a quorum, and the desired servers or peer ports have changed
    /// since.
    #[strum(serialize = "founding-incomplete")]
    PartlyBootstrapped {
        /// How many initial members were observed to have started.
        started_count: usize,
        initial_member_count: usize,
    },
    /// The server's bootstrap permit is gone and it has no data, and too few other members have data or a permit to
    /// reach a quorum.
    #[strum(serialize = "founding-permit-lost")]
    BootstrapPermitLost,
}

/// The message for a port that is in use, either by a process or by the preflight listener of a cluster.
pub(crate) fn port_in_use_message(port: u16, process: &str) -> String {
    let cluster = process.strip_prefix("preflight-etcd-");
    match cluster.and_then(|name| name.strip_suffix(".service")) {
        Some(cluster) => format!(
            "port {port} is in use by the preflight check of the etcd cluster {cluster}, which a different run of this provider started on this server. \
             The port is released when that run finishes, or within 45 s if that run was interrupted. Wait for that. Then apply again"
        ),
        None => format!(
            "port {port} is in use by {process}. Choose a different port with the server's peer_port or client_port. If that process is not needed, stop \
             it instead"
        ),
    }
}

impl fmt::Display for BootstrapRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BootstrapRefusal::K3s(reason) => reason.fmt(f),
            BootstrapRefusal::Unreachable(reason) => write!(f, "could not be inspected: {reason}"),
            BootstrapRefusal::HasMemberData(directory) => write!(
                f,
                "holds the data of a member of this cluster in {directory}. A cluster is bootstrapped only on servers without data. Import the existing \
                 cluster instead"
            ),
            BootstrapRefusal::HasUnknownClusterData(directory) => write!(
                f,
                "holds the data of an etcd member in {directory}, and nothing on the server says which cluster the data belongs to. A cluster is \
                 bootstrapped only on servers without data. To move the data aside, run on the server as root:\n  mv -T {directory} \
                 {directory}.removed-$(date -u +%Y%m%dT%H%M%SZ) || mv -T {directory}/member {directory}/member.removed-$(date -u +%Y%m%dT%H%M%SZ)\nIf \
                 you need the data, see \"Recover data that was moved aside\" in the guide \"Undo a destroy\". If you don't need it, apply again"
            ),
            BootstrapRefusal::DataDiskUnmounted(mount_point) => write!(f, "can't bootstrap the cluster: {}", unmounted_disk::unmounted_disk_advice(mount_point)),
            BootstrapRefusal::BelongsToOtherCluster(token) => write!(
                f,
                "belongs to a cluster of the same name with the token {token:?}. That cluster may be in production. First check that Terraform \
                 uses the right backend and workspace. If it does, and no state has that cluster, import it. For a second cluster, choose a different \
                 name"
            ),
            BootstrapRefusal::PortInUse(port, process) => f.write_str(&port_in_use_message(*port, process)),
            BootstrapRefusal::PartlyBootstrapped { started_count, initial_member_count } => write!(
                f,
                "holds the data of a member of this cluster, whose bootstrap is not finished. {started_count} of {initial_member_count} initial members have started, and \
                 a quorum is {}. Changing the servers or their peer ports now would bootstrap a second cluster next to the first. Put `servers` back as \
                 they were, and apply. Make the change after that apply",
                quorum(*initial_member_count)
            ),
            BootstrapRefusal::BootstrapPermitLost => f.write_str(
                "has lost its one-time bootstrap permit, and its member never got any data. The other members have data, but are too few for a quorum. \
                 Recover the cluster from one of those members: see the guide \"Recover from quorum loss\"",
            ),
        }
    }
}
