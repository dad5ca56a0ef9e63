//! This process's memory of one cluster between calls of Terraform. Terraform creates, changes and deletes members by separate calls, in any order,
//! and at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, watch};

use crate::membership::k3s::shared::Shared;
use crate::membership::leaving::ClusterPlan;
use crate::membership::member_list::MemberList;
use crate::membership::replacing::Absent;

/// How long the plan of the cluster may come after that of a member.
const PLANS: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Session {
    line: Arc<tokio::sync::Mutex<()>>,
    /// The members that are to leave for good, and will not come back in this run.
    leaving: watch::Sender<BTreeSet<String>>,
    /// The members that are being removed at this moment.
    removing: watch::Sender<BTreeSet<String>>,
    /// Whether the cluster stays, by a plan of this process.
    stays: watch::Sender<Option<bool>>,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    /// The members that are to be there.
    coming: BTreeSet<String>,
    /// The list, as a quorum confirmed it, by which members of this run rest.
    ending: Option<MemberList>,
    /// This process refreshes members. If it plans too, it plans the cluster.
    refreshes: bool,
    /// The roles, users and access control that a plan of this process creates, and those that it deletes.
    planned: [BTreeSet<String>; 2],
    /// The shared options that this process has planned for each k3s server.
    options: BTreeMap<String, Shared>,
    /// The servers that a plan of this process says are gone for good.
    lost: BTreeSet<String>,
    /// The members that wait to be restarted, and the one that did not come back.
    waiting: BTreeSet<String>,
    /// Those of them that let the others go first.
    yielding: BTreeSet<String>,
    failed: Option<String>,
    round_trip: Option<Duration>,
    /// The round trips that preflights measured, in ms, by who dials whom.
    links: BTreeMap<(String, String), f64>,
    /// Whether it was seen to be founded. A cluster that is founded stays so.
    founded: Option<bool>,
    all_data_gone: bool,
    absent: Absent,
    /// The first member that was not changed because others were missing.
    refused: Option<String>,
    said: BTreeSet<String>,
    /// The servers on which this run has left the mark that the cluster was founded, or does.
    marked: BTreeSet<String>,
    restore: Option<Restore>,
    /// The refresh has reached all servers, and none has a member's data.
    no_data: bool,
}

/// The snapshot that a cluster is to be founded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore {
    /// In bytes.
    pub size: u64,
    /// The oldest minor version that reads it, if the snapshot says.
    pub needs_minor: Option<u64>,
}

impl Session {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins another run of Terraform in this process. Forgets the last run's announcements, and keeps its measurements.
    pub fn new_run(&self) {
        self.leaving.send_modify(BTreeSet::clear);
        self.stays.send_replace(None);
        let mut facts = self.facts();
        facts.coming.clear();
        facts.lost.clear();
        facts.options.clear();
        facts.planned = Default::default();
        facts.ending = None;
        facts.refreshes = false;
        (facts.all_data_gone, facts.absent) = (false, Absent::default());
        facts.founded = facts.founded.filter(|founded| *founded);
        (facts.failed, facts.refused) = (None, None);
        (facts.restore, facts.no_data) = (None, false);
        facts.said.clear();
        facts.marked.clear();
    }

