//! The provider's schema and the registry of its blocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::blocks::action::compact::CompactAction;
use crate::blocks::action::defragment::DefragmentAction;
use crate::blocks::action::disarm_alarms::DisarmAlarmsAction;
use crate::blocks::action::move_leader::MoveLeaderAction;
use crate::blocks::action::restart::RestartAction;
use crate::blocks::action::snapshot::SnapshotAction;
use crate::blocks::data_source::cluster_status::ClusterStatusDataSource;
use crate::blocks::data_source::keys::KeysDataSource;
use crate::blocks::data_source::snapshots::SnapshotsDataSource;
use crate::blocks::ephemeral::client_certificate::EphemeralClientCertificate;
use crate::blocks::ephemeral::k3s_kubeconfig::EphemeralK3sKubeconfig;
use crate::blocks::ephemeral::tunnel::EphemeralTunnel;
use crate::blocks::function::{
    AccessFlowsFunction, InitialClusterFunction, K3sFlowsFunction, PeerAddressesFunction, PeerFlowsFunction,
    TopologyDiagramFunction,
};
use crate::blocks::list::cluster::ClusterList;
use crate::blocks::resource::auth::AuthResource;
use crate::blocks::resource::client_certificate::ClientCertificateResource;
use crate::blocks::resource::cluster::ClusterResource;
use crate::blocks::resource::k3s_cluster::K3sClusterResource;
use crate::blocks::resource::k3s_server::K3sServerResource;
use crate::blocks::resource::key::KeyResource;
use crate::blocks::resource::key_prefix::KeyPrefixResource;
use crate::blocks::resource::member::MemberResource;
use crate::blocks::resource::role::RoleResource;
use crate::blocks::resource::server::ServerResource;
use crate::blocks::resource::snapshot::SnapshotResource;
use crate::blocks::resource::user::UserResource;
use crate::config::accepted_warnings::AcceptedWarnings;
use crate::config::k3s;
use crate::config::provider::PROVIDER;
use crate::config::refusals::refusal_applies_to_destroy;
use crate::config::ssh_settings::{SSH, SshConfig, SshConfigError};
use crate::fleet::repeated_plans::FirstPlanWarnings;
use crate::fleet::servers::connections::{CaKeysModel, Connections};
use crate::fleet::servers::original_servers;
use crate::fleet::{offline, run_notes, terraform_command};
use crate::plugin::block::{
    Context, Deferral, DynAction, DynDataSource, DynEphemeralResource, DynListResource, DynResource, Function,
    OriginalMap, Provider,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};

#[must_use]
pub fn provider() -> impl Provider {
    let connections = Arc::new(Connections::default());
    EtcdProvider {
        resources: vec![
            DynResource::new_box(ServerResource::new(Arc::clone(&connections))),
            DynResource::new_box(ClusterResource::new(Arc::clone(&connections))),
            DynResource::new_box(MemberResource::new(Arc::clone(&connections))),
            DynResource::new_box(SnapshotResource::new(Arc::clone(&connections))),
            DynResource::new_box(KeyResource::new(Arc::clone(&connections))),
            DynResource::new_box(KeyPrefixResource::new(Arc::clone(&connections))),
            DynResource::new_box(RoleResource::new(Arc::clone(&connections))),
            DynResource::new_box(UserResource::new(Arc::clone(&connections))),
            DynResource::new_box(AuthResource::new(Arc::clone(&connections))),
            DynResource::new_box(ClientCertificateResource::new(Arc::clone(&connections))),
            DynResource::new_box(K3sClusterResource::new(Arc::clone(&connections))),
            DynResource::new_box(K3sServerResource::new(Arc::clone(&connections))),
        ],
        data_sources: vec![
            DynDataSource::new_box(ClusterStatusDataSource::new(Arc::clone(&connections))),
            DynDataSource::new_box(KeysDataSource::new(Arc::clone(&connections))),
            DynDataSource::new_box(SnapshotsDataSource::new(Arc::clone(&connections))),
        ],
        functions: vec![
            Box::new(AccessFlowsFunction),
            Box::new(InitialClusterFunction),
            Box::new(K3sFlowsFunction),
            Box::new(PeerAddressesFunction),
            Box::new(PeerFlowsFunction),
            Box::new(TopologyDiagramFunction),
        ],
        actions: vec![
            DynAction::new_box(CompactAction::new(Arc::clone(&connections))),
            DynAction::new_box(DefragmentAction::new(Arc::clone(&connections))),
            DynAction::new_box(DisarmAlarmsAction::new(Arc::clone(&connections))),
            DynAction::new_box(MoveLeaderAction::new(Arc::clone(&connections))),
            DynAction::new_box(RestartAction::new(Arc::clone(&connections))),
            DynAction::new_box(SnapshotAction::new(Arc::clone(&connections))),
        ],
        ephemeral_resources: vec![
            DynEphemeralResource::new_box(EphemeralClientCertificate::new(Arc::clone(&connections))),
            DynEphemeralResource::new_box(EphemeralTunnel::new(Arc::clone(&connections))),
            DynEphemeralResource::new_box(EphemeralK3sKubeconfig::new(Arc::clone(&connections))),
        ],
        list_resources: vec![DynListResource::new_box(ClusterList::new(
            Arc::clone(&connections),
            DynResource::new_box(ClusterResource::new(Arc::clone(&connections))),
        ))],
        connections,
        accepted_warnings: Mutex::default(),
        first_plan_warnings: FirstPlanWarnings::default(),
    }
}

