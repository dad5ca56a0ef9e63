//! Notes that the provider's processes in one run of Terraform leave for each other. Terraform starts a process for
//! each alias and each phase, and each sees only its own resources.
//!
//! A function whose name begins with `note` writes. The notes may be missing, as for a saved plan on another machine.

mod file;

use std::sync::atomic::Ordering;
use std::sync::{LazyLock, OnceLock};

use file::NotesFile;
pub(crate) use file::{NoteSubject, PlanEvent};

/// This run's notes, opened at the first refresh or plan: Terraform starts the provider several times in each run,
/// often only for its schema.
static RUN_NOTES: OnceLock<LazyLock<Option<NotesFile>>> = OnceLock::new();

/// Makes this process share notes with the other provider processes of its run.
pub fn enable_sharing() {
    // It is called once.
    let _ = RUN_NOTES.set(LazyLock::new(NotesFile::for_current_run));
}

fn notes_file() -> Option<&'static NotesFile> {
    LazyLock::force(RUN_NOTES.get()?).as_ref()
}

/// Records an event for all processes of this run, and for the run that applies its saved plan.
pub(crate) fn note(subject: &NoteSubject, event: PlanEvent) {
    if let Some(Err(error)) = notes_file().map(|notes| notes.append(subject, event)) {
        tracing::debug!(%error, "other processes won't know of this plan");
    }
}

/// Records an event, and returns the matching subject of another process that plans the opposite, such as a create for
/// a delete. It writes before it reads, so of two processes at least one finds the other.
pub(crate) fn note_and_find_opposite(subject: &NoteSubject, event: PlanEvent) -> Option<NoteSubject> {
    note(subject, event);
    notes_file()?.find_opposite_plans(subject, event).into_iter().next()
}

/// Notes that this process refreshes resources, so its plan is not that of `terraform destroy` alone.
pub fn note_refresh() {
    if notes_file().is_some_and(|notes| !notes.has_refreshed.swap(true, Ordering::Relaxed)) {
        note(&NoteSubject::Refresh, PlanEvent::Done);
    }
}

/// Whether this process has refreshed resources. Otherwise it applies or destroys, or its run has `-refresh=false`.
pub(crate) fn has_refreshed() -> bool {
    notes_file().is_some_and(|notes| notes.has_refreshed.load(Ordering::Relaxed))
}

/// Whether no process of this run has refreshed. Without `-refresh=false`, one does before the first delete is planned,
/// also for `terraform destroy`.
pub fn no_process_has_refreshed() -> bool {
    notes_file().is_some_and(NotesFile::no_process_has_refreshed)
}

/// Whether another process of this run has a note on the subject.
pub(crate) fn is_noted_by_other_process(subject: &NoteSubject) -> bool {
    notes_file().is_some_and(|notes| notes.is_noted_by_other_process(subject))
}

/// The ID of this Terraform run, by which a later run finds its notes.
pub(crate) fn current_run_id() -> Option<String> {
    notes_file()?.run_id().map(str::to_owned)
}

/// The last event that the given run has recorded for the subject. Only runs of the last hour on this machine are
/// known.
pub(crate) fn last_event_in_run(run: &str, subject: &NoteSubject) -> Option<PlanEvent> {
    notes_file()?.last_event_in_run(run, subject)
}
