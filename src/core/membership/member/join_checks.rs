//! The refusals of a join that can be known before an old member is removed for it. Both the plan of a create and the
//! join in the apply use these checks.

use std::fmt;

use crate::membership::remedy::Remedy;

/// The space that a new member needs beside its database: two WAL files.
const WAL_RESERVE_BYTES: u64 = 128_000_000;

/// What is known about a member that is about to join without data. `None` means unknown, and causes no refusal. Sizes
/// are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinPreconditions {
    /// Whether the CA keys are available to issue the member's certificates. It is also true for a member that needs no
    /// new certificates.
    pub has_ca_keys: Option<bool>,
    /// The size of the largest database file among the members.
    pub largest_db_size: Option<u64>,
    pub joining_member_quota: Option<u64>,
    /// The smallest database quota among the existing members.
    pub min_existing_quota: Option<u64>,
    /// The space that the new member will have on the disk of its data directory.
    pub free_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum JoinRefusal {
    #[strum(serialize = "authority-keys-missing")]
    NoCaKeys,
    #[strum(serialize = "member-disk-too-small")]
    NoRoom { db_size: u64, free_bytes: u64 },
    /// The member's quota is below that of the others and not above the database's size, so it would raise NOSPACE for
    /// the whole cluster.
    #[strum(serialize = "quota-below-size")]
    QuotaTooSmall { joining_member_quota: u64, db_size: u64, min_existing_quota: u64 },
}

impl JoinRefusal {
    pub(crate) fn remedy(&self) -> Remedy {
        match self {
            Self::NoCaKeys => Remedy::RotateCas,
            Self::NoRoom { db_size, free_bytes } => {
                Remedy::FreeDiskSpace { bytes: db_size.saturating_add(WAL_RESERVE_BYTES).saturating_sub(*free_bytes) }
            }
            Self::QuotaTooSmall { min_existing_quota, .. } => Remedy::RaiseQuota { bytes: *min_existing_quota },
        }
    }
}

/// The advice to follow before [`Remedy::RotateCas`]. The rotation's first step restarts every member, and has no key
/// yet to issue certificates with.
pub const ADVICE_BEFORE_CA_ROTATION: &str = "If a server has no member or has lost its certificates, remove that server from the configuration and apply \
    before you continue the rotation. If that apply says that the cluster still lists the member, remove the member by hand, with the command that \
    it shows. Add the server again after the rotation.";

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = self.remedy();
        match self {
            Self::NoRoom { db_size, free_bytes } => write!(
                f,
                "The disk of `data_dir` has {} MB free for this member, which needs {} MB for the cluster's database and {} MB for its write-ahead log. {remedy}",
                free_bytes / 1_000_000,
                db_size.div_ceil(1_000_000),
                WAL_RESERVE_BYTES / 1_000_000
            ),
            Self::NoCaKeys => write!(
                f,
                "A new member needs new certificates, and a private key of the cluster's CAs is missing. Set the keys in the provider \
                 (certificate_authorities).\n\n{remedy} {ADVICE_BEFORE_CA_ROTATION}"
            ),
            Self::QuotaTooSmall { joining_member_quota, db_size, .. } => write!(
                f,
                "The cluster's database has {db_size} bytes, but this member's quota is only {joining_member_quota}, less than that of the others. With this member, \
                 the whole cluster would refuse writes. {remedy}"
            ),
        }
    }
}

pub fn join_refusal(facts: &JoinPreconditions) -> Option<JoinRefusal> {
    if facts.has_ca_keys == Some(false) {
        return Some(JoinRefusal::NoCaKeys);
    }
    let db_size = facts.largest_db_size?;
    if let Some(free_bytes) = facts.free_bytes
        && free_bytes < db_size.saturating_add(WAL_RESERVE_BYTES)
    {
        return Some(JoinRefusal::NoRoom { db_size, free_bytes });
    }
    let joining_member_quota = facts.joining_member_quota?;
    let min_existing_quota = facts.min_existing_quota?;
    // With the quota of the others, a member makes a full cluster no fuller.
    (joining_member_quota <= db_size && joining_member_quota < min_existing_quota)
        .then_some(JoinRefusal::QuotaTooSmall { joining_member_quota, db_size, min_existing_quota })
}

#[cfg(test)]
mod tests {
    use super::{JoinPreconditions, JoinRefusal, Remedy, join_refusal};

    fn preconditions(quota: u64, database: u64, others: u64) -> JoinPreconditions {
        JoinPreconditions {
            has_ca_keys: Some(true),
            largest_db_size: Some(database),
            joining_member_quota: Some(quota),
            min_existing_quota: Some(others),
            free_bytes: None,
        }
    }

    #[test]
    fn a_quota_stops_a_join_only_if_it_makes_the_cluster_worse() {
        assert_eq!(join_refusal(&preconditions(100, 101, 100)), None, "the cluster is full already");
        assert_eq!(join_refusal(&preconditions(50, 40, 100)), None, "the data fits");
        for size in [50, 101] {
            let remedy = join_refusal(&preconditions(50, size, 100)).map(|refusal| refusal.remedy());
            assert_eq!(remedy, Some(Remedy::RaiseQuota { bytes: 100 }));
            assert_eq!(join_refusal(&preconditions(100, size, 100)), None, "the remedy leads out");
        }
    }

    #[test]
    fn unknown_preconditions_do_not_stop_a_join() {
        let mut facts = JoinPreconditions::default();
        assert_eq!(join_refusal(&facts), None);
        facts.has_ca_keys = Some(false);
        assert_eq!(join_refusal(&facts), Some(JoinRefusal::NoCaKeys));
    }
}
