//! The lock of a cluster: a key with a lease, renewed through any running member. It expires if its holder dies. It
//! keeps two processes from changing one cluster at the same time, wherever they run.

mod server_lock_files;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::api::{ApiError, CreateKeyOutcome, MemberApi};
use super::config::harmful_values::{MAX_REQUEST_BYTES_OPTION, MAX_TXN_OPS_OPTION};
use crate::host::manual_commands;
use server_lock_files::LockHolder;
pub use server_lock_files::VoterServers;

/// How long the lock outlives its holder. A new leader renews every lease for its full TTL (etcd's
/// `server/lease/lessor.go`, `Promote`), so an election can't end the lock.
pub const LOCK_TTL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another run holds the lock.
    #[error(
        "{holder} holds the cluster lock, and did not finish in time. Wait for that run to finish. If that run has died, its lock expires {} later. Then \
         apply again",
        humantime::format_duration(LOCK_TTL)
    )]
    HeldByOther {
        /// The lock holder, as it describes itself.
        holder: String,
    },
    /// An option of the members forbids the request, so no apply can change them.
    #[error(
        "etcd refuses the cluster lock, because `{option}` is too low. Remove the option from `config`. Then run this command as root on one server \
         after the other, and wait until `etcdctl-{cluster} endpoint health` succeeds there before you go on:\n\n  \
         sed -i '/^{option}:/d' /etc/etcd/{cluster}/etcd.yaml; {}\n\nThen apply again",
        manual_commands::restart_on_any_init_system(&format!("etcd-{cluster}"))
    )]
    ForbiddenByOption { option: &'static str, cluster: String },
    /// Every member failed the request for the lock; this is the last error.
    #[error("the cluster's lock could not be taken: {0}")]
    Api(#[from] ApiError),
    /// An alarm keeps etcd from storing the lock, and too few servers granted their lock files instead.
    #[error(
        "an alarm (NOSPACE or CORRUPT) keeps etcd from writing, so it can't store the cluster's lock. In that case the provider takes the lock on the \
         servers of the voting members instead, but it reached too few of those servers. Restore SSH access to those servers"
    )]
    TooFewLockFilesGranted,
    #[error("the cluster's lock could not be taken: no member answers. Check that the members are running")]
    NoMemberResponds,
}

/// The cluster's lock, held until it is released. If it is only dropped, it expires after [`LOCK_TTL`].
#[derive(Debug)]
pub struct Lock {
    mechanism: LockMechanism,
    may_have_expired: Arc<AtomicBool>,
    renewal_task: JoinHandle<()>,
}

#[derive(Debug)]
enum LockMechanism {
    /// The lock is an etcd key with a lease.
    LeasedKey {
        apis: Vec<MemberApi>,
        lease_id: i64,
    },
    LockFilesOnServers {
        servers: VoterServers,
        holder: LockHolder,
    },
}

