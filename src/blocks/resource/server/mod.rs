//! `etcd_server`: one machine that is reached over SSH. The resource changes nothing on the machine.

mod checks;
mod import;
mod machine;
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
use crate::config::schema::server::{SERVER, arguments};
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::config::ssh_settings::PresentedHostKeys;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::fleet::servers::contact::AccessDenial;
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
use checks::{check_host_facts, lockout_error};
use machine::MachineRecord;
use refusals::ServerRefusal;
use warnings::Warning;

/// How long a new machine may take to become reachable, if `timeouts.create` is not set.
const DEFAULT_CREATE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an update waits for a machine whose addresses have not changed, since it may be rebooting.
const KNOWN_MACHINE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a refresh waits for a machine that does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

attributes! {
    /// The attributes that `etcd_server` has in addition to the arguments that all server objects share.
    struct ServerResourceAttributes as FACTS {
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
        timeouts: Timeouts [with_schema_of(timeouts::attribute(&[
            (TIMEOUTS.create(), "How long to wait for a machine that is new. Default: `5m`."),
        ]))],
    }
}

pub struct ServerResource {
    connections: Arc<Connections>,
    /// The servers that this process has refreshed and not planned yet, each by its [`server_key`].
    refreshed_servers: Mutex<BTreeSet<String>>,
}