    /// The place in line: its holder may change the cluster's members.
    pub async fn line(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.line).lock_owned().await
    }

    /// The place in line, if it is free.
    #[cfg(test)]
    pub fn try_line(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.line).try_lock_owned().ok()
    }

    /// A member is to leave, and will not come back in this run.
    pub fn announce_leaving(&self, member: &str) {
        self.facts().coming.remove(member);
        self.leaving.send_modify(|all| {
            all.insert(member.to_owned());
        });
    }

    /// A member is to be there.
    pub fn announce_coming(&self, member: &str) {
        let mut facts = self.facts();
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
        self.facts().coming.clone()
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
    pub fn removing(&self, member: &str) -> Removing<'_> {
        self.removing.send_modify(|all| {
            all.insert(member.to_owned());
        });
        Removing {
            session: self,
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
    pub fn ends(&self, list: &MemberList) {
        self.facts().ending = Some(list.clone());
    }

    /// The list by which members of this run rest.
    pub fn ending(&self) -> Option<MemberList> {
        self.facts().ending.clone()
    }

    /// A plan of this process has the cluster stay.
    pub fn keep_cluster(&self) {
        self.stays.send_replace(Some(true));
    }

    /// A plan of this process has the cluster go.
    pub fn end_cluster(&self) {
        self.stays
            .send_if_modified(|stays| stays.is_none() && stays.replace(false).is_none());
    }

    /// Whether a plan of this process has the cluster stay. A plan that destroys it does not, and neither does another alias of the provider.
    pub fn cluster_stays(&self) -> bool {
        *self.stays.borrow() == Some(true)
    }

    /// This process refreshes the members.
    pub fn refreshes(&self) {
        self.facts().refreshes = true;
    }

    /// The plan for the cluster, for that of a member that is to go. Terraform may plan the cluster later. With a low `-parallelism` it does so only after
    /// this call. `terraform destroy` plans in a process that refreshes nothing, and there is nothing to wait for.
    /// If the whole run `skips_refresh`, it may be an apply as well.
    pub async fn cluster_plan(&self, skips_refresh: bool) -> ClusterPlan {
        let mut stays = self.stays.subscribe();
        let may_stay = self.facts().refreshes || skips_refresh;
        if may_stay {
            let _ = tokio::time::timeout(PLANS, stays.wait_for(Option::is_some)).await;
        }
        let stays = *stays.borrow_and_update();
        match stays {
            Some(true) => ClusterPlan::Stays,
            None if may_stay => ClusterPlan::Unknown,
            Some(false) | None => ClusterPlan::Goes,
        }
    }

    /// Notes that a plan of this process has an object of this thing come or go. Returns whether it has one come and another one go.
    pub fn plans_both(&self, thing: &str, goes: bool) -> bool {
        let mut facts = self.facts();
        facts.planned[usize::from(goes)].insert(thing.to_owned());
        facts.planned.iter().all(|planned| planned.contains(thing))
    }

    /// Notes a server's planned shared options, and returns those of the others. Terraform plans server by server, so a later one learns of them.
    pub fn plans_options(&self, server: &str, own: &Shared) -> BTreeMap<String, Shared> {
        let mut facts = self.facts();
        let mut others = facts.options.clone();
        others.remove(server);
        facts.options.insert(server.to_owned(), own.clone());
        others
    }

    /// A plan of this process recovers the cluster without these servers.
    pub fn lose(&self, servers: &BTreeSet<String>) {
        self.facts().lost.clone_from(servers);
    }

    /// Whether a plan of this process recovers the cluster without this server.
    pub fn is_lost(&self, server: &str) -> bool {
        self.facts().lost.contains(server)
    }

    /// Notes the longest round trip between servers of the cluster.
    pub fn measured(&self, round_trip: Duration) {
        self.facts().round_trip = Some(round_trip);
    }

    /// The longest round trip between servers of the cluster, if this process saw it measured.
    pub fn round_trip(&self) -> Option<Duration> {
        self.facts().round_trip
    }

    /// Notes the round trips between its servers, in ms, by who dials whom.
    pub fn measured_links(&self, links: BTreeMap<(String, String), f64>) {
        self.facts().links = links;
    }

    /// The same as the state of the cluster has them, if this process saw that.
    pub fn links(&self) -> BTreeMap<(String, String), f64> {
        self.facts().links.clone()
    }

    /// Notes whether the cluster was seen to be founded.
    pub fn saw_founded(&self, founded: bool) {
        self.facts().founded = Some(founded);
    }

    /// Whether the cluster was founded, as far as this run has seen its servers.
    pub fn is_founded(&self) -> Option<bool> {
        self.facts().founded
    }

    pub fn note_absent(&self, absent: Absent) {
        self.facts().absent = absent;
    }

    /// The servers that this run's refresh found without data, or did not reach.
    pub fn absent(&self) -> Absent {
        self.facts().absent.clone()
    }

    pub fn note_all_data_gone(&self, gone: bool) {
        self.facts().all_data_gone = gone;
    }

    /// Whether this run's refresh reached all servers of the founded cluster, and found no data.
    pub fn is_all_data_gone(&self) -> bool {
        self.facts().all_data_gone
    }

    pub fn note_no_data(&self, no_data: bool) {
        self.facts().no_data = no_data;
    }

    /// Whether this run's refresh has seen that no server has data, whether the cluster was founded or not.
    pub fn has_no_data(&self) -> bool {
        self.facts().no_data
    }

    pub fn note_restore(&self, restore: Option<Restore>) {
        self.facts().restore = restore;
    }

    pub fn restore(&self) -> Option<Restore> {
        self.facts().restore
    }

    /// Notes that a member was not changed because others were missing. Returns the first such member of the cluster, if that is another one.
    pub fn refused_before(&self, member: &str) -> Option<String> {
        let mut facts = self.facts();
        let first = facts.refused.get_or_insert_with(|| member.to_owned());
        (first != member).then(|| first.clone())
    }

    /// Whether this was not said of the cluster yet. The caller says it.
    pub fn says_first(&self, what: &str) -> bool {
        self.facts().said.insert(what.to_owned())
    }

    /// Whether this run has not marked the server as one of a founded cluster. The caller does that, and says if it failed.
    pub fn marks(&self, server: &str) -> bool {
        self.facts().marked.insert(server.to_owned())
    }

    /// The server was not marked.
    pub fn not_marked(&self, server: &str) {
        self.facts().marked.remove(server);
    }

    /// Whether any member waits to be restarted.
    pub fn restarts_wait(&self) -> bool {
        !self.facts().waiting.is_empty()
    }

    /// Whether members wait to be restarted, and this one is not one of them.
    pub fn only_others_restart(&self, member: &str) -> bool {
        let facts = self.facts();
        !facts.waiting.is_empty() && !facts.waiting.contains(member)
    }

    /// A member waits to be restarted, as long as the result is kept.
    pub fn restarting(self: &Arc<Self>, member: &str) -> Restarting {
        self.facts().waiting.insert(member.to_owned());
        Restarting {
            session: Arc::clone(self),
            member: member.to_owned(),
        }
    }
}

pub struct Removing<'a> {
    session: &'a Session,
    member: String,
}

