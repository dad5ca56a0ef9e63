//! The service that closes a member's silent connections.

use super::{InstallStage, RemovalCommand};
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;
use crate::etcd::reconnect::{self, DesiredReconnectService, ReconnectServiceDrift, WatchedConnections};
use crate::host::Script;

/// The part for the service that closes a member's silent connections. k3s servers use the same
/// [`DesiredReconnectService`].
pub(super) struct ReconnectServicePart;

impl MemberPart for ReconnectServicePart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name(), MEMBER.version().attribute_name()]
    }

    fn add_observe_steps(&self, script: Script, member: &MemberModel, _: &Layout, _: bool) -> Script {
        reconnect::add_observe_steps(script, &member.cluster.name)
    }

    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let service = desired_reconnect_service(context.decoded);
        let mut drift = Drift::default();
        if let Some(kind) = service.drift(&context.observed.reconnect_service_state) {
            drift.insert(reconnect::unit_name(&service.unit_instance_name), DriftKind::from(kind));
        }
        Ok(PartDifferences::from_drift(drift))
    }

    fn install_stage(&self, _: &MemberModel) -> InstallStage {
        InstallStage::AfterStart
    }

    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(desired_reconnect_service(context.decoded).add_install_or_remove_steps(script))
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::BeforeStop(r#"remove_reconnect "$1""#))
    }
}

/// Returns the desired service that closes the member's silent connections. It watches nothing if etcd closes a silent
/// stream by itself.
pub(crate) fn desired_reconnect_service(decoded: &DecodedMember) -> DesiredReconnectService {
    let DecodedMember { member, topology, layout, version } = decoded;
    let is_needed = member.cluster.closes_silent_connections() && !version.closes_silent_streams();
    let watched_connections = member.server_model().filter(|_| is_needed).map(|server| {
        WatchedConnections::from_user_to_peer_ports(
            &topology.peer_ports(),
            server.peer_port,
            server.client_port,
            layout.system_user_name(),
            member.cluster.silent_connection_timeout_ms(),
        )
    });
    DesiredReconnectService { unit_instance_name: member.cluster.name.clone(), watched_connections }
}

impl From<ReconnectServiceDrift> for DriftKind {
    fn from(drift: ReconnectServiceDrift) -> Self {
        match drift {
            ReconnectServiceDrift::Missing => Self::FileMissing,
            ReconnectServiceDrift::FilesDiffer => Self::FileDiffers,
            ReconnectServiceDrift::InstalledButNotDesired => Self::FileShouldNotExist,
            ReconnectServiceDrift::Stopped => Self::UnitStopped,
            ReconnectServiceDrift::NotEnabled => Self::UnitNotEnabled,
        }
    }
}
