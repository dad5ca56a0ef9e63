//! The steps of a create or an update that are the same for an `etcd_member` and an `etcd_k3s_server`.

use super::objects::PendingCreate;
use crate::config::model::cluster::skipped_write_warning_key;
use crate::config::model::private_state::PrivateState;
use crate::fleet::members::ownership_claim::OwnershipClaim;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Terraform's request, with the object that the member is to belong to.
pub struct MemberApplyRequest<'a> {
    pub connections: &'a Connections,
    pub prior: Value,
    pub planned: Value,
    pub config: Value,
    pub private: PrivateState,
    pub ownership_claim: OwnershipClaim,
}

impl<'a> MemberApplyRequest<'a> {
    /// # Errors
    /// The response, if the object can't get an identity.
    pub fn new(connections: &'a Connections, request: ApplyRequest) -> Result<Self, Box<ApplyResponse>> {
        match OwnershipClaim::new(request.prior.is_null(), &request.private) {
            Ok(ownership_claim) => Ok(Self {
                connections,
                prior: request.prior,
                planned: request.planned,
                config: request.config,
                private: PrivateState::decode(&request.private),
                ownership_claim,
            }),
            Err(error) => Err(Box::new(ApplyResponse::refused(
                request.prior,
                request.private,
                error.into(),
            ))),
        }
    }

    /// While a create runs, and once it `has_started` the member, this process knows the member as that object's.
    pub async fn run_as_owner<T>(
        &self,
        thing: String,
        work: impl Future<Output = T>,
        has_started: fn(&T) -> bool,
    ) -> T {
        let creating = self
            .prior
            .is_null()
            .then(|| PendingCreate::new(self.connections, thing, self.ownership_claim.object_id()));
        let outcome = work.await;
        if let Some(creating) = creating.filter(|_| has_started(&outcome)) {
            creating.commit();
        }
        outcome
    }

    /// The warning for a change that waits for its server, unless the cluster's update has given one.
    pub fn postponed_change_warning(&self, (token, server): (&str, &str), warning: Diagnostic) -> Diagnostics {
        let is_first = self
            .connections
            .session(token)
            .once_per_run
            .should_report(&skipped_write_warning_key(server));
        is_first.then_some(warning).into_iter().collect()
    }

    /// A failed update keeps the prior state. A failed create returns no state on purpose: Terraform would mark the member as tainted and replace it,
    /// data and all, where the next create can go on from what it finds.
    pub fn failure_response(&self, diagnostics: Diagnostics) -> ApplyResponse {
        let private = self.ownership_claim.private_state_after_failure(&self.private).encode();
        ApplyResponse::refused(self.prior.clone(), private, diagnostics)
    }
}
