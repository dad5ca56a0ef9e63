//! The file of a run's notes: one line of JSON for each, in a private temporary directory.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::index::NoteIndex;
use super::note::{RunNote, RunNoteEvent, RunNoteSubject};
use crate::ambient::clock;
use crate::core::access::regrouping::{PlannedKeys, Regrouping};
use crate::host::platform;

/// How long a run's notes are kept, and so the longest that a plan may take. Older files are deleted.
const MAX_NOTES_AGE: Duration = Duration::from_secs(60 * 60);

/// The file to which all provider processes of one Terraform run append their notes.
#[derive(Debug)]
pub(super) struct RunNotesFile {
    path: PathBuf,
    process_id: u32,
    /// Whether this process has refreshed resources.
    pub(super) this_process_has_refreshed: AtomicBool,
    /// What has been read of this file, and of the files of earlier runs.
    indexes: Mutex<HashMap<PathBuf, NoteIndex>>,
}

impl RunNotesFile {
    /// The notes file of the run that this process belongs to. `None` if the parent process is unknown, or there is no
    /// private directory for the file.
    #[must_use]
    pub(super) fn for_current_run() -> Option<Self> {
        let dir = platform::private_temporary_folder("terraform-provider-etcd")
            .inspect_err(|error| tracing::warn!(%error, "no private directory: plans of other aliases are not known"))
            .ok()?;
        delete_expired_files(&dir);
        Some(Self {
            path: dir.join(format!("{}.plans", platform::parent()?)),
            process_id: std::process::id(),
            this_process_has_refreshed: AtomicBool::new(false),
            indexes: Mutex::default(),
        })
    }

    /// The ID of this run, which is the file's name without its extension. `None` if that name is not UTF-8.
    pub(super) fn run_id(&self) -> Option<&str> {
        self.path.file_stem()?.to_str()
    }

    /// The last event that any process of the given run on this machine has recorded for the subject.
    pub(super) fn last_event_in_run(&self, run: &str, subject: &RunNoteSubject) -> Option<RunNoteEvent> {
        // The run's ID comes from a saved plan, and must not lead out of the directory.
        let is_name = run.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let file = is_name.then(|| self.path.with_file_name(format!("{run}.plans")))?;
        self.look_up(&file, |notes| notes.about(subject).next_back().map(|note| note.event))
    }

    /// Whether no process of this run has noted a refresh.
    pub(super) fn no_process_has_refreshed(&self) -> bool {
        self.look_up(&self.path, |notes| notes.about(&RunNoteSubject::Refresh).next().is_none())
    }

    pub(super) fn is_noted_by_other_process(&self, subject: &RunNoteSubject) -> bool {
        self.look_up(&self.path, |notes| notes.about(subject).any(|note| note.process_id != self.process_id))
    }

    /// The gravest conflict of these keys with what other processes plan to gain or to give up in the cluster.
    pub(super) fn conflict_with_other_processes(&self, cluster: &str, keys: &PlannedKeys) -> Option<Regrouping> {
        let subject = RunNoteSubject::Keys { cluster: cluster.to_owned(), planned: keys.clone() };
        self.look_up(&self.path, |notes| {
            Regrouping::gravest(notes.about(&subject).filter_map(|note| match &note.subject {
                RunNoteSubject::Keys { planned, .. } if note.process_id != self.process_id => keys.conflict(planned),
                _ => None,
            }))
        })
    }

    /// Answers from the current notes of a file. A file that can't be read has none.
    fn look_up<T>(&self, path: &Path, answer: impl FnOnce(&NoteIndex) -> T) -> T {
        let mut indexes = self.indexes.lock();
        let index = indexes.entry(path.to_owned()).or_default();
        if index.catch_up(path).is_err() {
            *index = NoteIndex::default();
        }
        answer(index)
    }

    pub(super) fn append(&self, subject: &RunNoteSubject, event: RunNoteEvent) -> io::Result<()> {
        let note = RunNote {
            process_id: self.process_id,
            had_refreshed: self.this_process_has_refreshed.load(Ordering::Relaxed),
            subject: subject.clone(),
            event,
        };
        let line = serde_json::to_string(&note).map_err(io::Error::other)? + "\n";
        // A single write, so that lines of other processes can't interleave with it.
        let mut file = OpenOptions::new().append(true).create(true).open(&self.path)?;
        file.write_all(line.as_bytes())
    }

    /// The matching subjects of other processes that plan the opposite of `event`, and have not finished it.
    pub(super) fn find_other_processes_opposite_plans(
        &self,
        subject: &RunNoteSubject,
        event: RunNoteEvent,
    ) -> Vec<RunNoteSubject> {
        let opposite = match event {
            RunNoteEvent::Goes => RunNoteEvent::Comes,
            RunNoteEvent::Comes => RunNoteEvent::Goes,
            RunNoteEvent::Done => return Vec::new(),
        };
        let mut pending: Vec<RunNote> = Vec::new();
        for note in self.look_up(&self.path, |notes| notes.about(subject).cloned().collect::<Vec<_>>()) {
            match note.event {
                RunNoteEvent::Done => {
                    pending.retain(|earlier| earlier.subject.cluster_name() != note.subject.cluster_name())
                }
                _ => pending.push(note),
            }
        }
        // Before the plan of `terraform destroy`, which refreshes nothing, another process refreshes all and makes a
        // normal plan. That is no other alias.
        let refreshed = self.this_process_has_refreshed.load(Ordering::Relaxed);
        let precedes_destroy = |note: &RunNote| event == RunNoteEvent::Goes && note.had_refreshed && !refreshed;
        let others = pending
            .into_iter()
            .filter(|note| note.process_id != self.process_id && note.event == opposite && !precedes_destroy(note));
        others.map(|note| note.subject).collect()
    }
}

