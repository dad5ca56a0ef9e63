//! Terraform starts a process of the provider for each alias. Each process sees only its own resources. They share a file, and write into it which
//! clusters their plans make and take away.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ambient::clock;
use crate::core::membership::refounding::Planned;
use crate::host::platform;

/// How long a plan may take at most. Notes that are older are deleted.
const LONGEST_PLAN: Duration = Duration::from_secs(60 * 60);

/// A planned or completed change of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A plan takes it away, and it was founded.
    Goes,
    /// A plan makes it.
    Comes,
    /// It was taken away or made.
    Done,
}

#[derive(Debug, Serialize, Deserialize)]
struct Note {
    process: u32,
    /// Whether it had refreshed resources.
    #[serde(default)]
    refreshed: bool,
    kind: String,
    event: Event,
    cluster: Planned,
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
    pub(super) fn of_this_run() -> Option<Self> {
        let folder = platform::private_temporary_folder("terraform-provider-etcd")
            .inspect_err(|error| tracing::warn!(%error, "no private folder: plans of other aliases are not known"))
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

    /// Adds a note. Returns the clusters on the same servers to which another process does the opposite.
    pub(super) fn add(&self, kind: &str, event: Event, cluster: &Planned) -> Vec<Planned> {
        let read = || match event {
            Event::Done => Ok(String::new()),
            _ => fs::read_to_string(&self.file),
        };
        match self.write(kind, event, cluster).and_then(|()| read()) {
            Ok(text) => self.opposites(&text, kind, event, cluster),
            Err(error) => {
                tracing::debug!(%error, "the plans of other aliases are not known");
                Vec::new()
            }
        }
    }

    /// The last event that any process of a run on this machine has noted for this.
    pub(super) fn last(&self, run: &str, kind: &str, cluster: &Planned) -> Option<Event> {
        // The name comes from a saved plan, and must not lead out of the folder.
        let is_name = run.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let file = is_name.then(|| self.file.with_file_name(format!("{run}.plans")))?;
        let text = fs::read_to_string(file).ok()?;
        about(&text, kind, cluster).last().map(|note| note.event)
    }

    /// Whether no process of this run has noted a refresh.
    pub(super) fn none_refreshed(&self) -> bool {
        !read(&fs::read_to_string(&self.file).unwrap_or_default()).any(|note| note.refreshed)
    }

    pub(super) fn write(&self, kind: &str, event: Event, cluster: &Planned) -> io::Result<()> {
        let note = Note {
            process: self.process,
            refreshed: self.refreshed.load(Ordering::Relaxed),
            kind: kind.to_owned(),
            event,
            cluster: cluster.clone(),
        };
        let line = serde_json::to_string(&note).map_err(io::Error::other)? + "\n";
        // A single write, so that lines of other processes can't interleave with it.
        let mut file = OpenOptions::new().append(true).create(true).open(&self.file)?;
        file.write_all(line.as_bytes())
    }

    fn opposites(&self, text: &str, kind: &str, event: Event, cluster: &Planned) -> Vec<Planned> {
        let opposite = match event {
            Event::Goes => Event::Comes,
            Event::Comes => Event::Goes,
            Event::Done => return Vec::new(),
        };
        let mut open: Vec<Note> = Vec::new();
        for note in about(text, kind, cluster) {
            match note.event {
                Event::Done => open.retain(|one| one.cluster.name != note.cluster.name),
                _ => open.push(note),
            }
        }
        // Before the plan of `terraform destroy`, which refreshes nothing, another process refreshes all and makes a normal plan. That is no other alias.
        let refreshed = self.refreshed.load(Ordering::Relaxed);
        let is_before = |note: &Note| event == Event::Goes && note.refreshed && !refreshed;
        let others = { open.into_iter() }
            .filter(|note| note.process != self.process && note.event == opposite && !is_before(note));
        others.map(|note| note.cluster).collect()
    }
}

fn read(text: &str) -> impl Iterator<Item = Note> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// A run has several notes for each key, user and role, so only the lines that may fit are parsed.
fn about<'a>(text: &'a str, kind: &'a str, cluster: &'a Planned) -> impl Iterator<Item = Note> + 'a {
    let places: Vec<String> = { cluster.places.iter() }
        .filter_map(|place| serde_json::to_string(place).ok())
        .collect();
    let lines = text
        .lines()
        .filter(move |line| places.iter().any(|place| line.contains(place)));
    lines
        .flat_map(read)
        .filter(move |note| note.kind == kind && note.cluster.shares_servers(cluster))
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

    #[test]
    fn one_alias_learns_what_another_one_takes_away() {
        let folder = tempfile::tempdir().unwrap();
        let with = |process, refreshed| Notes {
            file: folder.path().join("1.plans"),
            process,
            refreshed: AtomicBool::new(refreshed),
        };
        let notes = |process| with(process, false);
        let cluster = |name: &str, place: &str| Planned {
            name: name.to_owned(),
            places: [place.to_owned()].into(),
        };
        let main = cluster("main", "1");
        assert!(notes(1).add("etcd_cluster", Event::Goes, &main).is_empty());
        assert!(
            notes(1).add("etcd_cluster", Event::Comes, &main).is_empty(),
            "its own is known to it"
        );
        assert!(notes(2).add("etcd_k3s_cluster", Event::Comes, &main).is_empty());
        assert!(
            notes(2)
                .add("etcd_cluster", Event::Comes, &cluster("main", "2"))
                .is_empty()
        );
        assert_eq!(
            notes(2).add("etcd_cluster", Event::Comes, &main),
            std::slice::from_ref(&main)
        );
        assert_eq!(notes(3).add("etcd_cluster", Event::Goes, &main).len(), 2);

        // `terraform destroy` makes a normal plan of a tainted cluster first.
        let tainted = cluster("tainted", "3");
        assert!(notes(7).none_refreshed());
        with(6, true).add("etcd_cluster", Event::Comes, &tainted);
        assert!(!notes(7).none_refreshed());
        assert!(notes(7).add("etcd_cluster", Event::Goes, &tainted).is_empty());
        assert_eq!(with(8, true).add("etcd_cluster", Event::Goes, &tainted).len(), 1);

        // As in a test run: the next process destroys the cluster that this one made.
        notes(4).add("etcd_cluster", Event::Done, &main);
        assert!(notes(5).add("etcd_cluster", Event::Goes, &main).is_empty());
    }
}
