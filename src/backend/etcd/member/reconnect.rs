//! The service that closes a member's silent connections.

use super::difference::Kind;
use super::model::MemberModel;
use crate::core::topology::Topology;
use crate::etcd::layout::Layout;
use crate::etcd::reconnect::{Reconnect, ReconnectDrift, Watched};
use crate::etcd::version::{Minor, Version};

/// etcd 3.4 gives up a silent stream by itself, and gets no service.
pub(crate) fn desired(member: &MemberModel, topology: &Topology, layout: &Layout, version: &Version) -> Reconnect {
    let is_needed = member.cluster.closes_silent_connections() && version.minor() != Minor::V3_4;
    let watched = member.server().filter(|_| is_needed).map(|server| {
        let own_ports = [server.peer_port, server.client_port];
        Watched::to_ports(
            &topology.peer_ports(),
            own_ports,
            layout.user(),
            member.cluster.silent_after_ms(),
        )
    });
    Reconnect {
        name: member.cluster.name.clone(),
        watched,
    }
}

impl From<ReconnectDrift> for Kind {
    fn from(drift: ReconnectDrift) -> Self {
        match drift {
            ReconnectDrift::Missing => Self::Missing,
            ReconnectDrift::Differs => Self::Differs,
            ReconnectDrift::NotWanted => Self::NotWanted,
            ReconnectDrift::Stopped => Self::Stopped,
            ReconnectDrift::NotEnabled => Self::NotEnabled,
        }
    }
}
