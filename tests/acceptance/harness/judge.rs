//! The judge looks at every cluster after each apply that exits 0, from outside and without the test asking:
//!
//! * Every member in the state runs and votes, and the member list has no other.
//! * A write succeeds, and the judge's earlier writes are there.
//! * The cluster has the ID that it had, and no lower revision, unless a new one was asked for.
//!
//! After a destroy, nothing of the cluster is left but data that was set aside. A test that expects less says so: [`Judge::accept`] names the warning
//! that the apply has to give then. A state that is half done on purpose is made with `-target`.

mod probe;
mod state;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use etcd_lab::Lab;

pub(crate) use state::Cluster;
use verdict::Past;

/// How long a cluster may look unwell: a busy machine can cause an election at any moment.
const ELECTION: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Judge(Mutex<Memory>);

#[derive(Default)]
struct Memory {
    /// By the token of each cluster.
    past: BTreeMap<String, Past>,
    accepted: BTreeSet<&'static str>,
}

/// A command of Terraform's that has exited 0.
pub(crate) struct Run<'a> {
    pub arguments: &'a [&'a str],
    /// The clusters in the state before it.
    pub before: &'a [Cluster],
    pub warnings: &'a BTreeSet<String>,
}

impl Run<'_> {
    fn has(&self, option: &str) -> bool {
        self.arguments.iter().any(|argument| argument.starts_with(option))
    }
}

/// Whether a command is to leave whole clusters, or none.
pub(crate) fn is_judged(arguments: &[&str]) -> bool {
    let in_part = |one: &&str| {
        ["-target", "-refresh-only", "-refresh=false", "-invoke"]
            .iter()
            .any(|option| one.starts_with(option))
    };
    matches!(arguments.first(), Some(&("apply" | "destroy"))) && !arguments.iter().any(in_part)
}

/// The clusters in the state of a working directory.
pub(crate) fn clusters(work: &Path) -> Vec<Cluster> {
    let text = std::fs::read_to_string(work.join("terraform.tfstate")).unwrap_or_default();
    state::clusters(&serde_json::from_str(&text).unwrap_or_default())
}

impl Judge {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on, an apply that gives this warning may leave a cluster that is not whole.
    pub(crate) fn accept(&self, warning: &'static str) {
        self.memory().accepted.insert(warning);
    }

    /// The test has given the cluster another ID or older data, by other means than Terraform.
    pub(crate) fn forget_the_past(&self) {
        self.memory().past.clear();
    }

    pub(crate) fn after(&self, lab: &Lab, work: &Path, run: &Run<'_>) -> Result<()> {
        let now = clusters(work);
        let mut memory = self.memory();
        let excused = memory.accepted.iter().any(|code| run.warnings.contains(*code));
        let mut faults = Vec::new();
        for old in run.before {
            if now.iter().any(|cluster| cluster.token == old.token) {
                continue;
            }
            let past = memory.past.remove(&old.token).unwrap_or_default();
            match now
                .iter()
                .find(|cluster| cluster.kind == old.kind && cluster.name == old.name)
            {
                _ if excused => {}
                Some(new) if new.from_other_data || run.has("-replace") || old.members.is_empty() => {}
                Some(_) => faults.push(format!(
                    "{} is another cluster now, and that was not asked for",
                    old.name
                )),
                None if run.has("destroy") || run.has("-destroy") => {
                    faults.extend(probe::leftovers(lab, old, &past.hosts))
                }
                // A `removed` block leaves it as it is.
                None => {}
            }
        }
        for cluster in now.iter().filter(|cluster| !excused && !cluster.members.is_empty()) {
            let past = memory.past.entry(cluster.token.clone()).or_default();
            faults.extend(when_settled(|| probe::at(lab, cluster, past)));
        }
        if faults.is_empty() {
            return Ok(());
        }
        let (command, faults, warnings) = (run.arguments.join(" "), faults.join("\n  "), run.warnings);
        bail!("the judge: `terraform {command}` exited 0 with the warnings {warnings:?}, but:\n  {faults}")
    }
}

/// The faults that stay. If all is well, that takes one look.
fn when_settled(mut look: impl FnMut() -> Vec<String>) -> Vec<String> {
    let begun = Instant::now();
    loop {
        let faults = look();
        if faults.is_empty() || begun.elapsed() > ELECTION {
            return faults;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}
