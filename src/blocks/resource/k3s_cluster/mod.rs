//! `etcd_k3s_cluster`: the shared token and member addresses of a k3s cluster. It installs the address translation on
//! every server. For a new cluster, it also leaves a bootstrap permit on one server.

mod agent_token;
mod bootstrap_status;
mod diagnostics;
mod etcd_member_checks;
mod import;
mod member_addresses;
mod nft_rule_digests;
mod refresh;
pub(crate) mod refusals;
mod schema;
mod server_removal;
pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;

use crate::backend::k3s::cluster::cleanup::{K3sClusterCleanup, find_service_using_translation};
use crate::backend::k3s::cluster::reconcile::K3sClusterBackend;
use crate::backend::k3s::cluster::{DecodedK3sCluster, OBSERVE_CONNECT_TIMEOUT};
use crate::backend::k3s::server_queries::query_versions_and_tokens;
use crate::blocks::ownership::bootstrap_status::{bootstrapped_per_state, with_known_bootstrap_phase};
use crate::blocks::ownership::{cluster_shrink_warnings, machine_replacement, outdated_state, rebootstrap_protection};
use crate::config::model::bootstrap_phase::{PHASE_BOOTSTRAPPED, PHASE_NEEDS_NEW_PERMITS, PHASE_PERMITS_ISSUED};
use crate::config::model::cluster::unwritten_server_warning_dedup_key;
use crate::config::model::failed_update_state;
use crate::config::model::k3s::{self, K3sClusterModel, KUBERNETES_API_PORT};
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::model::preflight::servers_needing_preflight;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::random::random_hex_token;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::timeouts;
use crate::config::warnings::failure_domain_warning;
use crate::core::membership::k3s::tokens;
use crate::core::reconcile::cleanup::{CleanupOutcome, clean_up_all_servers, servers_still_in_cluster};
use crate::core::reconcile::cluster::reconcile_cluster;
use crate::core::topology::{FailureDomainWarning, K3sAddressTranslation};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::fleet::ssh_links;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{ConversionError, Value, from_value};
use bootstrap_status::plan_depends_on_bootstrap;
use refusals::K3sClusterRefusal;
use warnings::Warning;

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct K3sClusterResource {
    connections: Arc<Connections>,
}

