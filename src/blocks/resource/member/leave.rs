//! The errors and warnings of a member's delete.

use super::warnings::Warning;
use crate::backend::etcd::member::leave::Leave;
use crate::backend::etcd::member::revoked;
use crate::config::kind::Kind;
use crate::etcd::put_away;
use crate::fleet::members::leaving::{Departed, failed};
use crate::fleet::servers::mounted;
use crate::plugin::diagnostics::Diagnostic;

pub(super) fn of_departed(leave: &Leave<'_>, departed: Departed) -> Option<Diagnostic> {
    let (member, data) = (leave.member, leave.layout.data_dir().to_string());
    let (name, cluster) = (&member.server, &member.cluster.name);
    match departed {
        Departed::Gone | Departed::Runs => None,
        Departed::Unreached { was_last, error } => Some(Diagnostic::from(Warning::ServerLeftBehind {
            name,
            was_last,
            to_revoke: revoked::listed(member),
            command: put_away::command(leave.layout),
            data,
            error,
        })),
        Departed::Mounted(mounts) => {
            let detail = mounted::refusal(name, &mounts, "The member was removed from its cluster.")?;
            Some(mounted::coded(failed(Kind::Etcd, name, detail)))
        }
        Departed::Rests => Some(Warning::LastMemberStopped { name, cluster, data }.into()),
    }
}
