//! Defragments members on request. `maintenance::next_defragment_step` decides.

use std::collections::BTreeSet;

use async_trait::async_trait;

use super::{MaintenanceError, lock_cluster_and_survey_members};
use crate::membership::leadership::LeaderPreference;
use crate::membership::maintenance::{self, DefragmentStep, SurveyedMember};
use crate::reconcile::backend_traits::EtcdAdmin;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cluster_session::ClusterSession;

/// Performs the steps of a defragmentation, and makes no decisions.
#[async_trait]
pub trait Backend: EtcdAdmin {
    /// Returns the members in the survey's member list, and the leader's ID.
    fn members_and_leader_id(&self, survey: &Self::MemberSurvey) -> (Vec<SurveyedMember>, u64);
    fn leader_preference(&self) -> LeaderPreference {
        LeaderPreference::default()
    }
    /// Transfers the leadership to the member `id`. A failure is ignored: clients then wait while the leader is
    /// defragmented.
    async fn move_leader_to(&self, survey: &Self::MemberSurvey, id: u64);
    /// Returns the name of the member's server, the bytes in use in its database, and the free bytes on its disk, or
    /// `None` if they are unknown.
    async fn server_name_db_usage_and_free_bytes(
        &self,
        _survey: &Self::MemberSurvey,
        _id: u64,
    ) -> Option<(String, u64, u64)> {
        None
    }
    /// Defragments a member, and waits until it serves again. Returns the bytes that were freed.
    async fn defragment(&self, survey: &Self::MemberSurvey, id: u64) -> Result<u64, Self::Error>;
}

/// Defragments the members of these servers one at a time, the leader last. Returns the number of bytes that each
/// member has freed.
///
/// # Errors
///
/// [`MaintenanceError`].
pub async fn defragment<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    servers: &BTreeSet<String>,
    limits: &DeadlineAndCancellation,
) -> Result<Vec<u64>, MaintenanceError<B::Error>> {
    let mut done = BTreeSet::new();
    let mut moved = false;
    let mut freed = Vec::new();
    loop {
        let (turn, survey) = lock_cluster_and_survey_members(backend, session, None, limits).await?;
        let (mut members, leader) = backend.members_and_leader_id(&survey);
        let list = backend.member_list(&survey);
        let mut next = maintenance::next_defragment_step(&members, leader, servers, &done, moved);
        if let DefragmentStep::MoveLeader(id) | DefragmentStep::Defragment(id) = next
            && let Some((pair, member)) = list
                .pair_bridged_by(Some(id))
                .zip(members.iter().find(|member| member.id == id))
        {
            next = DefragmentStep::Refuse(maintenance::DefragmentRefusal::BridgesCut(member.name.clone(), pair));
        }
        let outcome = match &next {
            DefragmentStep::Done => Ok(()),
            DefragmentStep::Refuse(why) => Err(MaintenanceError::DefragmentRefused(why.clone())),
            DefragmentStep::MoveLeader(_) => {
                moved = true;
                let connected = list.best_connected_followers();
                members.retain(|member| connected.contains(&member.id));
                if let Ok(Some(id)) =
                    maintenance::choose_next_leader(&members, leader, None, &backend.leader_preference())
                {
                    backend.move_leader_to(&survey, id).await;
                }
                Ok(())
            }
            DefragmentStep::Defragment(id) => {
                done.insert(*id);
                match backend.server_name_db_usage_and_free_bytes(&survey, *id).await {
                    Some((server, in_use, free_bytes))
                        if free_bytes < maintenance::free_bytes_to_defragment(in_use) =>
                    {
                        let needed_bytes = maintenance::free_bytes_to_defragment(in_use);
                        Err(MaintenanceError::NotEnoughFreeSpace {
                            server,
                            free_bytes,
                            needed_bytes,
                        })
                    }
                    _ => {
                        let bytes = backend.defragment(&survey, *id).await;
                        bytes
                            .map(|bytes| freed.push(bytes))
                            .map_err(MaintenanceError::StepFailed)
                    }
                }
            }
        };
        // Other calls may have the turn between two members.
        turn.release().await;
        outcome?;
        if next == DefragmentStep::Done {
            return Ok(freed);
        }
    }
}
