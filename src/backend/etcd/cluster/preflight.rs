//! The preflight, which runs before anything is changed: servers listen on their members' ports, dial each other, and
//! measure their disks. The next step stops the listeners, or they time out.

mod listener_keep_alive;
mod output_parsing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::observation::ServerObservation;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::preflight::PreflightModel;
use crate::core::membership::preflight::{
    CHECKS, DialOutcome, Firewall, HAS_NO_MEMBER_SCRIPT, PORTS, PeerPortDialTest, PreflightMeasurements,
    ServerMeasurements, network_probe,
};
use crate::core::topology::{ClusterName, Topology};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::dialing::{self, DialTarget};
use crate::fleet::servers::parallel::{ResultsByServer, ServerStepError, run_on_each_server};
use crate::fleet::ssh_links::{self, FailedSshLink};
use crate::host::{Host, PATH_USABILITY_SHELL_FUNCTIONS, Script, ScriptOutput};
use listener_keep_alive::ListenerKeepAliveTasks;

/// The timeout for opening a connection, in seconds. It is long enough to resend a lost first packet twice.
const DIAL_TIMEOUT_SECS: u64 = 5;
/// How long to try to reach a server to stop its preflight listener. The listener also exits by itself.
const STOP_LISTENER_TIMEOUT: Duration = Duration::from_secs(15);

/// The peers that one server dials.
#[derive(Default)]
struct DialTargets {
    test_listeners: Vec<DialTarget>,
    running_members: Vec<DialTarget>,
}

pub(crate) struct Preflight<'a> {
    connections: &'a Connections,
    cluster: &'a ClusterModel,
    topology: &'a Topology,
    settings: PreflightModel,
    new_servers: BTreeSet<String>,
    /// The servers whose running members get a different peer port.
    servers_with_new_peer_port: BTreeSet<String>,
    /// The servers that are told to start a listener: the new ones, and those with a new peer port.
    servers_with_test_listener: BTreeSet<String>,
    listener_nonce: String,
    listener_keep_alive_tasks: ListenerKeepAliveTasks,
}

impl<'a> Preflight<'a> {
    /// Creates a preflight that checks the new servers and their connections to and from the others, and the new peer
    /// ports of existing servers.
    pub(super) fn new(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        new_servers: BTreeSet<String>,
        servers_with_new_peer_port: BTreeSet<String>,
        listener_nonce: String,
    ) -> Self {
        Self {
            connections,
            cluster,
            topology,
            settings: cluster.preflight.clone().unwrap_or_default(),
            servers_with_test_listener: new_servers.union(&servers_with_new_peer_port).cloned().collect(),
            new_servers,
            servers_with_new_peer_port,
            listener_nonce,
            listener_keep_alive_tasks: ListenerKeepAliveTasks::default(),
        }
    }

    /// Extends the script that observes a server, so that it also runs the checks and starts the listener, all in
    /// parallel.
    pub(super) fn add_check_and_listener_steps(&self, script: Script, server: &str) -> Script {
        let is_new = self.new_servers.contains(server);
        let has_new_port = self.servers_with_new_peer_port.contains(server);
        if !is_new && !has_new_port {
            return script;
        }
        let Ok((_, location)) = self.topology.find_server(server) else {
            return script;
        };
        let mut script = if is_new {
            script.line(HAS_NO_MEMBER_SCRIPT)
        } else {
            // Its member runs at another port.
            script.line("is_free() { true; }")
        };

        let checks = CHECKS.iter().filter(|check| self.settings.is_check_enabled(check.name));
        let probes: Vec<_> = checks.filter_map(|check| check.probe_script.as_ref()).collect();
        if is_new && !probes.is_empty() {
            // A create has not chosen yet, and each server measures the place that it is prepared for.
            let data_dir = self.settings.data_dir.as_ref().or(self.cluster.default_data_dir.as_ref());
            script = script
                .set("disk_of", data_dir.map_or("", String::as_str))
                .line("disk_of=${disk_of:-$data}")
                .include(PATH_USABILITY_SHELL_FUNCTIONS);
            for probe in probes {
                let call = format!("if is_free; then {} & fi", probe.shell_function);
                script = script.line(probe.script).line(call);
            }
        }

        if self.needs_listeners() {
            let address = location.peer_listen_address();
            script = script
                .set("preflight_unit", listener_unit_name(self.topology.cluster_name()))
                .set("listen", address.to_string())
                .set("port", address.port().to_string())
                .set("answer", network_probe::test_listener_response_script(server, address.port()))
                .set("nonce", &self.listener_nonce)
                .line(network_probe::START_TEST_LISTENER_SCRIPT);
        }
        script.line("wait")
    }

    /// Keeps the listener that [`Self::add_check_and_listener_steps`] starts on this server alive, until all pairs have
    /// been dialed.
    pub(super) fn keep_listener_alive(&self, host: &Host, server: &str) {
        if self.servers_with_test_listener.contains(server) && self.needs_listeners() {
            self.listener_keep_alive_tasks
                .start_for_listener(host.clone(), &listener_unit_name(self.topology.cluster_name()));
        }
    }

