//! `etcd_server`: one machine that is reached over SSH. The resource changes nothing on the machine.

mod checks;
mod import;
mod machine_identity;
mod plan;
pub(crate) mod refusals;
pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;

use crate::config::declare::attributes;
use crate::config::model::server as model;
use crate::config::model::server::ServerModel;
use crate::config::refusals::{RefusalCode, SharedRefusal};
use crate::config::schema::server::{SERVER, configurable_attributes};
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::config::ssh_settings::PresentedHostKeys;
use crate::fleet::servers::connection_record::SshAccessDenial;
use crate::fleet::servers::connections::{ConnectMode, ConnectionError, Connections};
use crate::fleet::servers::unreachable::UnobservedServer;
use crate::host::{CloudInitStatus, ConnectError, Host, HostFacts};
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{Value, from_value};
use checks::{check_host_facts, would_close_terraforms_ssh_link_error};
use machine_identity::StoredMachineIdentity;
use refusals::ServerRefusal;
use warnings::Warning;

/// How long a new machine may take to become reachable, if `timeouts.create` is not set.
const DEFAULT_CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an update waits for a machine whose addresses have not changed, since it may be rebooting.
const UPDATE_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a refresh waits for a machine that does not respond.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(20);

attributes! {
    /// The attributes that `etcd_server` has in addition to the arguments that all server objects share.
    struct ServerResourceAttributes as SERVER_RESOURCE {
        /// The name of the server.
        id: String [computed, use_state_for_unknown],
        /// The SSH host key that the server presented, pinned at the first connection.
        host_key: String [computed, use_state_for_unknown],
        /// The SSH host key of the server's bastion, pinned at the first connection. It includes the bastion's name, as
        /// in a known_hosts file. Null without a bastion.
        bastion_host_key: String [computed, use_state_for_unknown],
        /// A value that changes when an apply finds that the server is a new machine. The change makes Terraform update
        /// the cluster and the member in the same apply. For a server that an earlier provider version created, it is
        /// null until then.
        machine_revision: String [computed, use_state_for_unknown],
        /// The operating system of the server.
        os: String [computed, use_state_for_unknown],
        /// The processor architecture by Go's name, such as `amd64`.
        arch: String [computed, use_state_for_unknown],
        /// The name of the init system, such as `systemd`.
        init_system: String [computed, use_state_for_unknown],
        /// The settings of systemd's sandbox that the machine can't apply, as in some containers. Services run without
        /// these settings. With OpenRC the value is `["all"]`. Null if nothing is omitted.
        sandbox_omits: Vec<String> [computed, use_state_for_unknown],
        /// The IP addresses on the server's interfaces. Addresses on the loopback interface are left out, except
        /// `private_address`.
        addresses: Vec<String> [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long to wait for a machine that is new. Default: `5m`."),
        ]))],
    }
}

pub struct ServerResource {
    connections: Arc<Connections>,
    /// The servers that this process has refreshed and not planned yet, each by its [`unique_server_key`].
    refreshed_but_unplanned_servers: Mutex<BTreeSet<String>>,
}

