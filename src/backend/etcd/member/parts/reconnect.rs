//! The service that closes a member's silent connections.

use super::{Differences, OnServer, Part};
use super::{Removal, Stage};
use crate::backend::etcd::member::Decoded;
use crate::backend::etcd::member::difference::{Drift, Kind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;
use crate::etcd::reconnect::{self, DesiredReconnect, ReconnectDrift, WatchedConnections};
use crate::etcd::version::MinorVersion;
use crate::host::Script;

/// k3s has the same [`DesiredReconnect`] on its servers.
pub(super) struct ReconnectService;

impl Part for ReconnectService {
    fn attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str(), MEMBER.version().as_str()]
    }

    fn observe(&self, script: Script, member: &MemberModel, _: &Layout, _: bool) -> Script {
        reconnect::add_observe_steps(script, &member.cluster.name)
    }

    fn compare(&self, on: OnServer<'_>) -> Result<Differences, MemberApplyError> {
        let (service, mut found) = (desired(on.decoded), Drift::default());
        if let Some(drift) = service.drift(&on.observed.reconnect) {
            found.note(reconnect::unit_name(&service.name), Kind::from(drift));
        }
        Ok(Differences::from_drift(found))
    }

    fn stage(&self) -> Stage {
        Stage::AfterStart
    }

    fn write(&self, script: Script, on: OnServer<'_>) -> Result<Script, MemberApplyError> {
        Ok(desired(on.decoded).add_apply_steps(script))
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::BeforeStop(r#"remove_reconnect "$1""#))
    }
}

/// etcd 3.4 gives up a silent stream by itself, and gets no service.
pub(crate) fn desired(decoded: &Decoded) -> DesiredReconnect {
    let Decoded {
        member,
        topology,
        layout,
        version,
    } = decoded;
    let is_needed = member.cluster.closes_silent_connections() && version.minor() != MinorVersion::V3_4;
    let watched = member.server().filter(|_| is_needed).map(|server| {
        let own_ports = [server.peer_port, server.client_port];
        WatchedConnections::to_ports(
            &topology.peer_ports(),
            own_ports,
            layout.user_name(),
            member.cluster.peer_idle_timeout_ms(),
        )
    });
    DesiredReconnect {
        name: member.cluster.name.clone(),
        watched,
    }
}

impl From<ReconnectDrift> for Kind {
    fn from(drift: ReconnectDrift) -> Self {
        match drift {
            ReconnectDrift::Missing => Self::Missing,
            ReconnectDrift::FilesDiffer => Self::Differs,
            ReconnectDrift::NotDesired => Self::ShouldNotExist,
            ReconnectDrift::Stopped => Self::Stopped,
            ReconnectDrift::NotEnabled => Self::NotEnabled,
        }
    }
}
