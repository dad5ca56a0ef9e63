//! A member whose machine got another address while it ran. Its restart can't wait for a quorum, since the quorum may
//! need that restart.

use std::net::IpAddr;

use super::{DesiredMember, MemberRunMemory, ObservedCluster, ObservedMember};

/// The addresses on which a member listens for peers.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    pub installed: IpAddr,
    pub desired: IpAddr,
}

impl ListenAddresses {
    /// Whether the member is to leave a single address. Only then do the machine's addresses matter.
    pub fn may_be_lost(self) -> bool {
        !self.installed.is_unspecified() && self.installed != self.desired
    }

    /// Whether the machine has lost the installed address, and can listen on the desired one. A machine that reports no
    /// address at all proves nothing.
    pub fn is_lost(self, on_machine: &[IpAddr]) -> bool {
        let can_listen = on_machine.iter().any(|address| self.desired.is_unspecified() || *address == self.desired);
        self.may_be_lost() && can_listen && !on_machine.contains(&self.installed)
    }
}

/// Whether a running member is stopped, and then started like any stopped member. With a quorum it restarts in its turn
/// instead: it may be part of that quorum, over the connections that it opens itself.
pub(super) fn counts_as_stopped(observed: &ObservedMember, memory: &MemberRunMemory, desired: &DesiredMember) -> bool {
    // Such a member would start with the files that it has, and etcd exits if it can't listen on their address.
    let needs_old_files = observed.files_have_old_peer_url
        || memory.log_is_unreadable_by_desired_version == Some(true)
        || memory.minor_version_before_change.is_some_and(|current| current > desired.minor_version);

    observed.listens_on_lost_address
        && memory.observed_cluster == Some(ObservedCluster::NoQuorum)
        && memory.copied_data_damage.is_none()
        && !needs_old_files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::cluster_token::ClusterToken;
    use crate::membership::member::{MemberRefusal, MemberServiceState, Operation, StartMode, Step, next_step};

    #[test]
    fn an_address_is_lost_only_if_the_machine_has_the_desired_one_in_its_place() {
        let [old, new, any, loopback] =
            ["10.0.0.12", "10.0.0.22", "0.0.0.0", "127.0.0.1"].map(|text| text.parse::<IpAddr>().unwrap());
        let is_lost =
            |installed, desired, on_machine: &[IpAddr]| ListenAddresses { installed, desired }.is_lost(on_machine);
        assert!(is_lost(old, new, &[loopback, new]));
        assert!(is_lost(old, any, &[loopback, new]));
        assert!(!is_lost(old, new, &[loopback, old, new]), "the machine has both");
        assert!(!is_lost(old, old, &[loopback, new]), "the configuration has the lost address");
        assert!(!is_lost(old, new, &[loopback]), "the member would not start again");
        assert!(!is_lost(any, new, &[loopback, new]), "the member listens everywhere");
        assert!(!is_lost(old, any, &[]), "the machine's addresses are unknown");
    }

    #[test]
    fn without_a_quorum_it_is_stopped_only_if_it_can_start_with_the_new_files() {
        let desired = DesiredMember { cluster_token: "t".into(), minor_version: 6, ..DesiredMember::default() };
        let dialable = ObservedMember::running_and_needing_restart(ClusterToken::new("t"));
        let lost = ObservedMember { listens_on_lost_address: true, ..dialable.clone() };
        let no_quorum =
            MemberRunMemory { observed_cluster: Some(ObservedCluster::NoQuorum), ..MemberRunMemory::default() };
        let step = |observed: &ObservedMember, memory: &MemberRunMemory| next_step(observed, memory, &desired);

        assert_eq!(step(&lost, &MemberRunMemory::default()), Step::ObserveCluster);
        assert_eq!(step(&lost, &no_quorum), Step::PerformOperation(Operation::StopForLostAddress));
        let stopped = ObservedMember { service_state: MemberServiceState::Stopped, ..dialable.clone() };
        assert_eq!(step(&stopped, &no_quorum), Step::InstallAndStart(StartMode::ResumeWithData));

        let refused = Step::Refuse(MemberRefusal::NoQuorumForRestart);
        assert_eq!(step(&dialable, &no_quorum), refused);
        assert_eq!(step(&ObservedMember { files_have_old_peer_url: true, ..lost.clone() }, &no_quorum), refused);
        let old_log = MemberRunMemory { log_is_unreadable_by_desired_version: Some(true), ..no_quorum.clone() };
        assert_eq!(step(&lost, &old_log), refused);
        assert_eq!(step(&lost, &MemberRunMemory { minor_version_before_change: Some(7), ..no_quorum }), refused);
    }
}