impl Drop for Removing<'_> {
    fn drop(&mut self) {
        self.session.removing.send_modify(|all| {
            all.remove(&self.member);
        });
    }
}

/// A member that waits to be restarted.
pub struct Restarting {
    session: Arc<Session>,
    member: String,
}

impl Restarting {
    /// Whether other members wait too. Those that yield don't count: after an election, the old and the new leader would wait for each other.
    pub fn others_wait(&self) -> bool {
        let facts = self.session.facts();
        let mut others = facts.waiting.difference(&facts.yielding);
        others.any(|other| *other != self.member)
    }

    pub fn set_yielding(&self, yields: bool) {
        let mut facts = self.session.facts();
        match yields {
            true => facts.yielding.insert(self.member.clone()),
            false => facts.yielding.remove(&self.member),
        };
    }

    /// The member that did not come back from its restart in this run, if there is one.
    pub fn failed(&self) -> Option<String> {
        self.session.facts().failed.clone()
    }

    /// This one did not come back.
    pub fn fail(&self) {
        self.session.facts().failed = Some(self.member.clone());
    }
}

impl Drop for Restarting {
    fn drop(&mut self) {
        self.set_yielding(false);
        self.session.facts().waiting.remove(&self.member);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn all_leave_once_the_last_one_was_announced() {
        let (session, other) = (Session::default(), Session::default());
        let members = BTreeSet::from(["a1".to_owned(), "b1".to_owned()]);
        session.announce_leaving("a1");
        other.announce_leaving("b1");
        assert!(session.until_all_leave(&members).now_or_never().is_none());
        session.announce_leaving("b1");
        assert!(session.until_all_leave(&members).now_or_never().is_some() && session.all_leave(&members));
        session.announce_coming("a1");
        assert!(session.until_all_leave(&members).now_or_never().is_none() && !session.all_leave(&members));
        assert_eq!(session.leaving(), BTreeSet::from(["b1".to_owned()]));
        assert_eq!(session.coming(), BTreeSet::from(["a1".to_owned()]));
        session.announce_leaving("a1");
        assert!(session.coming().is_empty() && other.coming().is_empty());
    }

    #[test]
    fn another_run_knows_nothing_of_the_last_one_but_what_was_measured() {
        let session = Arc::new(Session::default());
        session.announce_leaving("a1");
        session.announce_coming("c1");
        session.keep_cluster();
        session.lose(&BTreeSet::from(["a1".to_owned()]));
        session.measured(Duration::from_millis(40));
        session.restarting("b1").fail();
        assert!(session.cluster_stays() && session.is_lost("a1"));
        session.new_run();
        assert!(session.leaving().is_empty() && session.coming().is_empty());
        assert!(!session.cluster_stays() && !session.is_lost("a1"));
        assert_eq!(session.restarting("a1").failed(), None);
        assert_eq!(session.round_trip(), Some(Duration::from_millis(40)));
    }

    #[test]
    fn a_member_waits_until_it_is_done_and_its_failure_is_known() {
        let session = Arc::new(Session::default());
        let a1 = session.restarting("a1");
        assert!(!a1.others_wait() && session.restarts_wait());
        let b1 = session.restarting("b1");
        let other = Arc::new(Session::default()).restarting("c1");
        assert!(a1.others_wait() && b1.others_wait() && !other.others_wait());
        b1.fail();
        drop(b1);
        assert!(!a1.others_wait());
        assert_eq!(a1.failed().as_deref(), Some("b1"));
        assert_eq!(other.failed(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_goes_learns_whether_its_cluster_stays() {
        let session = Session::default();
        assert_eq!(session.cluster_plan(false).now_or_never(), Some(ClusterPlan::Goes));
        assert_eq!(session.cluster_plan(true).await, ClusterPlan::Unknown);
        session.refreshes();
        let (stays, ()) = tokio::join!(session.cluster_plan(false), async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            session.keep_cluster();
        });
        assert_eq!(stays, ClusterPlan::Stays);
        session.end_cluster();
        assert!(session.cluster_stays(), "it is replaced");
        let other = Session::default();
        other.refreshes();
        assert_eq!(other.cluster_plan(false).await, ClusterPlan::Unknown);
        other.end_cluster();
        assert_eq!(other.cluster_plan(false).now_or_never(), Some(ClusterPlan::Goes));
    }

    #[test]
    fn a_create_waits_for_the_removal_of_its_member() {
        let session = Session::default();
        let removing = session.removing("a1");
        assert_eq!(session.until_not_removing("b1").now_or_never(), Some(false));
        let mut create = std::pin::pin!(session.until_not_removing("a1"));
        assert!(create.as_mut().now_or_never().is_none());
        drop(removing);
        assert_eq!(create.now_or_never(), Some(true));
    }

    #[test]
    fn a_plan_that_has_one_thing_come_and_go_is_noticed() {
        let session = Arc::new(Session::default());
        assert!(!session.plans_both("role app", false) && !session.plans_both("role other", true));
        assert!(session.plans_both("role app", true) && session.plans_both("role other", false));
        session.new_run();
        assert!(!session.plans_both("role app", true));
    }

    #[test]
    fn one_has_the_place_in_line() {
        let session = Arc::new(Session::default());
        let place = session.line().now_or_never();
        assert!(place.is_some() && session.try_line().is_none());
        drop(place);
        assert!(session.try_line().is_some());
    }
}
