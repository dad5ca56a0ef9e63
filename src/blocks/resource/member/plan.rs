//! Plans a member.

use std::collections::BTreeMap;

use super::refusals;
use super::schema::{self, MemberModel};
use super::warnings::{self, version_warning_to_diagnostic};
use super::{drift, etcd_3_4, metrics};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::parts::certificates::leaf_requests_with_issuers;
use crate::backend::etcd::member::parts::configuration::render_configs;
use crate::config::field::Field;
use crate::config::model::service_attribute::ServiceState;
use crate::config::model::{cluster, member_move_refusal, server, write_only_cluster_argument};
use crate::config::schema::cluster::{CLUSTER, check_advertise_to_clients};
use crate::config::schema::member::{BINARY, MEMBER};
use crate::config::schema::server::SERVER;
use crate::core::topology::{ClusterName, ServerName, Topology};
use crate::etcd::config::{needs_restart, options_as_json};
use crate::etcd::layout::Layout;
use crate::etcd::release::{Arch, built_in_checksum};
use crate::etcd::version::Version;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};

pub(super) fn plan_computed_attributes(prior: &Value, mut planned: Value, config: &Value) -> (Value, Diagnostics) {
    let mut diagnostics = Diagnostics::new();
    let names = planned.known(MEMBER.cluster().name()).zip(planned.known(MEMBER.server()));
    let id = names.map_or(Value::Unknown, |(cluster, server)| format!("{cluster}/{server}").into());
    planned.set(MEMBER.id(), id);
    // In an adopted cluster, the data directory depends on the server.
    if planned.get(MEMBER.cluster().adopted_from()).is_null() {
        set_default_data_dir(config, &mut planned);
    }
    if let Some(Ok(version)) = planned.known(MEMBER.version()).map(Version::parse) {
        planned.set(MEMBER.running_version(), version.to_string());
        diagnostics.extend(version.warning().as_ref().map(version_warning_to_diagnostic));
    }
    if planned.get(MEMBER.version()).is_unknown() {
        planned.set(MEMBER.running_version(), Value::Unknown);
    }
    if is_same_version(prior.get(MEMBER.version()), planned.get(MEMBER.version())) {
        planned.set(MEMBER.version(), prior.get(MEMBER.version()).clone());
    }
    ServiceState::Running.set_as_service_attribute_of(&mut planned);
    planned.set(MEMBER.drift(), BTreeMap::new());
    diagnostics.extend(check_server_is_listed(&planned));
    // Terraform plans no member of an etcd_cluster with errors, so these concern a `cluster` that was written by hand.
    let topology = cluster::topology_of_cluster_argument(&planned, MEMBER.cluster(), &mut diagnostics);
    diagnostics.extend(metrics::plan_scrape_target(&mut planned, topology.as_ref()));
    match &topology {
        Some(topology) => plan_urls_and_configuration(&mut planned, topology, &mut diagnostics),
        None => mark_urls_and_configuration_unknown(prior, &mut planned),
    }
    if planned.known(MEMBER.cluster().tls().enabled()) == Some(false) {
        planned.set(MEMBER.certificate_expiry(), Value::Null);
        planned.set(MEMBER.certificate_serials(), Value::Null);
    }
    diagnostics.extend(unpinned_checksum_warning(prior, &planned, Arch::Amd64));
    if prior.is_null() {
        etcd_3_4::check_compatibility(&planned, &mut diagnostics);
    } else {
        check_update_is_possible(prior, &planned, &mut diagnostics);
        mark_changing_results_unknown(prior, &mut planned);
    }
    (planned, diagnostics)
}

