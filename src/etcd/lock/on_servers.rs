//! The lock as a file on the servers of the voters, for as long as etcd takes no key: while an alarm is raised. The process that has it on
//! most of them has it; all count the same servers, since they are those of the member list. On each it ends by itself.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::{OUTLIVES, REQUEST_TIMEOUT};
use crate::ambient::random;
use crate::host::{Fragment, Host, PRIVILEGE_FUNCTIONS, Script};

const HOLD: Fragment = Fragment::commands(include_str!("hold.sh"), &[PRIVILEGE_FUNCTIONS]);

/// The servers of a cluster's voters.
#[derive(Clone, Debug)]
pub struct Servers {
    /// Those that are reached.
    pub hosts: Vec<Host>,
    /// How many voters the member list has.
    pub voters: usize,
    pub cluster: String,
}

/// The lock holder on one server.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    /// A unique token.
    pub token: String,
    /// A description for error messages.
    pub who: String,
}

impl Holder {
    pub(super) fn new(who: &str) -> Result<Self, random::Error> {
        Ok(Self {
            token: data_encoding::HEXLOWER.encode(&random::bytes()?),
            who: who.replace(['\n', '\r'], " "),
        })
    }
}

impl Servers {
    /// Takes or renews the lock. `Err`: too few servers granted it; names the other lock holder, if there is one.
    pub(super) async fn hold(&self, holder: &Holder) -> Result<(), Option<String>> {
        let answers = self.request_lock_files(holder, OUTLIVES).await;
        let held = answers.iter().filter(|answer| answer.is_ok()).count();
        if held > self.voters / 2 {
            return Ok(());
        }
        Err(answers.into_iter().find_map(Result::err))
    }

    pub(super) async fn give_back(&self, holder: &Holder) {
        self.request_lock_files(holder, Duration::ZERO).await;
    }

    /// The answers that arrive in time. Other servers may be busy with the change that the lock protects.
    async fn request_lock_files(&self, holder: &Holder, hold: Duration) -> Vec<Result<(), String>> {
        let script = Script::new("holding the cluster's lock")
            .set("cluster", &self.cluster)
            .set("holder", &holder.token)
            .set("who", &holder.who)
            .set("seconds", hold.as_secs().to_string())
            .include(HOLD);
        let asked = self.hosts.iter().map(|host| {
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