    fn needs_listeners(&self) -> bool {
        self.settings.tests_peer_ports() && self.topology.servers().len() > 1
    }

    /// Removes the ports in use from the observations if the user has disabled that check.
    pub(super) fn clear_ports_in_use_if_check_is_off(&self, observed: &mut ResultsByServer<ServerObservation>) {
        if self.settings.is_check_enabled(PORTS.name) {
            return;
        }
        for observation in observed.values_mut().flatten() {
            observation.cluster_files.ports_in_use.clear();
        }
    }

    /// Dials every pair that includes a new server (one without any files of a member) or a new peer port, and returns
    /// the results together with each server's measurements.
    pub(crate) async fn dial_peers_and_collect_measurements(
        &self,
        observed: &ResultsByServer<ServerObservation>,
        empty_servers: &BTreeSet<String>,
        failed_links: &[FailedSshLink],
        timeout: Duration,
    ) -> PreflightMeasurements {
        let names = CHECKS.iter().map(|check| check.name);
        let mut measurements = PreflightMeasurements {
            disabled_checks: names.filter(|name| !self.settings.is_check_enabled(name)).collect(),
            ..PreflightMeasurements::default()
        };
        let mut scripts = BTreeMap::new();
        for (name, outcome) in observed {
            let Ok(observation) = outcome else { continue };
            let Ok((_, location)) = self.topology.find_server(name) else {
                continue;
            };
            let server = self.server_measurements(name, location.network.to_string(), observation, empty_servers);
            measurements.servers.insert(name.clone(), server);
            let targets = self.plan_dials_from_server(name, observed, empty_servers, &mut measurements.pairs);
            if !targets.test_listeners.is_empty() || !targets.running_members.is_empty() {
                scripts.insert(name.clone(), self.dial_script(&targets.test_listeners, &targets.running_members));
            }
        }

        let outputs = self.run_scripts(&scripts, timeout).await;
        self.listener_keep_alive_tasks.stop_all();
        for (name, outcome) in outputs {
            match outcome {
                Ok(output) => self.record_dial_results(&name, &output, observed, &mut measurements),

                Err(error) => {
                    for pair in measurements.pairs.iter_mut().filter(|pair| pair.from == name) {
                        pair.outcome = DialOutcome::NotTested(error.to_string());
                    }
                }
            }
        }

        measurements.use_shorter_round_trip_both_ways();
        ssh_links::mark_dialed_pairs_with_failed_links(failed_links, &mut measurements.pairs);
        measurements.firewalls_by_server = self.detect_firewalls_of_failed_dials(&measurements.pairs, timeout).await;
        measurements
    }

    /// Selects what the checks evaluate of a server. Most of that applies only to a server without a member.
    fn server_measurements(
        &self,
        name: &str,
        network: String,
        observation: &ServerObservation,
        empty_servers: &BTreeSet<String>,
    ) -> ServerMeasurements {
        let is_empty = empty_servers.contains(name);
        let probe_results =
            if is_empty { observation.preflight_measurements.clone() } else { ServerMeasurements::default() };
        ServerMeasurements {
            network,
            is_about_to_get_member: is_empty,
            clock_offset_and_uncertainty_ms: observation
                .clock_offset
                .map(|clock| (clock.server_minus_local_ms, clock.uncertainty_ms)),
            ports_in_use: if is_empty || self.servers_with_new_peer_port.contains(name) {
                observation.cluster_files.ports_in_use.clone()
            } else {
                Vec::new()
            },
            ..probe_results
        }
    }