impl K3sClusterResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn create_or_update(&self, request: ApplyRequest, connect_timeout: Duration) -> ApplyResponse {
        let ApplyRequest {
            prior,
            mut planned,
            private,
            ..
        } = request;
        let refused = |diagnostics| ApplyResponse {
            state: prior.clone(),
            private: private.clone(),
            diagnostics,
        };
        for name in [K3S_CLUSTER.id(), K3S_CLUSTER.token()] {
            if planned.get(name).is_unknown() {
                match random_hex_token() {
                    Ok(text) => planned.set(name, text),
                    Err(diagnostic) => return refused(diagnostic.into()),
                }
            }
        }
        if let Err(diagnostic) = agent_token::generate_token_id(&mut planned) {
            return refused(diagnostic.into());
        }
        let planned_rules = planned.get(K3S_CLUSTER.rules()).clone();
        let mut diagnostics = Diagnostics::new();
        let Some(decoded) = decode_cluster(&planned, prior.get(K3S_CLUSTER.addresses()), &mut diagnostics) else {
            return refused(diagnostics);
        };
        let before = server_removal::decode_prior_state(&prior);
        let settled = match &before {
            Some(before) => {
                member_addresses::resolve_final_member_addresses(
                    &self.connections,
                    (&before.decoded_cluster, decoded),
                    &planned,
                    connect_timeout,
                )
                .await
            }
            None => Ok((decoded, BTreeSet::new())),
        };
        let (decoded, readdressed_servers) = match settled {
            Ok(settled) => settled,
            Err(diagnostics) => return refused(diagnostics),
        };
        set_computed_attributes(&mut planned, &decoded);
        if let Some(before) = before
            .as_ref()
            .filter(|_| prior.get(K3S_CLUSTER.rules()) != planned.get(K3S_CLUSTER.rules()))
            && let Some(refusal) =
                etcd_member_checks::check_no_voter_is_missing_from_state(&self.connections, before, &decoded).await
        {
            return refused(refusal.into());
        }
        let previous = before.as_ref().map(|before| &before.decoded_cluster);
        let backend = K3sClusterBackend {
            prior_cluster_cleanup: K3sClusterCleanup {
                connections: &self.connections,
                is_bootstrapped_if_known: bootstrapped_per_state(&prior),
                cluster: &previous.unwrap_or(&decoded).cluster,
                connect_timeout,
            },
            prior_cluster: before.as_ref(),
            desired_cluster: &decoded,
            servers_with_changed_location: servers_needing_preflight(&prior, &planned).filter(|_| !prior.is_null()),
            readdressed_servers,
            failed_pre_write_check: OnceLock::new(),
            last_observations: Mutex::default(),
        };
        let change = backend.to_cluster_change(prior.known(K3S_CLUSTER.founding()) == Some(PHASE_NEEDS_NEW_PERMITS));
        let session = self.connections.cluster_session(decoded.cluster.id());
        let done = reconcile_cluster(&backend, &session, &change, connect_timeout).await;
        if let Some(loop_error) = &done.error {
            let errors = diagnostics::reconcile_errors(
                (backend.prior_cluster_cleanup.cluster, &decoded.cluster),
                (loop_error, &backend.readdressed_servers),
                backend.failed_pre_write_check.into_inner(),
            );
            return refused(cluster_shrink_warnings::add_voter_count_to_errors(
                errors,
                &session,
                decoded.cluster.servers.len(),
            ));
        }
        backend
            .close_ssh_links_of_removed_servers(&crate::core::reconcile::cleanup::servers_still_in_cluster(
                &done.removed_server_cleanup_outcomes,
            ))
            .await;
        let without_rules = backend.servers_unable_to_take_pod_nft_rules();
        planned.set(
            K3S_CLUSTER.rules(),
            nft_rule_digests::applied_digests(&planned_rules, &decoded, &without_rules),
        );
        for (server, reason) in &without_rules {
            diagnostics.push(Warning::NoNftablesRulesForPods { server, reason }.into());
        }
        diagnostics.append(diagnostics::per_server_diagnostics(&decoded.cluster, &done));
        for name in done.unreachable_servers.keys() {
            session
                .once_per_run
                .mark_reported_if_first_in_run(&unwritten_server_warning_dedup_key(name));
        }
        if done.needs_new_bootstrap_permits {
            planned.set(K3S_CLUSTER.founding(), PHASE_NEEDS_NEW_PERMITS);
        } else if planned.get(K3S_CLUSTER.founding()).is_unknown() {
            planned.set(
                K3S_CLUSTER.founding(),
                if done.is_bootstrapped {
                    PHASE_BOOTSTRAPPED
                } else {
                    PHASE_PERMITS_ISSUED
                },
            );
        }
        if let Some(previous) = previous {
            let is_cleared = |name: &str| {
                done.removed_server_cleanup_outcomes.iter().any(|(one, left)| {
                    one == name && matches!(left, CleanupOutcome::Ran(cleared) if cleared.is_fully_cleaned())
                })
            };
            previous
                .remove_ssh_links(&self.connections, connect_timeout, is_cleared)
                .await;
        }
        let failed = done.write_failures_by_server.into_keys().collect();
        let remaining = servers_still_in_cluster(&done.removed_server_cleanup_outcomes);
        if !prior.is_null() {
            failed_update_state::restore_entries_of_failed_servers(
                &mut planned,
                &prior,
                &[K3S_CLUSTER.rules()],
                &failed,
                &remaining,
            );
            failed_update_state::restore_entries_of_failed_servers(
                &mut planned,
                &prior,
                &[K3S_CLUSTER.addresses(), K3S_CLUSTER.urls()],
                &BTreeSet::new(),
                &remaining,
            );
        }
        ApplyResponse {
            state: planned,
            private: ClusterPrivateState::with_unwritten_peer_addresses(done.unreachable_servers.into_keys().collect())
                .encode(),
            diagnostics,
        }
    }
}