impl ServerResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self {
            connections,
            refreshed_servers: Mutex::default(),
        }
    }

    fn record_refreshed(&self, state: &Value) {
        let mut refreshed = self.refreshed_servers.lock().unwrap_or_else(PoisonError::into_inner);
        refreshed.insert(server_key(state));
    }

    /// Whether this process refreshed the server before this plan, and clears that record. No refresh comes before the
    /// plan that Terraform makes during an apply.
    fn take_refreshed_flag(&self, state: &Value) -> bool {
        let mut refreshed = self.refreshed_servers.lock().unwrap_or_else(PoisonError::into_inner);
        refreshed.remove(&server_key(state))
    }

    /// Connects to the server and reads its facts. With `wait_for_boot`, it waits that long for a machine that is still
    /// being created, and for cloud-init to finish.
    async fn observe(
        &self,
        server: &ServerModel,
        wait_for_boot: Option<Duration>,
    ) -> Result<ObservedMachine, Diagnostic> {
        let timeout = wait_for_boot.unwrap_or(READ_TIMEOUT);
        let deadline = Instant::now() + timeout;
        let host = self
            .connections
            .connect(server, timeout, wait_for_boot.is_some())
            .await
            .map_err(|error| connection_error(server, &error))?;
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
                .map_err(|error| connection_error(server, &error))?;
        };
        Ok(ObservedMachine { host, facts })
    }

    /// Returns `server` with the previously pinned host key `before`, if its machine still presents that key: then it
    /// is the same machine, even at another address. Any other key is looked up in known_hosts, as for a new server.
    async fn pin_prior_key_if_same_machine(
        &self,
        mut server: ServerModel,
        before: Option<&str>,
        timeout: Duration,
    ) -> Result<ServerModel, Diagnostic> {
        let (None, Some(before)) = (&server.host_key, before) else {
            return Ok(server);
        };
        server.host_key = Some(before.to_owned());
        match self.connections.connect(&server, timeout, true).await {
            Ok(_) => {}
            Err(ConnectionError::Connect(ConnectError::HostKeyChanged { .. })) => server.host_key = None,
            Err(error) => return Err(connection_error(&server, &error)),
        }
        Ok(server)
    }

    /// Observes the server without waiting for it to boot. Returns the refresh's diagnostics if that fails. A server
    /// that is down must not stop the others from being managed.
    async fn observe_for_refresh(&self, server: &ServerModel) -> Result<ObservedMachine, Diagnostics> {
        if let Err(error) = self.connections.connect(server, READ_TIMEOUT, false).await {
            let unseen = UnobservedServer {
                connections: &self.connections,
                name: &server.name,
                server: Some(server),
                consequence: "Keeping the last known state.".to_owned(),
            };
            return Err(unseen.report_connection_error(&error));
        }
        let observed = self.observe(server, None).await;
        observed.map_err(|error| Diagnostic::from(Warning::ServerNotObserved(error)).into())
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let mut diagnostics = Diagnostics::new();
        let (state, private) = match self.observe_and_build_state(&request, &mut diagnostics).await {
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
    async fn observe_and_build_state(
        &self,
        request: &ApplyRequest,
        diagnostics: &mut Diagnostics,
    ) -> Result<Option<(Value, MachineRecord)>, Diagnostic> {
        let ApplyRequest { prior, planned, .. } = request;
        let mut server = from_value::<ServerModel>(&planned.unknown_as_null())
            .map_err(|error| Diagnostic::error("The plan of the server can't be read", error.to_string()))?;
        // The pinned key depends only on the bastion, so it may stay even if the server is another machine.
        if server.bastion_host_key.is_none() {
            server.bastion_host_key = prior.known(FACTS.bastion_host_key()).map(str::to_owned);
        }
        let may_be_new = planned.get(FACTS.machine_revision()).is_unknown();
        let max_wait = timeouts::get_or_default(planned, FACTS.timeouts().create(), DEFAULT_CREATE_TIMEOUT);
        // A known machine is not being created, so the wait is shorter.
        let max_wait = if may_be_new {
            max_wait
        } else {
            max_wait.min(KNOWN_MACHINE_TIMEOUT)
        };
        // The key that an earlier apply pinned is planned again, unless it may be another machine.
        let pinned = self.pin_prior_key_if_same_machine(server.clone(), prior.known(FACTS.host_key()), max_wait);
        let observed = self.observe(&pinned.await?, Some(max_wait)).await?;
        diagnostics.append(check_host_facts(&server, &observed.facts));
        if diagnostics.has_errors() {
            return Ok(None);
        }
        diagnostics.append(observed.unusable_known_hosts_warning(&server));
        let machine = MachineRecord::from_facts(&observed.facts);
        let before = MachineRecord::decode(&request.private).filter(|_| !prior.is_null());
        let is_new = before.as_ref() != Some(&machine) || model::has_another_instance_id(prior, planned);
        if is_new {
            diagnostics.extend(observed.weaker_sandbox_warning(&server));
        }
        if is_new && before.is_some() && !may_be_new {
            diagnostics.push(Warning::MachineReplaced { server: &server.name }.into());
        }
        let revision = observed.facts.machine_identity.clone();
        let mut state = observed.into_state(planned.clone(), &server);
        match is_new {
            true => state.set(FACTS.machine_revision(), revision),
            false => state.set(FACTS.machine_revision(), prior.get(FACTS.machine_revision()).clone()),
        }
        // If these values have changed since the plan, the next refresh records that.
        for name in [
            FACTS.bastion_host_key().untyped(),
            FACTS.sandbox_omits().untyped(),
            FACTS.machine_revision().untyped(),
        ] {
            if !planned.get(name).is_unknown() {
                state.set(name, planned.get(name).clone());
            }
        }
        Ok(Some((state, machine)))
    }
}

/// A key that distinguishes a server from the others in a configuration: its name, network and private address.
fn server_key(state: &Value) -> String {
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

    fn weaker_sandbox_warning(&self, server: &ServerModel) -> Option<Diagnostic> {
        let omits = self
            .facts
            .unsupported_sandbox_settings
            .as_ref()
            .filter(|omits| !omits.is_empty())?;
        let cause = self.facts.init_system.explain_missing_sandbox(omits);
        let name = &server.name;
        Some(Warning::WeakerSandbox { server: name, cause }.into())
    }

    fn into_state(self, mut state: Value, server: &ServerModel) -> Value {
        let facts = self.facts;
        state.set(FACTS.id(), server.name.as_str());
        PresentedHostKeys::from_host(&self.host).pin_in_state(&mut state);
        state.set(FACTS.os(), facts.os_name.as_str());
        state.set(FACTS.arch(), facts.arch.as_str());
        state.set(FACTS.init_system(), facts.init_system.name());
        match facts.unsupported_sandbox_settings {
            Some(omits) if !omits.is_empty() => state.set(
                FACTS.sandbox_omits(),
                Value::List(omits.into_iter().map(Value::from).collect()),
            ),
            None if !state.get(FACTS.sandbox_omits()).is_unknown() => {}
            _ => state.set(FACTS.sandbox_omits(), Value::Null),
        }
        // Transient addresses are left out, since they would show as drift on an unchanged server.
        let own: Option<IpAddr> = server.private_address.parse().ok();
        let is_its = |address: &IpAddr| Some(*address) == own || !facts.transient_addresses.contains(address);
        let all = facts.addresses.iter().copied();
        let mut addresses: Vec<IpAddr> = all.filter(is_usable_by_others).filter(is_its).collect();
        // Sorted, so that interfaces that come up in a different order cause no change.
        addresses.sort_unstable();
        addresses.dedup();
        let addresses: Vec<Value> = addresses.iter().map(|address| address.to_string().into()).collect();
        state.set(FACTS.addresses(), addresses);
        state
    }
}

/// Whether other machines can use `address` for this machine: it is neither loopback nor link-local.
fn is_usable_by_others(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    }
}

