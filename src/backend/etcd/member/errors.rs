//! The errors of a member's create or update, with the messages that users read.

use std::time::Duration;

use super::binary::BinaryError;
use super::observation::timers::FaultySnapshotSetting;
use crate::backend::etcd::temporary_etcd::TemporaryEtcdError;
use crate::config::model::ca_keys::CaKeyError;
use crate::core::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member::join_checks::JoinRefusal;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::core::reconcile::cluster_change_turn::TimedOutWaitingForTurn;
use crate::core::reconcile::member::{MAX_INSTALL_ATTEMPTS, ReconcileMemberError};
use crate::core::topology::PeerAddressError;
use crate::etcd::certificates::CertificateError;
use crate::etcd::config::ConfigError;
use crate::etcd::layout::PathError;
use crate::etcd::version::VersionRefusal;
use crate::fleet::members::cluster_turn::ClusterTurnError;
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::member_states::{DownMember, format_as_lines, unhealthy_members_paragraph};
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::connections::ConnectionError;
use crate::fleet::servers::parallel::ServerStepError;
use crate::host::RunError;

/// Why the desired files of a member can't be rendered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DesiredFilesError {
    /// The server is not part of the cluster.
    #[error(transparent)]
    ServerNotInTopology(#[from] PeerAddressError),
    /// etcd would not start with the member's configuration.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    InvalidConfig(Vec<ConfigError>),
    /// A certificate can't be parsed or issued.
    #[error(transparent)]
    CertificateFailed(#[from] CertificateError),
    /// The private key of a CA is missing or can't be used.
    #[error(transparent)]
    CaKeyUnusable(#[from] CaKeyError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberApplyError {
    #[error(transparent)]
    ConnectionFailed(#[from] ConnectionError),
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    #[error(transparent)]
    PeerNotRead(#[from] ServerStepError),
    #[error(transparent)]
    BinaryInstallOrCheckFailed(#[from] BinaryError),
    /// The member's desired files can't be rendered.
    #[error(transparent)]
    RenderingFilesFailed(#[from] DesiredFilesError),
    #[error(transparent)]
    InvalidPath(#[from] PathError),
    /// The server is not part of the cluster.
    #[error(transparent)]
    ServerNotInTopology(#[from] PeerAddressError),
    #[error(
        "server {server} has a disk, a link or data for {prepared}, but its member would keep its data in {planned}. Set `data_dir = {prepared:?}` for \
         this member, and apply again. If that place is for something else, set `data_dir = {planned:?}`. The member was not changed"
    )]
    DiskAtOtherPlace { server: String, prepared: String, planned: String },
    /// The member's user can't access a path that it needs.
    #[error("server {server}: {problem_and_remedy}. Then apply again. The member was not changed")]
    PathInaccessible { server: String, problem_and_remedy: String },
    #[error(
        "server {server}: {tmpfiles_rule}{}\n\nThen apply again. A new member can instead get a `data_dir` outside that directory. The member was not changed",
        if *.is_already_inaccessible { .tmpfiles_rule.restore_access_command_suffix() } else { String::new() }
    )]
    PermissionsResetAtBoot {
        server: String,
        tmpfiles_rule: crate::host::file_system::tmpfiles_lockout::DirLockoutRule,
        is_already_inaccessible: bool,
    },
    /// The server still reports differences after repeated installs: it does not keep the files, or reports them
    /// wrongly.
    #[error(
        "server {server}: the member was installed {MAX_INSTALL_ATTEMPTS} times, and the server still reports differences{}. Another program may change the \
         files, or the server's sha256sum may be faulty. Correct that, and apply again",
        if .differing_files.is_empty() { String::new() } else { format!(" in {}", .differing_files.join(", ")) }
    )]
    DriftRemainsAfterInstalls { server: String, differing_files: Vec<String> },
    #[error("server {server}: {refusal}.{}", unhealthy_members_paragraph(.members_down))]
    Refused {
        server: String,
        refusal: MemberRefusal,
        /// The members that are down, if they are the cause of the refusal.
        members_down: Vec<DownMember>,
    },
    /// The member's data belongs to the member of another server.
    #[error("server {server}: {repair_advice}")]
    DataCopiedBetweenServers {
        server: String,
        /// The message that explains the copied data, how to repair it, and whether that is safe now.
        repair_advice: String,
    },
    /// etcd rejects the member's configuration.
    #[error(
        "server {server}: etcd {version} does not accept this configuration, and says:\n  {cause}\nThe configuration was checked before anything was \
         stopped or started. The member and its configuration are unchanged. Change the option in `config` that etcd's message names, and apply again"
    )]
    ConfigurationRejected {
        server: String,
        version: String,
        /// The cause that etcd reports.
        cause: String,
    },
    /// The member was refused for a reason that the error of another member of the cluster already explains.
    #[error(
        "the member of {server} was not changed, for the same reason as the member of {first_refused_server}: see the error for {first_refused_server}"
    )]
    RefusalAlreadyReported {
        server: String,
        /// The server whose member's error has the full explanation.
        first_refused_server: String,
        /// The code of the refusal.
        refusal_code: &'static str,
    },
    /// The member's service failed while the provider waited for it.
    #[error(
        "the member's service on server {server} failed. Correct the cause that the log shows, and apply again. The last lines of its log:\n{log_tail}"
    )]
    ServiceFailed {
        server: String,
        /// The last lines of the service's log.
        log_tail: String,
    },
    #[error(
        "the member on server {server} runs, but did not become part of a cluster with a leader within {}: {last_error}\n{advice}\n`timeouts.create` and \
         `timeouts.update` of the etcd_member set how long to wait.\nThe last lines of its log:\n{log_tail}",
        humantime::format_duration(Duration::from_secs(.waited.as_secs()))
    )]
    HealthTimeout {
        advice: String,
        server: String,
        waited: Duration,
        last_error: Box<EtcdClientError>,
        /// The last lines of the service's log.
        log_tail: String,
    },
    #[error(
        "the member on server {server} runs and reaches its peers' ports, but has not joined their quorum within {}. It may have the newest data. \
         {RESTORED_MACHINES_ADVICE}.\n\nFirst copy its database, as root on {server}:\n\n  {copy_command}\n\n{}\n\nThe last lines of its log:\n{log_tail}",
        humantime::format_duration(Duration::from_secs(.waited.as_secs())),
        silent_member_remedy(.server, .servers_with_other_token)
    )]
    SilentBesideQuorum {
        server: String,
        waited: Duration,
        copy_command: String,
        servers_with_other_token: Vec<String>,
        log_tail: String,
    },
    /// The member runs, but the quorum needs other members that can't start.
    #[error(
        "the member on server {server} runs, but the cluster has no quorum, because these members can't start:{}\nRepair them, and apply again. \
         `terraform plan` shows the next step",
        format_as_lines(.members_down)
    )]
    QuorumMembersCannotStart { server: String, members_down: Vec<DownMember> },
    /// The transfer of the leader's database to the member did not finish in time.
    #[error(
        "the member on server {server} is still receiving the leader's database: {} MB have arrived in {}. The transfer continues without Terraform, and \
         the quorum is not affected. Apply again to wait for the rest, and to promote the member to a voter. To wait longer in one apply, raise \
         `timeouts.create` and `timeouts.update` of the etcd_member",
        .received_bytes / 1_000_000,
        humantime::format_duration(Duration::from_secs(.waited.as_secs()))
    )]
    DatabaseTransferUnfinished { server: String, waited: Duration, received_bytes: u64 },
    #[error(
        "the member on server {server} can't receive the leader's database, because the disk of {data_dir} is full. The leader repeats the \
         transfer until it fits. {refusal}"
    )]
    TransferFillsDisk { server: String, data_dir: String, refusal: JoinRefusal },
    /// A change of the member list or of the cluster's downgrade did not succeed.
    #[error("{operation} did not succeed for the member of server {server}: {last_error}")]
    MembershipChangeFailed {
        server: String,
        /// A description of the operation that failed, for the message.
        operation: &'static str,
        last_error: Box<EtcdClientError>,
    },
    /// The clock of the member's server is far from the provider's.
    #[error("The member was not changed: {0}. Then apply again")]
    ServerClockFarOff(SevereClockSkew),
    /// The member did not get its turn to change the cluster, which includes the cluster lock.
    #[error(
        "the member of server {server} was not changed: {source}{}", .source.longer_timeout_advice()
    )]
    ClusterTurnNotAcquired { server: String, source: ClusterTurnError },
    /// The rolling restart stopped before this member, because another member did not come back from its restart.
    #[error(
        "the member of server {server} was not restarted. The rolling restart stopped at the member of {failed_server}, which was not restarted or has not been \
         healthy since its restart. Fix the error that is reported for {failed_server}, and apply again"
    )]
    OtherMembersRestartFailed {
        server: String,
        /// The server of the member that failed.
        failed_server: String,
    },
    /// The cluster has a quorum, but no majority of its members reports the same member list.
    #[error(
        "the member of server {server} was not changed. The cluster has a quorum, but a majority of its members did not report the same member list in \
         time. So the provider can't tell whether the change is safe. Usually a member is slow, or another run is changing the list. If Terraform can't \
         reach a server, fix that first. Then apply again. If a plan reports a split brain, follow its advice"
    )]
    MemberListUnconfirmedByMajority { server: String },
    /// The snapshot that the member is to be restored from needs a newer etcd.
    #[error(
        "the member of server {server} is to be restored from a snapshot of etcd 3.{required_minor_version}, which etcd {version} can't read. Set `version` to 3.{required_minor_version}, \
         or give `restore` a different snapshot, and apply again. This step changed nothing on this server"
    )]
    VersionOlderThanSnapshot {
        server: String,
        version: String,
        /// The lowest minor version of etcd that can restore the snapshot.
        required_minor_version: u64,
    },
    /// The member's data or its cluster does not allow the desired version.
    #[error("server {server}: {refusal}. The member still runs its previous version")]
    VersionChangeRefused { server: String, refusal: Box<VersionRefusal> },
    #[error("the member of server {server} was not added. {refusal}")]
    JoinRefused { server: String, refusal: JoinRefusal },
    /// The member can't be adopted from the service that runs it.
    #[error(
        "the member can't be adopted from {old_service} on server {server}: {why}. This step changed nothing on this server"
    )]
    AdoptionRefused {
        server: String,
        old_service: String,
        why: String,
        /// The refusal code of the first etcd option that prevents the adoption, if an option is the cause.
        option_refusal_code: Option<&'static str>,
    },
    #[error(
        "the member's new service on server {server} exited or did not start, so the member was not adopted. Its old service {old_service} runs again, with \
         its data. Correct the cause, and apply again. It may be an option in `config` with another server's address, or a drop-in of the new service \
         that needs a missing unit. The last lines of the new service's log:\n{log_tail}"
    )]
    AdoptionReverted { server: String, old_service: String, log_tail: String },
    #[error(
        "the member on server {server} is down: its new service exited, and the return to its old service did not finish. No data was deleted. Correct \
         the cause, and apply again, which continues from here.\n\n{why}\n\nThe last lines of the new service's log:\n{log_tail}"
    )]
    AdoptionRevertFailed { server: String, why: String, log_tail: String },
    /// The adopted member keeps its old peer URL, because other servers can't dial it by its name.
    #[error(
        "the member of server {server} was adopted, but its peer URL stays {old_peer_url} for now: {why}. The member keeps running at that URL. The provider \
         changes the URL to the member's DNS name only when all servers reach the member by that name. Correct the name resolution or the connection, and \
         apply again"
    )]
    NameBasedPeerUrlNotSet { server: String, old_peer_url: String, why: String },
    /// A problem on the server prevents scheduled snapshots.
    #[error(
        "server {server} can't take scheduled snapshots: {why}. This step changed nothing on this server. Correct that, and apply again"
    )]
    SnapshotScheduleBlocked { server: String, setting: FaultySnapshotSetting, why: String },
    #[error(
        "server {server} could not take a snapshot before the upgrade: {why}. The upgrade has stopped, and the data is not converted. Correct that, and apply again. If the cure is \
         a change of `snapshots`, apply it with the old `version` first. To upgrade without a snapshot, remove `snapshots`"
    )]
    NoSnapshotBeforeUpgrade { server: String, why: String },
    #[error(transparent)]
    LeasesNotRevoked(#[from] TemporaryEtcdError),
    /// The etcd client failed, for example because it has no certificate to connect to the members with.
    #[error(transparent)]
    EtcdClientFailed(Box<EtcdClientError>),
    /// Some members are not connected to each other. Each string describes one directed pair.
    #[error("this member runs, but not all members reach each other:\n{}", .0.join("\n"))]
    PeersNotConnected(Vec<String>),
    #[error(
        "server {0} differs from what the plan saw ({reasons}). Correcting it needs a restart, which the plan did not show. The member was not changed. \
         Run `terraform plan` with a refresh, and apply that plan",
        reasons = .1.iter().map(|reason| <&str>::from(*reason)).collect::<Vec<_>>().join(", ")
    )]
    UnplannedRestartNeeded(String, Vec<RestartReason>),
    /// Terraform asked the provider to stop. `member_was_started` is whether the member's process has been started.
    #[error("stopped on request. The next apply continues from here")]
    Interrupted { member_was_started: bool },
}