/// Makes the certificates, IDs and checksum unknown that this update may change.
fn mark_changing_results_unknown(prior: &Value, planned: &mut Value) {
    let may_move = may_be_on_another_machine(prior, planned);
    let [version_changes, source_changes] =
        [MEMBER.version().untyped(), MEMBER.binary().untyped()].map(|name| prior.get(name) != planned.get(name));
    let adopts = drift::is_adoption_pending(prior);
    let has_tls = planned.known(MEMBER.cluster().tls().enabled()) != Some(false);
    if adopts
        || may_move
        || write_only_cluster_argument::was_lost(prior)
        || drift::needs_new_certificates(prior)
        || plan_changes_certificates(prior, planned)
        || cert_renewal_window_may_grow(prior, planned)
    {
        let certificates = if prior.get(MEMBER.certificate_expiry()).is_null() && !(adopts && has_tls) {
            Value::Null
        } else {
            Value::Unknown
        };
        planned.set(MEMBER.certificate_expiry(), certificates.clone());
        planned.set(MEMBER.certificate_serials(), certificates);
    }
    if may_move || drift::repair_may_need_rejoin(prior) {
        planned.set(MEMBER.member_id(), Value::Unknown);
    }
    if may_move || adopts || drift::needs_binary_reinstall(prior) || version_changes || source_changes {
        planned.set(MEMBER.binary_sha256(), Value::Unknown);
    }
    // A recovered cluster is a new cluster, with other members.
    if prior.get(MEMBER.cluster().token()) != planned.get(MEMBER.cluster().token()) {
        planned.set(MEMBER.member_id(), Value::Unknown);
        planned.set(MEMBER.cluster_id(), Value::Unknown);
    }
}

/// Gives a member the default data directory, if nothing has chosen another one.
pub(super) fn set_default_data_dir(config: &Value, planned: &mut Value) {
    if config.get(MEMBER.data_dir()).is_null() && planned.get(MEMBER.data_dir()).is_unknown() {
        planned.set(MEMBER.data_dir(), planned.get(MEMBER.cluster().default_data_dir()).clone());
    }
}

/// Whether the plan changes the member's data directory. The rename that is part of an adoption does not count. Nor
/// does an unknown directory, which the plan during the apply refuses if it turns out to differ.
pub(super) fn changes_data_dir(prior: &Value, planned: &Value) -> bool {
    let data_dir = planned.get(MEMBER.data_dir());
    !data_dir.is_unknown() && prior.get(MEMBER.data_dir()) != data_dir && !drift::is_adoption_not_begun(prior)
}

/// Needs only the names of the servers, since their addresses may be unknown until the apply.
fn check_server_is_listed(planned: &Value) -> Option<Diagnostic> {
    let server = planned.known(MEMBER.server())?;
    let servers = planned.known(MEMBER.cluster().servers())?;
    let names: Vec<&str> = servers.keys().map(String::as_str).collect();
    let detail = format!("The cluster has no server {server:?}. Its servers are: {}.", names.join(", "));
    (!servers.contains_key(server))
        .then(|| Diagnostic::error("No such server in the cluster", detail).at(MEMBER.server()))
}

/// Plans what follows from a topology that is not known yet. The member's URLs contain no address, so they stay unless
/// a name or a port may change.
fn mark_urls_and_configuration_unknown(prior: &Value, planned: &mut Value) {
    planned.set(MEMBER.initial_cluster(), Value::Unknown);
    planned.set(MEMBER.configuration(), Value::Unknown);
    let url_parts = |block: &Value| {
        let cluster = block.get(MEMBER.cluster());
        let server = cluster.get(CLUSTER.servers()).entry(block.known(MEMBER.server())?);
        let ports = [SERVER.peer_port(), SERVER.client_port()].map(|port| server.get(port).clone());
        Some((cluster::uses_tls(cluster)?, cluster.get(CLUSTER.domain()).clone(), ports))
    };
    if url_parts(prior) != url_parts(planned) {
        planned.set(MEMBER.peer_url(), Value::Unknown);
        planned.set(MEMBER.client_url(), Value::Unknown);
    }
}

