//! Classifies etcd's error messages; no other code reads them. etcd's gRPC codes are too coarse: `FailedPrecondition`
//! alone has many meanings.

/// The etcd errors that the provider distinguishes. The texts are from etcd's `api/v3rpc/rpctypes/error.go`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejectionReason {
    NoLeader,
    TimedOut,
    PermissionDenied,
    AlarmRaised,
    AuthenticationFailed,
    InvalidToken,
    AuthenticationNotEnabled,
    OldAuthRevision,
    NoSuchLease,
    NoSuchRole,
    NoSuchUser,
    RevisionCompacted,
    RequestTooLarge,
    TooManyOperations,
}

impl RejectionReason {
    pub(super) fn from_message(message: &str) -> Option<Self> {
        let has = |text: &str| message.contains(text);
        Some(match message {
            _ if has("etcdserver: no leader") => Self::NoLeader,
            _ if message.starts_with("etcdserver: request timed out") => Self::TimedOut,
            _ if has("permission denied") || has("user name is empty") => Self::PermissionDenied,
            _ if has("database space exceeded") || has("corrupt cluster") => Self::AlarmRaised,
            _ if has("authentication failed") => Self::AuthenticationFailed,
            _ if has("invalid auth token") => Self::InvalidToken,
            _ if has("authentication is not enabled") => Self::AuthenticationNotEnabled,
            _ if has("revision of auth store is old") => Self::OldAuthRevision,
            _ if has("requested lease not found") => Self::NoSuchLease,
            _ if has("role name not found") => Self::NoSuchRole,
            _ if has("user name not found") => Self::NoSuchUser,
            _ if has("has been compacted") => Self::RevisionCompacted,
            // gRPC refuses a request that is far above etcd's limit.
            _ if has("request is too large") || has("received message larger than max") => Self::RequestTooLarge,
            _ if has("too many operations in txn") => Self::TooManyOperations,
            _ => return None,
        })
    }
}

/// Whether an entry of a status's errors is the CORRUPT alarm of this member. A status has its alarms only as such
/// text.
pub(super) fn is_corrupt_alarm_of_member(error: &str, member_id: u64) -> bool {
    error.contains(&format!("memberID:{member_id} ")) && error.contains("alarm:CORRUPT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_of_etcd_has_its_reason() {
        for (message, reason) in [
            ("requested lease not found", RejectionReason::NoSuchLease),
            ("no leader", RejectionReason::NoLeader),
            ("request timed out, possibly due to connection lost", RejectionReason::TimedOut),
            ("permission denied", RejectionReason::PermissionDenied),
            ("user name is empty", RejectionReason::PermissionDenied),
            ("mvcc: database space exceeded", RejectionReason::AlarmRaised),
            ("corrupt cluster", RejectionReason::AlarmRaised),
            ("authentication failed, invalid user ID or password", RejectionReason::AuthenticationFailed),
            ("invalid auth token", RejectionReason::InvalidToken),
            ("authentication is not enabled", RejectionReason::AuthenticationNotEnabled),
            ("revision of auth store is old", RejectionReason::OldAuthRevision),
            ("role name not found", RejectionReason::NoSuchRole),
            ("user name not found", RejectionReason::NoSuchUser),
            ("mvcc: required revision has been compacted", RejectionReason::RevisionCompacted),
            ("too many operations in txn request", RejectionReason::TooManyOperations),
            ("request is too large", RejectionReason::RequestTooLarge),
        ] {
            assert_eq!(RejectionReason::from_message(&format!("etcdserver: {message}")), Some(reason));
        }
        assert_eq!(RejectionReason::from_message("etcdserver: member not found"), None);
    }

    #[test]
    fn a_corrupt_alarm_matches_only_its_member() {
        assert!(is_corrupt_alarm_of_member("memberID:12 alarm:CORRUPT", 12));
        assert!(!is_corrupt_alarm_of_member("memberID:12 alarm:CORRUPT", 1));
        assert!(!is_corrupt_alarm_of_member("memberID:12 alarm:NOSPACE", 12));
    }
}
