//! Returns a member to its old service if the provider's service exits during the adoption.

use super::apply_context::MemberApply;
use super::errors::MemberApplyError;
use super::observation::ObservedMemberServer;
use crate::etcd::other_installation::blocking_drop_in_path;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::host::{Fragment, Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, Script};

const REVERT_ADOPTION_SCRIPT: Fragment = Fragment::commands(
    include_str!("go_back.sh"),
    &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, HAS_WAL_FUNCTION],
);

impl MemberApply<'_> {
    /// Returns the path of the file that records the owners and modes from before the handover. Without that file, the
    /// adoption can't be reverted.
    pub(super) fn revert_record_path(&self) -> String {
        format!("{}/way-back", self.layout.etc_dir())
    }

    /// Returns the member to its old service after a failed handover, if that is still possible. The result is the
    /// error that reports the failure.
    pub(super) async fn revert_adoption(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> Result<MemberApplyError, MemberApplyError> {
        let (server, log) = (self.member.server.clone(), self.log_with_advice(host).await);
        if !observed.handover.can_revert && !observed.handover.is_reverting {
            return Err(MemberApplyError::ServiceFailed { server, log });
        }
        let service = self.member.cluster.adopted_from.clone().unwrap_or_default();
        let script = self
            .adoption_script("returning the member to its previous service", &service)
            .set("drop_in", blocking_drop_in_path(&service, &self.member.cluster.name))
            .include(REVERT_ADOPTION_SCRIPT);
        match host.run_checked(&script).await {
            Ok(_) => Ok(MemberApplyError::AdoptionReverted { server, service, log }),
            Err(error) => Err(MemberApplyError::AdoptionRevertFailed {
                server,
                why: error.to_string(),
                log,
            }),
        }
    }

    /// Deletes the record that a revert of the adoption needs, since the old service would not work with the peer URL
    /// that the member is about to get.
    pub(super) async fn make_adoption_irreversible(&self, host: &Host) -> Result<(), MemberApplyError> {
        let script = Script::new("noting that the member stays with its own service")
            .set("way_back", self.revert_record_path())
            .line("remove_files \"$way_back\"");
        Ok(host.run_checked(&script).await.map(drop)?)
    }
}