fn silent_member_remedy(server: &str, servers_with_other_token: &[String]) -> String {
    if !servers_with_other_token.is_empty() {
        return format!(
            "Keep this member: {} have a different cluster token than the state.",
            servers_with_other_token.join(", ")
        );
    }
    format!(
        "A member with a large database may still be starting. In that case raise `timeouts.update`, and apply again. Otherwise, if the other \
         members have the right data, replace this one:\n\n  terraform apply -replace='etcd_member.<name>[\"{server}\"]'"
    )
}

impl MemberApplyError {
    /// Returns the diagnostic code of this error.
    pub(crate) fn code(&self) -> &'static str {
        let error = match self {
            Self::Refused { refusal, .. } => return refusal.into(),
            Self::DiskAtOtherPlace { .. } => return "member-disk-at-other-place",
            Self::RefusalAlreadyReported { refusal_code, .. }
            | Self::AdoptionRefused { option_refusal_code: Some(refusal_code), .. } => return refusal_code,
            Self::VersionChangeRefused { refusal, .. } => return refusal.as_ref().into(),
            Self::AdoptionReverted { .. } => return "member-adoption-undone",
            Self::DatabaseTransferUnfinished { .. } => return "member-transfer-unfinished",
            Self::SilentBesideQuorum { .. } => return "member-silent-beside-quorum",
            Self::UnplannedRestartNeeded(..) => return "member-changed-since-plan",
            Self::NoSnapshotBeforeUpgrade { .. } => return "member-upgrade-lacks-snapshot",
            Self::JoinRefused { refusal, .. } | Self::TransferFillsDisk { refusal, .. } => return refusal.into(),
            Self::VersionOlderThanSnapshot { .. } => return "version-older-than-snapshot",
            Self::BinaryInstallOrCheckFailed(BinaryError::FailedTrial(_)) => {
                return "program-unusable";
            }
            Self::ServerClockFarOff(_) => return "server-clock-far-off",
            Self::DataCopiedBetweenServers { .. } => {
                ReconcileMemberError::Refused(MemberRefusal::DataCopiedBetweenServers, None)
            }
            Self::OtherMembersRestartFailed { failed_server, .. } => {
                ReconcileMemberError::OtherMembersRestartFailed(failed_server.clone())
            }
            Self::ClusterTurnNotAcquired {
                source: ClusterTurnError::TimedOut(_) | ClusterTurnError::BlockedByUnhealthyMember(_),
                ..
            } => ReconcileMemberError::TimedOutWaitingForTurn(TimedOutWaitingForTurn),
            Self::Interrupted { member_was_started } => {
                ReconcileMemberError::Interrupted { member_is_running: *member_was_started }
            }
            Self::ConnectionFailed(ConnectionError::Interrupted) => {
                ReconcileMemberError::Interrupted { member_is_running: false }
            }
            other => ReconcileMemberError::StepFailed(other),
        };
        error.code()
    }

    pub(crate) fn lacks_ca_key(&self) -> bool {
        matches!(self, Self::RenderingFilesFailed(DesiredFilesError::CaKeyUnusable(CaKeyError::MissingKey { .. })))
    }

    /// Whether the member's server could not be reached, or the connection to it was lost.
    pub(crate) fn is_connection_failure(&self) -> bool {
        match self {
            Self::ConnectionFailed(error) => matches!(error, ConnectionError::SshConnectFailed(_)),
            Self::ScriptFailed(error) => error.is_connection_error(),
            _ => false,
        }
    }

    /// Whether this error leaves an existing member as it was before the apply.
    pub(crate) fn left_member_unchanged(&self) -> bool {
        match self {
            Self::ClusterTurnNotAcquired { .. }
            | Self::OtherMembersRestartFailed { .. }
            | Self::RefusalAlreadyReported { .. }
            | Self::ServerClockFarOff(_)
            | Self::UnplannedRestartNeeded(..)
            | Self::VersionChangeRefused { .. }
            | Self::SnapshotScheduleBlocked { .. }
            | Self::NoSnapshotBeforeUpgrade { .. }
            | Self::DataCopiedBetweenServers { .. }
            | Self::ConfigurationRejected { .. } => true,
            Self::Refused { refusal, .. } => {
                refusal.is_transient()
                    && !matches!(refusal, MemberRefusal::NoClusterToJoin | MemberRefusal::AllDataLost)
            }
            _ => false,
        }
    }
}

impl From<EtcdClientError> for MemberApplyError {
    fn from(error: EtcdClientError) -> Self {
        Self::EtcdClientFailed(Box::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_member_is_not_replaced_by_servers_with_another_token() {
        assert!(silent_member_remedy("c1", &[]).contains("-replace="));
        assert!(!silent_member_remedy("c1", &["a1".to_owned(), "b1".to_owned()]).contains("-replace"));
    }
}
