//! The errors of a k3s server's create or update, with the messages that users read.

use crate::core::membership::k3s::K3sStartRefusal;
use crate::core::membership::k3s::cluster_wide_options::OptionDifference;
use crate::core::membership::k3s::exit_cause::ExitCause;
use crate::core::membership::k3s::start_requirements::StartRequirement;
use crate::core::membership::k3s::tokens::TokenMismatch;
use crate::core::membership::k3s::versions::VersionRefusal;
use crate::core::membership::member::MemberRefusal;
use crate::core::reconcile::cluster_change_turn::TimedOutWaitingForTurn;
use crate::core::reconcile::member::ReconcileMemberError;
use crate::fleet::members::cluster_turn::ClusterTurnError;
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::member_states::{DownMember, unhealthy_members_paragraph};
use crate::fleet::programs::trial::UnusableProgram;
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::connections::ConnectionError;
use crate::host::RunError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum K3sApplyError {
    #[error(transparent)]
    ConnectionFailed(#[from] ConnectionError),
    /// The server that is to be created or updated was not reached, so nothing was changed.
    #[error(transparent)]
    OwnServerUnreachable(ConnectionError),
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    /// The k3s binary could not be installed on the server.
    #[error("k3s could not be installed on server {server}: {why}")]
    BinaryInstallFailed { server: String, why: String },
    #[error(transparent)]
    BinaryFailedTrial(#[from] Box<UnusableProgram>),
    /// The server can't change from the k3s version that it has run to the desired one.
    #[error("server {server} has run k3s {from_version}, and the binary to install is k3s {to_version}. {refusal}")]
    VersionChangeRefused {
        server: String,
        /// The k3s version that the server has run.
        from_version: String,
        /// The version of the binary that is to be installed.
        to_version: String,
        refusal: VersionRefusal,
    },
    /// Another server runs a k3s version that is too far from the desired one.
    #[error(
        "k3s {desired_version} can't run in one cluster with server {other_server}, which runs {other_version}: {refusal}. k3s was not started or restarted."
    )]
    VersionSkew { desired_version: String, other_server: String, other_version: String, refusal: VersionRefusal },
    #[error("server {server} {requirement}.")]
    StartRequirementMissing { server: String, requirement: StartRequirement },
    /// The configured token is not the cluster's token.
    #[error("{0}.")]
    WrongToken(#[from] TokenMismatch),
    #[error("server {server} {refusal}.")]
    Refused {
        /// The server whose state causes the refusal, which may be another one.
        server: String,
        refusal: K3sStartRefusal,
    },
    /// The server has a copy of another server's data, or another server has a copy of its data.
    #[error("server {server}: {repair_advice}")]
    DataCopiedBetweenServers {
        server: String,
        /// The message that explains the copied data, how to repair it, and whether that is safe now.
        repair_advice: String,
    },
    #[error("server {server} was not changed: {why}.{}", unhealthy_members_paragraph(.members_down))]
    ServerNotChanged {
        server: String,
        why: String,
        /// The members that are down, and that the server waited for.
        members_down: Vec<DownMember>,
        /// The code of the loop's error, or `None` if a step failed.
        reconcile_error_code: Option<&'static str>,
    },
    /// k3s would refuse the server's join, since options that all servers must share differ.
    #[error(
        "server {server} did not join, because its options differ: {}, which is the value on server {other_server}. k3s refuses a server whose \
         options differ from the cluster's. If the other servers have restarted with the new options by now, apply again. If not, revert that \
         change and apply, so that this server joins. Then make the change in a second apply",
        format_option_differences(.differences)
    )]
    ClusterWideOptionsDiffer {
        server: String,
        /// A server that is already in the cluster, and whose options differ.
        other_server: String,
        differences: Vec<OptionDifference>,
        /// The code of the refusal.
        refusal_code: &'static str,
    },
    /// The server's clock is far from the provider's.
    #[error("k3s was not changed: {0}. Then apply again")]
    ServerClockFarOff(SevereClockSkew),
    /// The server did not get its turn to change the cluster, which includes the cluster lock.
    #[error("server {server} was not changed: {source}{}", .source.longer_timeout_advice())]
    ClusterTurnNotAcquired { server: String, source: ClusterTurnError },
    /// The service failed, or did not become ready.
    #[error("k3s on server {server} {failure_description}. Its log says:\n{log_tail}")]
    ServiceNotReady {
        server: String,
        /// How k3s failed, as the end of a sentence.
        failure_description: String,
        /// The last lines of k3s' log.
        log_tail: String,
        cause: Option<ExitCause>,
    },
    /// The cluster's etcd did not carry out a change of the member list.
    #[error("{operation} did not succeed for server {server}: {last_error}")]
    MembershipChangeFailed {
        server: String,
        /// A description of the operation that failed, for the message.
        operation: &'static str,
        last_error: Box<EtcdClientError>,
    },
    /// Some etcd members are not connected to each other. Each string describes one directed pair.
    #[error(
        "k3s is running, but not all etcd members were seen to reach each other:\n{}\n\nCheck that these servers reach each other on TCP port 2380, \
         and apply again.",
        .0.join("\n")
    )]
    PeersNotConnected(Vec<String>),
    /// These pairs are not connected, although their peer ports are open.
    #[error(
        "k3s is running, and the peer ports are open, but not all etcd members reach each other:\n{}\n\netcd rejects a peer whose source address \
         is not in the peer's certificate, and k3s puts a new `tls-san` there only at its next start. No further server was restarted. If this \
         change gives servers new addresses, apply again: each apply restarts at least one more of them. If a NAT changes a server's source \
         address, set its `egress_addresses`. k3s' log has that address in its lines about a \"rejected connection\".",
        .0.join("\n")
    )]
    PeersRejected(Vec<String>),
    /// The private address of these servers is on no interface that is up.
    #[error(
        "k3s is running, but not all etcd members reach each other. The private network is down on {}: no interface that is up has the \
         private_address there. Check `ip -brief address` there, bring that interface up, and apply again.",
        .0.join(", ")
    )]
    PrivateNetworkDown(Vec<String>),
}

