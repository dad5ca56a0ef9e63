//! The members that are to join in this run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::locked;

#[derive(Default)]
pub struct Joins {
    /// Those that wait for no restart of another member.
    under_way: Mutex<BTreeSet<String>>,
}

impl Joins {
    pub fn any_is_under_way(&self) -> bool {
        !locked(&self.under_way).is_empty()
    }

    /// A member is to join, as long as the result is kept.
    pub fn begin(self: &Arc<Self>, member: &str) -> Joining {
        let joining = Joining {
            joins: Arc::clone(self),
            member: member.to_owned(),
        };
        joining.set_held_up(false);
        joining
    }
}

/// A member that is to join.
pub struct Joining {
    joins: Arc<Joins>,
    member: String,
}

impl Joining {
    /// A join that is held up waits for restarts, so no restart may wait for it.
    pub fn set_held_up(&self, is_held_up: bool) {
        let mut under_way = locked(&self.joins.under_way);
        match is_held_up {
            true => under_way.remove(&self.member),
            false => under_way.insert(self.member.clone()),
        };
    }
}

impl Drop for Joining {
    fn drop(&mut self) {
        self.set_held_up(true);
    }
}
