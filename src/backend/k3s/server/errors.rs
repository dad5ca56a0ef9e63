//! Why a k3s server is not up, as a user reads it.

use crate::core::membership::k3s::K3sRefusal;
use crate::core::membership::k3s::requirements::StartRequirement;
use crate::core::membership::k3s::shared_options::OptionDifference;
use crate::core::membership::k3s::tokens::TokenMismatch;
use crate::core::membership::k3s::versions::VersionRefusal;
use crate::core::membership::member::MemberRefusal;
use crate::core::reconcile::member::ReconcileMemberError;
use crate::core::reconcile::turn::TurnTimeout;
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::member_states::{DownMember, unhealthy_members_paragraph};
use crate::fleet::members::turn::TurnError;
use crate::fleet::servers::clock::{ClockRefusalCode, SevereClockSkew};
use crate::fleet::servers::connections::ConnectionError;
use crate::host::RunError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum K3sApplyError {
    #[error(transparent)]
    ConnectionFailed(#[from] ConnectionError),
    /// Its own server was not reached, so this step changed nothing.
    #[error(transparent)]
    OwnServerUnreachable(ConnectionError),
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    /// The program is not there.
    #[error("k3s could not be installed on server {server}: {why}")]
    BinaryInstallFailed { server: String, why: String },
    /// This version can't follow the one that was there.
    #[error("server {server} has run k3s {from_version}, and the binary to install is k3s {to_version}. {refusal}")]
    VersionChangeRefused {
        server: String,
        /// The version that it has run.
        from_version: String,
        /// The version of the program.
        to_version: String,
        refusal: VersionRefusal,
    },
    /// Another server runs a version that is too far away.
    #[error(
        "k3s {desired_version} can't run in one cluster with server {other_server}, which runs {other_version}: {refusal}. k3s was not started or restarted."
    )]
    VersionSkew {
        desired_version: String,
        other_server: String,
        other_version: String,
        refusal: VersionRefusal,
    },
    #[error("server {server} {requirement}.")]
    RequirementMissing {
        server: String,
        requirement: StartRequirement,
    },
    /// The token is not the cluster's.
    #[error("{0}.")]
    WrongToken(#[from] TokenMismatch),
    #[error("server {server} {refusal}.")]
    Refused {
        /// The server that is in the way.
        server: String,
        refusal: K3sRefusal,
    },
    /// Its data is another server's, or another server has its data.
    #[error("server {server}: {advice}")]
    CopiedData {
        server: String,
        /// The explanation, the repair, and whether that is safe now.
        advice: String,
    },
    #[error("server {server} was not changed: {why}.{}", unhealthy_members_paragraph(.members_down))]
    NotChanged {
        server: String,
        why: String,
        /// The members that it waits for.
        members_down: Vec<DownMember>,
        /// The code of the obstacle, unless a step failed.
        code: Option<&'static str>,
    },
    /// k3s would not have it join.
    #[error(
        "server {server} did not join, because its options differ: {}, which is the value on server {other_server}. k3s refuses a server whose \
         options differ from the cluster's. If the other servers have restarted with the new options by now, apply again. If not, revert that \
         change and apply, so that this server joins. Then make the change in a second apply",
        format_differences(.differences)
    )]
    SharedOptionsDiffer {
        server: String,
        /// One that is in.
        other_server: String,
        differences: Vec<OptionDifference>,
        /// The code of the refusal.
        code: &'static str,
    },
    /// The clock of its server is far off.
    #[error("k3s was not changed: {0}. Then apply again")]
    ServerClockFarOff(SevereClockSkew),
    /// It was not its turn.
    #[error("server {server} was not changed: {source}{}", .source.longer_timeout_advice())]
    TurnNotAcquired { server: String, source: TurnError },
    /// The service failed, or did not become ready.
    #[error("k3s on server {server} {failure}. The last lines of its log:\n{log}")]
    NotReady {
        server: String,
        /// How it failed, as the end of a sentence.
        failure: String,
        /// From the journal.
        log: String,
    },
    /// The cluster's etcd did not do what was asked.
    #[error("{operation} did not succeed for server {server}: {last_error}")]
    MembershipChangeFailed {
        server: String,
        /// The operation that was tried.
        operation: &'static str,
        last_error: Box<EtcdClientError>,
    },
    /// Some directed pairs are not connected.
    #[error(
        "k3s is running, but not all etcd members were seen to reach each other:\n{}\n\nCheck that these servers reach each other on TCP port 2380, \
         and apply again.",
        .0.join("\n")
    )]
    PeersNotConnected(Vec<String>),
    /// The private address of these servers is on no interface that is up.
    #[error(
        "k3s is running, but not all etcd members reach each other. The private network is down on {}: no interface that is up has the \
         private_address there. Check `ip -brief address` there, bring that interface up, and apply again.",
        .0.join(", ")
    )]
    PrivateNetworkDown(Vec<String>),
}

fn format_differences(differences: &[OptionDifference]) -> String {
    let all: Vec<String> = differences.iter().map(ToString::to_string).collect();
    all.join(", ")
}

impl K3sApplyError {
    /// Whether its own server was not reached, and this step changed nothing.
    pub(crate) fn own_server_is_unreachable(&self) -> bool {
        matches!(self, Self::OwnServerUnreachable(ConnectionError::Connect(_)))
    }

    /// The code of the refusal or obstacle behind this error.
    pub(crate) fn code(&self) -> &'static str {
        let obstacle = match self {
            Self::Refused { refusal, .. } => return refusal.into(),
            Self::VersionChangeRefused { refusal: misstep, .. } | Self::VersionSkew { refusal: misstep, .. } => {
                return misstep.into();
            }
            Self::RequirementMissing { requirement, .. } => return requirement.into(),
            Self::WrongToken(mismatch) => return mismatch.into(),
            Self::NotChanged { code: Some(code), .. } | Self::SharedOptionsDiffer { code, .. } => return code,
            Self::ServerClockFarOff(_) => return ClockRefusalCode::ServerClockFarOff.into(),
            Self::CopiedData { .. } => ReconcileMemberError::Refused(MemberRefusal::CopiedData, None),
            Self::TurnNotAcquired {
                source: TurnError::TimedOut(_) | TurnError::BlockedByUnhealthyMember(_),
                ..
            } => ReconcileMemberError::TurnTimedOut(TurnTimeout),
            Self::ConnectionFailed(ConnectionError::Interrupted)
            | Self::OwnServerUnreachable(ConnectionError::Interrupted) => {
                ReconcileMemberError::Interrupted { is_running: false }
            }
            other => ReconcileMemberError::StepFailed(other),
        };
        obstacle.code()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_version_or_token_has_its_own_code() {
        let version = K3sApplyError::VersionChangeRefused {
            server: "a1".to_owned(),
            from_version: "v1.33.8".to_owned(),
            to_version: "v1.32.9".to_owned(),
            refusal: VersionRefusal::Downgrade,
        };
        assert_eq!(version.code(), "k3s-version-downgrade");
        let token = K3sApplyError::WrongToken(TokenMismatch::UnknownToCluster);
        assert_eq!(token.code(), "k3s-token-not-rotated");
    }
}