fn plan_urls_and_configuration(planned: &mut Value, topology: &Topology, diagnostics: &mut Diagnostics) {
    let Some(server) = planned.known(MEMBER.server()) else {
        return;
    };
    let Some(name) = ServerName::parse(server).ok().filter(|name| topology.servers().contains_key(name)) else {
        return;
    };
    planned.set(MEMBER.peer_url(), topology.stable_peer_url(&name).ok());
    planned.set(MEMBER.client_url(), topology.stable_client_url(&name).ok());
    planned.set(
        MEMBER.initial_cluster(),
        topology.peer_addresses_used_by(&name).ok().map(|view| view.initial_cluster_with_addresses),
    );
    plan_configuration(planned, topology, diagnostics);
}

/// Plans `configuration` again, without regard to the file that the server has.
pub(super) fn plan_configuration_of_new_member(planned: &mut Value) {
    // The first time has reported the errors.
    let mut reported = Diagnostics::new();
    if let Some(topology) = cluster::topology_of_cluster_argument(planned, MEMBER.cluster(), &mut reported) {
        planned.set(MEMBER.configuration(), Value::Unknown);
        plan_configuration(planned, &topology, &mut reported);
    }
}

fn plan_configuration(planned: &mut Value, topology: &Topology, diagnostics: &mut Diagnostics) {
    // Timing is unknown until new servers are measured. The user's values may be unknown too.
    let cluster_inputs = [
        CLUSTER.heartbeat_interval().untyped(),
        CLUSTER.election_timeout().untyped(),
        CLUSTER.advertise_to_clients().untyped(),
    ]
    .map(|name| planned.get(MEMBER.cluster()).get(name));
    let member_inputs = [
        MEMBER.version().untyped(),
        MEMBER.config().untyped(),
        MEMBER.data_dir().untyped(),
        MEMBER.metrics().untyped(),
    ]
    .map(|name| planned.get(name));
    let revoked = planned.get(MEMBER.cluster().tls().revoked());
    let unrevoked = planned.get(MEMBER.cluster().tls().unrevoked());
    let extra_client_cas = planned.get(MEMBER.cluster().tls().extra_client_cas());
    let adopted_from = planned.get(MEMBER.cluster().adopted_from());
    if cluster_inputs
        .iter()
        .chain(&member_inputs)
        .chain([&revoked, &unrevoked, &extra_client_cas, &adopted_from])
        .any(|value| !value.is_wholly_known())
    {
        planned.set(MEMBER.configuration(), Value::Unknown);
        return;
    }
    let layout = match member_file_layout(planned, topology.cluster_name()) {
        Ok(layout) => layout,
        Err(diagnostic) => {
            diagnostics.push(diagnostic);
            return;
        }
    };
    if planned.known(MEMBER.cluster().token()).is_none_or(|token| token.is_empty()) {
        // The token is in the configuration, and a cluster that is replaced gets another one.
        planned.set(MEMBER.configuration(), Value::Unknown);
        return;
    }
    let mut known = planned.unknown_as_null();
    set_cas_to_null(&mut known);
    let Some(Ok(version)) = planned.known(MEMBER.version()).map(Version::parse) else {
        return;
    };
    // It has required values, which may be unknown, and no part in etcd's configuration.
    known.set(MEMBER.snapshots(), Value::Null);
    let member = match from_value::<MemberModel>(&known) {
        Ok(member) => member,
        Err(error) => {
            // A validator would refuse the random text that a mocked provider gives this attribute.
            let field = MEMBER.cluster().advertise_to_clients();
            let refusal = planned.known(field).and_then(|_| check_advertise_to_clients(planned.get(field)));
            let unreadable = || Diagnostic::error("The member can't be read", error.to_string());
            diagnostics.push(refusal.map_or_else(unreadable, |refusal| refusal.at(field)));
            return;
        }
    };
    let topology = topology.clone();
    match render_configs(&DecodedMember { member, topology, layout, version }) {
        Ok(configs) => planned.set(MEMBER.configuration(), options_as_json(&configs.for_normal_start)),
        Err(error) => diagnostics
            .push(Diagnostic::error("The member's configuration is not valid", error.to_string()).at(MEMBER.config())),
    }
}

