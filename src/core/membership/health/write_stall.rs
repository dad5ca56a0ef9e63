//! A cluster that serves reads and commits no write. The status and the refresh give the same advice.

use std::fmt;

use crate::membership::quorum;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteStall {
    /// The leader's server, if it is one of the cluster's.
    pub leader_server: Option<String>,
    /// The command that stops the leader's service.
    pub stop_leader_command: String,
    pub voters: usize,
    /// How many voters other than the leader are healthy.
    pub healthy_followers: usize,
}

impl fmt::Display for WriteStall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let leader = self.leader_server.as_deref().unwrap_or("the leader");
        write!(
            f,
            "reads pass, but the leader commits no write. Either large packets from {leader} don't reach the other members (the path has a smaller MTU, \
             and a firewall drops ICMP), or the leader's disk stalls, or its uplink is too thin for the load"
        )?;
        if self.leader_server.is_none() || self.healthy_followers < quorum(self.voters) {
            return write!(f, ". Repair the path or the disk, and writes resume");
        }
        // A restart would not do: the old leader has the longest log, and may win the election.
        write!(
            f,
            ". `etcdctl move-leader` fails while the other members lack the leader's last entries. If writes still fail and {leader} still \
             leads, move the leadership: run `{}` as root on {leader}. \
             Then repair the path or the disk, and run `terraform apply`, which starts that member again. If the uplink is the cause, \
             first remove its network from `leader_networks`, if it is there",
            self.stop_leader_command
        )
    }
}
