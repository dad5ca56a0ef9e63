//! The members that come and go in this run.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tokio::sync::watch;

use super::locked;
use crate::core::membership::member_list::MemberList;

#[derive(Default)]
pub struct Departures {
    /// The members that are to leave for good, and will not come back in this run.
    leaving: watch::Sender<BTreeSet<String>>,
    /// The members that are being removed at this moment.
    removing: watch::Sender<BTreeSet<String>>,
    state: Mutex<MemberChangesState>,
}

#[derive(Default)]
struct MemberChangesState {
    /// The members that are to be there.
    coming: BTreeSet<String>,
    /// The list, as a quorum confirmed it, by which members of this run rest.
    ending: Option<MemberList>,
}

impl Departures {
    pub(super) fn clear(&self) {
        self.leaving.send_modify(BTreeSet::clear);
        *locked(&self.state) = MemberChangesState::default();
    }

    /// A member is to leave, and will not come back in this run.
    pub fn announce_leaving(&self, member: &str) {
        locked(&self.state).coming.remove(member);
        self.leaving.send_modify(|all| {
            all.insert(member.to_owned());
        });
    }

    /// A member is to be there.
    pub fn announce_coming(&self, member: &str) {
        let mut facts = locked(&self.state);
        facts.coming.insert(member.to_owned());
        facts.ending = None;
        drop(facts);
        self.leaving.send_modify(|all| {
            all.remove(member);
        });
    }

    /// The members that are to leave for good, as far as Terraform asked for that.
    pub fn leaving(&self) -> BTreeSet<String> {
        self.leaving.borrow().clone()
    }

    /// The members that are to be there, as far as Terraform asked for that.
    pub fn coming(&self) -> BTreeSet<String> {
        locked(&self.state).coming.clone()
    }

    /// Whether all of these members are to leave for good.
    pub fn all_leave(&self, members: &BTreeSet<String>) -> bool {
        self.leaving.borrow().is_superset(members)
    }

    /// Waits until all of these members are to leave for good.
    pub async fn until_all_leave(&self, members: &BTreeSet<String>) {
        let mut leaving = self.leaving.subscribe();
        // The sender is `self`, and lives as long as this.
        let _ = leaving.wait_for(|all| all.is_superset(members)).await;
    }

    /// A member is being removed, as long as the result is kept.
    pub fn begin_removal(&self, member: &str) -> Removing<'_> {
        self.removing.send_modify(|all| {
            all.insert(member.to_owned());
        });
        Removing {
            departures: self,
            member: member.to_owned(),
        }
    }

    /// Waits until a member is not being removed. Returns whether it was.
    pub async fn until_not_removing(&self, member: &str) -> bool {
        let mut removing = self.removing.subscribe();
        let was = removing.borrow_and_update().contains(member);
        if was {
            // The sender is `self`, and lives as long as this.
            let _ = removing.wait_for(|all| !all.contains(member)).await;
        }
        was
    }

    /// All members in this list leave in this run, so they are stopped without a change of the list.
    pub fn note_ending(&self, list: &MemberList) {
        locked(&self.state).ending = Some(list.clone());
    }

    /// The list by which members of this run rest.
    pub fn ending(&self) -> Option<MemberList> {
        locked(&self.state).ending.clone()
    }
}

pub struct Removing<'a> {
    departures: &'a Departures,
    member: String,
}

impl Drop for Removing<'_> {
    fn drop(&mut self) {
        self.departures.removing.send_modify(|all| {
            all.remove(&self.member);
        });
    }
}