/// A warning if the member downloads an official release for which the provider has no checksum, so that only the
/// release's own checksum list verifies it. A plan does not know the CPU architecture and assumes `Amd64`, so the apply
/// checks again for any other.
pub(super) fn unpinned_checksum_warning(prior: &Value, planned: &Value, arch: Arch) -> Option<Diagnostic> {
    let installs_version = prior.is_null() || prior.get(MEMBER.version()) != planned.get(MEMBER.version());
    let binary = planned.get(MEMBER.binary());
    let is_official_release = [BINARY.host_path(), BINARY.upload(), BINARY.url(), BINARY.sha256()]
        .iter()
        .all(|source| binary.get(source).is_null());
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    if !installs_version || !is_official_release || built_in_checksum(&version, arch).is_some() {
        return None;
    }
    Some(warnings::checksum_not_pinned(version, arch))
}

/// Whether two values name the same etcd version, such as `v3.6.16` and `3.6.16`.
fn is_same_version(one: &Value, other: &Value) -> bool {
    let version = |value: &Value| value.as_str().and_then(|text| Version::parse(text).ok());
    version(one).is_some_and(|one| version(other) == Some(one))
}

/// The paths of the member's files on its server, with the block's `data_dir`.
///
/// # Errors
///
/// If `data_dir` is not a valid data directory.
pub(super) fn member_file_layout(block: &Value, cluster: &ClusterName) -> Result<Layout, Diagnostic> {
    Layout::new(cluster, block.known(MEMBER.data_dir()).or(block.known(MEMBER.cluster().default_data_dir())))
        .map_err(|error| schema::data_dir_error(&error))
}

/// Whether the member's server may be a different machine after this plan, on which the member would have to join
/// again.
fn may_be_on_another_machine(prior: &Value, planned: &Value) -> bool {
    let Some(name) = planned.known(MEMBER.server()) else {
        return false;
    };
    let own_server = |block: &Value| block.get(MEMBER.cluster().servers()).entry(name).clone();
    let (before, after) = (own_server(prior), own_server(planned));
    server::may_be_another_machine(&before, &after)
        || (!before.is_null() && before.get(SERVER.host_key()) != after.get(SERVER.host_key()))
}

/// Whether the plan changes only what the member knows about the other servers, such as their addresses. Such an update
/// can be postponed if the member's server is unreachable.
pub(super) fn only_peer_settings_change(prior: &Value, planned: &Value) -> bool {
    let Some(name) = planned.known(MEMBER.server()) else {
        return false;
    };
    let same_cluster = || {
        let (before, after) = (prior.get(MEMBER.cluster()), planned.get(MEMBER.cluster()));
        let attributes = after.as_map().into_iter().flatten();
        let may_wait = [
            CLUSTER.servers().attribute_name(),
            CLUSTER.leader_networks().attribute_name(),
            CLUSTER.close_silent_connections().attribute_name(),
            CLUSTER.snapshot_series().attribute_name(),
            CLUSTER.default_data_dir().attribute_name(),
        ];
        let mut others = attributes.filter(|(attribute, _)| !may_wait.contains(&attribute.as_str()));
        others.all(|(attribute, value)| before.entry(attribute) == value)
            && before.get(CLUSTER.servers()).entry(name) == after.get(CLUSTER.servers()).entry(name)
    };
    let may_differ = [
        MEMBER.initial_cluster().attribute_name(),
        MEMBER.certificate_expiry().attribute_name(),
        MEMBER.certificate_serials().attribute_name(),
        MEMBER.certificates_issued().attribute_name(),
        MEMBER.revoked_certificates().attribute_name(),
        MEMBER.last_change().attribute_name(),
        MEMBER.timeouts().attribute_name(),
    ];
    let configuration = |block: &Value| block.known(MEMBER.configuration()).unwrap_or_default().to_owned();
    let unchanged = |attribute: &str, value: &Value| match attribute {
        _ if attribute == MEMBER.cluster().attribute_name() => same_cluster(),
        // These attributes only repeat what is compared for `cluster` above.
        _ if write_only_cluster_argument::is_companion_of_cluster_argument(attribute) => true,
        _ if attribute == MEMBER.configuration().attribute_name() => {
            value.is_unknown() || !needs_restart::is_restart_needed(&configuration(prior), &configuration(planned))
        }
        // These attributes, such as `timeouts`, do not prevent a postponement.
        _ if may_differ.contains(&attribute) => true,
        _ if attribute == MEMBER.drift().attribute_name() => drift::repair_can_wait_for_server(prior),
        _ => prior.entry(attribute) == value,
    };
    let mut attributes = planned.as_map().into_iter().flatten();
    !prior.is_null() && attributes.all(|(attribute, value)| unchanged(attribute, value))
}