impl ServerResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self {
            connections,
            refreshed_but_unplanned_servers: Mutex::default(),
        }
    }

    fn record_refreshed(&self, state: &Value) {
        let mut refreshed = self
            .refreshed_but_unplanned_servers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        refreshed.insert(unique_server_key(state));
    }

    /// Whether this process refreshed the server before this plan, and clears that record. No refresh comes before the
    /// plan that Terraform makes during an apply.
    fn take_was_refreshed_flag(&self, state: &Value) -> bool {
        let mut refreshed = self
            .refreshed_but_unplanned_servers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        refreshed.remove(&unique_server_key(state))
    }

    /// Connects to the server and reads its facts. With `wait_for_boot`, it waits that long for a machine that is still
    /// being created, and for cloud-init to finish.
    async fn observe(
        &self,
        server: &ServerModel,
        wait_for_boot: Option<Duration>,
    ) -> Result<ObservedMachine, Diagnostic> {
        let timeout = wait_for_boot.unwrap_or(REFRESH_TIMEOUT);
        let deadline = Instant::now() + timeout;
        let host = self
            .connections
            .connect(server, timeout, ConnectMode::wait_if(wait_for_boot.is_some()))
            .await
            .map_err(|error| connection_error_diagnostic(server, &error))?;
        let facts = loop {
            let facts = match wait_for_boot {
                Some(_) => host.facts().await,
                None => self.connections.host_facts(server, &host).await,
            };
            let facts = facts.map_err(|error| {
                Diagnostic::error(
                    format!("Server {} can't be used", server.name),
                    format_error_chain(&error),
                )
                .at(SERVER.ssh())
            })?;
            let starting = facts.cloud_init == Some(CloudInitStatus::Running);
            if !starting || wait_for_boot.is_none() {
                break facts;
            }
            if Instant::now() > deadline {
                let name = &server.name;
                return Err(ServerRefusal::CloudInitUnfinished { server: name, timeout }.into());
            }
            self.connections
                .sleep_unless_stopped(Duration::from_secs(2))
                .await
                .map_err(|error| connection_error_diagnostic(server, &error))?;
        };
        Ok(ObservedMachine { host, facts })
    }

    /// Returns `server` with the previously pinned host key `before`, if its machine still presents that key: then it
    /// is the same machine, even at another address. Any other key is looked up in known_hosts, as for a new server.
    async fn pin_prior_host_key_if_still_presented(
        &self,
        mut server: ServerModel,
        before: Option<&str>,
        timeout: Duration,
    ) -> Result<ServerModel, Diagnostic> {
        let (None, Some(before)) = (&server.host_key, before) else {
            return Ok(server);
        };
        server.host_key = Some(before.to_owned());
        match self
            .connections
            .connect(&server, timeout, ConnectMode::WaitForBoot)
            .await
        {
            Ok(_) => {}
            Err(ConnectionError::SshConnectFailed(ConnectError::HostKeyChanged { .. })) => server.host_key = None,
            Err(error) => return Err(connection_error_diagnostic(&server, &error)),
        }
        Ok(server)
    }

    /// Observes the server without waiting for it to boot. Returns the refresh's diagnostics if that fails. A server
    /// that is down must not stop the others from being managed.
    async fn observe_for_refresh(&self, server: &ServerModel) -> Result<ObservedMachine, Diagnostics> {
        if let Err(error) = self
            .connections
            .connect(server, REFRESH_TIMEOUT, ConnectMode::FailFast)
            .await
        {
            let unseen = UnobservedServer {
                connections: &self.connections,
                name: &server.name,
                server: Some(server),
                missing_information_sentence: "Keeping the last known state.".to_owned(),
            };
            return Err(unseen.report_connection_error(&error));
        }
        let observed = self.observe(server, None).await;
        observed.map_err(|error| Diagnostic::from(Warning::ServerNotObserved(error)).into())
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let mut diagnostics = Diagnostics::new();
        let (state, private) = match self.check_server_and_build_state(&request, &mut diagnostics).await {
            Ok(Some((state, machine))) => (state, machine.encode()),
            outcome => {
                diagnostics.extend(outcome.err());
                (request.prior, request.private)
            }
        };
        ApplyResponse {
            state,
            private,
            diagnostics,
        }
    }

    /// Observes and checks the server, and returns its new state and the identity of its machine. `None` if a check
    /// failed. Nothing on the machine is changed, so the prior state then stays valid.
    async fn check_server_and_build_state(
        &self,
        request: &ApplyRequest,
        diagnostics: &mut Diagnostics,
    ) -> Result<Option<(Value, StoredMachineIdentity)>, Diagnostic> {
        let ApplyRequest { prior, planned, .. } = request;
        let mut server = from_value::<ServerModel>(&planned.unknown_as_null())
            .map_err(|error| Diagnostic::error("The plan of the server can't be read", error.to_string()))?;
        // The pinned key depends only on the bastion, so it may stay even if the server is another machine.
        if server.bastion_host_key.is_none() {
            server.bastion_host_key = prior.known(SERVER_RESOURCE.bastion_host_key()).map(str::to_owned);
        }
        let may_be_new = planned.get(SERVER_RESOURCE.machine_revision()).is_unknown();
        let max_wait =
            timeouts::valid_timeout_or_default(planned, SERVER_RESOURCE.timeouts().create(), DEFAULT_CREATE_TIMEOUT);
        // A known machine is not being created, so the wait is shorter.
        let max_wait = if may_be_new {
            max_wait
        } else {
            max_wait.min(UPDATE_CONNECT_TIMEOUT)
        };
        // The key that an earlier apply pinned is planned again, unless it may be another machine.
        let pinned = self.pin_prior_host_key_if_still_presented(
            server.clone(),
            prior.known(SERVER_RESOURCE.host_key()),
            max_wait,
        );
        let observed = self.observe(&pinned.await?, Some(max_wait)).await?;
        diagnostics.append(check_host_facts(&server, &observed.facts));
        if diagnostics.has_errors() {
            return Ok(None);
        }
        diagnostics.append(observed.unusable_known_hosts_warning(&server));
        let machine = StoredMachineIdentity::from_facts(&observed.facts);
        let before = StoredMachineIdentity::decode(&request.private).filter(|_| !prior.is_null());
        let is_new = before.as_ref() != Some(&machine) || model::has_another_instance_id(prior, planned);
        if is_new {
            diagnostics.extend(observed.weaker_systemd_sandbox_warning(&server));
        }
        if is_new && before.is_some() && !may_be_new {
            diagnostics.push(Warning::MachineReplaced { server: &server.name }.into());
        }
        let revision = observed.facts.machine_identity_digest.clone();
        let mut state = observed.into_state(planned.clone(), &server);
        match is_new {
            true => state.set(SERVER_RESOURCE.machine_revision(), revision),
            false => state.set(
                SERVER_RESOURCE.machine_revision(),
                prior.get(SERVER_RESOURCE.machine_revision()).clone(),
            ),
        }
        // If these values have changed since the plan, the next refresh records that.
        for name in [
            SERVER_RESOURCE.bastion_host_key().untyped(),
            SERVER_RESOURCE.sandbox_omits().untyped(),
            SERVER_RESOURCE.machine_revision().untyped(),
        ] {
            if !planned.get(name).is_unknown() {
                state.set(name, planned.get(name).clone());
            }
        }
        Ok(Some((state, machine)))
    }
}

