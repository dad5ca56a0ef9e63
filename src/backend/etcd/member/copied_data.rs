//! Whether a member's data is another server's member's, or another server's its: by the IDs that etcd answers with, and by the log of one that does not answer.

use std::collections::BTreeMap;

use super::apply_context::MemberApply;
use super::model::MemberModel;
use super::observation::ObservedMemberServer;
use crate::core::membership::damage::{DataDamage, detect_copied_data};
use crate::core::membership::identity::initial_member_id;
use crate::core::membership::member::MemberServiceState;
use crate::core::topology::Topology;
use crate::etcd::api::Status;
use crate::fleet::members::survey::Survey;

impl MemberApply<'_> {
    /// Of a member that answers. The others are asked only if the state has it by another ID.
    pub(super) async fn detect_wrong_identity(&self, status: &Status) -> Option<DataDamage> {
        let known = self.member.member_id.as_deref().filter(|_| !self.may_have_copied_data);
        if known.and_then(|id| u64::from_str_radix(id, 16).ok()) == Some(status.member_id) {
            return None;
        }
        let survey = self.member.survey(self.etcd_client().ok()?, self.topology).await?;
        detect_copied_data(&self.member.server, status.member_id, &survey.servers_by_member_id)
    }
}

/// Detects whether a member's data is a copy, or runs on another server too.
pub(crate) fn detect_copy_on_server(
    member: &MemberModel,
    topology: &Topology,
    seen: &ObservedMemberServer,
    survey: Option<&Survey>,
) -> Option<DataDamage> {
    let server = member.server.as_str();
    match survey {
        Some(survey) => survey.detect_own_data_damage(
            (server, seen.service == MemberServiceState::Running),
            seen.member_id_in_data,
        ),
        // Without a quorum no list is sure. A founder has its ID from its peer URL and the cluster's token alone.
        None => detect_copied_data(
            server,
            seen.member_id_in_data?,
            &servers_by_initial_member_id(topology, member.cluster.token()),
        ),
    }
}

fn servers_by_initial_member_id(topology: &Topology, token: &str) -> BTreeMap<u64, String> {
    let servers = topology.servers().keys();
    let ids = servers.filter_map(|name| {
        let url = topology.peer_url(name).ok()?;
        Some((initial_member_id(&url, token).0, name.to_string()))
    });
    ids.collect()
}
