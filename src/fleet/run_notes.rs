//! Notes that the provider's processes in one run of Terraform leave for each other. Terraform starts a process for
//! each alias and each phase, and each sees only its own resources.
//!
//! A function whose name begins with `note` writes. The notes may be missing, as for a saved plan on another machine.

mod file;
mod index;
mod note;

use std::sync::atomic::Ordering;
use std::sync::{LazyLock, OnceLock};

use crate::core::access::regrouping::{PlannedKeys, Regrouping};
use file::RunNotesFile;
pub(crate) use note::{RunNoteEvent, RunNoteSubject};

/// This run's notes, opened at the first refresh or plan: Terraform starts the provider several times in each run,
/// often only for its schema.
static RUN_NOTES: OnceLock<LazyLock<Option<RunNotesFile>>> = OnceLock::new();

/// Makes this process share notes with the other provider processes of its run.
pub fn enable_sharing_between_processes() {
    // It is called once.
    let _ = RUN_NOTES.set(LazyLock::new(RunNotesFile::for_current_run));
}

fn notes_file() -> Option<&'static RunNotesFile> {
    LazyLock::force(RUN_NOTES.get()?).as_ref()
}

/// Records an event for all processes of this run, and for the run that applies its saved plan.
pub(crate) fn append_note(subject: &RunNoteSubject, event: RunNoteEvent) {
    if let Some(Err(error)) = notes_file().map(|notes| notes.append(subject, event)) {
        tracing::debug!(%error, "other processes won't know of this plan");
    }
}

/// Records an event, and returns the matching subject of another process that plans the opposite, such as a create for
/// a delete. It writes before it reads, so of two processes at least one finds the other.
pub(crate) fn append_note_and_find_opposite_plan(
    subject: &RunNoteSubject,
    event: RunNoteEvent,
) -> Option<RunNoteSubject> {
    append_note(subject, event);
    notes_file()?.find_other_processes_opposite_plans(subject, event).into_iter().next()
}

/// Notes the keys that a block gains or gives up, and returns the first conflict with a block of another process.
pub(crate) fn note_planned_keys(cluster: &str, keys: &PlannedKeys) -> Option<Regrouping> {
    let subject = RunNoteSubject::Keys { cluster: cluster.to_owned(), planned: keys.clone() };
    append_note(&subject, RunNoteEvent::from_is_delete(!keys.is_gain()));
    notes_file()?.conflict_with_other_processes(cluster, keys)
}

/// Notes that this process refreshes resources, so its plan is not that of `terraform destroy` alone.
pub fn note_that_process_refreshed() {
    if notes_file().is_some_and(|notes| !notes.this_process_has_refreshed.swap(true, Ordering::Relaxed)) {
        append_note(&RunNoteSubject::Refresh, RunNoteEvent::Done);
    }
}

/// Whether this process has refreshed resources. Otherwise it applies or destroys, or its run has `-refresh=false`.
pub(super) fn this_process_has_refreshed() -> bool {
    notes_file().is_some_and(|notes| notes.this_process_has_refreshed.load(Ordering::Relaxed))
}

/// Whether no process of this run has refreshed. Without `-refresh=false`, one does before the first delete is planned,
/// also for `terraform destroy`.
pub(super) fn no_process_has_refreshed() -> bool {
    notes_file().is_some_and(RunNotesFile::no_process_has_refreshed)
}

/// Whether another process of this run has a note on the subject.
pub(super) fn is_noted_by_other_process(subject: &RunNoteSubject) -> bool {
    notes_file().is_some_and(|notes| notes.is_noted_by_other_process(subject))
}

/// The ID of this Terraform run, by which a later run finds its notes. `None` if the run has no notes file.
pub(crate) fn current_run_id() -> Option<String> {
    notes_file()?.run_id().map(str::to_owned)
}

/// The last event that the given run has recorded for the subject. Only runs of the last hour on this machine are
/// known.
pub(crate) fn last_event_in_run(run: &str, subject: &RunNoteSubject) -> Option<RunNoteEvent> {
    notes_file()?.last_event_in_run(run, subject)
}