fn delete_expired_files(dir: &Path) {
    let now = clock::system_time();
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    for file in files {
        let modified = file.metadata().and_then(|metadata| metadata.modified()).ok();
        if modified.is_some_and(|modified| now.duration_since(modified).is_ok_and(|age| age > MAX_NOTES_AGE)) {
            let _ = fs::remove_file(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::bootstrap::accidental_rebootstrap::PlannedCluster;

    fn notes_file_in(dir: &Path, process_id: u32, refreshed: bool) -> RunNotesFile {
        RunNotesFile {
            path: dir.join("1.plans"),
            process_id,
            this_process_has_refreshed: AtomicBool::new(refreshed),
            indexes: Mutex::default(),
        }
    }

    #[test]
    fn a_process_finds_the_keys_that_another_gives_up() {
        use crate::core::access::regrouping::{KeyBlock, KeyFate};
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [1, 2].map(|id| notes_file_in(dir.path(), id, true));
        let planned =
            PlannedKeys { block: KeyBlock::Prefix("/".into()), fate: KeyFate::Dropped, keys: ["/a".to_owned()].into() };
        let subject = RunNoteSubject::Keys { cluster: "t".into(), planned: planned.clone() };
        first.append(&subject, RunNoteEvent::Goes).unwrap();
        let gained = PlannedKeys { fate: KeyFate::Gained, ..planned.clone() };
        assert_eq!(second.conflict_with_other_processes("t", &gained).unwrap().keys, ["/a"]);
        assert_eq!(second.conflict_with_other_processes("u", &gained), None);
        assert_eq!(second.conflict_with_other_processes("t", &planned), None);
        assert_eq!(first.conflict_with_other_processes("t", &gained), None);
    }

    #[test]
    fn a_note_is_parsed_once_when_its_line_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let notes = notes_file_in(dir.path(), 1, true);
        notes.append(&RunNoteSubject::Refresh, RunNoteEvent::Done).unwrap();
        let line = fs::read(&notes.path).unwrap();
        let is_known_with = |contents: &[u8]| {
            fs::write(&notes.path, contents).unwrap();
            !notes.no_process_has_refreshed()
        };
        assert!(!is_known_with(&line[..10]));
        assert!(is_known_with(&line));
        assert!(is_known_with(&vec![b' '; line.len()]), "the line was read again");
        assert!(!is_known_with(b""), "a shorter file is a new one");
    }

    fn cluster_subject(block: &str, name: &str, place: &str) -> RunNoteSubject {
        let cluster = PlannedCluster { name: name.to_owned(), server_locations: [place.to_owned()].into() };
        let block = block.to_owned();
        RunNoteSubject::Cluster { resource_type: block, cluster }
    }

    #[test]
    fn one_alias_learns_what_another_one_deletes() {
        let dir = tempfile::tempdir().unwrap();
        let add = |(process, refreshed), event, subject: &RunNoteSubject| {
            let notes = notes_file_in(dir.path(), process, refreshed);
            notes.append(subject, event).unwrap();
            notes.find_other_processes_opposite_plans(subject, event)
        };
        let main = cluster_subject("etcd_cluster", "main", "1");
        assert!(add((1, false), RunNoteEvent::Goes, &main).is_empty());
        assert!(add((1, false), RunNoteEvent::Comes, &main).is_empty(), "it knows its own");
        assert!(add((2, false), RunNoteEvent::Comes, &cluster_subject("etcd_k3s_cluster", "main", "1")).is_empty());
        assert!(add((2, false), RunNoteEvent::Comes, &cluster_subject("etcd_cluster", "main", "2")).is_empty());
        assert_eq!(add((2, false), RunNoteEvent::Comes, &main), std::slice::from_ref(&main));
        assert_eq!(add((3, false), RunNoteEvent::Goes, &main).len(), 2);

        // `terraform destroy` makes a normal plan of a tainted cluster first.
        let tainted = cluster_subject("etcd_cluster", "tainted", "3");
        add((6, true), RunNoteEvent::Comes, &tainted);
        assert!(add((7, false), RunNoteEvent::Goes, &tainted).is_empty());
        assert_eq!(add((8, true), RunNoteEvent::Goes, &tainted).len(), 1);

        // As in a test run: the next process destroys the cluster that this one made.
        add((4, false), RunNoteEvent::Done, &main);
        assert!(add((5, false), RunNoteEvent::Goes, &main).is_empty());
    }

    #[test]
    fn the_run_of_a_saved_plan_reads_the_notes_of_the_plan() {
        let dir = tempfile::tempdir().unwrap();
        let plan = notes_file_in(dir.path(), 1, true);
        let token = RunNoteSubject::ClusterWithToken("t".into());
        plan.append(&RunNoteSubject::Refresh, RunNoteEvent::Done).unwrap();
        plan.append(&token, RunNoteEvent::Goes).unwrap();
        let apply = RunNotesFile { path: dir.path().join("2.plans"), ..notes_file_in(dir.path(), 2, false) };
        assert!(apply.no_process_has_refreshed() && !plan.no_process_has_refreshed());
        assert_eq!(apply.last_event_in_run("1", &token), Some(RunNoteEvent::Goes));
        assert_eq!(apply.last_event_in_run("1", &RunNoteSubject::SuccessorOfCluster("t".to_owned())), None);
        assert_eq!(apply.last_event_in_run("./1", &token), None);
    }
}
