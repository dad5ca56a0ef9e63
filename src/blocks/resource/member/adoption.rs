//! Plans a member of an adopted cluster. An import sees no configuration, so the plan observes the old service again.

pub(crate) mod warnings;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::refusals;
use super::{MemberResource, REFRESH_TIMEOUT, drift};
use crate::backend::etcd::member::derived_settings::METRICS_URLS_OPTION;
use crate::backend::etcd::member::parts::configuration::client_listen_addresses;
use crate::backend::etcd::member::parts::pre_adoption_service::data_dir_after_adopted_member;
use crate::config::model::cluster::topology_of_cluster_argument;
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::{CLUSTER, TLS};
use crate::config::schema::member::MEMBER;
use crate::core::topology::{ClusterName, Server, Topology};
use crate::etcd::adoptable_member::{AdoptableMember, ListenUrl};
use crate::etcd::layout::OS_PACKAGE_DATA_DIR;
use crate::etcd::other_installation::OtherInstallation;
use crate::fleet::members::pre_adoption_service::{self, ObservedPreAdoptionService};
use crate::fleet::servers::connections::Connections;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::{Value, from_value};

impl MemberResource {
    /// Chooses the data directory of a member in an adopted cluster, and reports which settings the hand-over would
    /// lose and which ports it would open. If the server is unknown or unreachable, Terraform's second plan does that.
    /// If the old service can't be adopted, the apply reports why.
    pub(super) async fn plan_adoption(&self, prior: &Value, planned: &mut Value, config: &Value) -> Diagnostics {
        let cluster = planned.get(MEMBER.cluster()).clone();
        let configured_dir = config.get(MEMBER.data_dir());
        let needs_data_dir = prior.is_null() && configured_dir.is_null();
        let Some((cluster_name, service)) = cluster.known(CLUSTER.name()).zip(cluster.known(CLUSTER.adopted_from()))
        else {
            return Diagnostics::new();
        };
        if !(needs_data_dir || drift::is_adoption_not_begun(prior)) {
            return Diagnostics::new();
        }
        // Both plans have to choose the same directory, so the first plan queries the imported server if the planned
        // one is not known yet.
        let Some((server, host)) = self.connect_to_first_known_server([planned, prior]).await else {
            return Diagnostics::new();
        };
        if needs_data_dir {
            if let Ok(data_dir) = data_dir_after_adopted_member(&host, cluster_name).await {
                planned.set(
                    MEMBER.data_dir(),
                    data_dir.map_or_else(|| planned.get(MEMBER.cluster().default_data_dir()).clone(), Value::from),
                );
            }
            return Diagnostics::new();
        }
        let Ok(observation) =
            pre_adoption_service::observe_pre_adoption_service(&host, cluster_name, service, configured_dir.as_str())
                .await
        else {
            return Diagnostics::new();
        };
        match (
            &observation.data_dir_chosen_by_adoption,
            observation.member_and_version_if_adoptable(service, &server),
            ClusterName::parse(cluster_name),
        ) {
            (Some(chosen), ..) if configured_dir.is_null() => planned.set(MEMBER.data_dir(), chosen.as_str()),
            (None, Ok((old_member, _)), Ok(cluster_name)) => {
                return plan_takeover_from_old_service(
                    &self.connections,
                    &server.name,
                    &cluster_name,
                    observation,
                    &old_member,
                    planned,
                    configured_dir,
                );
            }
            _ => {}
        }
        Diagnostics::new()
    }

    async fn connect_to_first_known_server(&self, blocks: [&Value; 2]) -> Option<(ServerModel, Host)> {
        let server: ServerModel = blocks.into_iter().find_map(|block| {
            let server = block.get(MEMBER.cluster().servers()).entry(block.known(MEMBER.server())?);
            from_value(server).ok().filter(|_| server.is_wholly_known())
        })?;
        let host = self.connections.connect(&server, REFRESH_TIMEOUT).await.ok()?;
        Some((server, host))
    }
}

