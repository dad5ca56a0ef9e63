//! The ways out of refusals, as values. A message takes its command from one, and the simulation's user follows the same one.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The cluster makes new CAs, whose keys it has.
    RotateCas,
    /// All members get a quota of at least so many bytes.
    RaiseQuota { bytes: u64 },
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RotateCas => f.write_str(
                "If the keys are lost, have the cluster make new CAs: set `tls.ca_rotation` of the etcd_cluster to a new value, change nothing else, and \
                 apply three times. See \"Rotate the CAs\" in the guide \"TLS\".",
            ),
            Self::RaiseQuota { bytes } => write!(f, "Set `quota-backend-bytes` in the `config` of all members to at least {bytes}, and apply."),
        }
    }
}
