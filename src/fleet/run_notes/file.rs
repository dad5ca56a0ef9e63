//! The file of a run's notes: a line of JSON for each, in a private temporary folder.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ambient::clock;
use crate::core::membership::rebootstrap::PlannedCluster;
use crate::host::platform;

/// How long a plan may take at most. Notes that are older are deleted.
const LONGEST_PLAN: Duration = Duration::from_secs(60 * 60);

/// What a plan does with a subject, or that the apply has done it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A plan deletes it.
    Goes,
    /// A plan creates or keeps it.
    Comes,
    /// It was deleted or created, so the notes before no longer count.
    Done,
}

impl Event {
    pub(crate) fn planned(goes: bool) -> Self {
        if goes { Self::Goes } else { Self::Comes }
    }
}

/// What a note is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subject {
    /// A new or founded cluster of this type of block. Notes on clusters that share a server are about the same subject.
    Cluster {
        #[serde(rename = "block")]
        block: String,
        cluster: PlannedCluster,
    },
    ClusterWithToken(String),
    /// Terraform does not tell which object a create replaces, so a cluster's successor is known only by its name.
    SuccessorOfCluster(String),
    /// The delete of anything that a cluster stores.
    DeleteInCluster,
    /// A key, a user, a role or access control.
    Stored {
        kind: String,
        #[serde(rename = "token")]
        token: String,
        name: String,
    },
    /// A thing that an import may have put at two addresses, by its name in [`crate::fleet::newest`].
    Twins {
        #[serde(rename = "thing")]
        resource_key: String,
        #[serde(rename = "imported_stays")]
        imported_stays: bool,
    },
    /// An object of Terraform's, by its identity.
    Object(String),
    NewServer(String),
    Refresh,
}

