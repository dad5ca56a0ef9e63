//! Connects to a server, and reads the facts of its machine.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::diagnostics::{connection_error_diagnostic, format_error_chain};
use super::refusals;
use super::warnings;
use super::{REFRESH_TIMEOUT, SERVER_RESOURCE, ServerResource};
use crate::config::model::server::ServerModel;
use crate::config::schema::server::SERVER;
use crate::config::ssh_settings::PresentedHostKeys;
use crate::fleet::servers::connections::{ConnectMode, ConnectionError};
use crate::fleet::servers::unreachable::UnobservedServer;
use crate::host::{CloudInitStatus, ConnectError, Host, HostFacts};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

const CLOUD_INIT_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl ServerResource {
    /// Connects to the server and reads its facts. With `wait_for_boot`, it waits that long for a machine that is still
    /// being created, and for cloud-init to finish.
    pub(super) async fn observe(
        &self,
        server: &ServerModel,
        wait_for_boot: Option<Duration>,
    ) -> Result<ObservedMachine, Diagnostic> {
        let timeout = wait_for_boot.unwrap_or(REFRESH_TIMEOUT);
        let deadline = Instant::now() + timeout;
        let host = self
            .connections
            .connect_with(server, timeout, ConnectMode::wait_if(wait_for_boot.is_some()))
            .await
            .map_err(|error| connection_error_diagnostic(server, &error))?;
        let facts = loop {
            let facts = match wait_for_boot {
                Some(_) => host.facts().await,
                None => self.connections.host_facts(server, &host).await,
            };
            let facts = facts.map_err(|error| {
                Diagnostic::error(format!("Server {} can't be used", server.name), format_error_chain(&error))
                    .at(SERVER.ssh())
            })?;
            let is_starting = facts.cloud_init == Some(CloudInitStatus::Running);
            if !is_starting || wait_for_boot.is_none() {
                break facts;
            }
            if Instant::now() > deadline {
                let name = &server.name;
                return Err(refusals::server_cloud_init_unfinished(name, timeout));
            }
            self.connections
                .sleep_unless_stopped(CLOUD_INIT_POLL_INTERVAL)
                .await
                .map_err(|error| connection_error_diagnostic(server, &error))?;
        };
        Ok(ObservedMachine { host, facts })
    }

    /// Returns `server` with the host key that was pinned before, if its machine still presents that key: then it
    /// is the same machine, even at another address. Any other key is looked up in known_hosts, as for a new server.
    pub(super) async fn pin_prior_host_key_if_still_presented(
        &self,
        mut server: ServerModel,
        prior_key: Option<&str>,
        timeout: Duration,
    ) -> Result<ServerModel, Diagnostic> {
        let (None, Some(prior_key)) = (&server.host_key, prior_key) else {
            return Ok(server);
        };
        server.host_key = Some(prior_key.to_owned());
        match self.connections.connect_with(&server, timeout, ConnectMode::WaitForBoot).await {
            Ok(_) => {}
            Err(ConnectionError::SshConnectFailed(ConnectError::HostKeyChanged { .. })) => server.host_key = None,
            Err(error) => return Err(connection_error_diagnostic(&server, &error)),
        }
        Ok(server)
    }

    /// Observes the server without waiting for it to boot. Returns the refresh's diagnostics if that fails. A server
    /// that is down must not stop the others from being managed.
    pub(super) async fn observe_for_refresh(&self, server: &ServerModel) -> Result<ObservedMachine, Diagnostics> {
        if let Err(error) = self.connections.connect(server, REFRESH_TIMEOUT).await {
            let unobserved_server = UnobservedServer {
                connections: &self.connections,
                name: &server.name,
                server: Some(server),
                missing_information_sentence: "Keeping the last known state.".to_owned(),
            };
            return Err(unobserved_server.report_connection_error(&error));
        }
        self.observe(server, None).await.map_err(|error| warnings::server_not_observed(error).into())
    }
}

pub(super) struct ObservedMachine {
    host: Host,
    pub facts: HostFacts,
}

impl ObservedMachine {
    /// A warning if the server's host key was accepted although known_hosts has lines for it that could not be used.
    pub(super) fn unusable_known_hosts_warning(&self, server: &ServerModel) -> Diagnostics {
        let unusable_known_hosts_lines: Vec<&str> = self.host.unusable_known_hosts_lines().collect();
        if unusable_known_hosts_lines.is_empty() {
            return Diagnostics::new();
        }
        let name = &server.name;
        warnings::host_key_not_checked(name, unusable_known_hosts_lines).into()
    }

    pub(super) fn into_state(self, mut state: Value, server: &ServerModel) -> Value {
        let facts = self.facts;
        state.set(SERVER_RESOURCE.id(), server.name.as_str());
        PresentedHostKeys::from_host(&self.host).pin_in_state(&mut state);
        state.set(SERVER_RESOURCE.os(), facts.os_name.as_str());
        state.set(SERVER_RESOURCE.arch(), facts.arch.as_str());
        state.set(SERVER_RESOURCE.init_system(), facts.init_system.name());

        match facts.unsupported_sandbox_settings {
            Some(omitted_settings) if !omitted_settings.is_empty() => state.set(
                SERVER_RESOURCE.sandbox_omits(),
                Value::List(omitted_settings.into_iter().map(Value::from).collect()),
            ),
            None if !state.get(SERVER_RESOURCE.sandbox_omits()).is_unknown() => {}
            _ => state.set(SERVER_RESOURCE.sandbox_omits(), Value::Null),
        }

        // Transient addresses are left out, since they would show as drift on an unchanged server.
        let private_address: Option<IpAddr> = server.private_address.parse().ok();
        let is_stable = |address: &IpAddr| {
            Some(*address) == private_address || !facts.loopback_and_temporary_addresses.contains(address)
        };
        let all_addresses = facts.addresses.iter().copied();
        let mut addresses: Vec<IpAddr> =
            all_addresses.filter(is_not_loopback_or_link_local).filter(is_stable).collect();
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
