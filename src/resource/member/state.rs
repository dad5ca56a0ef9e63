//! A member's state after an apply.

use std::collections::BTreeMap;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::bring_up::BringUp;
use super::revoked;
use super::verify::Verified;
use crate::etcd::release::Arch;
use crate::membership::identity::{ClusterId, MemberId, founding_cluster_id, founding_member_id};
use crate::plugin::field::Field;
use crate::plugin::value::Value;
use crate::shared::model::service_state::ServiceState;
use crate::shared::schema::member::{CERTIFICATES, MEMBER};

pub(super) struct Up {
    /// Its ID, as far as it can be known.
    pub member_id: Option<MemberId>,
    /// The ID of its cluster, as far as it can be known.
    pub cluster_id: Option<ClusterId>,
    pub configuration: String,
    /// The SHA-256 of its program.
    pub binary_sum: Option<String>,
    /// The processor of its server, if etcd is built for it.
    pub arch: Option<Arch>,
    /// Its certificates in PEM, by file.
    pub certificates: BTreeMap<String, String>,
    pub expiry: BTreeMap<&'static str, OffsetDateTime>,
    pub verified: Verified,
    /// Messages about the moved peers that it could not connect to again.
    pub left: Vec<String>,
}

pub(super) fn state_of(planned: Value, up: &Up) -> Value {
    let mut state = planned;
    for (name, id) in [
        (MEMBER.member_id(), up.member_id.map(|id| id.to_string())),
        (MEMBER.cluster_id(), up.cluster_id.map(|id| id.to_string())),
        (MEMBER.binary_sha256(), up.binary_sum.clone()),
    ] {
        if state.get(name).is_unknown() {
            state.set(name, id);
        }
    }
    state.set(MEMBER.configuration(), up.configuration.as_str());
    ServiceState::Running.set(&mut state);
    state.set(MEMBER.drift(), BTreeMap::new());
    if state.get(MEMBER.certificate_expiry()).is_unknown() {
        state.set(MEMBER.certificate_expiry(), expiry(&up.expiry));
    }
    if state.get(MEMBER.certificate_serials()).is_unknown() {
        let none = up.certificates.is_empty();
        state.set(
            MEMBER.certificate_serials(),
            if none {
                Value::Null
            } else {
                revoked::serials(&up.certificates)
            },
        );
    }
    state.unknown_as_null()
}

fn expiry(ends: &BTreeMap<&'static str, OffsetDateTime>) -> Value {
    if ends.is_empty() {
        return Value::Null;
    }
    let end = |kind: Field<String>| (kind, ends.get(kind.as_str()).map(|end| rfc3339(*end)).into());
    Value::of_fields([CERTIFICATES.peer(), CERTIFICATES.peer_client(), CERTIFICATES.client()].map(end))
}

pub(super) fn rfc3339(time: OffsetDateTime) -> String {
    time.format(&Rfc3339).unwrap_or_default()
}

impl BringUp<'_> {
    /// The IDs that the founding gives it and its cluster.
    pub(super) fn founding_ids(&self) -> (Option<MemberId>, Option<ClusterId>) {
        let founders = self.member.founders();
        if founders.is_empty() {
            // The provider can't compute the IDs of a cluster that was made by other means.
            return (None, None);
        }
        let servers = self
            .topology
            .servers()
            .keys()
            .filter(|server| founders.iter().any(|name| name == server.as_str()));
        let ids: BTreeMap<&str, MemberId> = servers
            .filter_map(|server| {
                let url = self.topology.peer_url(server).ok()?;
                Some((server.as_str(), founding_member_id(&url, self.member.cluster.token())))
            })
            .collect();
        let all: Vec<MemberId> = ids.values().copied().collect();
        (
            ids.get(self.member.server.as_str()).copied(),
            Some(founding_cluster_id(&all)),
        )
    }
}
