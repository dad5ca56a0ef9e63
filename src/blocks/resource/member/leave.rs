//! A member's delete, with its errors and warnings.

use std::time::Duration;

use super::warnings::Warning;
use super::{Decoded, MemberResource};
use crate::backend::etcd::member::leave::Leave;
use crate::backend::etcd::member::parts::revocations;
use crate::config::distribution::Distribution;
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::warnings;
use crate::core::membership::leaving::{ClusterPlan, DeleteReason};
use crate::etcd::manual_cleanup;
use crate::fleet::members::claim::Owner;
use crate::fleet::members::leave::Delete;
use crate::fleet::members::leaving::{Departed, failed};
use crate::fleet::members::observe_service::leave_out_strangers;
use crate::fleet::servers::mounted;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

impl MemberResource {
    pub(super) async fn leave(
        &self,
        mut decoded: Decoded,
        (private, plan): (&PrivateState, ClusterPlan),
        within: Duration,
    ) -> Diagnostics {
        let (reason, owner) = match private.has(Note::Created) {
            true => (DeleteReason::Replacement, Owner::Itself),
            false => (DeleteReason::PermanentRemoval, self.owner(&decoded, private).await),
        };
        // A member whose own server went to another cluster may still be in the member list of this one.
        if !matches!(owner, Owner::Itself | Owner::OtherCluster) {
            let server = &decoded.member.server;
            tracing::info!(
                server,
                ?owner,
                "the member belongs to a newer Terraform resource: it stays as it is"
            );
            return owner.remark(Distribution::Etcd.member(), server).into_iter().collect();
        }
        let strangers = leave_out_strangers(&self.connections, &mut decoded.member.cluster).await;
        let member = &decoded.member;
        if strangers.no_own_member_is_left {
            let warning = warnings::Warning::NotDeletedFromOtherCluster {
                what: &format!("The member {}", member.server),
                servers: &strangers.servers,
            };
            return Diagnostic::from(warning).into();
        }
        let steps = Leave {
            connections: &self.connections,
            member,
            topology: &decoded.topology,
            layout: &decoded.layout,
        };
        let delete = Delete {
            reason,
            plan,
            plan_allows_unreachable: private.has(Note::AllowsUnreachable),
            object: private.object.clone(),
            within,
        };
        delete
            .run(&steps, |departed| removal_diagnostic(&steps, departed))
            .await
    }
}

fn removal_diagnostic(leave: &Leave<'_>, departed: Departed) -> Option<Diagnostic> {
    let (member, data) = (leave.member, leave.layout.data_dir().to_string());
    let (name, cluster) = (&member.server, &member.cluster.name);
    match departed {
        Departed::Gone | Departed::Runs => None,
        Departed::Unreached { was_last, error } => Some(Diagnostic::from(Warning::ServerLeftBehind {
            name,
            was_last,
            to_revoke: revocations::listed(member),
            command: manual_cleanup::command(leave.layout),
            data,
            error,
        })),
        Departed::Mounted(mounts) => {
            let detail = mounted::refusal(name, &mounts, "The member was removed from its cluster.")?;
            Some(mounted::coded(failed(Distribution::Etcd, name, detail)))
        }
        Departed::Rests => Some(Warning::LastMemberStopped { name, cluster, data }.into()),
    }
}