fn format_option_differences(differences: &[OptionDifference]) -> String {
    let descriptions: Vec<String> = differences.iter().map(ToString::to_string).collect();
    descriptions.join(", ")
}

impl K3sApplyError {
    /// Whether the server that is to be created or updated was not reached, so that nothing was changed.
    pub(crate) fn own_server_is_unreachable(&self) -> bool {
        matches!(self, Self::OwnServerUnreachable(ConnectionError::SshConnectFailed(_)))
    }

    /// Returns the diagnostic code of this error.
    pub(crate) fn code(&self) -> &'static str {
        let error = match self {
            Self::Refused { refusal, .. } => return refusal.into(),
            Self::VersionChangeRefused { refusal, .. } | Self::VersionSkew { refusal, .. } => return refusal.into(),
            Self::StartRequirementMissing { requirement, .. } => return requirement.into(),
            Self::WrongToken(mismatch) => return mismatch.into(),
            Self::ServiceNotReady { cause: Some(cause), .. } => return cause.into(),
            Self::ServerNotChanged { reconcile_error_code: Some(refusal_code), .. }
            | Self::ClusterWideOptionsDiffer { refusal_code, .. } => return refusal_code,
            Self::BinaryFailedTrial(_) => return "program-unusable",
            Self::ServerClockFarOff(_) => return "server-clock-far-off",
            Self::DataCopiedBetweenServers { .. } => {
                ReconcileMemberError::Refused(MemberRefusal::DataCopiedBetweenServers, None)
            }
            Self::ClusterTurnNotAcquired {
                source: ClusterTurnError::TimedOut(_) | ClusterTurnError::BlockedByUnhealthyMember(_),
                ..
            } => ReconcileMemberError::TimedOutWaitingForTurn(TimedOutWaitingForTurn),
            Self::ConnectionFailed(ConnectionError::Interrupted)
            | Self::OwnServerUnreachable(ConnectionError::Interrupted) => {
                ReconcileMemberError::Interrupted { member_is_running: false }
            }
            other => ReconcileMemberError::StepFailed(other),
        };
        error.code()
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