/// Plans a hand-over from the old service that has not begun: chooses the data directory, and returns the adoption's
/// refusals and warnings. `configured_dir` is the configuration's `data_dir`.
fn plan_takeover_from_old_service(
    connections: &Connections,
    server: &str,
    cluster: &ClusterName,
    observation: ObservedPreAdoptionService,
    old_member: &AdoptableMember,
    planned: &mut Value,
    configured_dir: &Value,
) -> Diagnostics {
    let mut findings: Vec<Diagnostic> = Vec::new();
    match observation.data_dir.choose_data_dir_after_adoption(cluster, configured_dir.as_str()) {
        Err(reason) => findings.push(refusals::adoption_data_unplaced(server, reason)),
        Ok(data_dir) if configured_dir.is_null() => planned.set(MEMBER.data_dir(), data_dir),
        Ok(_) => {}
    }
    let commands = observation
        .etc_dir_permissions
        .as_ref()
        .and_then(|permissions| permissions.commands_to_fix_permissions(cluster.as_str()));
    findings.extend(commands.map(|commands| refusals::adoption_folder_unfit(server, commands)));
    findings.extend(check_options_dropped_by_adoption(server, &old_member.config_attribute_options, planned));
    findings.extend(dropped_revocation_lists_error(server, old_member, planned));
    let paths = observation.data_dir.resolved_path_if_has_data.as_deref().zip(planned.known(MEMBER.data_dir()));
    let old_and_new_data_dir = paths.filter(|(from, to)| from != to);
    let mut steps = warnings::preparation_steps(old_and_new_data_dir, &observation.unit_settings_with_side_effects);
    let session = match planned.known(MEMBER.cluster().token()) {
        Some(token) => connections.cluster_session(token),
        None => connections.session_without_token(cluster.as_str()),
    };
    steps.retain(|step| session.once_per_run.mark_reported_if_first_in_run(step));
    if !steps.is_empty() {
        findings.push(warnings::adoption_first_steps(server, steps));
    }
    let topology = topology_of_cluster_argument(planned, MEMBER.cluster(), &mut Diagnostics::new());
    if let Some((topology, (_, own_server))) =
        topology.as_ref().and_then(|topology| Some((topology, topology.find_server(server).ok()?)))
    {
        findings.extend(check_new_plaintext_listeners(old_member, topology, own_server));
        findings.extend(dropped_client_listeners_warning(old_member, own_server));
    }
    let installation = OtherInstallation {
        has_os_package: observation.has_etcd_os_package,
        pre_adoption_service_data_dir: observation.data_dir.resolved_path_if_has_data,
    };
    let data_is_already_in_dir = false;
    findings.extend(other_etcd_installation_warnings(&installation, planned, data_is_already_in_dir));
    findings.into_iter().collect()
}

/// Reports the options of the old service that `config` lacks. This is a warning if `config` is set, and a refusal if
/// it is not, since the user has not decided about them yet.
fn check_options_dropped_by_adoption(
    server: &str,
    old_options: &BTreeMap<String, String>,
    planned: &Value,
) -> Option<Diagnostic> {
    let config = planned.get(MEMBER.config());
    let is_kept = |key: &str| {
        !config.entry(key).is_null() || (key == METRICS_URLS_OPTION && !planned.get(MEMBER.metrics()).is_null())
    };
    let line =
        |(key, value): (&String, &String)| format!("\n    {} = {}", hcl_string_literal(key), hcl_string_literal(value));
    let suggested_config_lines: String = old_options.iter().filter(|(key, _)| !is_kept(key)).map(line).collect();
    match config {
        _ if suggested_config_lines.is_empty() => None,
        Value::Unknown => None,
        Value::Null => Some(refusals::adoption_options_lost(server, suggested_config_lines)),
        _ => Some(warnings::adoption_options_left_out(server, suggested_config_lines)),
    }
}

/// Quotes and escapes `text` as a string literal of Terraform's language.
fn hcl_string_literal(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace("${", "$${").replace("%{", "%%{")
}