/// Sets the cluster's `certificate_authorities` to null, so that the block can be decoded. Nothing in a plan depends on
/// the CAs, and their keys may not be known yet.
fn set_cas_to_null(block: &mut Value) {
    block.set(MEMBER.cluster().certificate_authorities(), Value::Null);
}

/// Refuses the changes that are impossible for an existing member: an unsupported version change, an upgrade during its
/// adoption, another server, or another data directory.
fn check_update_is_possible(prior: &Value, planned: &Value, diagnostics: &mut Diagnostics) {
    let version = |block: &Value, name: Field<String>| block.known(name).and_then(|text| Version::parse(text).ok());
    // The version that wrote the member's data: the running one, or the one that ran last.
    let before = version(prior, MEMBER.running_version()).or_else(|| version(prior, MEMBER.version()));
    if let (Some(before), Some(after)) = (before, version(planned, MEMBER.version()))
        && let Err(refusal) = before.classify_change_to(&after)
    {
        diagnostics.push(refusals::version_change_error(&refusal));
    }
    if drift::is_adoption_pending(prior)
        && let Some(before) = version(prior, MEMBER.running_version())
        && let Some(planned_version) = version(planned, MEMBER.version())
        && before.nearest_known_minor() != planned_version.nearest_known_minor()
    {
        diagnostics.push(refusals::adoption_with_upgrade(before, planned_version));
    }
    diagnostics.append(member_move_refusal::refuse_move_to_other_server("etcd_member", prior, planned));
    if let (Some(before), Some(new_dir)) = (prior.known(MEMBER.data_dir()), planned.known(MEMBER.data_dir()))
        && changes_data_dir(prior, planned)
    {
        diagnostics.push(refusals::member_data_dir_changed(before, new_dir));
    }
}

/// Whether the plan changes the contents of the member's certificates, such as their names and addresses, or the CA
/// that issues them.
fn plan_changes_certificates(prior: &Value, planned: &Value) -> bool {
    let requests = |block: &Value| {
        let topology = cluster::topology_of_cluster_argument(block, MEMBER.cluster(), &mut Diagnostics::new())?;
        let member: MemberModel = from_value(&block.unknown_as_null()).ok()?;
        let version = Version::parse(&member.version).ok()?;
        // The certificates of an adopted member also have the hosts at which the other members dial it.
        let adopted = member.cluster.adopted_from.is_some();
        (!adopted).then(|| leaf_requests_with_issuers(&member, &topology, &version).ok())?
    };
    let cas = |block: &Value| block.get(MEMBER.cluster().certificate_authorities()).clone();
    cas(prior) != cas(planned)
        || !planned.get(MEMBER.cluster().tls()).is_wholly_known()
        || match (requests(prior), requests(planned)) {
            (Some(before), Some(after)) => before != after,
            _ => [MEMBER.cluster().untyped(), MEMBER.version().untyped()]
                .iter()
                .any(|name| prior.get(name) != planned.get(name)),
        }
}

