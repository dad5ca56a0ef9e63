//! The service that a member was adopted from. It must never start again, and a successor of the member stays out of
//! its directories.

use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::layout::Layout;
use crate::etcd::other_installation::{old_service_blocker_path, old_service_blocker_text};
use crate::host::{FileToWrite, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ShellFragment};

const DATA_DIR_AFTER_ADOPTED_MEMBER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("successor.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);

pub(super) struct OldServicePart;

impl MemberPart for OldServicePart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn managed_files(&self, member: &MemberModel, _: &Layout) -> Vec<ManagedFile> {
        let kind = file_kinds::PUBLIC_FILE.with_root_group();
        OldServiceBlockingDropIn::for_member(member).into_iter().map(|drop_in| kind.at(drop_in.0.path)).collect()
    }

    /// Compares the drop-in only on a server whose member was adopted. A server that joined later may use a service of
    /// that name for something else.
    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let drop_in = OldServiceBlockingDropIn::for_member(&context.decoded.member)
            .filter(|_| context.observed.adoption.had_adopted_member);
        let drift = drop_in
            .map_or_else(Drift::default, |drop_in| desired_file::detect_file_drift(&[drop_in.0], context.observed));
        Ok(PartDifferences::from_drift(drift))
    }

    fn restart_reason_for_drift(&self, _: &Layout, _: &str, kind: DriftKind) -> Option<RestartReason> {
        matches!(kind, DriftKind::NotYetAdopted | DriftKind::AdoptionUnfinished)
            .then_some(RestartReason::AdoptionFromForeignService)
    }

    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(OldServiceBlockingDropIn::for_member(&context.decoded.member)
            .iter()
            .fold(script, |script, drop_in| drop_in.add_write_steps(script)))
    }
}

/// The systemd drop-in that keeps the old service of an adopted member from starting.
pub(crate) struct OldServiceBlockingDropIn(DesiredFile);

impl OldServiceBlockingDropIn {
    /// Returns the drop-in for this member's server, or `None` if its cluster was not adopted.
    pub(crate) fn for_member(member: &MemberModel) -> Option<Self> {
        let service = member.cluster.adopted_from.as_ref()?;
        let cluster = &member.cluster.name;
        Some(Self(DesiredFile {
            path: old_service_blocker_path(service, cluster),
            mode: file_kinds::PUBLIC_FILE.mode,
            contents: old_service_blocker_text(service, cluster).into(),
        }))
    }

    /// Extends a script so that it writes the drop-in. The file belongs to root alone, since it outlasts the member's
    /// user.
    pub(crate) fn add_write_steps(&self, script: Script) -> Script {
        let DesiredFile { path, mode, contents } = self.0.clone();
        script
            .set("drop_in", &path)
            .line("(umask 022; mkdir -p \"${drop_in%/*}\"); relabel \"${drop_in%/*}\"")
            .write_file(&FileToWrite::owned_by_root(path, mode, contents))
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
        .include(DATA_DIR_AFTER_ADOPTED_MEMBER_SCRIPT);
    Ok(host.run_checked(&script).await?.value("place").map(str::to_owned))
}
