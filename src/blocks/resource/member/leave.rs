//! A member's delete, with its errors and warnings.

use std::time::Duration;

use super::warnings::Warning;
use super::{DecodedMember, MemberResource};
use crate::backend::etcd::member::parts::revocations;
use crate::backend::etcd::member::removal::MemberRemoval;
use crate::config::distribution::Distribution;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::warnings;
use crate::core::membership::leaving::{ClusterPlan, DeleteReason};
use crate::etcd::manual_cleanup;
use crate::fleet::members::member_removal::DeleteRequest;
use crate::fleet::members::observe_service::exclude_other_cluster_servers;
use crate::fleet::members::ownership_claim::Owner;
use crate::fleet::members::removal_outcome::{RemovalOutcome, delete_error};
use crate::fleet::servers::mounts;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

impl MemberResource {
    pub(super) async fn leave_cluster(
        &self,
        mut decoded: DecodedMember,
        (private, cluster_plan): (&PrivateState, ClusterPlan),
        timeout: Duration,
    ) -> Diagnostics {
        let (reason, owner) = match private.has_flag(PrivateFlag::PlannedCreate) {
            true => (DeleteReason::Replacement, Owner::ThisObject),
            false => (
                DeleteReason::PermanentRemoval,
                self.check_ownership(&decoded, private).await,
            ),
        };
        // A member whose own server went to another cluster may still be in the member list of this one.
        if !matches!(owner, Owner::ThisObject | Owner::OtherCluster) {
            let server = &decoded.member.server;
            tracing::info!(
                server,
                ?owner,
                "the member belongs to a newer Terraform resource: it stays as it is"
            );
            return owner
                .delete_warning(Distribution::Etcd.member_noun(), server)
                .into_iter()
                .collect();
        }
        let other_cluster_servers = exclude_other_cluster_servers(&self.connections, &mut decoded.member.cluster).await;
        let member = &decoded.member;
        if other_cluster_servers.no_own_member_is_left {
            let warning = warnings::SharedWarning::NotDeletedFromOtherCluster {
                resource_description: &format!("The member {}", member.server),
                servers: &other_cluster_servers.servers,
            };
            return Diagnostic::from(warning).into();
        }
        let steps = MemberRemoval {
            connections: &self.connections,
            member,
            topology: &decoded.topology,
            layout: &decoded.layout,
        };
        let delete = DeleteRequest {
            reason,
            cluster_plan,
            plan_allows_unreachable: private.has_flag(PrivateFlag::AllowsUnreachable),
            object_id: private.object_id.clone(),
            timeout,
        };
        delete
            .run(&steps, |departed| removal_diagnostic(&steps, departed))
            .await
    }
}

fn removal_diagnostic(leave: &MemberRemoval<'_>, departed: RemovalOutcome) -> Option<Diagnostic> {
    let (member, data_dir) = (leave.member, leave.layout.data_dir().to_string());
    let (server, cluster) = (&member.server, &member.cluster.name);
    match departed {
        RemovalOutcome::Removed | RemovalOutcome::LeftRunning => None,
        RemovalOutcome::ServerUnreachable {
            is_still_listed: was_last,
            error,
        } => Some(Diagnostic::from(Warning::FilesLeftOnServer {
            server,
            was_last_member: was_last,
            revocation_lines: revocations::revoke_all_snippet(member),
            cleanup_command: manual_cleanup::cleanup_command(leave.layout),
            data_dir,
            error,
        })),
        RemovalOutcome::BlockedByMounts(mounts) => {
            let detail = mounts::blocking_mounts_message(server, &mounts, "The member was removed from its cluster.")?;
            Some(mounts::with_mounts_code(delete_error(
                Distribution::Etcd,
                server,
                detail,
            )))
        }
        RemovalOutcome::StoppedWithData => Some(
            Warning::LastMemberStopped {
                server,
                cluster,
                data_dir,
            }
            .into(),
        ),
    }
}
