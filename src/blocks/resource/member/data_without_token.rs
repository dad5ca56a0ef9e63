//! What the state knows of a member whose server has data and no token.

use super::schema::MemberModel;
use super::warnings;
use crate::backend::etcd::member::apply_context::PriorMember;
use crate::backend::etcd::member::data::ownership::DataAcceptedWithoutToken;
use crate::config::field::Field;
use crate::config::model::server::ServerModel;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::ClusterAndMemberId;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::{Value, from_value};

pub(super) fn prior_member_from_state(prior: &Value, member: &MemberModel) -> PriorMember {
    // A recovered cluster is a new cluster, with other IDs.
    if prior.known(MEMBER.cluster().token()) != Some(member.cluster.token()) {
        return PriorMember::default();
    }
    let id = |name: Field<String>| u64::from_str_radix(prior.known(name)?, 16).ok();
    let ids = id(MEMBER.cluster_id()).zip(id(MEMBER.member_id()));
    let server: Option<ServerModel> = from_value(prior.get(MEMBER.cluster().servers()).entry(&member.server)).ok();
    PriorMember {
        ids: ids.map(|(cluster_id, member)| ClusterAndMemberId { cluster_id, member_id: member }),
        server_at_old_address: server.filter(|old| {
            member.server_model().is_some_and(|planned| {
                old.default_ssh_address() != planned.default_ssh_address() || old.ssh != planned.ssh
            })
        }),
    }
}

pub(super) fn possibly_stale_data_warning(server: &str, accepted: Option<DataAcceptedWithoutToken>) -> Diagnostics {
    let unconfirmed = accepted.filter(|accepted| accepted.may_be_stale);
    let warning = |DataAcceptedWithoutToken { revision, .. }| warnings::member_data_unconfirmed(server, revision);
    unconfirmed.map(warning).into_iter().collect()
}