impl Subject {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (
                Self::Cluster { block, cluster },
                Self::Cluster {
                    block: kind,
                    cluster: other,
                },
            ) => block == kind && cluster.shares_servers(other),
            _ => self == other,
        }
    }

    /// Clusters that share a server are done one by one.
    fn cluster_name(&self) -> Option<&str> {
        match self {
            Self::Cluster { cluster, .. } => Some(&cluster.name),
            _ => None,
        }
    }

    /// A text that the line of each note on this subject has.
    fn mark(&self) -> String {
        match self {
            Self::Cluster { block, .. } => block.clone(),
            _ => serde_json::to_string(self).unwrap_or_default(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    #[serde(rename = "process")]
    process: u32,
    /// Whether the process had refreshed resources.
    #[serde(rename = "refreshed")]
    refreshed: bool,
    subject: Subject,
    event: Event,
}

/// A file that all processes of one run of Terraform add to.
#[derive(Debug)]
pub(super) struct Notes {
    file: PathBuf,
    process: u32,
    /// Whether this process has refreshed resources.
    pub(super) refreshed: AtomicBool,
}

impl Notes {
    /// Those of the run that this process belongs to. `None` if the system does not tell, or has no private folder for them.
    #[must_use]
    pub(super) fn for_current_run() -> Option<Self> {
        let folder = platform::private_temporary_folder("terraform-provider-etcd")
            .inspect_err(|error| tracing::warn!(%error, "no private directory: plans of other aliases are not known"))
            .ok()?;
        delete_old(&folder);
        Some(Self {
            file: folder.join(format!("{}.plans", platform::parent()?)),
            process: std::process::id(),
            refreshed: AtomicBool::new(false),
        })
    }

    /// The name of this run.
    pub(super) fn run(&self) -> Option<&str> {
        self.file.file_stem()?.to_str()
    }

    /// The last event that any process of a run on this machine has noted for this.
    pub(super) fn last(&self, run: &str, subject: &Subject) -> Option<Event> {
        // The name comes from a saved plan, and must not lead out of the folder.
        let is_name = run.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let file = is_name.then(|| self.file.with_file_name(format!("{run}.plans")))?;
        let text = fs::read_to_string(file).ok()?;
        about(&text, subject).last().map(|note| note.event)
    }

    /// Whether no process of this run has noted a refresh.
    pub(super) fn none_refreshed(&self) -> bool {
        about(&self.text(), &Subject::Refresh).next().is_none()
    }

    pub(super) fn is_noted_elsewhere(&self, subject: &Subject) -> bool {
        about(&self.text(), subject).any(|note| note.process != self.process)
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.file).unwrap_or_default()
    }

    pub(super) fn write(&self, subject: &Subject, event: Event) -> io::Result<()> {
        let note = Note {
            process: self.process,
            refreshed: self.refreshed.load(Ordering::Relaxed),
            subject: subject.clone(),
            event,
        };
        let line = serde_json::to_string(&note).map_err(io::Error::other)? + "\n";
        // A single write, so that lines of other processes can't interleave with it.
        let mut file = OpenOptions::new().append(true).create(true).open(&self.file)?;
        file.write_all(line.as_bytes())
    }

    /// The subject, as each other process has it that plans the opposite.
    pub(super) fn opposites(&self, subject: &Subject, event: Event) -> Vec<Subject> {
        let opposite = match event {
            Event::Goes => Event::Comes,
            Event::Comes => Event::Goes,
            Event::Done => return Vec::new(),
        };
        let mut open: Vec<Note> = Vec::new();
        for note in about(&self.text(), subject) {
            match note.event {
                Event::Done => open.retain(|one| one.subject.cluster_name() != note.subject.cluster_name()),
                _ => open.push(note),
            }
        }
        // Before the plan of `terraform destroy`, which refreshes nothing, another process refreshes all and makes a normal plan. That is no other alias.
        let refreshed = self.refreshed.load(Ordering::Relaxed);
        let is_before = |note: &Note| event == Event::Goes && note.refreshed && !refreshed;
        let others = open
            .into_iter()
            .filter(|note| note.process != self.process && note.event == opposite && !is_before(note));
        others.map(|note| note.subject).collect()
    }
}

/// A run has several notes for each key, user and role, so only the lines that may fit are parsed.
fn about<'a>(text: &'a str, subject: &'a Subject) -> impl Iterator<Item = Note> + 'a {
    let mark = subject.mark();
    text.lines()
        .filter(move |line| line.contains(&mark))
        .filter_map(|line| serde_json::from_str::<Note>(line).ok())
        .filter(move |note| note.subject.is_same(subject))
}

fn delete_old(folder: &Path) {
    let now = clock::system_time();
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    for file in files {
        let changed = file.metadata().and_then(|about| about.modified()).ok();
        if changed.is_some_and(|changed| now.duration_since(changed).is_ok_and(|age| age > LONGEST_PLAN)) {
            let _ = fs::remove_file(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notes(folder: &Path, process: u32, refreshed: bool) -> Notes {
        Notes {
            file: folder.join("1.plans"),
            process,
            refreshed: AtomicBool::new(refreshed),
        }
    }

    fn cluster(block: &str, name: &str, place: &str) -> Subject {
        let cluster = PlannedCluster {
            name: name.to_owned(),
            server_locations: [place.to_owned()].into(),
        };
        let block = block.to_owned();
        Subject::Cluster { block, cluster }
    }

    #[test]
    fn one_alias_learns_what_another_one_deletes() {
        let folder = tempfile::tempdir().unwrap();
        let add = |(process, refreshed), event, subject: &Subject| {
            let notes = notes(folder.path(), process, refreshed);
            notes.write(subject, event).unwrap();
            notes.opposites(subject, event)
        };
        let main = cluster("etcd_cluster", "main", "1");
        assert!(add((1, false), Event::Goes, &main).is_empty());
        assert!(add((1, false), Event::Comes, &main).is_empty(), "it knows its own");
        assert!(add((2, false), Event::Comes, &cluster("etcd_k3s_cluster", "main", "1")).is_empty());
        assert!(add((2, false), Event::Comes, &cluster("etcd_cluster", "main", "2")).is_empty());
        assert_eq!(add((2, false), Event::Comes, &main), std::slice::from_ref(&main));
        assert_eq!(add((3, false), Event::Goes, &main).len(), 2);

        // `terraform destroy` makes a normal plan of a tainted cluster first.
        let tainted = cluster("etcd_cluster", "tainted", "3");
        add((6, true), Event::Comes, &tainted);
        assert!(add((7, false), Event::Goes, &tainted).is_empty());
        assert_eq!(add((8, true), Event::Goes, &tainted).len(), 1);

        // As in a test run: the next process destroys the cluster that this one made.
        add((4, false), Event::Done, &main);
        assert!(add((5, false), Event::Goes, &main).is_empty());
    }

    #[test]
    fn the_run_of_a_saved_plan_reads_the_notes_of_the_plan() {
        let folder = tempfile::tempdir().unwrap();
        let (plan, token) = (notes(folder.path(), 1, true), Subject::ClusterWithToken("t".to_owned()));
        plan.write(&Subject::Refresh, Event::Done).unwrap();
        plan.write(&token, Event::Goes).unwrap();
        let apply = Notes {
            file: folder.path().join("2.plans"),
            ..notes(folder.path(), 2, false)
        };
        assert!(apply.none_refreshed() && !plan.none_refreshed());
        assert_eq!(apply.last("1", &token), Some(Event::Goes));
        assert_eq!(apply.last("1", &Subject::SuccessorOfCluster("t".to_owned())), None);
        assert_eq!(apply.last("./1", &token), None);
    }
}