/// A key that distinguishes a server from the others in a configuration: its name, network and private address.
fn unique_server_key(state: &Value) -> String {
    let parts = [SERVER.name(), SERVER.network(), SERVER.private_address()];
    parts.map(|part| state.known(part).unwrap_or_default()).join(" ")
}

struct ObservedMachine {
    host: Host,
    facts: HostFacts,
}

impl ObservedMachine {
    /// A warning if the server's host key was accepted although known_hosts has lines for it that could not be used.
    fn unusable_known_hosts_warning(&self, server: &ServerModel) -> Diagnostics {
        let unusable_known_hosts_lines: Vec<&str> = self.host.unusable_known_hosts_lines().collect();
        if unusable_known_hosts_lines.is_empty() {
            return Diagnostics::new();
        }
        let name = &server.name;
        Diagnostic::from(Warning::HostKeyNotChecked {
            server: name,
            unusable_known_hosts_lines,
        })
        .into()
    }

    fn weaker_systemd_sandbox_warning(&self, server: &ServerModel) -> Option<Diagnostic> {
        let omits = self
            .facts
            .unsupported_sandbox_settings
            .as_ref()
            .filter(|omits| !omits.is_empty())?;
        let cause = self.facts.init_system.explain_missing_sandbox(omits);
        let name = &server.name;
        Some(Warning::WeakerSystemdSandbox { server: name, cause }.into())
    }

    fn into_state(self, mut state: Value, server: &ServerModel) -> Value {
        let facts = self.facts;
        state.set(SERVER_RESOURCE.id(), server.name.as_str());
        PresentedHostKeys::from_host(&self.host).pin_in_state(&mut state);
        state.set(SERVER_RESOURCE.os(), facts.os_name.as_str());
        state.set(SERVER_RESOURCE.arch(), facts.arch.as_str());
        state.set(SERVER_RESOURCE.init_system(), facts.init_system.name());
        match facts.unsupported_sandbox_settings {
            Some(omits) if !omits.is_empty() => state.set(
                SERVER_RESOURCE.sandbox_omits(),
                Value::List(omits.into_iter().map(Value::from).collect()),
            ),
            None if !state.get(SERVER_RESOURCE.sandbox_omits()).is_unknown() => {}
            _ => state.set(SERVER_RESOURCE.sandbox_omits(), Value::Null),
        }
        // Transient addresses are left out, since they would show as drift on an unchanged server.
        let own: Option<IpAddr> = server.private_address.parse().ok();
        let is_its =
            |address: &IpAddr| Some(*address) == own || !facts.loopback_and_temporary_addresses.contains(address);
        let all = facts.addresses.iter().copied();
        let mut addresses: Vec<IpAddr> = all.filter(is_not_loopback_or_link_local).filter(is_its).collect();
        // Sorted, so that interfaces that come up in a different order cause no change.
        addresses.sort_unstable();
        addresses.dedup();
        let addresses: Vec<Value> = addresses.iter().map(|address| address.to_string().into()).collect();
        state.set(SERVER_RESOURCE.addresses(), addresses);
        state
    }
}

/// Whether other machines can use `address` for this machine: it is neither loopback nor link-local.
fn is_not_loopback_or_link_local(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    }
}