    /// Runs each script on the server that is its key, all at once.
    async fn run_scripts(
        &self,
        scripts: &BTreeMap<String, Script>,
        timeout: Duration,
    ) -> ResultsByServer<ScriptOutput> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| scripts.contains_key(name));
        run_on_each_server(self.connections, &servers, timeout, |name, host| async move {
            host.run_checked(&scripts[name]).await
        })
        .await
    }

    /// Detects the firewall on each server that another one could not reach. A preflight without such failures needs no
    /// further round trip.
    async fn detect_firewalls_of_failed_dials(
        &self,
        pairs: &[PeerPortDialTest],
        timeout: Duration,
    ) -> BTreeMap<String, Firewall> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| {
            pairs.iter().filter_map(PeerPortDialTest::connection_firewall_may_block).any(|(_, to, _)| to == name)
        });
        let script = &Script::new("looking for a firewall")
            .with_fixed_timeout(STOP_LISTENER_TIMEOUT)
            .line(Firewall::DETECT_SCRIPT);
        let responses =
            run_on_each_server(
                self.connections,
                &servers,
                timeout,
                |_, host| async move { host.run_checked(script).await },
            )
            .await;
        responses.into_iter().filter_map(|(name, output)| Some((name, Firewall::from_output(&output.ok()?)?))).collect()
    }

    /// Returns the servers that `from` has to dial. Adds each pair to `pairs`, with the reason if it can't be tested.
    fn plan_dials_from_server(
        &self,
        from: &str,
        observed: &ResultsByServer<ServerObservation>,
        empty_servers: &BTreeSet<String>,
        pairs: &mut Vec<PeerPortDialTest>,
    ) -> DialTargets {
        let mut targets = DialTargets::default();
        if !self.settings.tests_peer_ports() {
            return targets;
        }
        for (to, outcome) in observed.iter().filter(|(to, _)| *to != from) {
            let Ok(peer) = outcome else { continue };
            if !empty_servers.contains(from)
                && !empty_servers.contains(to)
                && !self.servers_with_new_peer_port.contains(to)
            {
                continue;
            }
            let Ok(endpoint) = self.topology.peer_endpoint_dialed_from(from, to) else {
                continue;
            };
            let outcome = match (&peer.listener_arch_or_error, peer.member_is_running) {
                (Some(Ok(_)), _) | (None, true) => DialOutcome::NotTested("the test gave no result".to_owned()),
                (Some(Err(reason)), _) => DialOutcome::NotTested(format!("nothing can listen on {to}: {reason}")),
                (None, false) => DialOutcome::NotTested(format!("nothing listens on {to}")),
            };
            pairs.push(dialing::dialed_pair(self.topology, from, to, &endpoint, outcome));

            let target = DialTarget { server_name: to.clone(), port: endpoint.port, address: endpoint.address };
            match peer.listener_arch_or_error {
                Some(Ok(_)) => targets.test_listeners.push(target),
                None if peer.member_is_running => targets.running_members.push(target),
                _ => {}
            }
        }
        targets
    }

    fn dial_script(&self, test_listeners: &[DialTarget], running_members: &[DialTarget]) -> Script {
        let script = Script::new("testing the network")
            .set("probes", dialing::format_targets_for_script(test_listeners))
            .set("nonce", &self.listener_nonce)
            .set("seconds", DIAL_TIMEOUT_SECS.to_string());
        let script = dialing::add_dns_resolution_steps(script, test_listeners, "probes")
            .line(network_probe::DIAL_TEST_LISTENERS_SCRIPT);
        dialing::add_dial_steps_with_extra_targets(script, running_members, "$plain", DIAL_TIMEOUT_SECS, 1).line("wait")
    }

    fn record_dial_results(
        &self,
        name: &str,
        output: &ScriptOutput,
        observed: &ResultsByServer<ServerObservation>,
        measurements: &mut PreflightMeasurements,
    ) {
        let dial_results = dialing::parse_dial_results(output, DIAL_TIMEOUT_SECS);
        let measures_round_trips = self.settings.measures_round_trips();
        for pair in measurements.pairs.iter_mut().filter(|pair| pair.from == name) {
            let peer = observed.get(&pair.to).and_then(|outcome| outcome.as_ref().ok());
            let peer_arch = peer.and_then(|observed| observed.listener_arch_or_error.as_ref()?.as_ref().ok());
            let connect_attempt = dial_results.get(&pair.to).map(output_parsing::to_connect_attempt);
            network_probe::record_dial_outcome(
                pair,
                output,
                peer_arch.map(String::as_str),
                connect_attempt,
                measures_round_trips,
            );
        }
    }

    /// Stops the preflight's listeners when no later step will. This includes servers whose observation failed, since
    /// their listener may have started first.
    pub(super) async fn stop_listeners(&self, observed: &ResultsByServer<ServerObservation>, timeout: Duration) {
        self.listener_keep_alive_tasks.stop_all();
        let may_have_listener = |outcome: &Result<ServerObservation, ServerStepError>| match outcome {
            Ok(observed) => observed.listener_arch_or_error.is_some(),
            Err(ServerStepError::ScriptFailed(_)) => true,
            Err(ServerStepError::SshConnectionFailed(_)) => false,
        };
        let with_listener = self.cluster.servers.iter().filter(|(name, _)| {
            self.servers_with_test_listener.contains(*name) && observed.get(*name).is_some_and(may_have_listener)
        });
        let servers = with_listener.map(|(name, model)| (name.clone(), model.clone())).collect();
        let script = &self.add_stop_listener_steps(Script::new("ending the preflight"));
        // If this fails, the listener exits by itself.
        run_on_each_server(self.connections, &servers, timeout.min(STOP_LISTENER_TIMEOUT), |_, host| async move {
            host.run_checked(script).await
        })
        .await;
    }

    /// Extends a script so that it stops the server's preflight listener.
    pub(super) fn add_stop_listener_steps(&self, script: Script) -> Script {
        script.line(network_probe::STOP_LISTENER_SCRIPT).line(stop_listener_command(self.topology.cluster_name()))
    }
}

/// Returns the name of the service unit that runs the preflight listener.
fn listener_unit_name(cluster: &ClusterName) -> String {
    format!("preflight-etcd-{cluster}.service")
}

fn stop_listener_command(cluster: &ClusterName) -> String {
    format!("end_preflight {}", listener_unit_name(cluster))
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
