//! The service that a member was adopted from. It must never start again, and a successor of the member stays out of its directories.

use super::difference::Kind;
use super::file::WantedFile;
use super::model::MemberModel;
use super::observe::Seen;
use crate::etcd::installation::{drop_in, drop_in_file};
use crate::host::{FileSpec, Fragment, Host, MOUNTS, PRIVILEGE, RunError, Script};

const SUCCESSOR: Fragment = Fragment::steps(include_str!("successor.sh"), &[MOUNTS, PRIVILEGE]);

/// The drop-in that blocks the old service.
pub(super) struct DropIn(WantedFile);

impl DropIn {
    /// `None` for a cluster that was not adopted.
    pub(super) fn of(member: &MemberModel) -> Option<Self> {
        let (service, cluster) = (member.cluster.adopted_from.as_ref()?, &member.cluster.name);
        Some(Self(WantedFile {
            path: drop_in_file(service, cluster),
            mode: 0o644,
            contents: drop_in(service, cluster).into(),
        }))
    }

    /// The drop-in and its difference, if it is not in place. A server that joined later may use a service of that name for something else.
    pub(super) fn lacking(member: &MemberModel, seen: &Seen) -> Option<(Self, Kind)> {
        let drop_in = Self::of(member).filter(|_| seen.was_adopted)?;
        let kind = drop_in.0.difference(seen)?;
        Some((drop_in, kind))
    }

    pub(super) fn path(&self) -> &str {
        &self.0.path
    }

    /// It is root's alone, since it outlasts the member's user.
    pub(super) fn put(&self, script: Script) -> Script {
        let WantedFile { path, mode, contents } = self.0.clone();
        script
            .set("drop_in", &path)
            .line("(umask 022; mkdir -p \"${drop_in%/*}\"); relabel \"${drop_in%/*}\"")
            .write_file(&FileSpec::of_root(path, mode, contents))
            .line("services_reload")
    }
}

/// The data directory for a new member on a server whose earlier member was adopted. `None` on any other server.
///
/// # Errors
/// If the script can't run.
pub(crate) async fn data_dir_of_successor(host: &Host, cluster: &str) -> Result<Option<String>, RunError> {
    let script = Script::new("choosing the data directory on a server whose member was adopted")
        .set("cluster", cluster)
        .include(SUCCESSOR);
    Ok(host.run_checked(&script).await?.value("place").map(str::to_owned))
}
