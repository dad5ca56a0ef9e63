//! A member's delete, with its errors and warnings.

use std::sync::OnceLock;
use std::time::Duration;

use super::warnings as member_warnings;
use super::{DecodedMember, MemberResource, decode_member, issued_certificates};
use crate::backend::etcd::member::removal::{CertificatesToRevoke, MemberRemoval};
use crate::config::distribution_wording::Distribution;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::hcl_to_revoke;
use crate::config::warnings;
use crate::core::membership::leaving::{DeleteReason, PlannedClusterOutcome};
use crate::etcd::manual_cleanup;
use crate::fleet::members::member_removal::{DeleteRequest, unreached_quorum};
use crate::fleet::members::observe_service::exclude_servers_of_other_clusters;
use crate::fleet::members::ownership_claim::MemberOwner;
use crate::fleet::members::removal_outcome::{RemovalOutcome, delete_error};
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::mounts;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;

/// Refuses the plan of a destroy whose deletes would be refused for unreachable servers.
pub(super) async fn check_servers_for_destroy(connections: &Connections, state: &Value) -> Option<Diagnostic> {
    let DecodedMember { member, topology, .. } = decode_member(state).ok()?;
    unreached_quorum::refuse_plan_of_etcd(connections, member.cluster, &topology).await
}

impl MemberResource {
    pub(super) async fn leave_cluster(
        &self,
        state: &Value,
        mut decoded: DecodedMember,
        private: &mut PrivateState,
        planned_cluster_outcome: PlannedClusterOutcome,
        timeout: Duration,
    ) -> Diagnostics {
        let (reason, owner) = match private.has_flag(PrivateFlag::PlanCreatesResource) {
            true => (DeleteReason::Replacement, MemberOwner::ThisTerraformObject),
            false => (DeleteReason::PermanentRemoval, self.determine_owner(&decoded, private).await),
        };
        // A member whose own server went to another cluster may still be in the member list of this one.
        if !matches!(owner, MemberOwner::ThisTerraformObject | MemberOwner::OtherCluster) {
            let server = &decoded.member.server;
            tracing::info!(server, ?owner, "the member belongs to a newer Terraform resource: it stays as it is");
            return owner.left_running_warning(Distribution::Etcd.member_noun(), server).into_iter().collect();
        }
        let other_cluster_servers =
            exclude_servers_of_other_clusters(&self.connections, &mut decoded.member.cluster).await;
        let member = &decoded.member;
        if other_cluster_servers.no_member_of_this_cluster_is_left {
            let warning = warnings::not_deleted_from_other_cluster(
                &format!("The member {}", member.server),
                &other_cluster_servers.servers,
            );
            return warning.into();
        }
        // The member's machine may be back from an image, with a certificate that only the other servers know as revoked.
        if let Some(target) = RevocationTarget::for_cluster(&self.connections, &member.cluster, &decoded.layout) {
            let recorded = Box::pin(target.read_revoked()).await.unwrap_or_default();
            self.connections.revoked_in_process().note(member.cluster.revocation_settings().list(&recorded));
        }
        let steps = MemberRemoval {
            connections: &self.connections,
            member,
            topology: &decoded.topology,
            layout: &decoded.layout,
            has_left: OnceLock::new(),
            was_uninstalled: OnceLock::new(),
            certificates: CertificatesToRevoke {
                issued: issued_certificates::issued(state),
                for_peers: issued_certificates::installed_for_peers(state),
                were_left_by_earlier_delete: private.has_flag(PrivateFlag::DeleteLeftCertificatesValid),
            },
            revocation: OnceLock::new(),
        };
        let delete = DeleteRequest {
            reason,
            planned_cluster_outcome,
            plan_allows_unreachable: private.has_flag(PrivateFlag::DeletePlanAllowedUnreachable),
            terraform_object_id: private.terraform_object_id.clone(),
            timeout,
        };
        let mut diagnostics = delete.run(&steps, |outcome| removal_diagnostic(state, &steps, outcome)).await;
        if let Some(revocation) = steps.revocation.get().filter(|_| !terraform_command::is_whole_destroy()) {
            // The error keeps the resource in the state, which alone has the numbers.
            let is_interrupted = revocation.is_lost() && self.connections.is_stop_requested();
            *private =
                std::mem::take(private).with_flag_set_to(is_interrupted, PrivateFlag::DeleteLeftCertificatesValid);
            let severity = if is_interrupted { Severity::Error } else { Severity::Warning };
            diagnostics.extend(revocation.diagnostic(&format!("the member on server {}", member.server), severity));
        }
        diagnostics
    }
}

fn removal_diagnostic(state: &Value, removal: &MemberRemoval<'_>, outcome: RemovalOutcome) -> Option<Diagnostic> {
    let member = removal.member;
    let data_dir = removal.layout.data_dir().to_string();
    let server = &member.server;
    let cluster = &member.cluster.name;
    let mut unrevoked = issued_certificates::installed_for_peers(state);
    if removal.has_left.get().is_none() {
        unrevoked.extend(issued_certificates::issued(state).serials());
    }
    match outcome {
        RemovalOutcome::Removed | RemovalOutcome::LeftRunning => None,
        RemovalOutcome::ServerUnreachable { is_still_in_member_list: was_last, error } => {
            Some(member_warnings::server_left_behind(
                server,
                was_last,
                hcl_to_revoke(&unrevoked),
                manual_cleanup::cleanup_command(removal.layout),
                data_dir,
                error,
            ))
        }
        RemovalOutcome::LeftOnFailedDisk(error) => Some(server_fault_warnings::member_left_on_failed_disk(
            server,
            &error,
            manual_cleanup::cleanup_command(removal.layout),
            hcl_to_revoke(&unrevoked),
        )),
        RemovalOutcome::FileDeletionBlockedByMounts(mounts) => {
            let detail = mounts::blocking_mounts_message(server, &mounts, "The member was removed from its cluster.")?;
            Some(mounts::with_blocking_mounts_error_code(delete_error(Distribution::Etcd, server, detail)))
        }
        RemovalOutcome::LastMemberStoppedWithDataKept => {
            Some(member_warnings::last_member_stopped(server, cluster, data_dir))
        }
    }
}
