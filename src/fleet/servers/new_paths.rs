//! Dials the pairs of a running cluster whose addresses change, on their old and their new path. [`crate::core::membership::rerouting`] judges the result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;

use super::address_check::MemberIdentifier;
use super::connections::Connections;
use super::dialling::{self, Target};
use super::each::on_each;
use crate::config::model::server::ServerModel;
use crate::core::membership::preflight::{ConnectionStats, DialOutcome, network};
use crate::core::membership::rerouting::NewPathTest;
use crate::core::topology::routes::ChangedRoute;
use crate::core::topology::{DialResult, Endpoint, Topology};
use crate::host::Script;

/// How long opening a connection may take, in seconds: a first packet that is lost is sent again twice in that time.
const DIALING: u64 = 5;
/// How often a server dials its own temporary listener before that counts as failed, and the pause between two attempts.
const LISTENER_START: (u32, Duration) = (20, Duration::from_millis(250));
/// A DNS name may lead to any address of a machine. This bounds the listeners for it.
const MOST_LISTENERS: usize = 8;

/// A server, and a place that it dials.
type Dial = (String, Endpoint);

pub struct NewPaths<'a> {
    pub connections: &'a Connections,
    /// The servers as they are to be.
    pub servers: &'a BTreeMap<String, ServerModel>,
    pub topology: &'a Topology,
    /// The addresses on the interfaces of each server that was reached.
    pub interfaces: BTreeMap<String, BTreeSet<IpAddr>>,
    /// Identifies members by their certificates. `None` without TLS.
    pub member_identifier: Option<MemberIdentifier<'a>>,
    pub within: Duration,
}