struct EtcdProvider {
    connections: Arc<Connections>,
    accepted_warnings: Mutex<AcceptedWarnings>,
    first_plan_warnings: FirstPlanWarnings,
    resources: Vec<Box<DynResource<'static>>>,
    data_sources: Vec<Box<DynDataSource<'static>>>,
    functions: Vec<Box<dyn Function>>,
    actions: Vec<Box<DynAction<'static>>>,
    ephemeral_resources: Vec<Box<DynEphemeralResource<'static>>>,
    list_resources: Vec<Box<DynListResource<'static>>>,
}

impl EtcdProvider {
    /// The job that plans offline has no secrets. So no key file is read, and the CAs' keys count as unknown.
    fn configure_offline(&self, context: &Context, config: &Value) -> Diagnostics {
        self.connections.go_offline();
        match decode_ssh_config(config) {
            Some(Ok(ssh)) => self.connections.configure(ssh, None, false, context.stop.clone()),
            Some(Err(diagnostic)) => return diagnostic.into(),
            None => {}
        }
        self.filter_refresh_diagnostics(offline::warnings::servers_not_seen().into())
    }
}

#[async_trait]
impl Provider for EtcdProvider {
    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Forms etcd clusters whose servers are in different networks, over SSH and without a VPN.",
            attributes: PROVIDER.attributes(),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        decode_ssh_config(config).and_then(Result::err).into_iter().collect()
    }

    fn validate_block(&self, name: &str, config: &Value) -> Diagnostics {
        k3s::support::check_cluster_argument(name, config)
            .into_iter()
            .filter(|_| !terraform_command::is_destroy())
            .collect()
    }

    /// A block that can't work with its k3s cluster must not stop the destroy of that cluster.
    fn skips_block(&self, name: &str, config: &Value) -> bool {
        k3s::support::check_cluster_argument(name, config).is_some_and(|found| found.severity == Severity::Error)
            && terraform_command::is_destroy()
    }

    async fn configure(&self, context: &Context, config: &Value) -> Diagnostics {
        *self.accepted_warnings.lock() = AcceptedWarnings::new(config.get(PROVIDER.accepted_warnings()));
        self.connections
            .configure_snapshot_stores(crate::config::provider::snapshot_stores(config, context.stop.clone()));
        match offline::is_requested() {
            Ok(false) => {}
            Ok(true) => return self.configure_offline(context, config),
            Err(refusal) => return refusal.into(),
        }
        let Some(ssh) = decode_ssh_config(config) else {
            // The SSH settings are known only after apply. A block that needs a server earlier reports that itself.
            return Diagnostics::new();
        };

        let cas = config.get(PROVIDER.certificate_authorities());
        let cas = if cas.is_null() {
            Ok(Some(BTreeMap::new()))
        } else if cas.is_wholly_known() {
            from_value::<BTreeMap<String, CaKeysModel>>(cas).map(Some)
        } else {
            Ok(None)
        };
        match (ssh, cas) {
            (Ok(ssh), Ok(cas)) => {
                let key_file_error = ssh.unreadable_key_file_error();
                let unreachable_is_allowed = allows_unreachable(config);
                self.connections.configure(ssh, cas, unreachable_is_allowed, context.stop.clone());
                key_file_error.map_or_else(Diagnostics::new, |error| ssh_config_diagnostic(&error).into())
            }
            (Err(diagnostic), _) => diagnostic.into(),
            (_, Err(error)) => Diagnostic::error("Invalid certificate_authorities", error.to_string())
                .at(PROVIDER.certificate_authorities())
                .into(),
        }
    }

    fn reason_to_defer(&self) -> Option<Deferral> {
        self.connections.deferral_if_not_configured()
    }

    fn refuse_import(&self) -> Option<Diagnostic> {
        self.connections.is_offline().then(|| offline::server_needed("An import"))
    }

    fn on_new_terraform_run(&self) {
        self.connections.reset_for_new_terraform_run();
    }

    fn on_refresh(&self) {
        run_notes::note_that_process_refreshed();
    }

    fn original_of(&self, cluster: &Value) -> OriginalMap {
        original_servers::recorded(&self.connections, cluster)
    }

    fn on_change(&self, diagnostics: &mut Diagnostics) {
        diagnostics.extend(self.connections.take_shared_warnings());
    }

    fn on_plan(&self, resource_type: &str, prior: &Value, private: &[u8], diagnostics: &mut Diagnostics) {
        self.first_plan_warnings.record_or_repeat(resource_type, prior, private, diagnostics);
    }

    /// Drops accepted warnings, and during a destroy the diagnostics that don't concern it. A destroy begins with a
    /// plan of the configuration that is never applied, and a refusal of that plan would only stop the destroy.
    fn filter_plan_diagnostics(&self, diagnostics: Diagnostics, prior: &Value, planned: &Value) -> Diagnostics {
        let accepted_warnings = self.accepted_warnings.lock();
        let concerns_destroy = |diagnostic: &Diagnostic| {
            diagnostic.code.is_some_and(refusal_applies_to_destroy)
                || (planned.is_null() && diagnostic.severity == Severity::Warning)
        };
        let relevant = diagnostics
            .into_iter()
            .filter(|diagnostic| !terraform_command::is_destroy() || concerns_destroy(diagnostic));
        relevant.filter_map(|diagnostic| accepted_warnings.filter(diagnostic, prior, planned)).collect()
    }

    fn filter_refresh_diagnostics(&self, diagnostics: Diagnostics) -> Diagnostics {
        let accepted_warnings = self.accepted_warnings.lock();
        diagnostics
            .into_iter()
            .filter_map(|diagnostic| accepted_warnings.filter(diagnostic, &Value::Null, &Value::Null))
            .collect()
    }

    fn resources(&self) -> &[Box<DynResource<'static>>] {
        &self.resources
    }

    fn data_sources(&self) -> &[Box<DynDataSource<'static>>] {
        &self.data_sources
    }

    fn ephemeral_resources(&self) -> &[Box<DynEphemeralResource<'static>>] {
        &self.ephemeral_resources
    }

    fn functions(&self) -> &[Box<dyn Function>] {
        &self.functions
    }

    fn actions(&self) -> &[Box<DynAction<'static>>] {
        &self.actions
    }

    fn list_resources(&self) -> &[Box<DynListResource<'static>>] {
        &self.list_resources
    }
}

