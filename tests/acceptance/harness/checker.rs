//! The judge looks at every cluster after each apply that exits 0, from outside and without the test asking:
//!
//! * Every member in the state runs and votes, and the member list has no other.
//! * A write succeeds, and the judge's earlier writes are there.
//! * The cluster has the ID that it had, and no lower revision, unless a new one was asked for.
//!
//! After a destroy, nothing of the cluster is left but data that was set aside. A test that expects less says so: [`ClusterChecker::allow_degraded_on`] names the warning
//! that the apply has to give then. A state that is half done on purpose is made with `-target`.

mod faults;
mod probe;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use etcd_lab::Lab;

use faults::ClusterHistory;
pub(crate) use state::ClusterInState;

/// How long a cluster may look unwell: a busy machine can cause an election at any moment.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct ClusterChecker(Mutex<CheckerState>);

#[derive(Default)]
struct CheckerState {
    /// By the token of each cluster.
    history_by_token: BTreeMap<String, ClusterHistory>,
    allowed_warnings: BTreeSet<&'static str>,
}

/// A command of Terraform's that has exited 0.
pub(crate) struct SuccessfulCommand<'a> {
    pub arguments: &'a [&'a str],
    /// The clusters in the state before it.
    pub clusters_before: &'a [ClusterInState],
    pub warning_codes: &'a BTreeSet<String>,
}

impl SuccessfulCommand<'_> {
    fn has_option(&self, option: &str) -> bool {
        self.arguments.iter().any(|argument| argument.starts_with(option))
    }
}

/// Whether a command is to leave whole clusters, or none.
pub(crate) fn should_check_after(arguments: &[&str]) -> bool {
    let in_part = |one: &&str| {
        ["-target", "-refresh-only", "-refresh=false", "-invoke"]
            .iter()
            .any(|option| one.starts_with(option))
    };
    matches!(arguments.first(), Some(&("apply" | "destroy"))) && !arguments.iter().any(in_part)
}

/// The clusters in the state of a working directory.
pub(crate) fn clusters_in_state(work: &Path) -> Vec<ClusterInState> {
    let text = std::fs::read_to_string(work.join("terraform.tfstate")).unwrap_or_default();
    state::clusters(&serde_json::from_str(&text).unwrap_or_default())
}

impl ClusterChecker {
    fn lock_state(&self) -> MutexGuard<'_, CheckerState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on, an apply that gives this warning may leave a cluster that is not whole.
    pub(crate) fn allow_degraded_on(&self, warning: &'static str) {
        self.lock_state().allowed_warnings.insert(warning);
    }

    /// The test has given the cluster another ID or older data, by other means than Terraform.
    pub(crate) fn forget_history(&self) {
        self.lock_state().history_by_token.clear();
    }

    pub(crate) fn check_after(&self, lab: &Lab, work: &Path, run: &SuccessfulCommand<'_>) -> Result<()> {
        let now = clusters_in_state(work);
        let mut memory = self.lock_state();
        let excused = memory
            .allowed_warnings
            .iter()
            .any(|code| run.warning_codes.contains(*code));
        let mut faults = Vec::new();
        for old in run.clusters_before {
            if now.iter().any(|cluster| cluster.token == old.token) {
                continue;
            }
            let past = memory.history_by_token.remove(&old.token).unwrap_or_default();
            match now
                .iter()
                .find(|cluster| cluster.kind == old.kind && cluster.name == old.name)
            {
                _ if excused => {}
                Some(new)
                    if new.is_restored_or_recovered || run.has_option("-replace") || old.member_servers.is_empty() => {}
                Some(_) => faults.push(format!(
                    "{} is another cluster now, and that was not asked for",
                    old.name
                )),
                None if run.has_option("destroy") || run.has_option("-destroy") => {
                    faults.extend(probe::leftovers(lab, old, &past.member_hosts))
                }
                // A `removed` block leaves it as it is.
                None => {}
            }
        }
        for cluster in now
            .iter()
            .filter(|cluster| !excused && !cluster.member_servers.is_empty())
        {
            let past = memory.history_by_token.entry(cluster.token.clone()).or_default();
            faults.extend(faults_after_settling(|| probe::probe_cluster(lab, cluster, past)));
        }
        if faults.is_empty() {
            return Ok(());
        }
        let (command, faults, warnings) = (run.arguments.join(" "), faults.join("\n  "), run.warning_codes);
        bail!("the judge: `terraform {command}` exited 0 with the warnings {warnings:?}, but:\n  {faults}")
    }
}

/// The faults that stay. If all is well, that takes one look.
fn faults_after_settling(mut look: impl FnMut() -> Vec<String>) -> Vec<String> {
    let begun = Instant::now();
    loop {
        let faults = look();
        if faults.is_empty() || begun.elapsed() > SETTLE_TIMEOUT {
            return faults;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}
