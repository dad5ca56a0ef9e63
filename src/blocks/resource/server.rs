//! `etcd_server`: one machine that is reached over SSH. The resource changes nothing on the machine.

mod checks;
mod diagnostics;
mod import;
mod machine_identity;
mod observe;
mod plan;
pub(crate) mod refusals;
pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::config::declare::attributes;
use crate::config::model::server as model;
use crate::config::model::server::ServerModel;
use crate::config::refusals as shared_refusals;
use crate::config::schema::server::{SERVER, configurable_attributes};
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::fleet::servers::connection_record::SshAccessDenial;
use crate::fleet::servers::connections::Connections;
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
        /// Internal. Changes when the server turns out to be a new machine.
        machine_revision: String [computed, use_state_for_unknown],
        /// The operating system of the server.
        os: String [computed, use_state_for_unknown],
        /// The processor architecture as Go names it, such as `amd64`.
        arch: String [computed, use_state_for_unknown],
        /// The init system of the server: `systemd` or `openrc`.
        init_system: String [computed, use_state_for_unknown],
        /// The systemd sandbox settings that this machine doesn't support, as in some containers. The provider's
        /// services run without them. The value is `["all"]` with OpenRC, and null if all settings work.
        sandbox_omits: Vec<String> [computed, use_state_for_unknown],
        /// The IP addresses on the server's interfaces, except loopback, link-local and temporary ones.
        addresses: Vec<String> [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long to wait for a new machine to become ready. Default: `5m`."),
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
        Self { connections, refreshed_but_unplanned_servers: Mutex::default() }
    }

    fn record_refreshed(&self, state: &Value) {
        let mut servers = self.refreshed_but_unplanned_servers.lock();
        servers.insert(unique_server_key(state));
    }

    /// Whether this process refreshed the server before this plan, and clears that record. No refresh comes before the
    /// plan that Terraform makes during an apply.
    fn take_was_refreshed_flag(&self, state: &Value) -> bool {
        let mut servers = self.refreshed_but_unplanned_servers.lock();
        servers.remove(&unique_server_key(state))
    }

    /// Reads the machine's facts into a new state. After `Err`, the last known state stays.
    async fn refresh(&self, state: &Value) -> Result<ReadResponse, Diagnostics> {
        let server = from_value::<ServerModel>(state)
            .map_err(|error| Diagnostic::error("The state of the server can't be read", error.to_string()))?;
        let machine = self.observe_for_refresh(&server).await?;

        // The cluster's plan fails if the server forwards no connections. An error here would also stop the plan that
        // removes this server.
        let mut diagnostics = Diagnostics::new();
        if !machine.facts.supports_tcp_tunnels {
            self.connections.record_ssh_access_denial(&server, SshAccessDenial::TcpForwardingDisabled);
            if self.connections.allows_unreachable() {
                let error = shared_refusals::no_tunnels(&server.name);
                diagnostics.push(warnings::no_tunnels(error));
            }
        }
        Ok(ReadResponse {
            private: StoredMachineIdentity::from_facts(&machine.facts).encode(),
            state: machine.into_state(state.clone(), &server),
            diagnostics,
        })
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let mut diagnostics = Diagnostics::new();
        let (state, private) = match self.check_server_and_build_state(&request, &mut diagnostics).await {
            Ok(Some((state, identity))) => (state, identity.encode()),
            outcome => {
                diagnostics.extend(outcome.err());
                (request.prior, request.private)
            }
        };
        ApplyResponse { state, private, diagnostics }
    }

    /// Observes and checks the server, and returns its new state and the identity of its machine. `None` if a check
    /// failed. Nothing on the machine is changed, so the prior state then stays valid.
    async fn check_server_and_build_state(
        &self,
        request: &ApplyRequest,
        diagnostics: &mut Diagnostics,
    ) -> Result<Option<(Value, StoredMachineIdentity)>, Diagnostic> {
        let ApplyRequest { prior, planned, .. } = request;
        let server = decode_plan(prior, planned)?;
        let may_be_new = planned.get(SERVER_RESOURCE.machine_revision()).is_unknown();
        let max_wait =
            timeouts::valid_timeout_or_default(planned, SERVER_RESOURCE.timeouts().create(), DEFAULT_CREATE_TIMEOUT);
        // A known machine is not being created, so the wait is shorter.
        let max_wait = if may_be_new { max_wait } else { max_wait.min(UPDATE_CONNECT_TIMEOUT) };
        // The key that an earlier apply pinned is planned again, unless it may be another machine.
        let pinned_server = self
            .pin_prior_host_key_if_still_presented(server.clone(), prior.known(SERVER_RESOURCE.host_key()), max_wait)
            .await?;

        let machine = self.observe(&pinned_server, Some(max_wait)).await?;
        diagnostics.append(check_host_facts(&server, &machine.facts));
        if diagnostics.has_errors() {
            return Ok(None);
        }
        diagnostics.append(machine.unusable_known_hosts_warning(&server));

        let identity = StoredMachineIdentity::from_facts(&machine.facts);
        let prior_identity = StoredMachineIdentity::decode(&request.private).filter(|_| !prior.is_null());
        let is_new = prior_identity.as_ref() != Some(&identity) || model::has_another_instance_id(prior, planned);
        if is_new && prior_identity.is_some() && !may_be_new {
            diagnostics.push(warnings::machine_replaced(&server.name));
        }

        let revision = if is_new {
            machine.facts.machine_identity_digest.as_str().into()
        } else {
            prior.get(SERVER_RESOURCE.machine_revision()).clone()
        };
        let mut state = machine.into_state(planned.clone(), &server);
        state.set(SERVER_RESOURCE.machine_revision(), revision);

        // If these values have changed since the plan, the next refresh records that.
        for field in [
            SERVER_RESOURCE.bastion_host_key().untyped(),
            SERVER_RESOURCE.sandbox_omits().untyped(),
            SERVER_RESOURCE.machine_revision().untyped(),
        ] {
            if !planned.get(field).is_unknown() {
                state.set(field, planned.get(field).clone());
            }
        }
        Ok(Some((state, identity)))
    }
}