fn connection_error_diagnostic(server: &ServerModel, error: &ConnectionError) -> Diagnostic {
    let ssh = SERVER.ssh().to_path();
    let key = SERVER.ssh().host_key().to_path();
    let (path, code) = match error {
        ConnectionError::SshConnectFailed(ConnectError::HostKeyChanged { .. }) => {
            (key, Some(RefusalCode::HostKeyChanged))
        }
        ConnectionError::SshConnectFailed(ConnectError::HostKeyUnknown { .. }) => {
            (key, Some(RefusalCode::HostKeyUnknown))
        }
        ConnectionError::SshConnectFailed(_) => (ssh, Some(RefusalCode::ServerUnreachable)),
        _ => (ssh, None),
    };
    let name = &server.name;
    let summary = match error {
        ConnectionError::SshConnectFailed(
            ConnectError::HostKeyChanged { .. }
            | ConnectError::HostKeyUnknown { .. }
            | ConnectError::HostKeyRevoked { .. }
            | ConnectError::HostKeyNotCertified { .. },
        ) => format!("The SSH host key of server {name} is not trusted"),
        ConnectionError::SshConnectFailed(error)
            if matches!(
                error.root_cause(),
                ConnectError::Authentication { .. } | ConnectError::NoUsableCredentials { .. }
            ) =>
        {
            format!("The SSH login to server {name} failed")
        }
        _ => format!("Server {name} can't be reached"),
    };
    Diagnostic::error(summary, format_error_chain(error))
        .at(path)
        .with_default_code(code.map(Into::into))
}

fn format_error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let next_text = next.to_string();
        if !text.contains(&next_text) {
            text.push_str(": ");
            text.push_str(&next_text);
        }
        cause = next.source();
    }
    text
}

#[async_trait]
impl Resource for ServerResource {
    fn name(&self) -> &'static str {
        "etcd_server"
    }

    fn schema(&self) -> Schema {
        let mut attributes = configurable_attributes();
        for attribute in &mut attributes {
            attribute.requires_replace = attribute.name == SERVER.name().attribute_name();
        }
        attributes.extend(SERVER_RESOURCE.attributes());
        Schema {
            version: 0,
            description: "A machine that the provider reaches over SSH, and that can run an etcd member. Creating it connects, checks the machine, \
                          and pins its host key. Nothing on the machine is changed.",
            attributes,
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes()
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.import_server(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        model::to_topology_server(config, &Path::root(), &mut diagnostics);
        let is_reachable = matches!(config.get(SERVER.outbound_only()), Value::Null | Value::Bool(false));
        if is_reachable && config.known(SERVER.ssh_link()) == Some(true) {
            diagnostics.push(Warning::SshLinkIgnoredWithoutOutboundOnly.into());
        }
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let mut diagnostics = Diagnostics::new();
        let planned = self.plan_computed_attributes(&request, &mut diagnostics).await;
        diagnostics.extend(would_close_terraforms_ssh_link_error(
            &self.connections,
            &request.prior,
            &planned,
        ));
        PlanResponse {
            diagnostics,
            planned,
            requires_replace: Vec::new(),
            private: request.private,
        }
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        self.record_refreshed(&request.state);
        let mut diagnostics = Diagnostics::new();
        let mut private = request.private;
        let state = match from_value::<ServerModel>(&request.state) {
            Ok(server) => match self.observe_for_refresh(&server).await {
                Ok(observed) => {
                    // The cluster's plan fails if the server forwards no connections. An error here would also stop the
                    // plan that removes this server.
                    if !observed.facts.supports_tcp_tunnels {
                        self.connections
                            .record_ssh_access_denial(&server, SshAccessDenial::TcpForwardingDisabled);
                        if self.connections.allows_unreachable() {
                            let error = Diagnostic::from(SharedRefusal::SshForwardingDisabled { server: &server.name });
                            diagnostics.push(Warning::SshForwardingDisabled(error).into());
                        }
                    }
                    private = StoredMachineIdentity::from_facts(&observed.facts).encode();
                    observed.into_state(request.state, &server)
                }
                Err(found) => {
                    diagnostics.append(found);
                    request.state
                }
            },
            Err(error) => {
                diagnostics.push(Diagnostic::error(
                    "The state of the server can't be read",
                    error.to_string(),
                ));
                request.state
            }
        };
        ReadResponse {
            state,
            private,
            diagnostics,
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, _request: ApplyRequest) -> ApplyResponse {
        ApplyResponse {
            state: Value::Null,
            private: Vec::new(),
            diagnostics: Diagnostics::new(),
        }
    }
}
