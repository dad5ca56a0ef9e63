//! Plans a server: which of its facts stay, and which the apply reads again.

use super::machine_identity::StoredMachineIdentity;
use super::warnings;
use super::{DEFAULT_CREATE_TIMEOUT, REFRESH_TIMEOUT, SERVER_RESOURCE, ServerResource, UPDATE_CONNECT_TIMEOUT};
use crate::config::model::server::{self as model, ServerModel};
use crate::config::schema::server::SERVER;
use crate::config::schema::timeouts;
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::run_phase::{RunPhase, UnrefreshedPlan};
use crate::fleet::servers::connections::{ConnectMode, ConnectionError};
use crate::host::ConnectError;
use crate::plugin::block::PlanRequest;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};

/// How long a plan waits for a new server's SSH port.
const SSH_PORT_PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

impl ServerResource {
    pub(super) async fn plan_computed_attributes(&self, request: &PlanRequest, diagnostics: &mut Diagnostics) -> Value {
        let prior = &request.prior;
        let mut planned = request.planned.clone();
        if prior.is_null() {
            diagnostics.extend(self.closed_ssh_port_warning(&request.config).await);
            return planned;
        }

        let was_refreshed = self.take_was_refreshed_flag(prior);
        let is_unchanged = planned == *prior;
        for field in [SERVER_RESOURCE.machine_revision().untyped(), SERVER_RESOURCE.sandbox_omits().untyped()] {
            planned.set(field, prior.get(field).clone());
        }
        planned.set(SERVER_RESOURCE.bastion_host_key(), model::planned_bastion_host_key(prior, &planned));

        let may_have_moved = model::may_be_another_machine(prior, &planned);
        if may_have_moved {
            // The server may be another machine, with another host key. known_hosts decides whether that key is
            // trusted, as for a new server.
            planned.set(SERVER_RESOURCE.host_key(), Value::Unknown);
            planned.set(SERVER_RESOURCE.bastion_host_key(), Value::Unknown);
        }

        // The plan during the apply may leave unknown only the values that the plan before it left unknown.
        let may_be_new = may_have_moved
            || !request.config.is_wholly_known()
            || prior.get(SERVER.instance_id()) != planned.get(SERVER.instance_id())
            || (is_unchanged
                && !was_refreshed
                && self.detect_machine_was_replaced(prior, &request.private, diagnostics).await);
        if may_be_new {
            for fact in [
                SERVER_RESOURCE.machine_revision().untyped(),
                SERVER_RESOURCE.os().untyped(),
                SERVER_RESOURCE.arch().untyped(),
                SERVER_RESOURCE.init_system().untyped(),
                SERVER_RESOURCE.sandbox_omits().untyped(),
                SERVER_RESOURCE.addresses().untyped(),
            ] {
                planned.set(fact, Value::Unknown);
            }
        }
        planned
    }

    /// A warning if the SSH port of a new server is closed. The plan that Terraform repeats during the apply does not
    /// probe the port, since the apply itself waits for it.
    async fn closed_ssh_port_warning(&self, config: &Value) -> Option<Diagnostic> {
        let server = config.known(SERVER.name())?;
        let subject = RunNoteSubject::NewServer(server.to_owned());
        let is_repeated_plan = RunPhase::of_subject(&subject).repeats_plan();
        run_notes::append_note(&subject, RunNoteEvent::Comes);
        let route_fields =
            [SERVER.public_address().untyped(), SERVER.private_address().untyped(), SERVER.ssh().untyped()];
        if is_repeated_plan || route_fields.iter().any(|field| !config.get(field).is_wholly_known()) {
            return None;
        }

        let mut probe_config = config.unknown_as_null();
        // The model needs these ports, but the probe does not use them.
        for port in [SERVER.peer_port(), SERVER.client_port()] {
            probe_config.set(port, 0_i64);
        }
        let address = self
            .connections
            .first_hop_address_if_port_closed(&from_value(&probe_config).ok()?, SSH_PORT_PROBE_TIMEOUT)
            .await?;
        let create_timeout =
            timeouts::valid_timeout_or_default(config, SERVER_RESOURCE.timeouts().create(), DEFAULT_CREATE_TIMEOUT);
        Some(warnings::server_port_closed(server, address, create_timeout))
    }

    /// Connects to the server, and returns whether it is a different machine than its private state records. A machine
    /// that does not respond may be a new one that is still booting, so this waits for it. If it stays unreachable, the
    /// result is false, with a warning.
    async fn detect_machine_was_replaced(&self, prior: &Value, private: &[u8], diagnostics: &mut Diagnostics) -> bool {
        let (Some(prior_identity), Ok(server)) =
            (StoredMachineIdentity::decode(private), from_value::<ServerModel>(prior))
        else {
            return false;
        };

        let create_timeout_or =
            |default| Some(timeouts::valid_timeout_or_default(prior, SERVER_RESOURCE.timeouts().create(), default));
        let max_wait = match RunPhase::current().unrefreshed_plan() {
            UnrefreshedPlan::RefreshSkipped => None,
            UnrefreshedPlan::Unknown => create_timeout_or(UPDATE_CONNECT_TIMEOUT),
            UnrefreshedPlan::InApply => create_timeout_or(DEFAULT_CREATE_TIMEOUT),
        };
        let connection = self.connections.connect_with(
            &server,
            max_wait.unwrap_or(REFRESH_TIMEOUT),
            ConnectMode::wait_if(max_wait.is_some()),
        );
        let error = match connection.await {
            Ok(host) => match host.facts().await {
                Ok(facts) => return StoredMachineIdentity::from_facts(&facts) != prior_identity,
                Err(error) => error.to_string(),
            },
            // The update reports which command to run.
            Err(ConnectionError::SshConnectFailed(ConnectError::HostKeyChanged { .. })) => return true,
            Err(ConnectionError::SshConnectFailed(error)) => error.to_string(),
            Err(_) => return false,
        };
        let name = &server.name;
        diagnostics.push(warnings::machine_not_checked(name, error));
        false
    }
}