/// A key that distinguishes a server from the others in a configuration: its name, network and private address.
fn unique_server_key(state: &Value) -> String {
    let fields = [SERVER.name(), SERVER.network(), SERVER.private_address()];
    fields.map(|field| state.known(field).unwrap_or_default()).join(" ")
}

fn decode_plan(prior: &Value, planned: &Value) -> Result<ServerModel, Diagnostic> {
    let mut server = from_value::<ServerModel>(&planned.unknown_as_null())
        .map_err(|error| Diagnostic::error("The plan of the server can't be read", error.to_string()))?;
    // The pinned key depends only on the bastion, so it may stay even if the server is another machine.
    if server.bastion_host_key.is_none() {
        server.bastion_host_key = prior.known(SERVER_RESOURCE.bastion_host_key()).map(str::to_owned);
    }
    Ok(server)
}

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
            diagnostics.push(warnings::ssh_link_ignored());
        }
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let mut diagnostics = self.connections.check_ssh_settings(&request.config, &Path::root());
        if diagnostics.has_errors() {
            let PlanRequest { planned, private, .. } = request;
            return PlanResponse { diagnostics, planned, requires_replace: Vec::new(), private };
        }
        let planned = self.plan_computed_attributes(&request, &mut diagnostics).await;
        diagnostics.extend(would_close_terraforms_ssh_link_error(&self.connections, &request.prior, &planned));
        PlanResponse { diagnostics, planned, requires_replace: Vec::new(), private: request.private }
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        self.record_refreshed(&request.state);
        match self.refresh(&request.state).await {
            Ok(response) => response,
            Err(diagnostics) => ReadResponse { state: request.state, private: request.private, diagnostics },
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, _request: ApplyRequest) -> ApplyResponse {
        ApplyResponse { state: Value::Null, private: Vec::new(), diagnostics: Diagnostics::new() }
    }
}
