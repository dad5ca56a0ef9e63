//! Why a member is not up, as a user reads it.

use std::time::Duration;

use super::binary::BinaryError;
use super::observation::SnapshotSetting;
use crate::config::model::ca_keys::CaKeyError;
use crate::core::membership::joining::JoinRefusal;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::restart_reason::RestartReason;
use crate::core::reconcile::member::{MAX_INSTALL_ATTEMPTS, ReconcileMemberError};
use crate::core::reconcile::turn::TurnTimeout;
use crate::core::topology::ViewError;
use crate::etcd::certificates::CertificateError;
use crate::etcd::config::ConfigError;
use crate::etcd::layout::PathError;
use crate::etcd::version::VersionRefusal;
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::member_states::{DownMember, format_as_lines, unhealthy_members_paragraph};
use crate::fleet::members::turn::TurnError;
use crate::fleet::servers::clock::{ClockRefusalCode, SevereClockSkew};
use crate::fleet::servers::connections::ConnectionError;
use crate::host::RunError;

/// Why it can't be said what is to be on the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DesiredFilesError {
    /// The server is not part of the cluster.
    #[error(transparent)]
    ServerNotInTopology(#[from] ViewError),
    /// The configuration would not do.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    InvalidConfig(Vec<ConfigError>),
    /// No certificates.
    #[error(transparent)]
    CertificateFailed(#[from] CertificateError),
    /// An authority can't be used.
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
    Binary(#[from] BinaryError),
    /// It can't be said what is to be there.
    #[error(transparent)]
    DesiredFiles(#[from] DesiredFilesError),
    #[error(transparent)]
    InvalidPath(#[from] PathError),
    /// The server is not part of the cluster.
    #[error(transparent)]
    ServerNotInTopology(#[from] ViewError),
    /// The member's user can't use a path.
    #[error("server {server}: {problem_and_remedy}. Then apply again. The member was not changed")]
    PathInaccessible { server: String, problem_and_remedy: String },
    #[error(
        "server {server}: {tmpfiles_rule}{}\n\nThen apply again. A new member can instead get a `data_dir` outside that directory. The member was not changed",
        if *.is_already_inaccessible { .tmpfiles_rule.restore_access_command() } else { String::new() }
    )]
    PermissionsResetAtBoot {
        server: String,
        tmpfiles_rule: crate::host::tmpfiles::LockoutRule,
        is_already_inaccessible: bool,
    },
    /// The server does not keep the files, or reports them wrongly.
    #[error(
        "server {server}: the member was installed {MAX_INSTALL_ATTEMPTS} times, and the server still reports differences{}. Another program may change the \
         files, or the server's sha256sum may be faulty. Correct that, and apply again",
        if .differing_files.is_empty() { String::new() } else { format!(" in {}", .differing_files.join(", ")) }
    )]
    PersistentDrift {
        server: String,
        differing_files: Vec<String>,
    },
    #[error("server {server}: {refusal}.{}", unhealthy_members_paragraph(.members_down))]
    Refused {
        server: String,
        refusal: MemberRefusal,
        /// The members that take no part, where the refusal hangs on them.
        members_down: Vec<DownMember>,
    },
    /// Its data is not its own.
    #[error("server {server}: {advice}")]
    CopiedData {
        server: String,
        /// The explanation, the repair, and whether that is safe now.
        advice: String,
    },
    /// etcd does not accept its configuration.
    #[error(
        "server {server}: etcd {version} does not accept this configuration, and says:\n  {cause}\nThe configuration was checked before anything was \
         stopped or started. The member and its configuration are unchanged. Change the option in `config` that etcd's message names, and apply again"
    )]
    ConfigurationRejected {
        server: String,
        version: String,
        /// The cause that it reports.
        cause: String,
    },
    /// The same was said of another member of the cluster a moment ago.
    #[error(
        "the member of {server} was not changed, for the same reason as the member of {first_refused_server}: see the error for {first_refused_server}"
    )]
    RefusalAlreadyReported {
        server: String,
        /// The server of which it was said.
        first_refused_server: String,
        /// The code of the refusal.
        code: &'static str,
    },
    /// The service failed while it was waited for.
    #[error(
        "the member's service on server {server} failed. Correct the cause that the log shows, and apply again. The last lines of its log:\n{log}"
    )]
    ServiceFailed {
        server: String,
        /// From the journal.
        log: String,
    },
    #[error(
        "the member on server {server} runs, but did not become part of a cluster with a leader within {}: {last_error}\n{advice}\nThe last lines of its log:\n{log}",
        humantime::format_duration(Duration::from_secs(.waited.as_secs()))
    )]
    HealthTimeout {
        advice: String,
        server: String,
        waited: Duration,
        last_error: Box<EtcdClientError>,
        /// From the journal.
        log: String,
    },
    /// It runs, and the quorum needs members that can't start.
    #[error(
        "the member on server {server} runs, but the cluster has no quorum, because these members can't start:{}\nRepair them, and apply again. \
         `terraform plan` shows the next step",
        format_as_lines(.members_down)
    )]
    OthersCannotStart {
        server: String,
        members_down: Vec<DownMember>,
    },
    /// The leader's database has not arrived in time.
    #[error(
        "the member on server {server} is still receiving the leader's database: {} MB have arrived in {}. The transfer continues without Terraform, and \
         the quorum is not affected. Apply again to wait for the rest, and to promote the member to a voter. To wait longer in one apply, raise \
         `timeouts.create` and `timeouts.update` of the etcd_member",
        .received_bytes / 1_000_000,
        humantime::format_duration(Duration::from_secs(.waited.as_secs()))
    )]
    TransferUnfinished {
        server: String,
        waited: Duration,
        received_bytes: u64,
    },
    /// The member list can't be changed.
    #[error("{operation} did not succeed for the member of server {server}: {last_error}")]
    MembershipChangeFailed {
        server: String,
        /// The operation that was tried.
        operation: &'static str,
        last_error: Box<EtcdClientError>,
    },
    /// The clock of its server is far off.
    #[error("The member was not changed: {0}. Then apply again")]
    ServerClockFarOff(SevereClockSkew),
    /// It was not its turn.
    #[error(
        "the member of server {server} was not changed: {source}{}", .source.longer_timeout_advice()
    )]
    TurnNotAcquired { server: String, source: TurnError },
    /// Another member did not come back from its restart.
    #[error(
        "the member of server {server} was not restarted. The rolling restart stopped at the member of {failed_server}, which was not restarted or has not been \
         healthy since its restart. Fix the error that is reported for {failed_server}, and apply again"
    )]
    EarlierRestartFailed {
        server: String,
        /// The server of the member that failed.
        failed_server: String,
    },
    /// The members disagree on their list.
    #[error(
        "the member of server {server} was not changed. The cluster has a quorum, but a majority of its members did not report the same member list in \
         time. So the provider can't tell whether the change is safe. Usually a member is slow, or another run is changing the list. If Terraform can't \
         reach a server, fix that first. Then apply again. If a plan reports a split brain, follow its advice"
    )]
    MemberListUnconfirmed { server: String },
    /// The snapshot that it is to start with is of a newer etcd.
    #[error(
        "the member of server {server} is to be restored from a snapshot of etcd 3.{required_minor_version}, which etcd {version} can't read. Set `version` to 3.{required_minor_version}, \
         or give `restore` a different snapshot, and apply again. This step changed nothing on this server"
    )]
    VersionOlderThanSnapshot {
        server: String,
        version: String,
        /// The minor version that it takes.
        required_minor_version: u64,
    },
    /// Its data does not fit the wanted version.
    #[error("server {server}: {refusal}. The member still runs its previous version")]
    VersionChangeRefused {
        server: String,
        refusal: Box<VersionRefusal>,
    },
    #[error("the member of server {server} was not added. {refusal}")]
    JoinRefused { server: String, refusal: JoinRefusal },
    /// It can't be adopted from the service that runs it.
    #[error(
        "the member can't be adopted from {service} on server {server}: {why}. This step changed nothing on this server"
    )]
    AdoptionRefused {
        server: String,
        service: String,
        why: String,
        /// The code of the first option that is in the way, if one is.
        code: Option<&'static str>,
    },
    #[error(
        "the member's new service on server {server} exited or did not start, so the member was not adopted. Its old service {service} runs again, with \
         its data. Correct the cause, and apply again. It may be an option in `config` with another server's address, or a drop-in of the new service \
         that needs a missing unit. The last lines of the new service's log:\n{log}"
    )]
    AdoptionReverted {
        server: String,
        service: String,
        log: String,
    },
    #[error(
        "the member on server {server} is down: its new service exited, and the return to its old service did not finish. No data was deleted. Correct \
         the cause, and apply again, which continues from here.\n\n{why}\n\nThe last lines of the new service's log:\n{log}"
    )]
    AdoptionRevertFailed { server: String, why: String, log: String },
    /// Others can't dial it by its name.
    #[error(
        "the member of server {server} was adopted, but its peer URL stays {url} for now: {why}. The member keeps running at that URL. The provider \
         changes the URL to the member's DNS name only when all servers reach the member by that name. Correct the name resolution or the connection, and \
         apply again"
    )]
    StablePeerUrlNotSet { server: String, url: String, why: String },
    /// Something on the server is in the way of snapshots by a timer.
    #[error(
        "server {server} can't take scheduled snapshots: {why}. This step changed nothing on this server. Correct that, and apply again"
    )]
    SnapshotScheduleBlocked {
        server: String,
        setting: SnapshotSetting,
        why: String,
    },
    /// No certificate to talk to the members with.
    #[error(transparent)]
    EtcdClient(Box<EtcdClientError>),
    /// Some directed pairs are not connected.
    #[error("this member runs, but not all members reach each other:\n{}", .0.join("\n"))]
    PeersNotConnected(Vec<String>),
    #[error(
        "server {0} differs from what the plan saw ({reasons}). Correcting it needs a restart, which the plan did not show. The member was not changed. \
         Run `terraform plan` with a refresh, and apply that plan",
        reasons = .1.iter().map(|reason| <&str>::from(*reason)).collect::<Vec<_>>().join(", ")
    )]
    ChangedSincePlan(String, Vec<RestartReason>),
    /// Terraform asked to stop. `runs`: the member's process has been started.
    #[error("stopped on request. The next apply continues from here")]
    Interrupted { is_running: bool },
}

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub(crate) enum StepErrorCode {
    TransferUnfinished,
    AdoptionUndone,
    ChangedSincePlan,
}