fn decode_model(block: &Value) -> Result<K3sClusterModel, ConversionError> {
    from_value(&block.unknown_as_null())
}

fn decode_cluster(block: &Value, assigned: &Value, diagnostics: &mut Diagnostics) -> Option<DecodedK3sCluster> {
    let topology = k3s::topology(block, &Path::root(), diagnostics)?;
    let member_address_translation = match k3s::has_embedded_etcd(block)? {
        true => Some(k3s::build_virtual_address_translation(
            block,
            &topology,
            assigned,
            &Path::root(),
            diagnostics,
        )?),
        false => None,
    };
    match decode_model(block) {
        Ok(cluster) => Some(DecodedK3sCluster {
            embedded_etcd_as_cluster_model: cluster.embedded_etcd_as_cluster_model(),
            pod_address_translation: (member_address_translation.is_none()
                && cluster.has_nodes_in_several_networks(&topology))
            .then(|| K3sAddressTranslation::for_external_datastore(&topology, &k3s::join_ports_or_default(block))),
            cluster,
            topology,
            member_address_translation,
        }),
        Err(error) => {
            diagnostics.push(Diagnostic::error("The cluster can't be read", error.to_string()));
            None
        }
    }
}

/// Sets the attributes that are computed from the servers: `addresses`, `rules`, `links` and `urls`.
fn set_computed_attributes(block: &mut Value, decoded: &DecodedK3sCluster) {
    block.set(
        K3S_CLUSTER.addresses(),
        member_addresses::addresses_attribute_value(decoded),
    );
    block.set(K3S_CLUSTER.rules(), nft_rule_digests::desired_digests(decoded));
    block.set(K3S_CLUSTER.links(), ssh_links::links_attribute_value(&decoded.topology));
    let urls = decoded
        .topology
        .servers()
        .iter()
        .filter(|(_, server)| !server.outbound_only)
        .map(|(name, server)| {
            let address = server.public_ip().unwrap_or(server.private_address);
            (
                name.to_string(),
                Value::from(format!(
                    "https://{}",
                    std::net::SocketAddr::new(address, KUBERNETES_API_PORT)
                )),
            )
        });
    block.set(K3S_CLUSTER.urls(), Value::Map(urls.collect()));
}

