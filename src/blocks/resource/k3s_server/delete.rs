//! The delete of a k3s server.

use std::time::Duration;

use super::{DecodedK3sServer, K3sServerResource, decode_server, diagnostics};
use crate::backend::k3s::server::removal::K3sServerRemoval;
use crate::config::distribution_wording::Distribution;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::leaving::{DeleteReason, PlannedClusterOutcome};
use crate::fleet::members::member_removal::{DeleteRequest, unreached_quorum};
use crate::fleet::members::ownership_claim::MemberOwner;
use crate::fleet::members::removal_outcome::with_delete_timeout;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::planned_routes;
use crate::fleet::servers::unreachable;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Refuses the plan of a destroy whose deletes would be refused for unreachable servers.
pub(super) async fn check_servers_for_destroy(connections: &Connections, state: &Value) -> Option<Diagnostic> {
    let decoded = decode_server(state, &mut Diagnostics::new())?;
    unreached_quorum::refuse_plan_of_member(&removal_steps(connections, &decoded)).await
}

fn removal_steps<'a>(connections: &'a Connections, decoded: &'a DecodedK3sServer) -> K3sServerRemoval<'a> {
    K3sServerRemoval {
        connections,
        server: &decoded.server,
        topology: &decoded.topology,
        member_address_translation: decoded.address_translation.as_ref(),
        embedded_etcd_as_cluster_model: &decoded.embedded_etcd_as_cluster_model,
        plan_keeps_cluster: false,
    }
}

impl K3sServerResource {
    pub(super) async fn delete_server(&self, request: ApplyRequest, timeout: Duration) -> ApplyResponse {
        let (planned_cluster_outcome, private) = PrivateState::decode(&request.private).take_cluster_plan_flags();
        let mut diagnostics = Diagnostics::new();
        let state =
            planned_routes::with_working_routes(&self.connections, &request.prior, &private.planned_routes).await;
        let cluster = state.get(K3S_SERVER.cluster());
        let allows_unreachable = private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable);
        if let Some(refusal) =
            unreachable::refuse_delete_if_unreachable(&self.connections, cluster, allows_unreachable).await
        {
            diagnostics.push(refusal);
        } else if let Some(mut decoded) = decode_server(&state, &mut diagnostics) {
            if private.has_flag(PrivateFlag::K3sReplacementKeepsData) {
                decoded.server.on_destroy = None;
            }
            let reason = if private.has_flag(PrivateFlag::PlanCreatesResource) {
                DeleteReason::Replacement
            } else {
                DeleteReason::PermanentRemoval
            };
            let owner = match reason {
                DeleteReason::PermanentRemoval => self.determine_owner(&decoded, &private).await,
                DeleteReason::Replacement => MemberOwner::ThisTerraformObject,
            };
            if owner != MemberOwner::ThisTerraformObject {
                let server = &decoded.server.server;
                diagnostics.extend(owner.left_running_warning(Distribution::K3s.member_noun(), server));
                tracing::info!(server, "k3s there belongs to a newer Terraform resource: it stays as it is");
                return ApplyResponse::for_delete(request.prior, Vec::new(), diagnostics);
            }

            let delete = DeleteRequest {
                reason,
                planned_cluster_outcome,
                plan_allows_unreachable: allows_unreachable,
                terraform_object_id: private.terraform_object_id.clone(),
                timeout,
            };
            diagnostics.append(self.remove(&decoded, delete).await);
        }

        let mut object_id = private.terraform_object_id.clone();
        if private.has_flag(PrivateFlag::PlanCreatesResource)
            && object_id.is_none()
            && diagnostics.has_errors()
            && let Some(decoded) = decode_server(&request.prior, &mut Diagnostics::new())
        {
            // The plan of a tainted resource does not get its private state.
            object_id = self.read_owner_recorded_on_server(&decoded).await;
        }
        let private = PrivateState::with_only_object_id(object_id);
        ApplyResponse::for_delete(request.prior, private.encode(), diagnostics)
    }

    /// Runs the removal loop for the server, within the delete's timeout.
    async fn remove(&self, decoded: &DecodedK3sServer, delete: DeleteRequest) -> Diagnostics {
        let backend = K3sServerRemoval {
            plan_keeps_cluster: delete.reason == DeleteReason::Replacement
                || delete.planned_cluster_outcome == PlannedClusterOutcome::Stays,
            ..removal_steps(&self.connections, decoded)
        };
        let timeout = delete.timeout;
        let render_outcome = |outcome| diagnostics::removal_diagnostic(&decoded.server, outcome);
        let removal = Box::pin(delete.run(&backend, render_outcome));
        with_delete_timeout(Distribution::K3s, &decoded.server.server, timeout, removal).await
    }
}