impl Lock {
    /// Acquires the lock, waiting for it until the deadline. Earlier observations are stale afterward: another holder
    /// may just have released the lock.
    ///
    /// While an alarm is raised etcd accepts no writes, but repairs must still run, so the lock is then held as files
    /// on the servers.
    pub async fn acquire(
        apis: &[MemberApi],
        servers: &VoterServers,
        key: &str,
        holder: &str,
        deadline: Instant,
    ) -> Result<Self, LockError> {
        loop {
            let key_lock = match Self::grant_lease_and_keep_alive(apis).await {
                Ok(lock) => lock.retry_creating_key_until(apis, key, holder, deadline).await,
                Err(error) => Err(error),
            };
            match key_lock {
                Err(LockError::Api(error)) if error.is_caused_by_alarm() => {}
                Err(LockError::Api(error)) => {
                    let forbidden =
                        |option| LockError::ForbiddenByOption { option, cluster: servers.cluster_name.clone() };
                    return Err(option_that_forbids(&error).map_or(LockError::Api(error), forbidden));
                }
                result => return result,
            }
            match Self::acquire_as_lock_files(apis, servers, key, holder).await {
                Err(error) if Instant::now() < deadline => {
                    tracing::debug!(last = %error, "waiting for the cluster's lock")
                }
                result => return result,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn retry_creating_key_until(
        self,
        apis: &[MemberApi],
        key: &str,
        holder: &str,
        deadline: Instant,
    ) -> Result<Self, LockError> {
        let mut has_waited = false;
        loop {
            let error = match self.try_create_key(apis, key, holder).await {
                Ok(()) => return Ok(self),
                Err(error) => error,
            };
            let is_refused = matches!(&error, LockError::Api(error) if error.is_caused_by_alarm() || option_that_forbids(error).is_some());
            if is_refused || Instant::now() >= deadline || self.may_have_expired() {
                self.release().await;
                return Err(error);
            }
            if !has_waited {
                has_waited = true;
                tracing::info!("waiting for the cluster's lock: {error}");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn grant_lease_and_keep_alive(apis: &[MemberApi]) -> Result<Self, LockError> {
        let lease_id =
            try_each_member(apis, |api| async move { api.lease_grant(LOCK_TTL, REQUEST_TIMEOUT).await }).await?;
        let may_have_expired = Arc::new(AtomicBool::new(false));
        Ok(Self {
            renewal_task: tokio::spawn(keep_lease_alive(apis.to_vec(), lease_id, Arc::clone(&may_have_expired))),
            mechanism: LockMechanism::LeasedKey { apis: apis.to_vec(), lease_id },
            may_have_expired,
        })
    }

    async fn try_create_key(&self, apis: &[MemberApi], key: &str, holder: &str) -> Result<(), LockError> {
        let LockMechanism::LeasedKey { lease_id, .. } = self.mechanism else {
            return Ok(());
        };
        let request =
            try_each_member(
                apis,
                |api| async move { api.create_leased_key(key, holder, lease_id, REQUEST_TIMEOUT).await },
            );
        match request.await? {
            CreateKeyOutcome::Created => Ok(()),
            // A response got lost, and the key had been created.
            CreateKeyOutcome::AlreadyExists { lease_id: key_lease, .. } if key_lease == lease_id => Ok(()),
            CreateKeyOutcome::AlreadyExists { value, .. } => Err(LockError::HeldByOther { holder: value }),
        }
    }

    async fn acquire_as_lock_files(
        apis: &[MemberApi],
        servers: &VoterServers,
        key: &str,
        description: &str,
    ) -> Result<Self, LockError> {
        // A lock key that was created before the alarm is still valid.
        if let Some(value) = try_each_member(apis, |api| async move { api.get(key, REQUEST_TIMEOUT).await }).await? {
            let holder = String::from_utf8_lossy(&value).into_owned();
            return Err(LockError::HeldByOther { holder });
        }
        let holder = LockHolder::new(description).map_err(|_| LockError::TooFewLockFilesGranted)?;
        if let Err(error) = servers.acquire_or_renew_lock_files(&holder).await {
            servers.release(&holder).await;
            return Err(error);
        }
        tracing::debug!("an alarm is raised: the cluster's lock is held on its servers");
        let may_have_expired = Arc::new(AtomicBool::new(false));
        let renewer = LockFileRenewer {
            apis: apis.to_vec(),
            etcd_lock_key: key.to_owned(),
            servers: servers.clone(),
            holder: holder.clone(),
        };
        Ok(Self {
            renewal_task: tokio::spawn(renewer.renew_until_lost(Arc::clone(&may_have_expired))),
            mechanism: LockMechanism::LockFilesOnServers { servers: servers.clone(), holder },
            may_have_expired,
        })
    }

    /// Whether the lock is held as files on the servers, because an alarm kept etcd from storing its key.
    pub fn is_held_as_lock_files(&self) -> bool {
        matches!(self.mechanism, LockMechanism::LockFilesOnServers { .. })
    }

    /// Whether the lock has expired, or could not be renewed for so long that it may have.
    pub fn may_have_expired(&self) -> bool {
        self.may_have_expired.load(Ordering::Relaxed)
    }

    pub async fn release(self) {
        self.renewal_task.abort();
        match &self.mechanism {
            LockMechanism::LeasedKey { apis, lease_id } => {
                let revoke =
                    try_each_member(apis, |api| async move { api.lease_revoke(*lease_id, REQUEST_TIMEOUT).await });
                if let Err(error) = revoke.await {
                    tracing::debug!(%error, "the cluster's lock was not released. It expires by itself");
                }
            }
            LockMechanism::LockFilesOnServers { servers, holder } => servers.release(holder).await,
        }
    }
}

fn option_that_forbids(error: &ApiError) -> Option<&'static str> {
    let too_many_operations = error.has_too_many_operations().then_some(MAX_TXN_OPS_OPTION);
    too_many_operations.or(error.is_request_too_large().then_some(MAX_REQUEST_BYTES_OPTION))
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal_task.abort();
    }
}

/// Keeps the lock's lease alive through any member that responds. Sets `is_lost` and ends once the lease has or may
/// have expired.
async fn keep_lease_alive(apis: Vec<MemberApi>, lease_id: i64, is_lost: Arc<AtomicBool>) {
    let mut renewed_at = Instant::now();
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        let requested_at = Instant::now();
        match try_each_member(&apis, |api| async move { api.lease_keep_alive(lease_id, REQUEST_TIMEOUT).await }).await {
            Ok(true) => renewed_at = requested_at,
            Ok(false) => break,
            Err(_) if may_expire_soon(renewed_at) => break,
            Err(_) => {}
        }
    }
    is_lost.store(true, Ordering::Relaxed);
}

/// Whether a lock would expire within two more attempts to renew it.
fn may_expire_soon(renewed_at: Instant) -> bool {
    renewed_at.elapsed() + KEEP_ALIVE_INTERVAL * 2 > LOCK_TTL
}

/// Renews a lock that is held on the servers, and watches for the etcd key by which another run would supersede it.
struct LockFileRenewer {
    apis: Vec<MemberApi>,
    etcd_lock_key: String,
    servers: VoterServers,
    holder: LockHolder,
}

impl LockFileRenewer {
    /// Renews the lock. Once etcd accepts writes again, another run may hold the key. Then this lock is lost.
    async fn renew_until_lost(self, is_lost: Arc<AtomicBool>) {
        let key = self.etcd_lock_key.as_str();
        let mut renewed_at = Instant::now();
        loop {
            sleep(KEEP_ALIVE_INTERVAL).await;
            let requested_at = Instant::now();
            if self.servers.acquire_or_renew_lock_files(&self.holder).await.is_ok() {
                renewed_at = requested_at;
            } else if may_expire_soon(renewed_at) {
                break;
            }
            let read_key = try_each_member(&self.apis, |api| async move { api.get(key, REQUEST_TIMEOUT).await });
            if read_key.await.is_ok_and(|value| value.is_some()) {
                break;
            }
        }
        is_lost.store(true, Ordering::Relaxed);
    }
}

/// Makes a call through one member after the other, and returns the first success or else the last error.
async fn try_each_member<'a, T, F>(apis: &'a [MemberApi], call: impl Fn(&'a MemberApi) -> F) -> Result<T, LockError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let mut last_error = LockError::NoMemberResponds;
    for api in apis {
        match call(api).await {
            Ok(response) => return Ok(response),
            Err(error) => last_error = error.into(),
        }
    }
    Err(last_error)
}
