use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt as _;

use super::*;
use crate::membership::leaving::ClusterPlan;

#[test]
fn all_members_count_as_leaving_once_the_last_removal_is_announced() {
    let (session, other) = (Session::default(), Session::default());
    let members = BTreeSet::from(["a1".to_owned(), "b1".to_owned()]);
    session.member_changes.announce_leaving("a1");
    other.member_changes.announce_leaving("b1");
    assert!(
        session
            .member_changes
            .wait_until_all_are_leaving(&members)
            .now_or_never()
            .is_none()
    );
    session.member_changes.announce_leaving("b1");
    assert!(
        session
            .member_changes
            .wait_until_all_are_leaving(&members)
            .now_or_never()
            .is_some()
            && session.member_changes.are_all_leaving(&members)
    );
    session.member_changes.announce_incoming("a1");
    assert!(
        session
            .member_changes
            .wait_until_all_are_leaving(&members)
            .now_or_never()
            .is_none()
            && !session.member_changes.are_all_leaving(&members)
    );
    assert_eq!(
        session.member_changes.leaving_members(),
        BTreeSet::from(["b1".to_owned()])
    );
    assert_eq!(
        session.member_changes.incoming_members(),
        BTreeSet::from(["a1".to_owned()])
    );
    session.member_changes.announce_leaving("a1");
    assert!(session.member_changes.incoming_members().is_empty() && other.member_changes.incoming_members().is_empty());
}

#[test]
fn a_new_run_forgets_everything_except_measurements() {
    let session = Arc::new(Session::default());
    session.member_changes.announce_leaving("a1");
    session.member_changes.announce_incoming("c1");
    session.plans.record_cluster_stays();
    session.plans.record_lost_servers(&BTreeSet::from(["a1".to_owned()]));
    session.measurements.record_max_round_trip(Duration::from_millis(40));
    session.restarts.begin_waiting("b1").record_failure();
    assert!(session.plans.cluster_stays() && session.plans.is_server_lost("a1"));
    session.begin_run();
    assert!(
        session.member_changes.leaving_members().is_empty() && session.member_changes.incoming_members().is_empty()
    );
    assert!(!session.plans.cluster_stays() && !session.plans.is_server_lost("a1"));
    assert_eq!(session.restarts.begin_waiting("a1").failed_member(), None);
    assert_eq!(session.measurements.max_round_trip(), Some(Duration::from_millis(40)));
}

#[test]
fn a_restart_is_pending_until_its_guard_drops_and_its_failure_is_kept() {
    let session = Arc::new(Session::default());
    let a1 = session.restarts.begin_waiting("a1");
    assert!(!a1.others_await_restart() && session.restarts.is_any_pending());
    let b1 = session.restarts.begin_waiting("b1");
    let other = Arc::new(Session::default()).restarts.begin_waiting("c1");
    assert!(a1.others_await_restart() && b1.others_await_restart() && !other.others_await_restart());
    b1.record_failure();
    drop(b1);
    assert!(!a1.others_await_restart());
    assert_eq!(a1.failed_member().as_deref(), Some("b1"));
    assert_eq!(other.failed_member(), None);
}

#[tokio::test(start_paused = true)]
async fn the_plan_of_a_member_delete_learns_whether_the_cluster_stays() {
    let session = Session::default();
    assert_eq!(
        session.plans.cluster_plan(false).now_or_never(),
        Some(ClusterPlan::MayBeDestroyed)
    );
    assert_eq!(session.plans.cluster_plan(true).await, ClusterPlan::Unknown);
    session.plans.record_member_refresh();
    let (stays, ()) = tokio::join!(session.plans.cluster_plan(false), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        session.plans.record_cluster_stays();
    });
    assert_eq!(stays, ClusterPlan::Stays);
    session.plans.record_cluster_destroyed();
    assert!(session.plans.cluster_stays(), "it is replaced");
    let other = Session::default();
    other.plans.record_member_refresh();
    assert_eq!(other.plans.cluster_plan(false).await, ClusterPlan::Unknown);
    other.plans.record_cluster_destroyed();
    assert_eq!(
        other.plans.cluster_plan(false).now_or_never(),
        Some(ClusterPlan::MayBeDestroyed)
    );
}

#[test]
fn a_create_waits_for_the_removal_of_its_member() {
    let session = Session::default();
    let removing = session.member_changes.begin_removal("a1");
    assert_eq!(
        session.member_changes.wait_for_removal_to_end("b1").now_or_never(),
        Some(false)
    );
    let mut create = std::pin::pin!(session.member_changes.wait_for_removal_to_end("a1"));
    assert!(create.as_mut().now_or_never().is_none());
    drop(removing);
    assert_eq!(create.now_or_never(), Some(true));
}

#[test]
fn a_plan_that_creates_and_deletes_the_same_role_is_detected() {
    let session = Arc::new(Session::default());
    assert!(
        !session.plans.record_create_or_delete("role app", false)
            && !session.plans.record_create_or_delete("role other", true)
    );
    assert!(
        session.plans.record_create_or_delete("role app", true)
            && session.plans.record_create_or_delete("role other", false)
    );
    session.begin_run();
    assert!(!session.plans.record_create_or_delete("role app", true));
}

#[test]
fn only_one_call_holds_the_turn_at_a_time() {
    let session = Arc::new(Session::default());
    let place = session.wait_for_turn().now_or_never();
    assert!(place.is_some() && session.try_take_turn().is_none());
    drop(place);
    assert!(session.try_take_turn().is_some());
}
