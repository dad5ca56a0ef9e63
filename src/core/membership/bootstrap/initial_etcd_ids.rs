//! The IDs that etcd computes when a cluster is bootstrapped, so that they are known before it runs.
//!
//! Source: etcd `server/etcdserver/api/membership/member.go` (`computeMemberID`) and `cluster.go` (`genID`).

use std::fmt;

use sha1::{Digest, Sha1};

use crate::membership::cluster_token::ClusterToken;

/// The ID of a member, as etcd prints it: hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId(pub u64);

/// The ID of a cluster, as etcd prints it: hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Computes the ID that etcd gives an initial member with this one peer URL and cluster token.
pub fn initial_member_id(peer_url: &str, token: &ClusterToken) -> MemberId {
    MemberId(first_eight_bytes_as_id(Sha1::new().chain_update(peer_url).chain_update(token.as_str())))
}

/// Computes the ID that etcd gives a cluster that is bootstrapped with these members.
pub fn initial_cluster_id(members: &[MemberId]) -> ClusterId {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for MemberId(id) in sorted {
        hash.update(id.to_be_bytes());
    }
    ClusterId(first_eight_bytes_as_id(hash))
}

fn first_eight_bytes_as_id(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    digest.iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected IDs were observed with etcd 3.4.23, started as `new` with `--name default --initial-cluster
    /// default=http://localhost:2380 --initial-cluster-token etcd-cluster`: etcd's well-known defaults.
    #[test]
    fn the_defaults_of_etcd_give_its_well_known_ids() {
        let member = initial_member_id("http://localhost:2380", ClusterToken::new("etcd-cluster"));
        assert_eq!(member.to_string(), "8e9e05c52164694d");
        assert_eq!(initial_cluster_id(&[member]).to_string(), "cdf818194e3a8c32");
    }
}
