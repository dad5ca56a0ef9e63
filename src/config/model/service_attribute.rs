//! The attribute `service` of a member and of a k3s server.

use crate::config::schema::member::MEMBER;
use crate::plugin::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Running,
    /// systemd is starting the service.
    Starting,
    Stopped,
    Failed,
    /// The process exits repeatedly, and the service keeps restarting it.
    Restarting,
    /// The service runs, but needs a restart to apply a change that was already written.
    RestartPending,
    /// k3s runs, but is not enabled, or one of its files has a wrong owner or mode.
    NeedsRepair,
    /// The service runs, but responds to no client.
    RunningButUnresponsive,
    /// The service runs, and its etcd member is still a learner without a vote.
    RunningAsLearner,
    /// The member was removed from the cluster outside of Terraform.
    MemberRemovedOutsideTerraform,
    /// The service runs, but certificates of its etcd have expired. k3s renews them when it starts.
    CertificatesExpired,
    /// The server has a copy of another server's data, so it runs, or would run, as that server's member.
    HasCopyOfOtherMembersData,
    /// Another Terraform object owns the member.
    OwnedByOtherTerraformObject,
}

impl ServiceState {
    fn attribute_value(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Restarting => "restarting",
            Self::RestartPending => "restart-pending",
            Self::NeedsRepair => "needs-repair",
            Self::RunningButUnresponsive => "silent",
            Self::RunningAsLearner => "learner",
            Self::MemberRemovedOutsideTerraform => "removed",
            Self::CertificatesExpired => "expired",
            Self::HasCopyOfOtherMembersData => "copied",
            Self::OwnedByOtherTerraformObject => "taken-over",
        }
    }

    /// Whether the attribute `service` of `state` has this value.
    pub fn is_service_attribute_of(self, state: &Value) -> bool {
        state.known(MEMBER.service()) == Some(self.attribute_value())
    }

    /// Sets the attribute `service` of a plan or state to this value.
    pub fn set_as_service_attribute_of(self, block: &mut Value) {
        block.set(MEMBER.service(), self.attribute_value());
    }
}