impl NewPaths<'_> {
    /// Returns the routes whose old path works. A link is not dialed: its outcome is `Untried`, for the caller that makes the link.
    pub async fn test(&self, routes: &[ChangedRoute]) -> Vec<NewPathTest> {
        let old = routes
            .iter()
            .map(|route| (route.from.clone(), route.old_endpoint.clone()));
        let direct = routes.iter().filter(|route| !route.uses_ssh_link);
        let mut dialed = self.dial(old.chain(direct.map(new_dial)).collect()).await;
        let is_open = |dial: &Dial| matches!(dialed.get(dial), Some(DialResult::Open(_)));
        let working = routes
            .iter()
            .filter(|route| is_open(&(route.from.clone(), route.old_endpoint.clone())));
        let (open, doubtful): (Vec<&ChangedRoute>, Vec<&ChangedRoute>) =
            working.partition(|route| !route.uses_ssh_link && is_open(&new_dial(route)));

        let late = self.dial_temporary_listeners(&doubtful, &mut dialed).await;
        let mut paths = join_all(open.into_iter().map(|route| self.identify(route))).await;
        paths.extend(doubtful.into_iter().map(|route| {
            let outcome = match dialed.get(&new_dial(route)).filter(|_| !route.uses_ssh_link) {
                Some(DialResult::Open(_)) => DialOutcome::Open(ConnectionStats::default()),
                Some(failed) => DialOutcome::PortClosed(failed.to_string()),
                None => DialOutcome::NotTested("the test gave no result".to_owned()),
            };
            self.path(route, outcome, late.contains(&route.to))
        }));
        paths
    }

    fn path(&self, route: &ChangedRoute, outcome: DialOutcome, listens_only_after_restart: bool) -> NewPathTest {
        NewPathTest {
            pair: dialling::pair(self.topology, (&route.from, &route.to), &route.new_endpoint, outcome),
            listens_only_after_restart,
        }
    }

    /// Two networks may use the same private addresses, so an open port may be another machine's.
    async fn identify(&self, route: &ChangedRoute) -> NewPathTest {
        let member_at = async |place: &Endpoint| {
            self.member_identifier
                .as_ref()?
                .server_at(&route.from, place.socket_addr()?)
                .await
        };
        let is_peer = |found: &Option<String>| found.as_ref() == Some(&route.to);
        let mut outcome = DialOutcome::Open(ConnectionStats::default());
        // Only the old path shows that this test can succeed here.
        if route.new_endpoint.socket_addr().is_some()
            && !is_peer(&member_at(&route.new_endpoint).await)
            && is_peer(&member_at(&route.old_endpoint).await)
        {
            match member_at(&route.new_endpoint).await {
                found if is_peer(&found) => {}
                found => {
                    outcome = found.map_or(DialOutcome::UnknownServiceResponded, DialOutcome::WrongServerResponded)
                }
            }
        }
        self.path(route, outcome, false)
    }

    /// Dials the routes again whose member listens at the new place only after this apply. Returns the servers at which that is due to the address.
    async fn dial_temporary_listeners(
        &self,
        routes: &[&ChangedRoute],
        dialed: &mut BTreeMap<Dial, DialResult>,
    ) -> BTreeSet<String> {
        let arrivals = |route: &ChangedRoute, port: u16| -> Vec<Dial> {
            let addresses = self.arrivals(route).into_iter();
            addresses
                .map(|address| (route.to.clone(), SocketAddr::new(address, port).into()))
                .collect()
        };
        let both_ports = routes
            .iter()
            .flat_map(|route| [route.old_endpoint.port, route.new_endpoint.port].map(|port| arrivals(route, port)));
        let own = self.dial(both_ports.flatten().collect()).await;
        let is_unused = |dial: &Dial| own.get(dial) == Some(&DialResult::Refused);
        let unused =
            |route: &ChangedRoute, port: u16| arrivals(route, port).into_iter().filter(is_unused).collect::<Vec<_>>();

        let direct = || routes.iter().filter(|route| !route.uses_ssh_link);
        let listeners: BTreeSet<Dial> = direct()
            .flat_map(|route| unused(route, route.new_endpoint.port))
            .collect();
        let listening = self.listen(&listeners).await;
        let mut again = BTreeSet::new();
        for route in direct() {
            let needed = unused(route, route.new_endpoint.port);
            if !needed.is_empty() {
                // Without its listener, the first attempt says nothing about the path.
                dialed.remove(&new_dial(route));
                again.extend(
                    needed
                        .iter()
                        .all(|one| listening.contains(one))
                        .then(|| new_dial(route)),
                );
            }
        }
        dialed.extend(self.dial(again).await);
        self.on_listeners(&listeners, |unit, _| format!("end_preflight {unit}"))
            .await;
        let late = routes
            .iter()
            .filter(|route| !unused(route, route.old_endpoint.port).is_empty());
        late.map(|route| route.to.clone()).collect()
    }

    /// The addresses of the dialed machine at which the new connection may arrive. A NAT and a link lead to the private address.
    fn arrivals(&self, route: &ChangedRoute) -> Vec<IpAddr> {
        let (Ok((_, server)), Some(interfaces)) =
            (self.topology.find_server(&route.to), self.interfaces.get(&route.to))
        else {
            return Vec::new();
        };
        match route.new_endpoint.address.ip() {
            Some(address) if !route.uses_ssh_link && interfaces.contains(&address) => vec![address],
            None if !interfaces.is_empty() => {
                let usable = interfaces
                    .iter()
                    .filter(|address| address.is_ipv4() && !address.is_loopback());
                usable.copied().take(MOST_LISTENERS).collect()
            }
            _ => vec![server.private_address],
        }
    }

    /// Returns the listeners that have started. Each ends by itself if this run is killed.
    async fn listen(&self, listeners: &BTreeSet<Dial>) -> BTreeSet<Dial> {
        let start = |unit: &str, place: &Endpoint| format!("service_listen {unit} '{place}' true /dev/null || true");
        self.on_listeners(listeners, start).await;
        let (mut listening, (attempts, pause)) = (BTreeSet::new(), LISTENER_START);
        for _ in 0..attempts {
            let dialed = self.dial(listeners - &listening).await.into_iter();
            listening
                .extend(dialed.filter_map(|(dial, outcome)| matches!(outcome, DialResult::Open(_)).then_some(dial)));
            if listening.len() == listeners.len() || self.connections.pause(pause).await.is_err() {
                break;
            }
        }
        listening
    }

    /// Runs one line for each listener on its server. `line` gets the listener's unit and place.
    async fn on_listeners(&self, listeners: &BTreeSet<Dial>, line: impl Fn(&str, &Endpoint) -> String + Sync) {
        let (servers, line) = (self.reachable_source_servers(listeners), &line);
        on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                let own = listeners.iter().filter(|(server, _)| server == name).enumerate();
                // No cluster's name has an underscore.
                let lines = own.map(|(number, (_, place))| {
                    line(
                        &format!("preflight-etcd-{}_{number}.service", self.topology.cluster_name()),
                        place,
                    )
                });
                let script = Script::new("listening for the test of new paths").line(network::STOP_LISTENER_SCRIPT);
                host.run_checked(&lines.fold(script, Script::line)).await
            },
        )
        .await;
    }

    fn reachable_source_servers(&self, dials: &BTreeSet<Dial>) -> BTreeMap<String, ServerModel> {
        let mut servers = self.servers.clone();
        servers.retain(|name, _| self.interfaces.contains_key(name) && dials.iter().any(|(server, _)| server == name));
        servers
    }

    /// One script on each server. A dial that could not be made has no outcome.
    async fn dial(&self, dials: BTreeSet<Dial>) -> BTreeMap<Dial, DialResult> {
        let dials = &dials;
        let servers = self.reachable_source_servers(dials);
        let outcomes = on_each(
            self.connections,
            &servers,
            self.within,
            false,
            |name, host| async move {
                let own = dials.iter().enumerate().filter(|(_, (server, _))| server == name);
                let targets = own.map(|(number, (_, place))| Target {
                    name: format!("path{number}"),
                    address: place.address.clone(),
                    port: place.port,
                });
                let script = dialling::append(
                    Script::new("testing new paths"),
                    &targets.collect::<Vec<_>>(),
                    DIALING,
                    1,
                );
                Ok(dialling::outcomes(&host.run_checked(&script).await?, DIALING))
            },
        )
        .await;
        let found = dials.iter().enumerate().filter_map(|(number, dial)| {
            let outcome = outcomes.get(&dial.0)?.as_ref().ok()?.get(&format!("path{number}"))?;
            (*outcome != DialResult::NoDialTool).then(|| (dial.clone(), outcome.clone()))
        });
        found.collect()
    }
}

fn new_dial(route: &ChangedRoute) -> Dial {
    (route.from.clone(), route.new_endpoint.clone())
}
