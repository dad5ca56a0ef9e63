use std::ops::Range;

use tokio_util::sync::CancellationToken;

use super::*;
use crate::reconcile::backend_traits::EtcdAdmin;
use crate::reconcile::cluster_change_turn::ClusterLock;
use crate::reconcile::pauses::PauseCounter;

/// A member that is ready at once, except during these seconds after its restart.
struct Member {
    reboots: bool,
    restarted_at: Instant,
    disconnected: Range<u64>,
}

impl ClusterLock for () {
    fn may_have_expired(&self) -> bool {
        false
    }

    async fn release(self) {}
}

impl EtcdAdmin for Member {
    type MemberSurvey = ();
    type Lock = ();
    type Error = ();

    async fn survey_members(&self, _: Option<&str>) -> Result<Option<()>, ()> {
        Ok(Some(()))
    }

    fn member_list(&self, (): &()) -> MemberList {
        MemberList::default()
    }

    async fn acquire_cluster_lock(&self, (): &(), _: &DeadlineAndCancellation) -> Result<(), ()> {
        Ok(())
    }
}

impl ClusterServerScripts for Member {
    async fn close_stale_connections(&self, _: Option<&()>) {}
}

impl Backend for Member {
    type NotReadyReason = ();

    fn server_count(&self) -> usize {
        3
    }

    fn reboots(&self) -> bool {
        self.reboots
    }

    async fn restart(&self, _: &str, (): &(), _: &PauseWatch) -> Result<bool, ()> {
        Ok(true)
    }

    async fn check_ready_after_restart(&self, _: &str, (): &()) -> Result<(), ()> {
        if self.disconnected.contains(&self.restarted_at.elapsed().as_secs()) { Err(()) } else { Ok(()) }
    }

    fn report_restarted(&self, _: &str, _: Duration) {}

    fn restart_timeout_error(&self, _: &str, (): ()) {}
}

#[tokio::test(start_paused = true)]
async fn only_a_rebooted_member_has_to_stay_connected_for_ten_seconds() {
    for (reboots, disconnected, outcome) in
        [(false, 0..0, Some(0)), (true, 0..0, Some(10)), (true, 2..7, Some(17)), (true, 2..u64::MAX, None)]
    {
        let member = Member { reboots, restarted_at: Instant::now(), disconnected };
        let deadline = (Instant::now() + Duration::from_secs(60)).into();
        let limits = DeadlineAndCancellation { deadline, stop_token: CancellationToken::new() };
        let result =
            restart_and_wait_until_healthy(&member, "a1", &(), &PauseCounter::default().watch(), &limits).await;
        assert_eq!(result.ok().map(|_| member.restarted_at.elapsed().as_secs()), outcome);
    }
}
