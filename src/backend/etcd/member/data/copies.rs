//! Detects data that was copied between the servers of two members. It compares the member IDs that etcd reports, or
//! the ID in the log of a member that does not respond.

use std::collections::BTreeMap;

use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::core::membership::bootstrap::initial_etcd_ids::initial_member_id;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::data::damage::{DataDamage, detect_copied_data};
use crate::core::membership::member::MemberServiceState;
use crate::core::topology::Topology;
use crate::etcd::api::Status;
use crate::fleet::members::survey::Survey;

impl MemberApplyContext<'_> {
    /// Checks whether this responding member reports the ID of another server's member. The other members are queried
    /// only if its ID differs from the state's, or the last refresh suspected a copy.
    pub(crate) async fn detect_other_servers_member_id(&self, status: &Status) -> Option<DataDamage> {
        let DecodedMember { member, topology, .. } = self.decoded;
        let stored_id = member.member_id.as_deref().filter(|_| !self.plan.may_have_another_members_data);
        if stored_id.and_then(|id| u64::from_str_radix(id, 16).ok()) == Some(status.member_id) {
            return None;
        }
        let survey = member.survey_cluster_members(self.etcd_client().ok()?, topology).await?;
        detect_copied_data(&member.server, status.member_id, &survey.servers_by_member_id)
    }
}

/// Detects whether a member's data is a copy, or runs on another server too. `None` if neither is found.
pub(crate) fn detect_copied_member_data(
    member: &MemberModel,
    topology: &Topology,
    observed: &ObservedMemberServer,
    survey: Option<&Survey>,
) -> Option<DataDamage> {
    let server = member.server.as_str();
    match survey {
        Some(survey) => survey.detect_own_data_damage(
            server,
            observed.service.state == MemberServiceState::Running,
            observed.data.member_id,
        ),
        // Without a quorum no member list is reliable. An initial member's ID follows from its peer URL and the
        // cluster's token alone.
        None => detect_copied_data(
            server,
            observed.data.member_id?,
            &servers_by_initial_member_id(topology, member.cluster.token()),
        ),
    }
}

fn servers_by_initial_member_id(topology: &Topology, token: &ClusterToken) -> BTreeMap<u64, String> {
    let servers = topology.servers().keys();
    let ids = servers.filter_map(|name| {
        let url = topology.stable_peer_url(name).ok()?;
        Some((initial_member_id(&url, token).0, name.to_string()))
    });
    ids.collect()
}
