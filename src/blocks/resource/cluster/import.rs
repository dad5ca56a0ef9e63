//! Imports a cluster from its servers, if no state has it.

use std::collections::{BTreeMap, BTreeSet};

use super::refusals;
use super::warnings;
use super::{ClusterResource, planned_attributes, snapshot_series};
use crate::blocks::import::{ImportedCluster, ImportedMember, import_error, import_id, read_cluster};
use crate::config::declare::object;
use crate::config::model::bootstrap_phase::PHASE_BOOTSTRAPPED;
use crate::config::model::cluster as model;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::identity::IDENTITY;
use crate::plugin::block::{ImportRequest, ImportResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

pub(super) fn identity_attributes() -> Vec<Attribute> {
    vec![IDENTITY.name().attribute(), IDENTITY.servers().attribute(), IDENTITY.adopted_from().attribute()]
}

/// The resource identity of a cluster's state: only its name. `servers` is null, since it serves only the import and
/// changes over time.
pub(super) fn identity_from_state(state: &Value) -> Value {
    object!(IDENTITY { name: state.get(CLUSTER.name()).clone(), servers: Value::Null, adopted_from: Value::Null })
}

impl ClusterResource {
    pub(super) async fn import_cluster(&self, request: &ImportRequest) -> ImportResponse {
        let mut private = ClusterPrivateState::default();
        let response = self.read_state_from_servers(request, &mut private).await.into();
        ImportResponse { private: private.encode(), ..response }
    }

    async fn read_state_from_servers(
        &self,
        request: &ImportRequest,
        private: &mut ClusterPrivateState,
    ) -> Result<(Value, Diagnostics), Diagnostics> {
        let target = import_id::parse_cluster_import(request, "etcd_cluster")?;
        let imported_cluster = read_cluster(&self.connections, &target).await?;
        let mut diagnostics = adoption_warnings(&imported_cluster);
        let members = imported_cluster.members.into_values();
        private.names_in_old_certificates = members.flat_map(|member| member.server_cert_names_to_be_dropped).collect();
        let mut state = imported_cluster.cluster_attributes;
        let topology = model::topology(&state, &Path::root(), &mut diagnostics);
        let Some(topology) = topology else {
            diagnostics.append(import_error("etcd_cluster", "These servers can't form a cluster."));
            return Err(diagnostics);
        };
        snapshot_series::complete_import(&mut state);
        state.set(CLUSTER.id(), target.cluster_name.as_str());
        state.set(CLUSTER.members(), planned_attributes::members_attribute(&topology));

        let is_adopted = target.pre_adoption_service.is_some();
        // A running cluster was bootstrapped, wherever its data is. For any other cluster, the read that follows checks
        // the servers.
        state.set(CLUSTER.founding(), if is_adopted { PHASE_BOOTSTRAPPED.into() } else { Value::Null });

        let keys = self.connections.ca_keys(&target.cluster_name);
        let uses_tls = !state.get(CLUSTER.certificate_authorities()).is_null();
        if uses_tls && (keys.peer_private_key.is_none() || keys.client_private_key.is_none()) {
            let cluster = target.cluster_name.as_str();
            diagnostics.push(warnings::authority_keys_unknown(cluster, is_adopted));
        }
        Ok((state, diagnostics))
    }
}

/// Refuses an adoption whose new certificates would lack names of the old ones. An import sees no configuration.
pub(super) fn refuse_dropped_names(private: &ClusterPrivateState, planned: &Value) -> Option<Diagnostic> {
    let extra_names = planned.get(CLUSTER.tls().extra_names());
    let mut names = Vec::from_iter(extra_names.as_list().unwrap_or_default().iter().filter_map(Value::as_str));
    let configured_count = names.len();
    for old_name in &private.names_in_old_certificates {
        if !names.iter().any(|name| name.eq_ignore_ascii_case(old_name)) {
            names.push(old_name);
        }
    }
    let is_known = extra_names.is_wholly_known() && !planned.get(CLUSTER.tls()).is_unknown();
    (is_known && names.len() > configured_count).then(|| refusals::certificate_names_dropped(names))
}

/// The warnings for the import of a cluster that the provider did not create: options that differ or are dropped,
/// and client URLs that change.
fn adoption_warnings(imported_cluster: &ImportedCluster) -> Diagnostics {
    let options = sorted_union_across_members(&imported_cluster.members, |member| &member.options_not_needed_in_config);
    let urls = imported_cluster.members.values().filter_map(|member| member.comma_separated_client_urls.as_deref());
    let lines = differing_option_lines(&imported_cluster.members);
    let warnings = [
        (!lines.is_empty()).then_some(warnings::adoption_options_differ(lines)),
        (!options.is_empty()).then_some(warnings::adoption_options_dropped(options)),
        imported_cluster.has_unsupported_client_urls.then(|| warnings::advertised_kind_changes(urls.collect())),
    ];
    warnings.into_iter().flatten().collect()
}

fn differing_option_lines(members: &BTreeMap<String, ImportedMember>) -> Vec<String> {
    let options: BTreeSet<&String> =
        members.values().flat_map(|member| member.extra_options_if_adopted.keys()).collect();
    let mut lines = Vec::new();
    for option in options {
        let values = members.iter().map(|(server, member)| (server, member.extra_options_if_adopted.get(option)));
        if values.clone().map(|(_, value)| value).collect::<BTreeSet<_>>().len() > 1 {
            lines.extend(values.map(|(server, value)| match value {
                Some(value) => format!("{server}: {option} = {value:?}"),
                None => format!("{server}: no {option}"),
            }));
        }
    }
    lines
}

/// The strings that `list` returns for any of the members, sorted and without duplicates.
fn sorted_union_across_members(
    members: &BTreeMap<String, ImportedMember>,
    list: fn(&ImportedMember) -> &Vec<String>,
) -> Vec<&str> {
    let union: BTreeSet<&str> = members.values().flat_map(list).map(String::as_str).collect();
    union.into_iter().collect()
}
