//! The errors and warnings of a member's delete.

use super::warnings::Warning;
use crate::backend::member::leave::Leave;
use crate::backend::member::revoked;
use crate::etcd::put_away::{self, Further};
use crate::host::hosts_file::look_up;
use crate::plugin::diagnostics::Diagnostic;
use crate::shared::members::kind::Kind;
use crate::shared::members::leaving::{Departed, failed};
use crate::shared::servers::mounted;

pub(super) fn of_departed(leave: &Leave<'_>, departed: Departed) -> Option<Diagnostic> {
    let (member, data) = (leave.member, leave.layout.data_dir().to_string());
    let (name, cluster) = (&member.server, &member.cluster.name);
    match departed {
        Departed::Gone | Departed::Runs => None,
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
            Some(mounted::coded(failed(Kind::Etcd, name, detail)))
        }
        Departed::Rests => Some(Warning::LastMemberStopped { name, cluster, data }.into()),
    }
}
