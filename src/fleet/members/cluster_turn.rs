//! Takes the cluster's lock for a member's turn, and explains why a member did not get its turn.

use std::sync::LazyLock;

use tokio::time::Instant;

use super::survey::{QUERY_TIMEOUT, Survey};
use crate::config::distribution_wording::Distribution;
use crate::core::membership::maintenance::{CORRUPT_ALARM_UNKNOWN_MEMBER_ID, corrupt_members_blocking_change};
use crate::core::reconcile::cluster_change_turn::{self, TimedOutWaitingForTurn};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::etcd::api::Alarm;
use crate::etcd::lock::{Lock, LockError};
use crate::fleet::servers::connections::ConnectionError;

/// Why a member did not get its turn to change the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterTurnError {
    /// The timeout passed while other members of this run had their turns.
    #[error(transparent)]
    TimedOut(#[from] TimedOutWaitingForTurn),
    /// The member on this server kept the turn, and did not become healthy.
    #[error(
        "it waited for the member of {0}, which has not become healthy. Fix the error that is reported for {0}, and apply again"
    )]
    BlockedByUnhealthyMember(String),
    /// Another process has the cluster's lock, or it can't be taken.
    #[error(transparent)]
    ClusterLockNotAcquired(#[from] LockError),
    /// The CORRUPT alarm is raised for other members, so the member that would be disturbed may be one with the right
    /// data.
    #[error(
        "the alarm CORRUPT is raised: the data of the members on {corrupt_servers} differs from the data of the other members. The majority probably has the right \
         data, but that is not certain. So first save a copy of the database (member/snap/db) of the members that differ. Replace those members \
         (terraform apply -replace). Then disarm the alarm ({}). Until then the provider changes no other member",
        .distribution.disarm_corrupt_alarm_advice()
    )]
    CorruptAlarmOnOtherMembers { corrupt_servers: String, distribution: Distribution },
    /// The CORRUPT alarm is raised, and etcd can't tell which member has the wrong data.
    #[error(
        "the alarm CORRUPT is raised, for no member in particular. The members hold different data, no majority agrees, and etcd can't tell which member \
         is right. Find out which member has the right data ({} endpoint hashkv, on each server). Then disarm the alarm ({}). Replace the \
         other members one by one (terraform apply -replace). Until then the provider changes no member",
        .0.etcdctl_command(),
        .0.disarm_corrupt_alarm_advice()
    )]
    CorruptAlarmWithoutMember(Distribution),
    /// The provider is not configured.
    #[error(transparent)]
    ProviderNotConfigured(#[from] ConnectionError),
}

impl ClusterTurnError {
    /// The error for a turn that did not come in time. It names the member that held up this run, if there is one.
    pub fn timed_out(session: &ClusterSession) -> Self {
        session
            .member_failures
            .slow_member_blocking_others()
            .map_or(Self::TimedOut(TimedOutWaitingForTurn), Self::BlockedByUnhealthyMember)
    }

    /// A sentence to append to the error if a longer timeout may help, and else an empty string.
    pub fn longer_timeout_advice(&self) -> &'static str {
        match self {
            Self::ClusterLockNotAcquired(LockError::ForbiddenByOption { .. }) => "",
            Self::TimedOut(_) | Self::ClusterLockNotAcquired(_) => {
                ". A higher value in `timeouts` lets the next apply wait longer"
            }
            _ => "",
        }
    }
}

/// An etcd member's turn to change the cluster, which includes the cluster's lock.
pub type ClusterChangeTurn = cluster_change_turn::ClusterChangeTurn<Lock>;

/// The description of this process as the lock's holder, which other runs show while they wait.
static LOCK_HOLDER_NAME: LazyLock<String> = LazyLock::new(|| {
    let host = gethostname::gethostname();
    format!("terraform-provider-etcd on {} (process {})", host.to_string_lossy(), std::process::id())
});

impl cluster_change_turn::ClusterLock for Lock {
    fn may_have_expired(&self) -> bool {
        Lock::may_have_expired(self)
    }

    async fn release(self) {
        Lock::release(self).await;
    }
}

/// Takes the cluster's lock, which excludes other processes. If another process has it, this waits until the deadline.
///
/// # Errors
///
/// [`ClusterTurnError`], if the lock can't be taken, or the members' data differs.
pub async fn take_cluster_lock(
    survey: &Survey,
    deadline: Instant,
    distribution: Distribution,
) -> Result<Lock, ClusterTurnError> {
    let key = format!("terraform-provider-etcd/{}/lock", survey.voter_servers_for_fallback_lock.cluster_name);
    let lock = Lock::acquire(
        &survey.responding_voter_apis,
        &survey.voter_servers_for_fallback_lock,
        &key,
        &LOCK_HOLDER_NAME,
        deadline,
    )
    .await?;
    if lock.is_held_as_lock_files()
        && let Err(error) = check_corrupt_alarm_allows_change(survey, distribution).await
    {
        lock.release().await;
        return Err(error);
    }
    Ok(lock)
}

/// Refuses to change a member while the CORRUPT alarm is raised for other members only. It is unknown which data is
/// right, so members without the alarm are not touched.
async fn check_corrupt_alarm_allows_change(
    survey: &Survey,
    distribution: Distribution,
) -> Result<(), ClusterTurnError> {
    let alarms = survey.responding_voter_api.alarms(QUERY_TIMEOUT).await.map_err(LockError::from)?;
    let corrupt_ids = alarms.iter().filter(|(_, alarm)| *alarm == Alarm::Corrupt);
    let corrupt_ids: Vec<u64> = corrupt_ids.map(|(id, _)| *id).collect();
    let listed_ids: Vec<u64> = survey.members.iter().map(|member| member.id).collect();
    let differing = corrupt_members_blocking_change(&corrupt_ids, &listed_ids, survey.member_list.own_id);
    if differing.is_empty() {
        return Ok(());
    }
    if differing.contains(&CORRUPT_ALARM_UNKNOWN_MEMBER_ID) {
        return Err(ClusterTurnError::CorruptAlarmWithoutMember(distribution));
    }
    let name = |id: &u64| survey.servers_by_member_id.get(id).cloned().unwrap_or_else(|| format!("{id:x}"));
    let corrupt_servers = differing.iter().map(name).collect::<Vec<_>>().join(", ");
    Err(ClusterTurnError::CorruptAlarmOnOtherMembers { corrupt_servers, distribution })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_k3s_names_nothing_that_only_etcd_members_have() {
        let corrupt_servers = "b1".to_owned();
        let distribution = Distribution::K3s;
        for error in [
            ClusterTurnError::CorruptAlarmOnOtherMembers { corrupt_servers, distribution },
            ClusterTurnError::CorruptAlarmWithoutMember(distribution),
        ] {
            let text = error.to_string();
            assert!(text.contains("client.key alarm disarm"), "{text}");
            assert!(!text.contains("action") && !text.contains("etcdctl-"), "{text}");
        }
    }
}
