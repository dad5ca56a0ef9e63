//! `etcd_member`: the etcd that runs on one server.

mod address_changes;
pub(crate) mod adoption;
mod apply;
mod auxiliary_services;
mod ca_keys;
mod certificate_lifetime;
mod cipher_suites;
mod cluster_change_checks;
mod data_without_token;
mod diagnostics;
mod distant_leader_warning;
mod download_checks;
mod drift;
mod etcd_3_4;
mod expected_binary;
mod health_checks;
mod import;
mod issued_certificates;
mod join_checks;
mod member_removal;
mod metrics;
pub(crate) mod option_values;
mod other_tools;
mod ownership;
mod plan;
mod quota;
mod refresh;
pub(crate) mod refusals;
mod restarts;
mod revocation_list;
pub mod schema;
pub(crate) mod snapshots;
mod state;
pub(crate) mod unused_disk;
mod v2_api;
mod version_change_checks;
pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use crate::backend::etcd::member::DecodedMember;
use crate::blocks::ownership::cluster_destroy_notes;
use crate::config::distribution_wording::Distribution;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::cluster;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::member::MEMBER;
use crate::config::schema::timeouts;
use crate::etcd::version::Version;
use crate::fleet::members::borrow_certificate::note_revoked_certificates;
use crate::fleet::members::removal_outcome::with_delete_timeout;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::planned_routes;
use crate::fleet::servers::unreachable;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::{Value, from_value};
use auxiliary_services::check_server_has_leader_timer_tools;
use cluster_change_checks::check_plan_against_cluster_change;
use download_checks::check_download_tools;
use ownership::RESOURCE_TYPE;
use schema::MemberModel;

const DEFAULT_APPLY_TIMEOUT: Duration = Duration::from_secs(300);
const DEFAULT_DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a refresh or a plan waits for a response from etcd.
const ETCD_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

pub struct MemberResource {
    connections: Arc<Connections>,
}

impl MemberResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// The checks of a plan that may query servers. The large futures are boxed, to fit a thread's stack.
    async fn check_against_servers(&self, prior: &Value, planned: &Value, config: &Value) -> Diagnostics {
        let connections = &self.connections;
        let mut diagnostics = self.check_minor_version_change(prior, planned).await;
        diagnostics.append(Box::pin(check_plan_against_cluster_change(connections, prior, planned)).await);
        diagnostics.extend(Box::pin(check_download_tools(connections, prior, planned)).await);
        diagnostics.extend(Box::pin(check_server_has_leader_timer_tools(connections, prior, planned)).await);
        diagnostics.append(self.check_quota_and_version_fit_data(prior, planned, config).await);
        diagnostics.append(Box::pin(self.check_join_or_record_existing_member(prior, planned, config)).await);
        diagnostics
    }

    /// Plans new certificates if the current ones do not match the configured lifetime or are not recorded, and the
    /// CA keys to issue them are available. Also plans `certificates_issued`.
    fn plan_certificate_lifetime(&self, prior: &Value, planned: &mut Value, config: &Value) {
        let has_other_lifetime = certificate_lifetime::expiry_contradicts_planned_lifetime(prior, planned);
        if (has_other_lifetime || issued_certificates::has_unrecorded_certificate(prior))
            && let Ok(DecodedMember { member, .. }) = decode_member(prior)
            && let CaKeys { peer: Some(_), client: Some(_) } = self.ca_keys(config, &member)
        {
            planned.set(MEMBER.certificate_expiry(), Value::Unknown);
            planned.set(MEMBER.certificate_serials(), Value::Unknown);
        }
        let issued = match planned.get(MEMBER.certificate_serials()) {
            Value::Unknown => Value::Unknown,
            _ => prior.get(MEMBER.certificates_issued()).clone(),
        };
        planned.set(MEMBER.certificates_issued(), issued);
    }
}