/// Whether `renew_before` grows or is unknown, so that more certificates may be due than the refresh found. A plan
/// reads no clock for that, since Terraform repeats it at the apply, perhaps hours later.
fn cert_renewal_window_may_grow(prior: &Value, planned: &Value) -> bool {
    schema::renew_before(planned).is_none_or(|window| schema::renew_before(prior).is_some_and(|before| before < window))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_v_does_not_change_the_version() {
        let member = |version: &str| Value::object([("version", version.into()), ("running_version", "3.6.16".into())]);
        let planned = |before: &str, after: &str| {
            let (planned, _) = plan_computed_attributes(&member(before), member(after), &Value::Null);
            planned.get("version").as_str().map(str::to_owned)
        };
        assert_eq!(planned("3.6.16", "v3.6.16").as_deref(), Some("3.6.16"));
        assert_eq!(planned("v3.6.16", "3.6.16").as_deref(), Some("v3.6.16"));
        assert_eq!(planned("3.6.16", "v3.6.17").as_deref(), Some("v3.6.17"));
    }

    #[test]
    fn certificates_may_change_if_the_last_cluster_is_lost() {
        let may_change = |revision: Value| {
            let prior = Value::object([
                ("cluster_revision", revision),
                ("certificate_expiry", Value::object([])),
                ("renew_before", "720h".into()),
            ]);
            let mut planned = prior.clone();
            mark_changing_results_unknown(&prior, &mut planned);
            planned.get("certificate_serials").is_unknown()
        };
        assert!(may_change(Value::Null));
        assert!(!may_change("main, 3 servers, 0a97b9bf".into()));
    }

    #[test]
    fn certificates_are_reissued_only_if_their_contents_change() {
        let member = |public: &str, other: &str, heartbeat: i64, ca: &str| {
            let server = |name: &str, public: &str| {
                Value::object([
                    ("name", name.into()),
                    ("network", name.into()),
                    ("private_address", "10.0.0.1".into()),
                    ("public_address", public.into()),
                    ("peer_port", 2380.into()),
                    ("client_port", 2379.into()),
                ])
            };
            let ca = || Value::object([("certificate", ca.into())]);
            let cluster = Value::object([
                ("name", "main".into()),
                ("token", "t".into()),
                ("heartbeat_interval", heartbeat.into()),
                ("servers", Value::object([("a1", server("a1", public)), ("b1", server("b1", other))])),
                ("certificate_authorities", Value::object([("peer", ca()), ("client", ca())])),
            ]);
            Value::object([("cluster", cluster), ("server", "a1".into()), ("version", "3.6.16".into())])
        };
        let before = member("203.0.113.1", "203.0.113.2", 100, "one");
        assert!(!plan_changes_certificates(&before, &member("203.0.113.1", "203.0.113.2", 150, "one")));
        assert!(!plan_changes_certificates(&before, &member("203.0.113.1", "203.0.113.9", 100, "one")));
        assert!(plan_changes_certificates(&before, &member("203.0.113.9", "203.0.113.2", 100, "one")));
        assert!(plan_changes_certificates(&before, &member("203.0.113.1", "203.0.113.2", 100, "two")));
        let mut older = before.clone();
        older.set("version", "3.4.23");
        assert!(plan_changes_certificates(&older, &before));
    }

    #[test]
    fn some_changes_may_wait_for_an_unreachable_server() {
        let member = |version: &str, other: &str, update: &str| {
            let server = |public: &str| Value::object([("public_address", public.into())]);
            let servers = Value::object([("a1", server("203.0.113.1")), ("b1", server(other))]);
            Value::object([
                ("server", "a1".into()),
                ("cluster", Value::object([("servers", servers)])),
                ("version", version.into()),
                ("initial_cluster", format!("b1=https://{other}:2380").into()),
                ("cluster_revision", format!("main, 2 servers, {other}").into()),
                ("timeouts", Value::object([("update", update.into())])),
            ])
        };
        let before = member("3.6.16", "203.0.113.2", "5m");
        assert!(only_peer_settings_change(&before, &member("3.6.16", "203.0.113.9", "5m")));
        assert!(only_peer_settings_change(&before, &member("3.6.16", "203.0.113.9", "30s")));
        assert!(!only_peer_settings_change(&before, &member("3.6.17", "203.0.113.2", "5m")));
    }
}