/// Warns or refuses if a member without TLS would listen on more addresses after its adoption. Without TLS, anyone who
/// reaches a port has access to all data.
fn check_new_plaintext_listeners(
    old_member: &AdoptableMember,
    topology: &Topology,
    server: &Server,
) -> Option<Diagnostic> {
    let already_listens = |urls: &[ListenUrl], address: Option<IpAddr>| {
        urls.iter().filter_map(ListenUrl::ip_address).any(|bound| bound.is_unspecified() || Some(bound) == address)
    };
    let peer_listener = server.peer_listen_address();
    let name = server.name.as_str();
    let everywhere = peer_listener.ip().is_unspecified();
    let opens_peer_port = !already_listens(
        &old_member.listen_peer_urls,
        if everywhere { server.public_ip() } else { Some(peer_listener.ip()) },
    );
    let opens_client_port = !already_listens(&old_member.listen_client_urls, Some(server.private_address));
    if old_member.uses_tls || !(opens_peer_port || opens_client_port) {
        return None;
    }
    if opens_peer_port && everywhere && !topology.has_several_networks() {
        let public_address = server.public_address.as_ref()?.to_string();
        return Some(refusals::adoption_opens_peer_port(name, peer_listener, public_address));
    }
    let client_listener = (server.private_address, server.client_port).into();
    let listeners = [opens_peer_port.then_some(peer_listener), opens_client_port.then_some(client_listener)];
    let listeners = listeners.into_iter().flatten().collect();
    let was_local =
        old_member.listen_client_urls.iter().all(|url| url.ip_address().is_none_or(|address| address.is_loopback()));
    let severity = if opens_client_port && was_local { Severity::Error } else { Severity::Warning };
    Some(warnings::adoption_opens_ports(name, listeners, severity))
}

/// A warning about the addresses on which the old service listens for clients, and the adopted member will not.
fn dropped_client_listeners_warning(old_member: &AdoptableMember, server: &Server) -> Option<Diagnostic> {
    let new_addresses = client_listen_addresses(server, old_member.uses_tls);
    let stays = |url: &&ListenUrl| {
        let address = url.ip_address().unwrap_or(server.loopback_address());
        url.port == server.client_port && new_addresses.iter().any(|new| new.is_unspecified() || *new == address)
    };
    let socket = |url: &ListenUrl| SocketAddr::new(url.ip_address().unwrap_or(server.loopback_address()), url.port);
    let closed_listeners: Vec<SocketAddr> =
        old_member.listen_client_urls.iter().filter(|url| !stays(url)).map(socket).collect();
    let remaining_listeners = new_addresses.iter().map(|address| (*address, server.client_port).into()).collect();
    let server = server.name.as_str();
    (!closed_listeners.is_empty())
        .then(|| warnings::adoption_closes_listeners(server, closed_listeners, remaining_listeners))
}

/// An error if the old service has certificate revocation lists, and `tls.revoked` is not set. The old lists apply
/// until the hand-over, and only `tls.revoked` afterward.
fn dropped_revocation_lists_error(server: &str, old_member: &AdoptableMember, planned: &Value) -> Option<Diagnostic> {
    let tls = planned.get(MEMBER.cluster().tls());
    let is_decided = tls.is_unknown() || !tls.get(TLS.revoked()).is_null();
    let revocation_list_files = &old_member.crl_files;
    (!revocation_list_files.is_empty() && !is_decided)
        .then(|| refusals::adoption_revocations_lost(server, revocation_list_files))
}

