//! Notes that the provider's processes in one run of Terraform leave for each other. Terraform starts a process for each alias and each phase, and
//! each sees only its own resources.
//!
//! A function whose name begins with `note` writes. The notes may be missing, as for a saved plan on another machine.

mod file;

use std::sync::atomic::Ordering;
use std::sync::{LazyLock, OnceLock};

use file::Notes;
pub(crate) use file::{Event, Subject};

/// The first refresh or plan looks for them: Terraform starts the provider several times in each run, often only for its schema.
static NOTES: OnceLock<LazyLock<Option<Notes>>> = OnceLock::new();

/// Has this process share notes with the others of its run.
pub fn share() {
    // It is called once.
    let _ = NOTES.set(LazyLock::new(Notes::for_current_run));
}

fn notes() -> Option<&'static Notes> {
    LazyLock::force(NOTES.get()?).as_ref()
}

/// Notes an event for all processes of this run, and for the run that applies its saved plan.
pub(crate) fn note(subject: &Subject, event: Event) {
    if let Some(Err(error)) = notes().map(|notes| notes.write(subject, event)) {
        tracing::debug!(%error, "other processes won't know of this plan");
    }
}

/// Notes an event, and returns the subject as another process has it that plans the opposite. It writes first, so of two processes at least one
/// finds the other.
pub(crate) fn note_and_find_opposite(subject: &Subject, event: Event) -> Option<Subject> {
    note(subject, event);
    notes()?.opposites(subject, event).into_iter().next()
}

/// Notes that this process refreshes resources, so its plan is not that of `terraform destroy` alone.
pub fn note_refresh() {
    if notes().is_some_and(|notes| !notes.refreshed.swap(true, Ordering::Relaxed)) {
        note(&Subject::Refresh, Event::Done);
    }
}

/// Whether this process has refreshed resources. Otherwise it applies or destroys, or its run has `-refresh=false`.
pub(crate) fn has_refreshed() -> bool {
    notes().is_some_and(|notes| notes.refreshed.load(Ordering::Relaxed))
}

/// Whether no process of this run has refreshed. Without `-refresh=false`, one does before the first delete is planned, also for `terraform destroy`.
pub fn none_refreshed() -> bool {
    notes().is_some_and(Notes::none_refreshed)
}

/// Whether another process of this run has a note on the subject.
pub(crate) fn is_noted_elsewhere(subject: &Subject) -> bool {
    notes().is_some_and(|notes| notes.is_noted_elsewhere(subject))
}

/// The name of this run, by which a later run finds its notes.
pub(crate) fn this_run() -> Option<String> {
    notes()?.run().map(str::to_owned)
}

/// The last event that a run has noted. Only runs of the last hour on this machine are known.
pub(crate) fn last(run: &str, subject: &Subject) -> Option<Event> {
    notes()?.last(run, subject)
}
