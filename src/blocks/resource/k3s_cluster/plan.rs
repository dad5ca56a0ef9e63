//! The plan of a k3s cluster.

use super::bootstrap_status::plan_depends_on_bootstrap;
use super::refusals as k3s_cluster_refusals;
use super::warnings;
use super::{
    K3sClusterResource, agent_token, decode_cluster, decode_model, etcd_member_checks, member_addresses,
    nft_rule_digests, option_defaults, refusals, server_removal, set_computed_attributes,
};
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::backend::k3s::server_queries::query_versions_and_tokens;
use crate::blocks::ownership::bootstrap_status::with_known_bootstrap_phase;
use crate::blocks::ownership::{
    cluster_shrink_warnings, machine_replacement, missing_moved_block, outdated_state, rebootstrap_protection,
};
use crate::config::field::Field;
use crate::config::model::bootstrap_phase::{PHASE_BOOTSTRAPPED, PHASE_NEEDS_NEW_PERMITS};
use crate::config::model::k3s;
use crate::config::model::network_names;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::warnings::failure_domain_warning;
use crate::core::membership::k3s::tokens;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::topology::FailureDomainWarning;
use crate::fleet::servers::planned_routes;
use crate::fleet::servers::unreachable;
use crate::fleet::ssh_links;
use crate::plugin::block::{PlanRequest, PlanResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

impl K3sClusterResource {
    pub(super) async fn make_plan(&self, request: PlanRequest) -> PlanResponse {
        let prior = &request.prior;
        let mut planned = request.planned;
        let mut diagnostics = self.plan_computed_attributes(prior, &mut planned, &request.config);

        let bootstrapped = self.is_bootstrapped_for_plan(prior, &planned).await;
        let may_be_bootstrapped = bootstrapped != Some(false);
        let phase = planned_bootstrap_phase(prior, &planned, bootstrapped);
        planned.set(K3S_CLUSTER.founding(), phase);

        let mut requires_replace = Vec::new();
        for attribute in changed_identity_attributes(prior, &planned) {
            requires_replace.push(attribute.to_path());
            if may_be_bootstrapped && planned.get(attribute).is_wholly_known() {
                diagnostics.push(k3s_cluster_refusals::cluster_identity_changed(attribute));
            }
        }
        if may_be_bootstrapped {
            diagnostics.extend(self.check_token_change(prior, &planned).await);
        }
        let prior_with_phase = with_known_bootstrap_phase(prior, bootstrapped);
        diagnostics.append(self.check_servers(&prior_with_phase, &planned).await);

        if let Some(id) = prior.known(K3S_CLUSTER.id()) {
            let session = self.connections.cluster_session(id);
            planned_routes::record(&self.connections, id, prior, &planned);
            session.shared_plan_info.record_plan_keeps_cluster();
            missing_moved_block::record_cluster_plan(&session, prior, &planned);
            if may_be_bootstrapped && k3s::has_embedded_etcd(prior) == Some(true) {
                outdated_state::record_servers_in_state_and_plan(&session, prior, &planned);
                diagnostics.append(self.check_quorum(&session, prior, &planned).await);
            }
        }

        let allows_unreachable = prior.is_null() && self.connections.allows_unreachable();
        PlanResponse {
            planned,
            requires_replace,
            private: ClusterPrivateState::reencode_with_allow_unreachable(&request.private, allows_unreachable),
            diagnostics,
        }
    }

    fn plan_computed_attributes(&self, prior: &Value, planned: &mut Value, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        if !config.get(K3S_CLUSTER.token_wo()).is_null() {
            planned.set(K3S_CLUSTER.token(), Value::Null);
        }
        diagnostics.extend(agent_token::plan_token_id(prior, planned));

        // These stay unknown unless the cluster can be decoded.
        for field in [K3S_CLUSTER.addresses(), K3S_CLUSTER.links(), K3S_CLUSTER.rules(), K3S_CLUSTER.urls()] {
            planned.set(field, Value::Unknown);
        }
        diagnostics.append(ssh_links::check_plan_keeps_ssh_access(&self.connections, prior, planned));
        diagnostics.extend(network_names::warn_of_similar_names(planned));
        let decoded = decode_cluster(planned, prior.get(K3S_CLUSTER.addresses()), &mut diagnostics);
        option_defaults::plan(prior, planned, decoded.as_ref());
        let Some(decoded) = decoded else {
            return diagnostics;
        };

        set_computed_attributes(planned, &decoded);
        planned.set(K3S_CLUSTER.rules(), nft_rule_digests::planned_digests(prior, &decoded));
        if let Ok(Some(prior_cluster)) = server_removal::decode_prior_state(prior) {
            diagnostics.extend(member_addresses::plan_member_addresses(
                &prior_cluster.decoded_cluster,
                &decoded,
                planned,
            ));
        }
        diagnostics.append(topology_warnings(&decoded));
        diagnostics
    }

    /// Refuses a new `token`, unless a server has it from a rotation, or k3s has never started with the old one.
    async fn check_token_change(&self, prior: &Value, planned: &Value) -> Option<Diagnostic> {
        let token = planned.known(K3S_CLUSTER.token())?;
        if token == prior.known(K3S_CLUSTER.token())? {
            return None;
        }
        let cluster = decode_model(prior).ok()?;
        let servers = query_versions_and_tokens(&self.connections, &cluster).await;
        if tokens::may_replace_token_in_state(token, &servers, cluster.servers.len()) {
            return None;
        }
        Some(refusals::token_change_error(&tokens::TokenMismatch::UnknownToCluster))
    }

    /// Refuses servers that deny the login, that have a cluster which this one would replace, or that run k3s under
    /// another name. Also records the plan, so that the plans of other clusters can compare their servers.
    async fn check_servers(&self, prior: &Value, planned: &Value) -> Diagnostics {
        let connections = &*self.connections;
        let mut errors = unreachable::access_denied_errors(
            connections,
            &unreachable::servers_attribute_by_name(prior),
            &unreachable::servers_attribute_by_name(planned),
        );
        errors.append(rebootstrap_protection::record_and_check_create_or_keep(
            connections,
            rebootstrap_protection::K3S_RESOURCE_TYPES,
            prior,
            planned,
        ));
        errors.extend(server_removal::refuse_name_moved_to_used_machine(connections, prior, planned).await);
        errors
    }

    /// Reports a plan that replaces or removes so many machines that the embedded etcd may lose its quorum.
    async fn check_quorum(&self, session: &ClusterSession, prior: &Value, planned: &Value) -> Diagnostics {
        let down_members = Box::pin(etcd_member_checks::query_members_down(&self.connections, prior));
        let mut diagnostics =
            machine_replacement::check_replacements_keep_quorum(session, prior, planned, false, down_members).await;
        diagnostics.extend(cluster_shrink_warnings::warn_if_cluster_shrinks_before_joins(prior, planned));
        diagnostics
    }
}

fn topology_warnings(decoded: &DecodedK3sCluster) -> Diagnostics {
    let mut warnings = Diagnostics::new();
    for warning in decoded.topology.failure_domains().warnings {
        if let FailureDomainWarning::TooFewSshRelays { .. } = warning {
            warnings.push(failure_domain_warning(&warning).at(K3S_CLUSTER.servers()));
        }
    }
    let voters = decoded.cluster.servers.len();
    if decoded.member_address_translation.is_some() && voters.is_multiple_of(2) {
        warnings.push(warnings::even_servers(voters));
    }
    warnings
}

fn planned_bootstrap_phase(prior: &Value, planned: &Value, bootstrapped: Option<bool>) -> Value {
    match prior.known(K3S_CLUSTER.founding()) {
        None | Some(PHASE_NEEDS_NEW_PERMITS) => Value::Unknown,
        Some(PHASE_BOOTSTRAPPED) => PHASE_BOOTSTRAPPED.into(),
        // Terraform plans again at the apply, in a process that has not refreshed and may not see the bootstrap.
        Some(_) if bootstrapped == Some(true) && plan_depends_on_bootstrap(prior, planned) => Value::Unknown,
        Some(phase) => phase.into(),
    }
}

/// The attributes whose planned change makes an existing cluster a different one.
fn changed_identity_attributes(prior: &Value, planned: &Value) -> Vec<Field> {
    let mut attributes = Vec::new();
    if prior.is_null() {
        return attributes;
    }
    if prior.get(K3S_CLUSTER.name()) != planned.get(K3S_CLUSTER.name()) {
        attributes.push(K3S_CLUSTER.name().untyped());
    }
    let old_datastore = prior.get(K3S_CLUSTER.datastore());
    let new_datastore = planned.get(K3S_CLUSTER.datastore());
    if old_datastore != new_datastore && !k3s::is_same_datastore(old_datastore, new_datastore) {
        attributes.push(K3S_CLUSTER.datastore().untyped());
    }
    attributes
}