fn connection_error(server: &ServerModel, error: &ConnectionError) -> Diagnostic {
    let (ssh, key) = (SERVER.ssh().to_path(), SERVER.ssh().host_key().to_path());
    let (path, code) = match error {
        ConnectionError::Connect(ConnectError::HostKeyChanged { .. }) => (key, Some(RefusalCode::HostKeyChanged)),
        ConnectionError::Connect(ConnectError::HostKeyUnknown { .. }) => (key, Some(RefusalCode::HostKeyUnknown)),
        ConnectionError::Connect(_) => (ssh, Some(RefusalCode::ServerUnreachable)),
        _ => (ssh, None),
    };
    let name = &server.name;
    let summary = match error {
        ConnectionError::Connect(
            ConnectError::HostKeyChanged { .. }
            | ConnectError::HostKeyUnknown { .. }
            | ConnectError::HostKeyRevoked { .. }
            | ConnectError::HostKeyNotCertified { .. },
        ) => format!("The SSH host key of server {name} is not trusted"),
        ConnectionError::Connect(error)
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
        let mut attributes = arguments();
        for attribute in &mut attributes {
            attribute.requires_replace = attribute.name == SERVER.name().as_str();
        }
        attributes.extend(FACTS.attributes());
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
        model::to_topology(config, &Path::root(), &mut diagnostics);
        let is_reachable = matches!(config.get(SERVER.outbound_only()), Value::Null | Value::Bool(false));
        if is_reachable && config.known(SERVER.ssh_link()) == Some(true) {
            diagnostics.push(Warning::SshLinkIgnored.into());
        }
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let mut diagnostics = Diagnostics::new();
        let planned = self.plan_attributes(&request, &mut diagnostics).await;
        diagnostics.extend(lockout_error(&self.connections, &request.prior, &planned));
        PlanResponse {
            diagnostics,
            planned,
            requires_replace: Vec::new(),
            private: request.private,
        }
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        self.record_refreshed(&request.state);
        let (mut diagnostics, mut private) = (Diagnostics::new(), request.private);
        let state = match from_value::<ServerModel>(&request.state) {
            Ok(server) => match self.observe_for_refresh(&server).await {
                Ok(observed) => {
                    // The cluster's plan fails if the server forwards no connections. An error here would also stop the
                    // plan that removes this server.
                    if !observed.facts.supports_tunnels {
                        self.connections
                            .record_access_denial(&server, AccessDenial::TcpForwarding);
                        if self.connections.allows_unreachable() {
                            let error = Diagnostic::from(SharedRefusal::SshForwardingDisabled { server: &server.name });
                            diagnostics.push(Warning::SshForwardingDisabled(error).into());
                        }
                    }
                    private = MachineRecord::from_facts(&observed.facts).encode();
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
