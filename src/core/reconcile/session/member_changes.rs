//! The members that come and go in this run.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tokio::sync::watch;

use super::lock_ignoring_poison;
use crate::core::membership::member_list::MemberList;

#[derive(Default)]
pub struct MemberChanges {
    /// The members that are to leave for good, and will not come back in this run.
    leaving_members: watch::Sender<BTreeSet<String>>,
    /// The members that are being removed at this moment.
    removals_in_progress: watch::Sender<BTreeSet<String>>,
    state: Mutex<MemberChangesState>,
}

#[derive(Default)]
struct MemberChangesState {
    /// The members that are to be there.
    incoming_members: BTreeSet<String>,
    /// The list, as a quorum confirmed it, by which members of this run rest.
    member_list_at_teardown: Option<MemberList>,
}

impl MemberChanges {
    pub(super) fn clear(&self) {
        self.leaving_members.send_modify(BTreeSet::clear);
        *lock_ignoring_poison(&self.state) = MemberChangesState::default();
    }

    /// A member is to leave, and will not come back in this run.
    pub fn announce_leaving(&self, member: &str) {
        lock_ignoring_poison(&self.state).incoming_members.remove(member);
        self.leaving_members.send_modify(|all| {
            all.insert(member.to_owned());
        });
    }

    /// A member is to be there.
    pub fn announce_incoming(&self, member: &str) {
        let mut facts = lock_ignoring_poison(&self.state);
        facts.incoming_members.insert(member.to_owned());
        facts.member_list_at_teardown = None;
        drop(facts);
        self.leaving_members.send_modify(|all| {
            all.remove(member);
        });
    }

    /// The members that are to leave for good, as far as Terraform asked for that.
    pub fn leaving_members(&self) -> BTreeSet<String> {
        self.leaving_members.borrow().clone()
    }

    /// The members that are to be there, as far as Terraform asked for that.
    pub fn incoming_members(&self) -> BTreeSet<String> {
        lock_ignoring_poison(&self.state).incoming_members.clone()
    }

    /// Whether all of these members are to leave for good.
    pub fn are_all_leaving(&self, members: &BTreeSet<String>) -> bool {
        self.leaving_members.borrow().is_superset(members)
    }

    /// Waits until all of these members are to leave for good.
    pub async fn wait_until_all_are_leaving(&self, members: &BTreeSet<String>) {
        let mut leaving = self.leaving_members.subscribe();
        // The sender is `self`, and lives as long as this.
        let _ = leaving.wait_for(|all| all.is_superset(members)).await;
    }

    /// A member is being removed, as long as the result is kept.
    pub fn begin_removal(&self, member: &str) -> RemovalGuard<'_> {
        self.removals_in_progress.send_modify(|all| {
            all.insert(member.to_owned());
        });
        RemovalGuard {
            member_changes: self,
            member: member.to_owned(),
        }
    }

    /// Waits until a member is not being removed. Returns whether it was.
    pub async fn wait_for_removal_to_end(&self, member: &str) -> bool {
        let mut removing = self.removals_in_progress.subscribe();
        let was = removing.borrow_and_update().contains(member);
        if was {
            // The sender is `self`, and lives as long as this.
            let _ = removing.wait_for(|all| !all.contains(member)).await;
        }
        was
    }

    /// All members in this list leave in this run, so they are stopped without a change of the list.
    pub fn record_teardown_member_list(&self, list: &MemberList) {
        lock_ignoring_poison(&self.state).member_list_at_teardown = Some(list.clone());
    }

    /// The list by which members of this run rest.
    pub fn member_list_at_teardown(&self) -> Option<MemberList> {
        lock_ignoring_poison(&self.state).member_list_at_teardown.clone()
    }
}

pub struct RemovalGuard<'a> {
    member_changes: &'a MemberChanges,
    member: String,
}

impl Drop for RemovalGuard<'_> {
    fn drop(&mut self) {
        self.member_changes.removals_in_progress.send_modify(|all| {
            all.remove(&self.member);
        });
    }
}