/// Warns if another installation of etcd on the server can damage the member's data or replace its binary.
/// `data_is_already_in_dir` is true if the data is in `data_dir` already.
pub(super) fn other_etcd_installation_warnings(
    installation: &OtherInstallation,
    block: &Value,
    data_is_already_in_dir: bool,
) -> Vec<Diagnostic> {
    let server = block.known(MEMBER.server()).unwrap_or_default();
    let cluster = block.known(MEMBER.cluster().name()).unwrap_or_default();
    let dir = block.known(MEMBER.data_dir()).and_then(|data_dir| installation.own_data_dir_containing(data_dir));
    let data_warning = dir.map(|dir| {
        warnings::data_of_other_installation(
            server,
            cluster,
            dir,
            installation.has_os_package && dir == OS_PACKAGE_DATA_DIR,
            data_is_already_in_dir,
        )
    });
    let path = block.known(MEMBER.binary().host_path());
    let binary_warning =
        path.filter(|path| installation.package_owns_binary_at(path)).map(|_| warnings::binary_of_package(server));
    data_warning.into_iter().chain(binary_warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::{Domain, NetworkName, Scheme, ServerName};
    use crate::etcd::version::Version;

    #[test]
    fn lost_options_are_refused_unless_config_is_set() {
        let old_member = BTreeMap::from([("quota-backend-bytes".to_owned(), "${8}".to_owned())]);
        let reported =
            |config: Value| check_options_dropped_by_adoption("a1", &old_member, &Value::object([("config", config)]));
        let refused = reported(Value::Null).unwrap();
        assert_eq!(refused.code, Some("adoption-options-lost"));
        assert!(refused.detail.contains(r#""quota-backend-bytes" = "$${8}""#), "{refused:?}");
        assert_eq!(reported(Value::Map(BTreeMap::new())).unwrap().code, Some("adoption-options-left-out"));
        assert!(reported(Value::object([("quota-backend-bytes", "9".into())])).is_none());
        assert!(reported(Value::Unknown).is_none());
    }

    #[test]
    fn revoked_certificates_are_not_accepted_again() {
        let options = [("client-crl-file".to_owned(), "/etc/crl.der".to_owned())];
        let old_member = AdoptableMember::from_options(&options.into(), &Version::parse("3.6.16").unwrap()).unwrap();
        let reported = |tls: Value| {
            dropped_revocation_lists_error(
                "a1",
                &old_member,
                &Value::object([("cluster", Value::object([("tls", tls)]))]),
            )
        };
        assert_eq!(reported(Value::Null).unwrap().code, Some("adoption-revocations-lost"));
        assert!(reported(Value::object([("revoked", Value::List(vec!["0a".into()]))])).is_none());
    }

    #[test]
    fn a_port_that_opens_without_tls_is_reported() {
        let code = |listens: &str, networks: [&str; 2], has_public: bool| {
            let server = |name: &str, network: &str, last: u8| Server {
                name: ServerName::parse(name).unwrap(),
                network: NetworkName::parse(network).unwrap(),
                private_address: [10, 0, 0, last].into(),
                public_address: has_public.then(|| format!("203.0.113.{last}").parse().unwrap()),
                egress_addresses: Vec::new(),
                outbound_only: false,
                ssh_link_forwards_own_sshd: false,
                peer_port: 2380,
                client_port: 2379,
            };
            let servers = vec![server("a1", networks[0], 11), server("a2", networks[1], 12)];
            let name = ClusterName::parse("main").unwrap();
            let topology =
                Topology::new(name.clone(), Domain::default_for_cluster(&name), Scheme::Http, servers.clone()).unwrap();
            let urls = [("listen-peer-urls", 2380), ("listen-client-urls", 2379)];
            let options = urls.map(|(key, port)| (key.to_owned(), format!("http://{listens}:{port}")));
            let old_member =
                AdoptableMember::from_options(&options.into(), &Version::parse("3.6.16").unwrap()).unwrap();
            check_new_plaintext_listeners(&old_member, &topology, &servers[0]).and_then(|found| found.code)
        };
        assert_eq!(code("10.0.0.11", ["a", "a"], true), Some("adoption-opens-peer-port"));
        assert_eq!(code("10.0.0.11", ["a", "b"], true), Some("adoption-opens-ports"));
        assert_eq!(code("127.0.0.1", ["a", "a"], false), Some("adoption-opens-ports"));
        assert_eq!(code("10.0.0.11", ["a", "a"], false), None);
        assert_eq!(code("0.0.0.0", ["a", "a"], true), None);
    }
}
