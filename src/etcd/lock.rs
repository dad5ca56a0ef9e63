//! The lock of a cluster: a key with a lease, renewed through any running member. It expires if its holder dies. It keeps two processes from changing
//! one cluster at the same time, wherever they run.

mod on_servers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::api::{ApiError, CreateKeyOutcome, MemberApi};
use on_servers::LockHolder;
pub use on_servers::VoterServers;

/// How long the lock outlives its holder. A new leader gives every lease its whole time again
/// (etcd's `server/lease/lessor.go`, `Promote`), so an election can't end it.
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
    /// No member took it.
    #[error("the cluster's lock could not be taken: {0}")]
    Api(#[from] ApiError),
    /// An alarm is raised, and too few servers gave theirs.
    #[error(
        "an alarm (NOSPACE or CORRUPT) keeps etcd from writing, so it can't store the cluster's lock. In that case the provider takes the lock on the \
         servers of the voting members instead, but it reached too few of those servers. Restore SSH access to those servers"
    )]
    TooFewServersGranted,
    #[error("the cluster's lock could not be taken: no member answers. Check that the members are running")]
    NoMemberResponds,
}

/// The lock, held until it is released. Dropped without that it ends by itself after [`LOCK_TTL`].
#[derive(Debug)]
pub struct Lock {
    mechanism: LockMechanism,
    lost: Arc<AtomicBool>,
    renewal_task: JoinHandle<()>,
}

#[derive(Debug)]
enum LockMechanism {
    /// By the lease of a key.
    LeasedKey {
        apis: Vec<MemberApi>,
        lease_id: i64,
    },
    FilesOnServers {
        servers: VoterServers,
        holder: LockHolder,
    },
}

