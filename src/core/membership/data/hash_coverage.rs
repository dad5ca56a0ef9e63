//! Which databases are hashed how, and which voters a comparison has left out.

use std::collections::BTreeMap;

use super::consistency::KeyValueHash;

/// A member applies no write while it hashes. Up to this size that is so brief that all may hash at once.
pub const MAX_BYTES_HASHED_TOGETHER: u64 = 8 << 20;
/// Backups are routine, so they don't pause the members for the hash of a larger database.
pub const MAX_BYTES_HASHED_FOR_SNAPSHOT: u64 = 256 << 20;

/// Why a voter's hash was compared with no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum HashGap {
    #[strum(to_string = "its hash did not finish in time")]
    TimedOut,
    #[strum(to_string = "a compaction intervened")]
    Compacted,
}

/// The voters without a hash, and those whose compaction is not that of most voters with their version.
pub fn uncompared_voters(hashes: &BTreeMap<String, Result<KeyValueHash, HashGap>>) -> BTreeMap<String, HashGap> {
    let is_outnumbered = |own: &KeyValueHash| {
        let peers = || hashes.values().flatten().filter(|other| other.etcd_version == own.etcd_version);
        peers().filter(|other| other.compact_revision == own.compact_revision).count() * 2 <= peers().count()
    };
    let gaps = hashes.iter().filter_map(|(server, hash)| match hash {
        Ok(hash) => is_outnumbered(hash).then(|| (server.clone(), HashGap::Compacted)),
        Err(gap) => Some((server.clone(), *gap)),
    });
    gaps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(version: &str, compact_revision: i64) -> Result<KeyValueHash, HashGap> {
        Ok(KeyValueHash { etcd_version: version.to_owned(), compact_revision, value: 1 })
    }

    #[test]
    fn a_compaction_or_a_timeout_leaves_a_voter_out_but_an_upgrade_does_not() {
        let left_out = |hashes: [_; 3]| -> String {
            uncompared_voters(&["a", "b", "c"].map(str::to_owned).into_iter().zip(hashes).collect())
                .into_keys()
                .collect()
        };
        assert_eq!(left_out([hash("3.6", 5), hash("3.6", 5), hash("3.7", 9)]), "");
        assert_eq!(left_out([hash("3.6", 5), hash("3.6", 9), hash("3.6", 9)]), "a");
        assert_eq!(left_out([hash("3.6", 5), Err(HashGap::TimedOut), hash("3.6", 5)]), "b");
        assert_eq!(left_out([hash("3.6", 5), hash("3.6", 9), Err(HashGap::Compacted)]), "abc");
    }
}
