//! The steps of a k3s server's plan: its values, its checks, and its private state.

use super::ownership::RESOURCE_TYPE;
use super::plan::plan_computed_attributes;
use super::{
    DecodedK3sServer, K3sServerResource, agent_join_token, cluster_wide_options, decode_server, health_checks,
    local_volume_warnings, plan, refusals,
};
use crate::backend::k3s::server::{config_files, install};
use crate::blocks::ownership::change_order_refusals;
use crate::config::model::member_move_refusal;
use crate::config::schema::k3s::{K3S_CLUSTER, K3S_SERVER};
use crate::core::membership::k3s::tokens::TokenFingerprint;
use crate::core::membership::k3s::versions::check_upgrade;
use crate::fleet::programs::{Program, upload};
use crate::plugin::block::{PlanRequest, PlanResponse, Resource};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

impl K3sServerResource {
    pub(super) fn make_plan(&self, request: PlanRequest) -> PlanResponse {
        let prior = &request.prior;
        let config = &request.config;
        let (mut planned, mut diagnostics) = plan_computed_attributes(prior, request.planned);
        // A planned server means that its cluster stays.
        if let Some(id) = planned.known(K3S_SERVER.cluster().id()) {
            self.connections.cluster_session(id).shared_plan_info.record_plan_keeps_cluster();
        }
        super::plan::plan_last_change(prior, &mut planned);
        plan_join_token(&mut planned, config);
        diagnostics.extend(agent_join_token::plan_agent_join_token(prior, &mut planned, config));

        diagnostics.append(member_move_refusal::refuse_move_to_other_server(self.name(), prior, &planned));
        diagnostics.append(self.check_version_change(prior, &planned, config));
        diagnostics.extend(check_upload(prior, &planned));
        diagnostics.append(self.check_options(prior, &planned, config));
        diagnostics.append(local_volume_warnings::volume_loss_warning_for_plan(prior, &planned));

        let (private, ownership_diagnostics) =
            RESOURCE_TYPE.check_ownership_for_create_or_keep(&self.connections, prior, &planned, request.private);
        diagnostics.append(ownership_diagnostics);
        let private = local_volume_warnings::with_keep_data_flag(prior, &planned, private);
        PlanResponse { planned, requires_replace: Vec::new(), private, diagnostics }
    }

    fn check_version_change(&self, prior: &Value, planned: &Value, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let from = prior.known(K3S_SERVER.running_version()).map(install::with_v_prefix);
        let to = planned.known(K3S_SERVER.version()).map(install::with_v_prefix);
        let (Some(from), Some(to)) = (from, to) else {
            return diagnostics;
        };

        let has_embedded_etcd = config.get(K3S_SERVER.cluster()).get(K3S_CLUSTER.datastore()).is_null();
        if let Err(refusal) = check_upgrade(&from, &to, has_embedded_etcd) {
            diagnostics.push(refusals::version_change_error(&from, &to, &refusal));
        }
        if let Some(id) = prior.known(K3S_SERVER.cluster().id())
            && let Some(warning) = health_checks::irreversible_upgrade_warning(planned, &from, &to)
        {
            let session = self.connections.cluster_session(id);
            if session.once_per_run.mark_reported_if_first_in_run("no way back") {
                diagnostics.push(warning);
            }
        }
        diagnostics
    }

    /// Checks the planned options of k3s against the prior ones and those of the other servers, once they are known.
    fn check_options(&self, prior: &Value, planned: &Value, config: &Value) -> Diagnostics {
        let Some(new) = decode_if_known(planned) else {
            return Diagnostics::new();
        };
        let old = decode_if_known(prior).filter(|old| old.server.cluster.id() == new.server.cluster.id());
        let mut diagnostics = cluster_wide_options::check_cluster_wide_options(&self.connections, old.as_ref(), &new);

        let shared_options =
            |decoded: &DecodedK3sServer| config_files::parse_cluster_wide_options(&decoded.config_file_text);
        if new.server.has_embedded_etcd()
            && let Some(old) = &old
            && shared_options(old) != shared_options(&new)
        {
            let session = self.connections.cluster_session(new.server.cluster.id());
            let change = "the options that all servers share";
            diagnostics
                .extend(change_order_refusals::refuse_server_swap_with_restart(&session, prior, planned, change));
        }

        let has_new_agent_token = agent_join_token::agent_token_differs(prior, config);
        diagnostics.extend(plan::derived_options_restart_warning(prior, planned, &new, has_new_agent_token));
        diagnostics.extend(plan::dual_stack_error(old.as_ref(), &new));
        diagnostics
    }
}

/// Checks the local file of `install.upload`, if this plan installs it. The path in `binary` follows from the file's
/// checksum.
fn check_upload(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let changes = prior.get(K3S_SERVER.binary()) != planned.get(K3S_SERVER.binary());
    let path = planned.known(K3S_SERVER.install().upload()).filter(|_| changes)?;
    let diagnostic = upload::check_planned_upload(Program::K3s, planned.known(K3S_SERVER.server())?, path)?;
    Some(diagnostic.at(K3S_SERVER.install().upload()))
}

/// Plans `join_token`, which contains the cluster's token: null if that is not stored, and unknown if it changes.
fn plan_join_token(planned: &mut Value, config: &Value) {
    let cluster = config.get(K3S_SERVER.cluster());
    let cluster_lacks_token = cluster.as_map().is_some() && cluster.get(K3S_CLUSTER.token()).is_null();
    let fingerprint = |token: Option<&str>| token.map(TokenFingerprint::from_token);
    if cluster_lacks_token || !config.get(K3S_SERVER.token_wo()).is_null() {
        planned.set(K3S_SERVER.join_token(), Value::Null);
    } else if fingerprint(cluster.known(K3S_CLUSTER.token())) != fingerprint(planned.known(K3S_SERVER.join_token())) {
        planned.set(K3S_SERVER.join_token(), Value::Unknown);
    }
}

fn decode_if_known(block: &Value) -> Option<DecodedK3sServer> {
    let needed_fields = [K3S_SERVER.server().untyped(), K3S_SERVER.install().untyped(), K3S_SERVER.config().untyped()];
    if !needed_fields.iter().all(|field| block.get(field).is_wholly_known()) {
        return None;
    }
    decode_server(block, &mut Diagnostics::new())
}
