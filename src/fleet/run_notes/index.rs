//! The notes of one file in memory. Each of a plan's thousands of blocks looks up notes, so each line is parsed once.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use super::note::{RunNote, RunNoteSubject};

#[derive(Debug, Default)]
pub(super) struct NoteIndex {
    parsed_bytes: u64,
    notes: Vec<RunNote>,
    positions_by_heading: HashMap<String, Vec<usize>>,
}

impl NoteIndex {
    /// Adds the notes that were appended to the file since the last call.
    pub(super) fn catch_up(&mut self, path: &Path) -> io::Result<()> {
        let mut file = File::open(path)?;
        // Another run has deleted the file for its age, and this run has begun a new one.
        if file.metadata()?.len() < self.parsed_bytes {
            *self = Self::default();
        }
        let mut appended = Vec::new();
        file.seek(SeekFrom::Start(self.parsed_bytes))?;
        file.read_to_end(&mut appended)?;
        // Another process may still be writing the last line.
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &appended) {
            if let Ok(note) = serde_json::from_slice(&appended[start..end]) {
                self.insert(note);
            }
            start = end + 1;
        }
        self.parsed_bytes += start as u64;
        Ok(())
    }

    fn insert(&mut self, note: RunNote) {
        for heading in note.subject.headings() {
            self.positions_by_heading.entry(heading).or_default().push(self.notes.len());
        }
        self.notes.push(note);
    }

    /// The notes on the subject, oldest first.
    pub(super) fn about<'a>(&'a self, subject: &'a RunNoteSubject) -> impl DoubleEndedIterator<Item = &'a RunNote> {
        let positions = subject.headings().into_iter().filter_map(|heading| self.positions_by_heading.get(&heading));
        let mut positions: Vec<usize> = positions.flatten().copied().collect();
        positions.sort_unstable();
        positions.dedup();
        let notes = positions.into_iter().map(|position| &self.notes[position]);
        notes.filter(|note| note.subject.is_same_subject(subject))
    }
}