#[async_trait]
impl Resource for K3sClusterResource {
    fn name(&self) -> &'static str {
        "etcd_k3s_cluster"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn upgrade_state(&self, _version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        Ok(nft_rule_digests::upgrade_v0_state(state))
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes()
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::identity_from_state(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.import_cluster(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        if let Some(topology) = k3s::topology(&cluster_without_mocked_ports(config), &Path::root(), &mut diagnostics)
            && k3s::has_embedded_etcd(config) == Some(true)
        {
            k3s::build_virtual_address_translation(config, &topology, &Value::Null, &Path::root(), &mut diagnostics);
        }
        if !config.get(K3S_CLUSTER.token()).is_null() && !config.get(K3S_CLUSTER.token_wo()).is_null() {
            let detail = "Set only one of `token` and `token_wo`.";
            diagnostics.push(Diagnostic::error("Both token and token_wo are set", detail).at(K3S_CLUSTER.token_wo()));
        }
        diagnostics.extend(agent_token::validate(config));
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let PlanRequest {
            prior,
            mut planned,
            config,
            private,
        } = request;
        let mut diagnostics = Diagnostics::new();
        if !config.get(K3S_CLUSTER.token_wo()).is_null() {
            planned.set(K3S_CLUSTER.token(), Value::Null);
        }
        for name in [
            K3S_CLUSTER.addresses(),
            K3S_CLUSTER.links(),
            K3S_CLUSTER.rules(),
            K3S_CLUSTER.urls(),
        ] {
            planned.set(name, Value::Unknown);
        }
        diagnostics.extend(agent_token::plan_token_id(&prior, &mut planned));
        match prior.is_null() {
            true => planned.set(K3S_CLUSTER.private_flannel(), true),
            false => planned.set(
                K3S_CLUSTER.private_flannel(),
                prior.get(K3S_CLUSTER.private_flannel()).clone(),
            ),
        }
        diagnostics.append(crate::fleet::ssh_links::check_plan_keeps_ssh_access(
            &self.connections,
            &prior,
            &planned,
        ));
        if let Some(decoded) = decode_cluster(&planned, prior.get(K3S_CLUSTER.addresses()), &mut diagnostics) {
            set_computed_attributes(&mut planned, &decoded);
            planned.set(K3S_CLUSTER.rules(), nft_rule_digests::planned_digests(&prior, &decoded));
            let before = server_removal::decode_prior_state(&prior);
            if let Some(refusal) = before.and_then(|before| {
                member_addresses::plan_member_addresses(&before.decoded_cluster, &decoded, &mut planned)
            }) {
                diagnostics.push(refusal);
            }
            for warning in decoded.topology.failure_domains().warnings {
                if let FailureDomainWarning::TooFewSshRelays { .. } = warning {
                    diagnostics.push(failure_domain_warning(&warning).at(K3S_CLUSTER.servers()));
                }
            }
            let voters = decoded.cluster.servers.len();
            if decoded.member_address_translation.is_some() && voters % 2 == 0 {
                diagnostics.push(Warning::EvenServerCount { voters }.into());
            }
        }
        let bootstrap_phase = prior.known(K3S_CLUSTER.founding());
        let now = self.is_bootstrapped_for_plan(&prior, &planned).await;
        let known = with_known_bootstrap_phase(&prior, now);
        // If in doubt, treat the cluster as bootstrapped.
        let bootstrapped = now != Some(false);
        planned.set(
            K3S_CLUSTER.founding(),
            match bootstrap_phase {
                None | Some(PHASE_NEEDS_NEW_PERMITS) => Value::Unknown,
                Some(known) => known.into(),
            },
        );
        let mut requires_replace = Vec::new();
        for attribute in [K3S_CLUSTER.name().untyped(), K3S_CLUSTER.datastore().untyped()] {
            let (before, after) = (prior.get(attribute), planned.get(attribute));
            if prior.is_null()
                || before == after
                || (attribute == K3S_CLUSTER.datastore() && k3s::is_same_datastore(before, after))
            {
                continue;
            }
            requires_replace.push(attribute.to_path());
            if bootstrapped && after.is_wholly_known() {
                diagnostics.push(K3sClusterRefusal::ClusterIdentityChanged { attribute }.into());
            }
        }
        let (before, after) = (prior.known(K3S_CLUSTER.token()), planned.known(K3S_CLUSTER.token()));
        if let (true, Some(token), Ok(cluster)) = (
            bootstrapped && before.is_some() && before != after,
            after,
            decode_model(&prior),
        ) && !tokens::is_stored_on_any_server(token, &query_versions_and_tokens(&self.connections, &cluster).await)
        {
            diagnostics.push(refusals::token_change_error(&tokens::TokenMismatch::UnknownToCluster));
        }
        let before = unreachable::servers_attribute_by_name(&prior);
        let after = unreachable::servers_attribute_by_name(&planned);
        diagnostics.append(unreachable::access_denied_errors(&self.connections, &before, &after));
        diagnostics.append(rebootstrap_protection::record_and_check_create_or_keep(
            &self.connections,
            rebootstrap_protection::K3S_RESOURCE_TYPES,
            &known,
            &planned,
        ));
        diagnostics
            .extend(server_removal::refuse_name_moved_to_used_machine(&self.connections, &known, &planned).await);
        if let Some(id) = prior.known(K3S_CLUSTER.id()) {
            let session = self.connections.cluster_session(id);
            session.shared_plan_info.record_plan_keeps_cluster();
            if bootstrapped && k3s::has_embedded_etcd(&prior) == Some(true) {
                outdated_state::record_servers_in_state_and_plan(&session, &prior, &planned);
                let down = Box::pin(etcd_member_checks::query_members_down(&self.connections, &prior));
                diagnostics.append(
                    machine_replacement::check_replacements_keep_quorum(&session, &prior, &planned, down).await,
                );
                diagnostics.extend(cluster_shrink_warnings::warn_if_cluster_shrinks_before_joins(
                    &prior, &planned,
                ));
            }
        }
        // Terraform plans again at the apply, in a process that has not refreshed. So values that this process may not
        // see stay unknown.
        if now == Some(true)
            && bootstrap_phase != Some(PHASE_BOOTSTRAPPED)
            && plan_depends_on_bootstrap(&prior, &planned)
        {
            planned.set(K3S_CLUSTER.founding(), Value::Unknown);
        }
        PlanResponse {
            planned,
            requires_replace,
            private: ClusterPrivateState::reencode_with_allow_unreachable(
                &private,
                prior.is_null() && self.connections.allows_unreachable(),
            ),
            diagnostics,
        }
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        let private =
            ClusterPrivateState::reencode_with_allow_unreachable(&private, self.connections.allows_unreachable());
        (
            private,
            rebootstrap_protection::record_and_check_planned_delete(
                &self.connections,
                rebootstrap_protection::K3S_RESOURCE_TYPES,
                prior,
            ),
        )
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let unwritten = ClusterPrivateState::decode(&request.private).servers_with_unwritten_peer_addresses;
        let (state, diagnostics) = self.refresh(request.state, &unwritten).await;
        ReadResponse {
            state,
            private: request.private,
            diagnostics,
        }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::valid_timeout_or_default(
            &request.planned,
            K3S_CLUSTER.timeouts().create(),
            DEFAULT_APPLY_TIMEOUT,
        );
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::K3S_RESOURCE_TYPES, &request.planned);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::valid_timeout_or_default(
            &request.planned,
            K3S_CLUSTER.timeouts().update(),
            DEFAULT_APPLY_TIMEOUT,
        );
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let connect_timeout = timeouts::valid_timeout_or_default(
            &request.prior,
            K3S_CLUSTER.timeouts().delete(),
            OBSERVE_CONNECT_TIMEOUT,
        );
        let allowed = ClusterPrivateState::decode(&request.private).delete_plan_allowed_unreachable;
        if let Some(refusal) =
            unreachable::refuse_delete_if_unreachable(&self.connections, &request.prior, allowed).await
        {
            return ApplyResponse::unchanged(request.prior, request.private, refusal.into());
        }
        rebootstrap_protection::mark_applied_in_run_notes(rebootstrap_protection::K3S_RESOURCE_TYPES, &request.prior);
        let diagnostics = match decode_model(&request.prior) {
            Ok(cluster) => match find_service_using_translation(&self.connections, &cluster, connect_timeout).await {
                Some(service) => diagnostics::translation_still_in_use_error(service).into(),
                None => {
                    let backend = K3sClusterCleanup {
                        connections: &self.connections,
                        is_bootstrapped_if_known: bootstrapped_per_state(&request.prior),
                        cluster: &cluster,
                        connect_timeout,
                    };
                    let left = clean_up_all_servers(&backend, &cluster.servers.keys().cloned().collect()).await;
                    server_removal::cleanup_diagnostics(&cluster, &left)
                }
            },
            Err(error) => Diagnostic::error("The state of the cluster can't be read", error.to_string()).into(),
        };
        if let Some(before) = server_removal::decode_prior_state(&request.prior).filter(|_| !diagnostics.has_errors()) {
            before
                .decoded_cluster
                .remove_ssh_links(&self.connections, connect_timeout, |_| true)
                .await;
        }
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