impl Lock {
    /// Takes the lock, or waits for it until the deadline. Earlier observations are stale afterwards: another holder may just have released the lock.
    ///
    /// While an alarm is raised etcd takes no key, and what heals it must go on: then the lock is one of the servers.
    ///
    /// # Errors
    /// [`LockError`].
    pub async fn acquire(
        apis: &[MemberApi],
        servers: &VoterServers,
        key: &str,
        holder: &str,
        deadline: Instant,
    ) -> Result<Self, LockError> {
        loop {
            let by_key = match Self::with_new_lease(apis).await {
                Ok(lock) => lock.acquire_key_until(apis, key, holder, deadline).await,
                Err(error) => Err(error),
            };
            match by_key {
                Err(LockError::Api(error)) if error.is_caused_by_alarm() => {}
                taken => return taken,
            }
            match Self::acquire_on_servers(apis, servers, key, holder).await {
                Err(last) if Instant::now() < deadline => tracing::info!(%last, "waiting for the cluster's lock"),
                taken => return taken,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn acquire_key_until(
        self,
        apis: &[MemberApi],
        key: &str,
        holder: &str,
        deadline: Instant,
    ) -> Result<Self, LockError> {
        loop {
            let last = match self.try_create_key(apis, key, holder).await {
                Ok(()) => return Ok(self),
                Err(error) => error,
            };
            let full = matches!(&last, LockError::Api(error) if error.is_caused_by_alarm());
            if full || Instant::now() >= deadline || self.is_lost() {
                self.release().await;
                return Err(last);
            }
            tracing::debug!(%last, "waiting for the cluster's lock");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn with_new_lease(apis: &[MemberApi]) -> Result<Self, LockError> {
        let lease_id = try_each_member(
            apis,
            |api| async move { api.lease_grant(LOCK_TTL, REQUEST_TIMEOUT).await },
        )
        .await?;
        let lost = Arc::new(AtomicBool::new(false));
        Ok(Self {
            renewal_task: tokio::spawn(keep_lease_alive(apis.to_vec(), lease_id, Arc::clone(&lost))),
            mechanism: LockMechanism::LeasedKey {
                apis: apis.to_vec(),
                lease_id,
            },
            lost,
        })
    }

    async fn try_create_key(&self, apis: &[MemberApi], key: &str, holder: &str) -> Result<(), LockError> {
        let LockMechanism::LeasedKey { lease_id, .. } = self.mechanism else {
            return Ok(());
        };
        let created = try_each_member(apis, |api| async move {
            api.create_leased_key(key, holder, lease_id, REQUEST_TIMEOUT).await
        });
        match created.await? {
            CreateKeyOutcome::Created => Ok(()),
            // An answer got lost, and the key had been created.
            CreateKeyOutcome::AlreadyExists { lease_id: own, .. } if own == lease_id => Ok(()),
            CreateKeyOutcome::AlreadyExists { value, .. } => Err(LockError::HeldByOther { holder: value }),
        }
    }

    async fn acquire_on_servers(
        apis: &[MemberApi],
        servers: &VoterServers,
        key: &str,
        who: &str,
    ) -> Result<Self, LockError> {
        // One that was taken before the alarm holds.
        if let Some(value) = try_each_member(apis, |api| async move { api.get(key, REQUEST_TIMEOUT).await }).await? {
            let holder = String::from_utf8_lossy(&value).into_owned();
            return Err(LockError::HeldByOther { holder });
        }
        let holder = LockHolder::new(who).map_err(|_| LockError::TooFewServersGranted)?;
        if let Err(held_by) = servers.acquire_or_renew(&holder).await {
            servers.release(&holder).await;
            return Err(
                held_by.map_or(LockError::TooFewServersGranted, |holder| LockError::HeldByOther {
                    holder,
                }),
            );
        }
        tracing::debug!("an alarm is raised: the cluster's lock is held on its servers");
        let lost = Arc::new(AtomicBool::new(false));
        let watched = ServerLockRenewer {
            apis: apis.to_vec(),
            key: key.to_owned(),
            servers: servers.clone(),
            holder: holder.clone(),
        };
        Ok(Self {
            renewal_task: tokio::spawn(watched.renew_until_lost(Arc::clone(&lost))),
            mechanism: LockMechanism::FilesOnServers {
                servers: servers.clone(),
                holder,
            },
            lost,
        })
    }

    /// Whether an alarm had it taken on the servers.
    pub fn is_held_on_servers(&self) -> bool {
        matches!(self.mechanism, LockMechanism::FilesOnServers { .. })
    }

    /// Whether it has ended, or could not be kept alive for so long that it may have.
    pub fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    pub async fn release(self) {
        self.renewal_task.abort();
        match &self.mechanism {
            LockMechanism::LeasedKey { apis, lease_id } => {
                let revoke = try_each_member(
                    apis,
                    |api| async move { api.lease_revoke(*lease_id, REQUEST_TIMEOUT).await },
                );
                if let Err(error) = revoke.await {
                    tracing::debug!(%error, "the cluster's lock was not released. It expires by itself");
                }
            }
            LockMechanism::FilesOnServers { servers, holder } => servers.release(holder).await,
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal_task.abort();
    }
}

/// Keeps the lease alive, through whichever member answers.
async fn keep_lease_alive(apis: Vec<MemberApi>, lease: i64, lost: Arc<AtomicBool>) {
    let mut alive = Instant::now();
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        let asked = Instant::now();
        match try_each_member(&apis, |api| async move {
            api.lease_keep_alive(lease, REQUEST_TIMEOUT).await
        })
        .await
        {
            Ok(true) => alive = asked,
            Ok(false) => break,
            Err(_) if alive.elapsed() + KEEP_ALIVE_INTERVAL * 2 > LOCK_TTL => break,
            Err(_) => {}
        }
    }
    lost.store(true, Ordering::Relaxed);
}

/// A lock on the servers, and the key that takes its place.
struct ServerLockRenewer {
    apis: Vec<MemberApi>,
    key: String,
    servers: VoterServers,
    holder: LockHolder,
}

impl ServerLockRenewer {
    /// Renews the lock. Once etcd accepts writes again, another run may hold the key. Then this lock is lost.
    async fn renew_until_lost(self, lost: Arc<AtomicBool>) {
        let key = self.key.as_str();
        let mut alive = Instant::now();
        loop {
            sleep(KEEP_ALIVE_INTERVAL).await;
            let asked = Instant::now();
            if self.servers.acquire_or_renew(&self.holder).await.is_ok() {
                alive = asked;
            } else if alive.elapsed() + KEEP_ALIVE_INTERVAL * 2 > LOCK_TTL {
                break;
            }
            let there = try_each_member(&self.apis, |api| async move { api.get(key, REQUEST_TIMEOUT).await });
            if there.await.is_ok_and(|found| found.is_some()) {
                break;
            }
        }
        lost.store(true, Ordering::Relaxed);
    }
}

/// The first answer, asking one member after the other.
async fn try_each_member<'a, T, F>(apis: &'a [MemberApi], ask: impl Fn(&'a MemberApi) -> F) -> Result<T, LockError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    let mut last = LockError::NoMemberResponds;
    for api in apis {
        match ask(api).await {
            Ok(answer) => return Ok(answer),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}
