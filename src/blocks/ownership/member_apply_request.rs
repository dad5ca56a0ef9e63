//! The steps of a create or an update that are the same for an `etcd_member` and an `etcd_k3s_server`.

use std::future::Future;

use super::terraform_objects::ProvisionalOwnerGuard;
use crate::config::model::cluster::unwritten_server_warning_dedup_key;
use crate::config::model::private_state::PrivateState;
use crate::core::membership::cluster_token::ClusterToken;
use crate::fleet::members::ownership_claim::OwnershipClaim;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Terraform's request to create or update a member, with the claim of the object that is to own it.
pub struct MemberApplyRequest<'a> {
    pub connections: &'a Connections,
    pub prior_state: Value,
    pub planned_state: Value,
    pub config: Value,
    pub private_state: PrivateState,
    pub ownership_claim: OwnershipClaim,
}

impl<'a> MemberApplyRequest<'a> {
    /// Wraps Terraform's request, and makes the ownership claim for it.
    ///
    /// # Errors
    ///
    /// The response to send, if the object can't get an ID.
    pub fn new(connections: &'a Connections, request: ApplyRequest) -> Result<Self, Box<ApplyResponse>> {
        match OwnershipClaim::new(request.prior.is_null(), &request.private) {
            Ok(ownership_claim) => Ok(Self {
                connections,
                prior_state: request.prior,
                planned_state: request.planned,
                config: request.config,
                private_state: PrivateState::decode(&request.private),
                ownership_claim,
            }),
            Err(error) => Err(Box::new(ApplyResponse::unchanged(request.prior, request.private, error.into()))),
        }
    }

    /// Runs `work`. For a create, this process counts the member as this object's while it runs, and afterward if
    /// `has_started` is true of its outcome.
    pub async fn run_while_recorded_as_owner<T>(
        &self,
        resource_key: String,
        work: impl Future<Output = T>,
        has_started: fn(&T) -> bool,
    ) -> T {
        let guard = self.prior_state.is_null().then(|| {
            ProvisionalOwnerGuard::new(self.connections, resource_key, self.ownership_claim.terraform_object_id())
        });
        let outcome = work.await;
        if let Some(guard) = guard
            && has_started(&outcome)
        {
            guard.commit();
        }
        outcome
    }

    /// Returns the warning for a change that is postponed until its server is reachable, unless the cluster's update
    /// has already given one.
    pub fn postponed_change_warning(&self, token: &ClusterToken, server: &str, warning: Diagnostic) -> Diagnostics {
        let is_first = self
            .connections
            .cluster_session(token)
            .once_per_run
            .mark_reported_if_first_in_run(&unwritten_server_warning_dedup_key(server));
        is_first.then_some(warning).into_iter().collect()
    }

    /// Builds the response to a failed create or update. An update keeps the prior state. A create returns no state on
    /// purpose: Terraform would mark the member as tainted and replace it, data and all, whereas the next create can
    /// continue from what it finds.
    pub fn failure_response(&self, diagnostics: Diagnostics) -> ApplyResponse {
        let private = self.ownership_claim.private_state_after_failure(&self.private_state).encode();
        ApplyResponse::unchanged(self.prior_state.clone(), private, diagnostics)
    }
}
