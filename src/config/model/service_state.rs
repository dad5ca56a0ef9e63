//! The attribute `service` of a member and of a k3s server.

use crate::config::schema::member::MEMBER;
use crate::plugin::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    Running,
    /// systemd starts it.
    Starting,
    Stopped,
    Failed,
    /// It ends again and again.
    Restarting,
    /// It runs, and has to be restarted for a change that was made.
    RestartPending,
    /// It runs, and answers no client.
    Unresponsive,
    /// It runs, and its etcd has no vote yet.
    Learner,
    /// Its member was taken out of the cluster by other means.
    MemberRemoved,
    /// It runs, and certificates of its etcd have ended. k3s renews them when it starts.
    CertificatesExpired,
    /// It runs, or would, as the member of another server, whose data it has.
    HasCopiedData,
    /// Another object of Terraform's has it.
    OwnedByOtherObject,
}

impl ServiceState {
    fn code(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Restarting => "restarting",
            Self::RestartPending => "restart-pending",
            Self::Unresponsive => "silent",
            Self::Learner => "learner",
            Self::MemberRemoved => "removed",
            Self::CertificatesExpired => "expired",
            Self::HasCopiedData => "copied",
            Self::OwnedByOtherObject => "taken-over",
        }
    }

    /// Whether a state has this one.
    pub fn is_recorded_in(self, state: &Value) -> bool {
        state.known(MEMBER.service()) == Some(self.code())
    }

    /// Sets it in a plan or state.
    pub fn write_to(self, block: &mut Value) {
        block.set(MEMBER.service(), self.code());
    }
}
