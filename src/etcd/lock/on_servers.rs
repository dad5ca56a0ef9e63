//! The lock as a file on the servers of the voters, for as long as etcd takes no key: while an alarm is raised. The process that has it on
//! most of them has it; all count the same servers, since they are those of the member list. On each it ends by itself.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::{LOCK_TTL, REQUEST_TIMEOUT};
use crate::ambient::random;
use crate::host::{Fragment, Host, PRIVILEGE_FUNCTIONS, Script};

const HOLD_LOCK_SCRIPT: Fragment = Fragment::commands(include_str!("hold.sh"), &[PRIVILEGE_FUNCTIONS]);

/// The servers of a cluster's voters.
#[derive(Clone, Debug)]
pub struct VoterServers {
    /// Those that are reached.
    pub reachable_hosts: Vec<Host>,
    /// How many voters the member list has.
    pub voter_count: usize,
    pub cluster_name: String,
}

/// The lock holder on one server.
#[derive(Clone, Debug)]
pub(super) struct LockHolder {
    /// A unique token.
    pub token: String,
    /// A description for error messages.
    pub description: String,
}

impl LockHolder {
    pub(super) fn new(who: &str) -> Result<Self, random::Error> {
        Ok(Self {
            token: data_encoding::HEXLOWER.encode(&random::bytes()?),
            description: who.replace(['\n', '\r'], " "),
        })
    }
}

impl VoterServers {
    /// Takes or renews the lock. `Err`: too few servers granted it; names the other lock holder, if there is one.
    pub(super) async fn acquire_or_renew(&self, holder: &LockHolder) -> Result<(), Option<String>> {
        let answers = self.request_lock_files(holder, LOCK_TTL).await;
        let held = answers.iter().filter(|answer| answer.is_ok()).count();
        if held > self.voter_count / 2 {
            return Ok(());
        }
        Err(answers.into_iter().find_map(Result::err))
    }

    pub(super) async fn release(&self, holder: &LockHolder) {
        self.request_lock_files(holder, Duration::ZERO).await;
    }

    /// The answers that arrive in time. Other servers may be busy with the change that the lock protects.
    async fn request_lock_files(&self, holder: &LockHolder, hold: Duration) -> Vec<Result<(), String>> {
        let script = Script::new("holding the cluster's lock")
            .set("cluster", &self.cluster_name)
            .set("holder", &holder.token)
            .set("who", &holder.description)
            .set("seconds", hold.as_secs().to_string())
            .include(HOLD_LOCK_SCRIPT);
        let asked = self.reachable_hosts.iter().map(|host| {
            let script = script.clone();
            async move {
                let output = timeout(REQUEST_TIMEOUT, host.run_checked(&script)).await.ok()?.ok()?;
                match (output.value("held"), output.value("held_by")) {
                    (Some(_), _) => Some(Ok(())),
                    (None, Some(who)) => Some(Err(who.to_owned())),
                    (None, None) => None,
                }
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}