/// Reads `allow_unreachable`, or else its environment variable.
fn allows_unreachable(config: &Value) -> bool {
    let from_environment = || std::env::var("ETCD_ALLOW_UNREACHABLE").is_ok_and(|text| text == "true");
    config.known(PROVIDER.allow_unreachable()).unwrap_or_else(from_environment)
}

fn ssh_config_diagnostic(error: &SshConfigError) -> Diagnostic {
    let ssh = PROVIDER.ssh().to_path();
    let path = match error {
        SshConfigError::DamagedPrivateKey(_) => ssh.join(SSH.private_key()),
        SshConfigError::InvalidDuration { attribute, .. }
        | SshConfigError::FileContentsInsteadOfPath { attribute, .. } => ssh.join(**attribute),
        SshConfigError::KeyFileUnreadable { .. } => ssh.join(SSH.private_key_file()),
        SshConfigError::OpenSshConfigFailed { .. } => ssh.join(SSH.config_file()),
        SshConfigError::InvalidValue { .. } => ssh,
    };
    Diagnostic::error("Invalid SSH configuration", error.to_string()).at(path)
}

/// Decodes the provider's `ssh` settings, and completes them from environment variables. `None` while a part of them is
/// unknown.
fn decode_ssh_config(config: &Value) -> Option<Result<SshConfig, Diagnostic>> {
    let ssh = config.get(PROVIDER.ssh());
    if !ssh.is_wholly_known() {
        return None;
    }
    let settings = if ssh.is_null() { Ok(SshConfig::default()) } else { from_value::<SshConfig>(ssh) };
    let invalid_config = |detail: String| Diagnostic::error("Invalid SSH configuration", detail).at(PROVIDER.ssh());
    let settings = settings.map_err(|error| invalid_config(error.to_string()));
    Some(settings.and_then(|ssh| {
        ssh.complete_from_env_and_validate(|name| std::env::var(name).ok())
            .map_err(|error| ssh_config_diagnostic(&error))
    }))
}
