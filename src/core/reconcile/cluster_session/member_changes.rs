//! The members that this run creates, keeps or removes.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::membership::member_list::MemberList;

#[derive(Default)]
pub struct MemberChangesOfRun {
    /// The members that are to be removed permanently, and will not come back in this run.
    members_to_remove_permanently: watch::Sender<BTreeSet<String>>,
    /// The members that are being removed at this moment.
    removals_in_progress: watch::Sender<BTreeSet<String>>,
    state: Mutex<MemberChangesOfRunState>,
}

#[derive(Default)]
struct MemberChangesOfRunState {
    /// The members that Terraform creates or updates in this run.
    created_or_updated_members: BTreeSet<String>,
    /// The servers whose members have left the cluster in this run, and were removed from them.
    vacated_servers: BTreeSet<String>,
    /// The member list that a quorum confirmed when this run began to stop all members with their data in place.
    member_list_before_teardown: Option<MemberList>,
}

impl MemberChangesOfRun {
    pub(super) fn clear(&self) {
        self.members_to_remove_permanently.send_modify(BTreeSet::clear);
        *self.state.lock() = MemberChangesOfRunState::default();
    }

    /// Records that a member is to be removed permanently, and will not come back in this run.
    pub(crate) fn announce_permanent_removal(&self, member: &str) {
        self.state.lock().created_or_updated_members.remove(member);
        self.members_to_remove_permanently.send_modify(|names| {
            names.insert(member.to_owned());
        });
    }

    /// Records that Terraform creates or updates a member in this run, which cancels its announced removal.
    pub fn announce_create_or_update(&self, member: &str) {
        let mut state = self.state.lock();
        state.created_or_updated_members.insert(member.to_owned());
        state.vacated_servers.remove(member);
        state.member_list_before_teardown = None;
        drop(state);
        self.members_to_remove_permanently.send_modify(|names| {
            names.remove(member);
        });
    }

    /// Returns the members whose permanent removal Terraform has requested so far in this run.
    pub fn members_to_remove_permanently(&self) -> BTreeSet<String> {
        self.members_to_remove_permanently.borrow().clone()
    }

    /// Returns the members whose creation or update Terraform has requested so far in this run.
    pub(crate) fn created_or_updated_members(&self) -> BTreeSet<String> {
        self.state.lock().created_or_updated_members.clone()
    }

    /// Records that a server's member has left the cluster, and that its service, keys and data were removed.
    pub fn record_vacated_server(&self, server: &str) {
        self.state.lock().vacated_servers.insert(server.to_owned());
    }

    /// Returns the servers that this run has vacated. Terraform may have deleted their machines since.
    pub fn vacated_servers(&self) -> BTreeSet<String> {
        self.state.lock().vacated_servers.clone()
    }

    /// Whether the permanent removal of all these members has been announced.
    pub fn are_all_removals_announced(&self, members: &BTreeSet<String>) -> bool {
        self.members_to_remove_permanently.borrow().is_superset(members)
    }

    /// Waits until the permanent removal of all these members has been announced.
    pub(crate) async fn wait_until_all_removals_announced(&self, members: &BTreeSet<String>) {
        let mut receiver = self.members_to_remove_permanently.subscribe();
        // The sender is `self`, and lives as long as this.
        let _ = receiver.wait_for(|names| names.is_superset(members)).await;
    }

    /// Marks a member as being removed until the returned guard is dropped.
    pub(crate) fn mark_removal_in_progress(&self, member: &str) -> RemovalInProgressGuard<'_> {
        self.removals_in_progress.send_modify(|names| {
            names.insert(member.to_owned());
        });
        RemovalInProgressGuard { member_changes: self, member: member.to_owned() }
    }

    /// Waits until no removal of this member is in progress. Returns `true` if one was in progress.
    pub(crate) async fn wait_for_removal_to_end(&self, member: &str) -> bool {
        let mut receiver = self.removals_in_progress.subscribe();
        let was_in_progress = receiver.borrow_and_update().contains(member);
        if was_in_progress {
            // The sender is `self`, and lives as long as this.
            let _ = receiver.wait_for(|names| !names.contains(member)).await;
        }
        was_in_progress
    }

    /// Records that all members in `list` are removed in this run, so they are stopped without changes of the member
    /// list.
    pub(crate) fn record_member_list_before_teardown(&self, list: &MemberList) {
        self.state.lock().member_list_before_teardown = Some(list.clone());
    }

    /// Returns the member list that a quorum confirmed when this run began to stop all members, or `None` if it has not
    /// begun to.
    pub(crate) fn member_list_before_teardown(&self) -> Option<MemberList> {
        self.state.lock().member_list_before_teardown.clone()
    }
}

pub struct RemovalInProgressGuard<'a> {
    member_changes: &'a MemberChangesOfRun,
    member: String,
}

impl Drop for RemovalInProgressGuard<'_> {
    fn drop(&mut self) {
        self.member_changes.removals_in_progress.send_modify(|names| {
            names.remove(&self.member);
        });
    }
}
