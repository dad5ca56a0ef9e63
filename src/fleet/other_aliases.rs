//! The plans of the other processes in this run of Terraform: those of other aliases, and those of earlier phases.

mod notes;

use std::sync::atomic::Ordering;
use std::sync::{LazyLock, OnceLock};

pub(crate) use notes::Event;
use notes::Notes;

use crate::core::membership::refounding::Planned;

/// The first refresh or plan looks for them: Terraform starts the provider several times in each run, often only for its schema.
static NOTES: OnceLock<LazyLock<Option<Notes>>> = OnceLock::new();

/// Has this process and those of other aliases in the same run of Terraform learn of each other's plans.
pub fn share_plans() {
    // It is called once.
    let _ = NOTES.set(LazyLock::new(Notes::of_this_run));
}

fn notes() -> Option<&'static Notes> {
    LazyLock::force(NOTES.get()?).as_ref()
}

/// Notes an event. Returns a cluster on the same servers to which another process does the opposite.
pub(crate) fn opposite(kind: &str, event: Event, planned: &Planned) -> Option<Planned> {
    notes()?.add(kind, event, planned).into_iter().next()
}

/// This process refreshes resources, so its plan is not that of `terraform destroy` alone.
pub fn refreshes() {
    if let Some(notes) = notes()
        && !notes.refreshed.swap(true, Ordering::Relaxed)
    {
        thing_done("refresh");
    }
}

/// Whether this run has `-refresh=false`. Otherwise a process refreshes before the first delete is planned, also for `terraform destroy`.
pub fn skips_refresh() -> bool {
    notes().is_some_and(Notes::none_refreshed)
}

/// Whether Terraform's command has `-refresh=false`, if the system tells. The apply of a saved plan refreshes nothing either, and does not have it.
pub fn is_told_not_to_refresh() -> Option<bool> {
    crate::host::platform::parent_arguments().map(|arguments| arguments.contains("-refresh=false"))
}

/// Whether Terraform's command destroys, if the system tells. It plans the configuration first, and a refusal there would stop it.
pub fn is_told_to_destroy() -> bool {
    let destroys = |word: &str| matches!(word, "destroy" | "-destroy" | "--destroy" | "-destroy=true");
    crate::host::platform::parent_arguments().is_some_and(|arguments| arguments.split_whitespace().any(destroys))
}

/// Whether Terraform plans each block once in a process, if the system tells. `terraform test` may keep one process for all its runs.
pub(crate) fn plans_once() -> bool {
    static ONCE: LazyLock<bool> = LazyLock::new(|| {
        let arguments = crate::host::platform::parent_arguments().unwrap_or_default();
        let command = arguments
            .split_whitespace()
            .find(|word| matches!(*word, "plan" | "apply" | "test"));
        matches!(command, Some("plan" | "apply")) && !is_told_to_destroy()
    });
    *ONCE
}

/// The name of this run, by which a later run finds its notes.
pub(crate) fn this_run() -> Option<String> {
    notes()?.run().map(str::to_owned)
}

/// Notes an event for all processes of this run, and for the run that applies its saved plan.
pub(crate) fn tell(subject: &str, event: Event) {
    if let Some(Err(error)) = notes().map(|notes| notes.write(TOLD, event, &thing(subject))) {
        tracing::debug!(%error, "other processes won't know of this plan");
    }
}

/// The last event that a run has noted with [`tell`]. Only runs of the last hour on this machine are known.
pub(crate) fn told(run: &str, subject: &str) -> Option<Event> {
    notes()?.last(run, TOLD, &thing(subject))
}

const TOLD: &str = "told";
/// The kind of everything but clusters.
const THING: &str = "thing";

fn thing(name: &str) -> Planned {
    Planned {
        name: name.to_owned(),
        places: [name.to_owned()].into(),
    }
}

/// Notes that this plan has a thing come or go. Returns whether another alias plans the opposite.
pub fn has_opposite(name: &str, goes: bool) -> bool {
    let event = if goes { Event::Goes } else { Event::Comes };
    opposite(THING, event, &thing(name)).is_some()
}

/// Notes that this process plans a thing. Returns whether an earlier process of this run has planned it.
pub fn was_planned_before(name: &str) -> bool {
    let was = has_opposite(name, true);
    has_opposite(name, false);
    was
}

/// The thing is created or deleted now.
pub fn thing_done(name: &str) {
    opposite(THING, Event::Done, &thing(name));
}

/// Notes that this plan keeps or deletes an object. Returns whether another alias does the opposite to a second object of the same thing.
/// Exactly one of two such objects was imported. Otherwise the other process may have planned the same object in an earlier run of `terraform test`.
pub(crate) fn has_twin(name: &str, imported: bool, goes: bool) -> bool {
    let name = format!("{name}, the imported one stays: {}", imported != goes);
    if notes().is_some_and(|notes| notes.refreshed.load(Ordering::Relaxed)) {
        return has_opposite(&name, goes);
    }
    // This process applies or destroys, so the plan before it is over.
    thing_done(&name);
    false
}