fn decode_member(block: &Value) -> Result<DecodedMember, Diagnostics> {
    let mut diagnostics = Diagnostics::new();
    let unreadable = |detail: String| Diagnostics::from(Diagnostic::error("The member can't be read", detail));
    let topology = cluster::topology_of_cluster_argument(block, MEMBER.cluster(), &mut diagnostics);
    let Some(topology) = topology else {
        return Err(if diagnostics.has_errors() { diagnostics } else { unreadable("its cluster is not known".into()) });
    };
    let member: MemberModel = from_value(&block.unknown_as_null()).map_err(|error| unreadable(error.to_string()))?;
    let layout = plan::member_file_layout(block, topology.cluster_name())?;
    let version = Version::parse(&member.version)
        .map_err(|error| Diagnostic::error("Invalid etcd version", error.to_string()).at(MEMBER.version()))?;
    Ok(DecodedMember { member, topology, layout, version })
}

impl Resource for MemberResource {
    fn name(&self) -> &'static str {
        "etcd_member"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    fn upgrade_state(&self, _version: i64, state: serde_json::Value) -> Result<serde_json::Value, Diagnostic> {
        Ok(drift::upgrade_v0_state(state))
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes()
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::identity_from_state(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        self.import_member(&request).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        schema::validate(config)
    }

    async fn plan(&self, _context: &Context, mut request: PlanRequest) -> PlanResponse {
        let adoption_diagnostics =
            Box::pin(self.plan_adoption(&request.prior, &mut request.planned, &request.config)).await;
        let (mut planned, mut diagnostics) =
            plan::plan_computed_attributes(&request.prior, request.planned, &request.config);
        // A planned member means that its cluster stays.
        if let Some(token) = planned.known(MEMBER.cluster().token()) {
            self.connections.cluster_session(token).shared_plan_info.record_plan_keeps_cluster();
        }
        note_revoked_certificates(&self.connections, request.config.get(MEMBER.cluster()));
        if !diagnostics.has_errors() {
            diagnostics.append(self.check_against_servers(&request.prior, &planned, &request.config).await);
        }
        diagnostics.extend(v2_api::v2_keys_lost_warning(&self.connections, &request.prior, &planned));
        diagnostics.append(adoption_diagnostics);
        diagnostics.extend(download_checks::check_upload(&request.prior, &planned));
        diagnostics.extend(cipher_suites::check_cipher_suites(&planned));
        diagnostics.append(option_values::check_option_values(
            &self.connections,
            &request.prior,
            &planned,
            &request.config,
        ));
        diagnostics.append(self.check_ca_keys(&planned, &request.config));
        snapshots::plan_default_directory(&request.config, &mut planned);
        diagnostics.extend(snapshots::check_encryption(&request.prior, &planned));
        if PrivateState::decode(&request.private).has_flag(PrivateFlag::CreateStoppedBeforeVerification) {
            // The last apply was stopped before it had verified the member, so this apply verifies it.
            planned.set(MEMBER.service(), Value::Unknown);
        }
        diagnostics.extend(revocation_list::plan_revoked_certificates(&request.prior, &mut planned, &request.config));
        self.plan_certificate_lifetime(&request.prior, &mut planned, &request.config);
        let mut private = PrivateState::decode(&request.private);
        diagnostics.extend(unused_disk::check(&request.prior, &planned, &request.config, &private));
        revocation_list::plan_list_option(&request.prior, &mut planned, &request.config, &private);
        restarts::plan_last_change_and_restart_reasons(&request.prior, &mut planned, &request.config, &mut private);
        diagnostics.extend(restarts::restart_warning(&request.prior, &planned));
        let (private, ownership_diagnostics) = RESOURCE_TYPE.check_ownership_for_create_or_keep(
            &self.connections,
            &request.prior,
            &planned,
            private.encode(),
        );
        diagnostics.append(ownership_diagnostics);
        let moves_data = plan::changes_data_dir(&request.prior, &planned);
        PlanResponse {
            planned,
            requires_replace: moves_data.then(|| MEMBER.data_dir().to_path()).into_iter().collect(),
            private,
            diagnostics,
        }
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        cluster_destroy_notes::record_planned_member_delete(prior.get(MEMBER.cluster()));
        let (private, ownership_diagnostics) =
            RESOURCE_TYPE.check_ownership_for_delete(&self.connections, prior, &private).await;
        let token = prior.known(MEMBER.cluster().token());
        let server = prior.known(MEMBER.server());
        let is_declared_lost = token.zip(server).is_some_and(|(token, server)| {
            self.connections.cluster_session(token).shared_plan_info.is_server_declared_lost(server)
        });
        (
            private.with_flag_set_to(is_declared_lost, PrivateFlag::PlannedRecoveryDropsServer).encode(),
            ownership_diagnostics,
        )
    }

    async fn read(&self, _context: &Context, mut request: ReadRequest) -> ReadResponse {
        if let Some(token) = request.state.known(MEMBER.cluster().token()) {
            let session = self.connections.cluster_session(token);
            session.shared_plan_info.record_member_refresh();
            state::store_majority_round_trips(&mut request.state, &session);
        }
        let mut private = PrivateState::decode(&request.private).with_flag(PrivateFlag::RefreshCouldNotObserveServer);
        let token = request.state.known(MEMBER.cluster().token()).unwrap_or_default();
        let is_rolling_back = self.connections.cluster_session(token).cluster_observations.is_rolling_back();
        let (state, mut diagnostics) = self.refresh(request.state, &mut private).await;
        if is_rolling_back && !diagnostics.has_errors() {
            diagnostics = Diagnostics::new();
        }
        self.record_member_in_state(&state);
        ReadResponse { state, private: private.encode(), diagnostics }
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::time_limit(&request.planned, MEMBER.timeouts().create(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::time_limit(&request.planned, MEMBER.timeouts().update(), DEFAULT_APPLY_TIMEOUT);
        self.create_or_update(request, timeout).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout =
            timeouts::valid_timeout_or_default(&request.prior, MEMBER.timeouts().delete(), DEFAULT_DELETE_TIMEOUT);
        let (cluster_outcome, mut private) = PrivateState::decode(&request.private).take_cluster_plan_flags();
        let replaced = private.has_flag(PrivateFlag::PlanCreatesResource);
        let state =
            planned_routes::with_working_routes(&self.connections, &request.prior, &private.planned_routes).await;
        let cluster = state.get(MEMBER.cluster());
        let allows_unreachable = private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable);
        let unreachable =
            unreachable::refuse_delete_if_unreachable(&self.connections, cluster, allows_unreachable).await;
        let diagnostics = match unreachable.map_or_else(|| decode_member(&state), |refusal| Err(refusal.into())) {
            Ok(decoded) if drift::is_adoption_pending(&request.prior) => {
                let server = &decoded.member.server;
                let old_service = decoded.member.cluster.adopted_from.as_deref().unwrap_or_default();
                refusals::leaving_not_adopted(server, old_service).into()
            }
            Ok(decoded) if private.has_flag(PrivateFlag::PlannedRecoveryDropsServer) => {
                Box::pin(self.remove_lost_member_from_state_only(&state, &decoded)).await
            }
            Ok(decoded) => {
                let server = decoded.member.server.clone();
                let leave = Box::pin(self.leave_cluster(&state, decoded, &mut private, cluster_outcome, timeout));
                with_delete_timeout(Distribution::Etcd, &server, timeout, leave).await
            }
            Err(diagnostics) => diagnostics,
        };
        // The marker of a replacement belongs to the plan, and must not be stored.
        let mut private =
            if replaced { PrivateState::with_only_object_id(private.terraform_object_id) } else { private };
        if replaced
            && private.terraform_object_id.is_none()
            && diagnostics.has_errors()
            && let Ok(decoded) = decode_member(&request.prior)
        {
            // The plan of a tainted resource does not get its private state. The delete has failed with its own error,
            // so a server that does not answer needs no second one.
            let owner = tokio::time::timeout(REFRESH_TIMEOUT, self.read_owner_recorded_on_server(&decoded)).await;
            private = PrivateState::with_only_object_id(owner.ok().flatten());
        }
        ApplyResponse::for_delete(request.prior, private.encode(), diagnostics)
    }
}
