//! The service that a member was adopted from. It must never start again, and a successor of the member stays out of
//! its directories.

use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file;
use crate::backend::etcd::member::file::DesiredFile;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::MEMBER;
use crate::core::membership::restart_reason::RestartReason;
use crate::etcd::layout::Layout;
use crate::etcd::other_installation::{blocking_drop_in_path, blocking_drop_in_text};
use crate::host::{FileSpec, Fragment, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script};

const SUCCESSOR_DATA_DIR_SCRIPT: Fragment =
    Fragment::commands(include_str!("successor.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);

pub(super) struct OldServicePart;

impl MemberPart for OldServicePart {
    fn source_attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str()]
    }

    fn compared_file_paths(&self, member: &MemberModel, _: &Layout) -> Vec<String> {
        BlockingDropIn::for_member(member)
            .into_iter()
            .map(|drop_in| drop_in.0.path)
            .collect()
    }

    /// Compares the drop-in only on a server whose member was adopted. A server that joined later may use a service of
    /// that name for something else.
    fn compare(&self, on: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let drop_in = BlockingDropIn::for_member(&on.decoded.member).filter(|_| on.observed.was_adopted);
        let drift = drop_in.map_or_else(Drift::default, |drop_in| {
            file::detect_file_drift(&[drop_in.0], on.observed)
        });
        Ok(PartDifferences::from_drift(drift))
    }

    fn restart_reason_for_drift(&self, _: &Layout, _: &str, kind: DriftKind) -> Option<RestartReason> {
        matches!(kind, DriftKind::NotAdopted | DriftKind::AdoptionUnfinished).then_some(RestartReason::Adoption)
    }

    fn add_install_steps(&self, script: Script, on: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(BlockingDropIn::for_member(&on.decoded.member)
            .iter()
            .fold(script, |script, drop_in| drop_in.add_write_steps(script)))
    }
}

/// The systemd drop-in that keeps the old service of an adopted member from starting.
pub(in crate::backend::etcd::member) struct BlockingDropIn(DesiredFile);

impl BlockingDropIn {
    /// Returns the drop-in for this member's server, or `None` if its cluster was not adopted.
    pub(in crate::backend::etcd::member) fn for_member(member: &MemberModel) -> Option<Self> {
        let (service, cluster) = (member.cluster.adopted_from.as_ref()?, &member.cluster.name);
        Some(Self(DesiredFile {
            path: blocking_drop_in_path(service, cluster),
            mode: 0o644,
            contents: blocking_drop_in_text(service, cluster).into(),
        }))
    }

    /// Extends a script so that it writes the drop-in. The file belongs to root alone, since it outlasts the member's
    /// user.
    pub(in crate::backend::etcd::member) fn add_write_steps(&self, script: Script) -> Script {
        let DesiredFile { path, mode, contents } = self.0.clone();
        script
            .set("drop_in", &path)
            .line("(umask 022; mkdir -p \"${drop_in%/*}\"); relabel \"${drop_in%/*}\"")
            .write_file(&FileSpec::owned_by_root(path, mode, contents))
            .line("services_reload")
    }
}

/// The data directory for a new member on a server whose earlier member was adopted. `None` on any other server.
///
/// # Errors
/// If the script can't run.
pub(crate) async fn data_dir_after_adopted_member(host: &Host, cluster: &str) -> Result<Option<String>, RunError> {
    let script = Script::new("choosing the data directory on a server whose member was adopted")
        .set("cluster", cluster)
        .include(SUCCESSOR_DATA_DIR_SCRIPT);
    Ok(host.run_checked(&script).await?.value("place").map(str::to_owned))
}
