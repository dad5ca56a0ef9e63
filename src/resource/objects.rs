//! The identities of Terraform's objects: made at their create, kept in their private state, and known to this process for what it has
//! created or planned. What decides is [`crate::membership::incarnation`].

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use super::connections::Connections;
use super::other_aliases;
use super::private_state::{Note, PrivateState};
use super::random::random_text;
use crate::membership::incarnation::Incarnation;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// A fresh identity.
///
/// # Errors
/// If the machine gives no random text.
pub fn fresh() -> Result<Incarnation, Diagnostic> {
    let text = random_text()?;
    Incarnation::parse(&text).ok_or_else(|| Diagnostic::error("No random text could be made", text))
}

/// Which object each thing belongs to, as far as this process has created or planned it.
#[derive(Default)]
pub struct Newest {
    objects: Mutex<HashMap<String, Option<Incarnation>>>,
    /// The objects of each thing that a plan keeps, and those that it deletes.
    planned: Mutex<HashMap<String, [Option<Option<Incarnation>>; 2]>>,
    /// Whether this process makes the plans of several runs, as `terraform test` has it.
    later_run: AtomicBool,
}

impl Newest {
    /// Notes to which object a thing belongs; says what was noted before.
    pub fn note(&self, thing: &str, object: Option<Incarnation>) -> Option<Option<Incarnation>> {
        let mut objects = self.objects.lock().unwrap_or_else(PoisonError::into_inner);
        objects.insert(thing.to_owned(), object)
    }

    /// Puts back what was noted before.
    pub fn put_back(&self, thing: &str, before: Option<Option<Incarnation>>) {
        let mut objects = self.objects.lock().unwrap_or_else(PoisonError::into_inner);
        match before {
            Some(before) => objects.insert(thing.to_owned(), before),
            None => objects.remove(thing),
        };
    }

    /// Another run begins, so earlier plans no longer count.
    pub fn new_run(&self) {
        self.later_run.store(true, Ordering::Relaxed);
    }

    /// Notes that a plan keeps this object of the thing, or deletes it. Returns whether it does both: an import gave the object a second address.
    /// An object that was imported has no identity before its first apply.
    fn is_planned_twice(&self, thing: &str, object: Option<&Incarnation>, goes: bool) -> bool {
        let mut planned = self.planned.lock().unwrap_or_else(PoisonError::into_inner);
        let of_thing = planned.entry(thing.to_owned()).or_default();
        of_thing[usize::from(goes)] = Some(object.cloned());
        matches!(of_thing, [Some(kept), Some(deleted)] if kept.is_none() || kept == deleted)
    }

    /// Whether the thing belongs to a newer object; `None` where this process does not know.
    pub fn is_superseded(&self, thing: &str, own: Option<&Incarnation>) -> Option<bool> {
        let objects = self.objects.lock().unwrap_or_else(PoisonError::into_inner);
        objects.get(thing).map(|newest| newest.as_ref() != own)
    }
}

/// Members of one kind, as their blocks have them.
pub struct Members {
    /// The type of the block.
    pub block: &'static str,
    /// The attribute of its `cluster` that sets clusters apart.
    pub cluster: &'static str,
    /// The name of one in this process, by its cluster and its server.
    pub thing: fn(&str, &str) -> String,
}

impl Members {
    /// The same as [`refuse_twice`] for the member with this state.
    pub fn refuse_twice(&self, connections: &Connections, prior: &Value, private: &[u8], goes: bool) -> Diagnostics {
        let (cluster, server) = (
            prior.at(&["cluster", self.cluster]).as_str(),
            prior.get("server").as_str(),
        );
        let Some((cluster, server)) = cluster.zip(server) else {
            return Diagnostics::new();
        };
        let (thing, private) = ((self.thing)(cluster, server), PrivateState::read(private));
        let name = format!("member {server}");
        refuse_twice(connections, (self.block, &name), (&thing, &private), goes)
    }
}

/// Refuses a plan that keeps an object at one address, and deletes it at another one. `block` is its type, and `name` is for the user.
pub fn refuse_twice(
    connections: &Connections,
    (block, name): (&str, &str),
    (thing, private): (&str, &PrivateState),
    goes: bool,
) -> Diagnostics {
    let object = private.object.as_ref();
    // Only imported objects count as kept: in `terraform test`, the other process may be that of an earlier run.
    let elsewhere =
        (goes || private.has(Note::FromImport)) && other_aliases::has_opposite(&format!("imported {thing}"), goes);
    let newest = connections.newest();
    let Some(newest) = newest.filter(|newest| newest.is_planned_twice(thing, object, goes) || elsewhere) else {
        return Diagnostics::new();
    };
    if newest.later_run.load(Ordering::Relaxed) {
        // The run before this one changed nothing, so its end was not noticed.
        newest.planned.lock().unwrap_or_else(PoisonError::into_inner).clear();
        connections.new_run();
        return Diagnostics::new();
    }
    let detail = format!(
        "The state has it at two addresses, probably because of an import. The plan deletes one of them, and that would delete {name} itself. \
         Nothing was changed. If the old address shall go, write this block. Terraform then forgets that address, and changes no server:\n\n  \
         removed {{\n    from = {block}.<old>\n    lifecycle {{\n      destroy = false\n    }}\n  }}"
    );
    let summary = format!("The plan would delete {name}, which has two addresses");
    Diagnostic::error(summary, detail).into()
}

/// An object that is being created. Unless it is kept, what was known before counts again.
pub struct Creating<'a> {
    connections: &'a Connections,
    thing: String,
    before: Option<Option<Incarnation>>,
    kept: bool,
}

impl<'a> Creating<'a> {
    /// The thing belongs to this object from now on.
    pub fn new(connections: &'a Connections, thing: String, object: &Incarnation) -> Self {
        let before = connections
            .newest()
            .and_then(|newest| newest.note(&thing, Some(object.clone())));
        Self {
            connections,
            thing,
            before,
            kept: false,
        }
    }

    /// It is there.
    pub fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for Creating<'_> {
    fn drop(&mut self) {
        if !self.kept
            && let Some(newest) = self.connections.newest()
        {
            newest.put_back(&self.thing, self.before.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_not_kept_and_deleted_at_once() {
        let one = Incarnation::parse("0a");
        let other = Incarnation::parse("1b");
        let planned = |kept: &Option<Incarnation>, deleted: &Option<Incarnation>| {
            let newest = Newest::default();
            assert!(!newest.is_planned_twice("m", kept.as_ref(), false));
            assert!(!newest.is_planned_twice("n", deleted.as_ref(), true));
            newest.is_planned_twice("m", deleted.as_ref(), true)
        };
        assert!(planned(&one, &one));
        assert!(planned(&None, &one), "imported");
        assert!(planned(&None, &None));
        assert!(!planned(&other, &one), "a deposed object");
    }

    #[test]
    fn what_a_process_has_created_belongs_to_that() {
        let one = |text: &str| Incarnation::parse(text);
        let newest = Newest::default();
        assert_eq!(newest.is_superseded("m", one("0a").as_ref()), None);
        newest.note("m", None);
        assert_eq!(newest.is_superseded("m", None), Some(false));
        let before = newest.note("m", one("1b"));
        assert_eq!(newest.is_superseded("m", None), Some(true));
        assert_eq!(newest.is_superseded("m", one("1b").as_ref()), Some(false));
        newest.put_back("m", before);
        assert_eq!(newest.is_superseded("m", None), Some(false));
        newest.put_back("m", None);
        assert_eq!(newest.is_superseded("m", None), None);
    }
}
