//! The service that closes a member's silent connections.

use super::{InstallStage, RemovalCommand};
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;
use crate::etcd::reconnect::{self, DesiredReconnect, ReconnectDrift, WatchedConnections};
use crate::etcd::version::MinorVersion;
use crate::host::Script;

/// The part for the service that closes a member's silent connections. k3s servers use the same [`DesiredReconnect`].
pub(super) struct ReconnectServicePart;

impl MemberPart for ReconnectServicePart {
    fn source_attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str(), MEMBER.version().as_str()]
    }

    fn add_observe_steps(&self, script: Script, member: &MemberModel, _: &Layout, _: bool) -> Script {
        reconnect::add_observe_steps(script, &member.cluster.name)
    }

    fn compare(&self, on: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let (service, mut found) = (desired_service(on.decoded), Drift::default());
        if let Some(drift) = service.drift(&on.observed.reconnect_service) {
            found.insert(reconnect::unit_name(&service.name), DriftKind::from(drift));
        }
        Ok(PartDifferences::from_drift(found))
    }

    fn install_stage(&self) -> InstallStage {
        InstallStage::AfterStart
    }

    fn add_install_steps(&self, script: Script, on: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(desired_service(on.decoded).add_apply_steps(script))
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::BeforeStop(r#"remove_reconnect "$1""#))
    }
}

/// Returns the desired service that closes the member's silent connections. It watches nothing for etcd 3.4, which
/// closes a silent stream by itself.
pub(crate) fn desired_service(decoded: &DecodedMember) -> DesiredReconnect {
    let DecodedMember {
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

impl From<ReconnectDrift> for DriftKind {
    fn from(drift: ReconnectDrift) -> Self {
        match drift {
            ReconnectDrift::Missing => Self::Missing,
            ReconnectDrift::FilesDiffer => Self::Differs,
            ReconnectDrift::NotDesired => Self::ShouldNotExist,
            ReconnectDrift::Stopped => Self::UnitStopped,
            ReconnectDrift::NotEnabled => Self::UnitNotEnabled,
        }
    }
}
