//! Whether a recovery may reach a server as it is configured now, if its route in the state no longer leads in.
//!
//! A new machine under a kept name would hide the old one, whose member may still vote. So the machine has to be the
//! member's own. It may lack data, which an interrupted attempt has renamed.

use std::fmt;

use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

/// What the machine on the configured route has of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineOnRoute {
    pub cluster_token: Option<ClusterTokenBuf>,
    pub member_name: Option<String>,
}

/// Why a machine does not count as the server's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OtherMachine {
    NoMemberOfCluster,
    MemberOfServer(String),
}

impl fmt::Display for OtherMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMemberOfCluster => {
                f.write_str("the machine there has no member of this cluster. Give a new machine a new name")
            }
            Self::MemberOfServer(name) => write!(f, "the machine there has the member of server {name}"),
        }
    }
}

impl MachineOnRoute {
    /// Checks that this is the machine of `server`. `tokens` are the old and the new cluster's.
    ///
    /// # Errors
    ///
    /// What the machine has instead.
    pub fn check_is_of_server(&self, server: &str, tokens: [&ClusterToken; 2]) -> Result<(), OtherMachine> {
        let has_token = self.cluster_token.as_deref().is_some_and(|token| tokens.contains(&token));
        match self.member_name.as_ref().filter(|_| has_token) {
            Some(name) if name == server => Ok(()),
            Some(name) => Err(OtherMachine::MemberOfServer(name.clone())),
            None => Err(OtherMachine::NoMemberOfCluster),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_machine_with_the_token_and_the_name_counts() {
        for (token, name, expected) in [
            (Some("old"), Some("a"), Ok(())),
            (Some("new"), Some("a"), Ok(())),
            (Some("old"), Some("b"), Err(OtherMachine::MemberOfServer("b".into()))),
            (Some("old"), None, Err(OtherMachine::NoMemberOfCluster)),
            (Some("third"), Some("a"), Err(OtherMachine::NoMemberOfCluster)),
            (None, Some("a"), Err(OtherMachine::NoMemberOfCluster)),
        ] {
            let machine = MachineOnRoute { cluster_token: token.map(Into::into), member_name: name.map(Into::into) };
            assert_eq!(machine.check_is_of_server("a", ["old", "new"].map(ClusterToken::new)), expected, "{machine:?}");
        }
    }
}