impl MemberApplyError {
    /// The code of the refusal or obstacle behind this error.
    pub(crate) fn code(&self) -> &'static str {
        let obstacle = match self {
            Self::Refused { refusal, .. } => return refusal.into(),
            Self::RefusalAlreadyReported { code, .. } | Self::AdoptionRefused { code: Some(code), .. } => return code,
            Self::VersionChangeRefused { refusal, .. } => return refusal.as_ref().into(),
            Self::AdoptionReverted { .. } => return StepErrorCode::AdoptionUndone.into(),
            Self::TransferUnfinished { .. } => return StepErrorCode::TransferUnfinished.into(),
            Self::ChangedSincePlan(..) => return StepErrorCode::ChangedSincePlan.into(),
            Self::JoinRefused { refusal, .. } => return refusal.into(),
            Self::VersionOlderThanSnapshot { .. } => return "version-older-than-snapshot",
            Self::ServerClockFarOff(_) => return ClockRefusalCode::ServerClockFarOff.into(),
            Self::CopiedData { .. } => ReconcileMemberError::Refused(MemberRefusal::CopiedData, None),
            Self::EarlierRestartFailed { failed_server, .. } => {
                ReconcileMemberError::EarlierRestartFailed(failed_server.clone())
            }
            Self::TurnNotAcquired {
                source: TurnError::TimedOut(_) | TurnError::BlockedByUnhealthyMember(_),
                ..
            } => ReconcileMemberError::TurnTimedOut(TurnTimeout),
            Self::Interrupted { is_running } => ReconcileMemberError::Interrupted {
                is_running: *is_running,
            },
            Self::ConnectionFailed(ConnectionError::Interrupted) => {
                ReconcileMemberError::Interrupted { is_running: false }
            }
            other => ReconcileMemberError::StepFailed(other),
        };
        obstacle.code()
    }

    pub(crate) fn lacks_ca_key(&self) -> bool {
        matches!(
            self,
            Self::DesiredFiles(DesiredFilesError::CaKeyUnusable(CaKeyError::MissingKey(..)))
        )
    }

    /// Whether its server was not reached, or no longer.
    pub(crate) fn is_connection_failure(&self) -> bool {
        match self {
            Self::ConnectionFailed(error) => matches!(error, ConnectionError::Connect(_)),
            Self::ScriptFailed(error) => error.is_connection_error(),
            _ => false,
        }
    }

    /// Whether the member is as it was before, as far as it was there.
    pub(crate) fn left_member_unchanged(&self) -> bool {
        match self {
            Self::TurnNotAcquired { .. }
            | Self::EarlierRestartFailed { .. }
            | Self::RefusalAlreadyReported { .. }
            | Self::ServerClockFarOff(_)
            | Self::ChangedSincePlan(..)
            | Self::VersionChangeRefused { .. }
            | Self::SnapshotScheduleBlocked { .. }
            | Self::CopiedData { .. }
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
        Self::EtcdClient(Box::new(error))
    }
}
