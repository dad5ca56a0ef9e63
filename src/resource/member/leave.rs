//! The errors and warnings of a member's delete.

use super::warnings::Warning;
use crate::backend::member::leave::Leave;
use crate::backend::member::revoked;
use crate::etcd::put_away::{self, Further};
use crate::host::hosts_file::look_up;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::reconcile::leave::Obstacle;
use crate::shared::members::leaving::{Departed, explain, left_to_successor, still_runs};
use crate::shared::schema::member::MEMBER;
use crate::shared::servers::mounted;

pub(super) async fn delete(leave: &Leave<'_>) -> Diagnostics {
    let name = &leave.member.server;
    match leave.run().await {
        Ok(departed) => of_departed(leave, departed).into_iter().collect(),
        Err(Obstacle::Superseded) => left_to_successor("etcd member", name, leave.is_reached()),
        Err(obstacle) => {
            let detail = explain(&obstacle) + &leave.not_healthy(&obstacle).await;
            Diagnostics::from(failed(name, detail)).coded(obstacle.code())
        }
    }
}

fn of_departed(leave: &Leave<'_>, departed: Departed) -> Option<Diagnostic> {
    let (member, data) = (leave.member, leave.layout.data_dir().to_string());
    let (name, cluster) = (&member.server, &member.cluster.name);
    match departed {
        Departed::Gone => None,
        Departed::Unreached { was_last, error } => {
            let further = Further {
                look_up: look_up::is_needed_on(leave.topology, name),
                snapshots: member.snapshots.is_some(),
            };
            Some(Diagnostic::from(Warning::ServerLeftBehind {
                name,
                was_last,
                to_revoke: revoked::listed(member),
                command: put_away::command(leave.layout, further),
                data,
                error,
            }))
        }
        Departed::Mounted(mounts) => {
            let detail = mounted::refusal(name, &mounts, "The member was removed from its cluster.")?;
            Some(failed(name, detail))
        }
        Departed::Runs => still_runs(
            &leave.connections.session(member.cluster.token()),
            "etcd",
            name,
            cluster,
        ),
        Departed::Rests => Some(Warning::LastMemberStopped { name, cluster, data }.into()),
    }
}

fn failed(server: &str, detail: String) -> Diagnostic {
    Diagnostic::error(format!("Member {server} can't leave"), detail).at(MEMBER.server())
}
