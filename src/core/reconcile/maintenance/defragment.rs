//! Defragments members on request. `maintenance::next_defragment_step` decides.

use std::collections::BTreeSet;

use super::{MaintenanceError, lock_cluster_and_survey_members};
use crate::membership::leadership::LeaderPreference;
use crate::membership::maintenance::{self, DefragmentStep, SurveyedMember};
use crate::reconcile::backend_traits::EtcdAdmin;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cluster_session::ClusterSession;
use crate::reconcile::pauses::PauseWatch;

/// Performs the steps of a defragmentation, and makes no decisions.
pub trait Backend: EtcdAdmin {
    /// Returns the members in the survey's member list, and the leader's ID.
    fn members_and_leader_id(&self, survey: &Self::MemberSurvey) -> (Vec<SurveyedMember>, u64);
    fn leader_preference(&self) -> LeaderPreference {
        LeaderPreference::default()
    }
    /// Transfers the leadership to the member `id`. A failure is ignored: clients then wait while the leader is
    /// defragmented.
    fn move_leader_to(&self, survey: &Self::MemberSurvey, id: u64) -> impl Future<Output = ()> + Send;
    /// Returns the name of the member's server, the bytes in use in its database, and the free bytes on its disk, or
    /// `None` if they are unknown.
    fn server_name_db_usage_and_free_bytes(
        &self,
        _survey: &Self::MemberSurvey,
        _id: u64,
    ) -> impl Future<Output = Option<(String, u64, u64)>> + Send {
        async move { None }
    }
    /// Defragments a member, and waits until it serves again. Returns the bytes that were freed.
    fn defragment(&self, survey: &Self::MemberSurvey, id: u64)
    -> impl Future<Output = Result<u64, Self::Error>> + Send;
}

/// Defragments the members of these servers one at a time, the leader last. Returns the number of bytes that each
/// member has freed.
pub async fn defragment<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    servers: &BTreeSet<String>,
    limits: &DeadlineAndCancellation,
) -> Result<Vec<u64>, MaintenanceError<B::Error>> {
    let mut done_ids = BTreeSet::new();
    let mut leader_move_was_tried = false;
    let mut freed_bytes = Vec::new();
    loop {
        let (turn, survey) = lock_cluster_and_survey_members(backend, session, None, limits).await?;
        let (mut members, leader) = backend.members_and_leader_id(&survey);
        let list = backend.member_list(&survey);
        let mut step = maintenance::next_defragment_step(&members, leader, servers, &done_ids, leader_move_was_tried);
        if let DefragmentStep::MoveLeader(id) | DefragmentStep::Defragment(id) = step
            && let Some(pair) = list.pair_bridged_by(Some(id))
            && let Some(member) = members.iter().find(|member| member.id == id)
        {
            step = DefragmentStep::Refuse(maintenance::DefragmentRefusal::BridgesCut(member.name.clone(), pair));
        }

        let outcome = match &step {
            DefragmentStep::Done => Ok(()),
            DefragmentStep::Refuse(refusal) => Err(MaintenanceError::DefragmentRefused(refusal.clone())),
            DefragmentStep::MoveLeader(_) => {
                leader_move_was_tried = true;
                let candidates = list.best_connected_followers();
                members.retain(|member| candidates.contains(&member.id));
                if let Ok(Some(id)) =
                    maintenance::choose_next_leader(&members, leader, None, &backend.leader_preference())
                {
                    backend.move_leader_to(&survey, id).await;
                }
                Ok(())
            }
            DefragmentStep::Defragment(id) => {
                limits.deadline.record_progress();
                defragment_member(backend, &survey, *id, turn.pause_watch()).await.map(|bytes| {
                    done_ids.extend(bytes.and(Some(*id)));
                    freed_bytes.extend(bytes);
                })
            }
        };

        // Other calls may have the turn between two members.
        turn.release().await;
        outcome?;
        if step == DefragmentStep::Done {
            return Ok(freed_bytes);
        }
    }
}

/// Defragments one member, unless its disk is known to be too full for that. Returns the bytes that were freed, or
/// `None` if a pause has outdated the survey.
async fn defragment_member<B: Backend>(
    backend: &B,
    survey: &B::MemberSurvey,
    id: u64,
    watch: &PauseWatch,
) -> Result<Option<u64>, MaintenanceError<B::Error>> {
    if let Some((server, used_bytes, free_bytes)) = backend.server_name_db_usage_and_free_bytes(survey, id).await {
        let needed_bytes = maintenance::free_bytes_to_defragment(used_bytes);
        if free_bytes < needed_bytes {
            return Err(MaintenanceError::NotEnoughFreeSpace { server, free_bytes, needed_bytes });
        }
    }
    if watch.has_paused() {
        return Ok(None);
    }
    backend.defragment(survey, id).await.map(Some).map_err(MaintenanceError::StepFailed)
}
