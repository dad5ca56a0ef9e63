use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt as _;

use super::*;
use crate::core::membership::leaving::ClusterPlan;

#[test]
fn all_leave_once_the_last_one_was_announced() {
    let (session, other) = (Session::default(), Session::default());
    let members = BTreeSet::from(["a1".to_owned(), "b1".to_owned()]);
    session.departures.announce_leaving("a1");
    other.departures.announce_leaving("b1");
    assert!(session.departures.until_all_leave(&members).now_or_never().is_none());
    session.departures.announce_leaving("b1");
    assert!(
        session.departures.until_all_leave(&members).now_or_never().is_some() && session.departures.all_leave(&members)
    );
    session.departures.announce_coming("a1");
    assert!(
        session.departures.until_all_leave(&members).now_or_never().is_none()
            && !session.departures.all_leave(&members)
    );
    assert_eq!(session.departures.leaving(), BTreeSet::from(["b1".to_owned()]));
    assert_eq!(session.departures.coming(), BTreeSet::from(["a1".to_owned()]));
    session.departures.announce_leaving("a1");
    assert!(session.departures.coming().is_empty() && other.departures.coming().is_empty());
}

#[test]
fn a_new_run_forgets_everything_except_measurements() {
    let session = Arc::new(Session::default());
    session.departures.announce_leaving("a1");
    session.departures.announce_coming("c1");
    session.plans.keep_cluster();
    session.plans.note_lost(&BTreeSet::from(["a1".to_owned()]));
    session.measured.note_round_trip(Duration::from_millis(40));
    session.restarts.begin_waiting("b1").fail();
    assert!(session.plans.cluster_stays() && session.plans.is_lost("a1"));
    session.begin_run();
    assert!(session.departures.leaving().is_empty() && session.departures.coming().is_empty());
    assert!(!session.plans.cluster_stays() && !session.plans.is_lost("a1"));
    assert_eq!(session.restarts.begin_waiting("a1").failed(), None);
    assert_eq!(session.measured.round_trip(), Some(Duration::from_millis(40)));
}

#[test]
fn a_member_waits_until_it_is_done_and_its_failure_is_known() {
    let session = Arc::new(Session::default());
    let a1 = session.restarts.begin_waiting("a1");
    assert!(!a1.others_wait() && session.restarts.any_waits());
    let b1 = session.restarts.begin_waiting("b1");
    let other = Arc::new(Session::default()).restarts.begin_waiting("c1");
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
    assert_eq!(
        session.plans.cluster_plan(false).now_or_never(),
        Some(ClusterPlan::MayBeDestroyed)
    );
    assert_eq!(session.plans.cluster_plan(true).await, ClusterPlan::Unknown);
    session.plans.note_refresh();
    let (stays, ()) = tokio::join!(session.plans.cluster_plan(false), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        session.plans.keep_cluster();
    });
    assert_eq!(stays, ClusterPlan::Stays);
    session.plans.end_cluster();
    assert!(session.plans.cluster_stays(), "it is replaced");
    let other = Session::default();
    other.plans.note_refresh();
    assert_eq!(other.plans.cluster_plan(false).await, ClusterPlan::Unknown);
    other.plans.end_cluster();
    assert_eq!(
        other.plans.cluster_plan(false).now_or_never(),
        Some(ClusterPlan::MayBeDestroyed)
    );
}

#[test]
fn a_create_waits_for_the_removal_of_its_member() {
    let session = Session::default();
    let removing = session.departures.begin_removal("a1");
    assert_eq!(session.departures.until_not_removing("b1").now_or_never(), Some(false));
    let mut create = std::pin::pin!(session.departures.until_not_removing("a1"));
    assert!(create.as_mut().now_or_never().is_none());
    drop(removing);
    assert_eq!(create.now_or_never(), Some(true));
}

#[test]
fn a_plan_that_creates_and_deletes_the_same_role_is_detected() {
    let session = Arc::new(Session::default());
    assert!(!session.plans.note_object("role app", false) && !session.plans.note_object("role other", true));
    assert!(session.plans.note_object("role app", true) && session.plans.note_object("role other", false));
    session.begin_run();
    assert!(!session.plans.note_object("role app", true));
}

#[test]
fn one_has_the_place_in_line() {
    let session = Arc::new(Session::default());
    let place = session.line_up().now_or_never();
    assert!(place.is_some() && session.try_line_up().is_none());
    drop(place);
    assert!(session.try_line_up().is_some());
}
