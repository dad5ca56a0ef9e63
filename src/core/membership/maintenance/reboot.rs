//! Whether a member's machine may be rebooted. A reboot stops more than a restart of the member does.

use std::collections::BTreeSet;

/// What a machine reports that decides whether it may be rebooted.
#[derive(Clone, Debug)]
pub struct MachineRebootInfo {
    /// The kernel's boot ID.
    pub boot_id: String,
    /// The other services on the machine that have a quorum or a workload of their own.
    pub other_workloads_on_machine: BTreeSet<String>,
    pub member_starts_at_boot: bool,
    pub data_dir_is_on_tmpfs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum RebootRefusal {
    #[error(
        "the machine also runs {0}, and the action protects only this cluster's quorum. Set `allow_shared_machines = true` to reboot the machine anyway"
    )]
    #[strum(serialize = "reboot-shared-machine")]
    MachineRunsOtherWorkloads(String),
    #[error("its etcd member is not set to start at boot. Run `terraform apply`, then invoke this action again")]
    #[strum(serialize = "reboot-not-enabled")]
    NotEnabledAtBoot,
    #[error("its member's data is in memory (tmpfs), and a reboot would delete it. Move `data_dir` to a disk first")]
    #[strum(serialize = "reboot-data-in-memory")]
    DataDirOnTmpfs,
    #[error(
        "it is the only responding relay for the SSH links of the `outbound_only` servers. During a reboot, those servers could not reach each other \
         across networks, and the cluster would lose quorum. Add or repair a second server that accepts connections from other networks, then invoke \
         this action again"
    )]
    #[strum(serialize = "reboot-only-relay")]
    IsOnlySshRelay,
}

/// Checks that a machine may be rebooted.
///
/// # Errors
///
/// If the member would not come back, or a reboot would stop something that the user may not have thought of.
pub fn check_machine_may_reboot(machine: &MachineRebootInfo, allows_shared: bool) -> Result<(), RebootRefusal> {
    if machine.data_dir_is_on_tmpfs {
        return Err(RebootRefusal::DataDirOnTmpfs);
    }
    if !machine.member_starts_at_boot {
        return Err(RebootRefusal::NotEnabledAtBoot);
    }
    let workloads: Vec<&str> = machine.other_workloads_on_machine.iter().map(String::as_str).collect();
    if workloads.is_empty() || allows_shared {
        Ok(())
    } else {
        Err(RebootRefusal::MachineRunsOtherWorkloads(workloads.join(" and ")))
    }
}

/// Checks that the other members still reach each other during a server's reboot. `others` has the network of each
/// other server whose member is healthy, and whether that server is `outbound_only`.
///
/// # Errors
///
/// If the others reach each other only through the server that is to reboot.
pub fn check_is_not_only_ssh_relay(others: &[(&str, bool)]) -> Result<(), RebootRefusal> {
    let networks: BTreeSet<&str> = others.iter().map(|(network, _)| *network).collect();
    if networks.len() > 1 && others.iter().all(|(_, outbound_only)| *outbound_only) {
        Err(RebootRefusal::IsOnlySshRelay)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_relay_of_two_networks_is_not_rebooted() {
        assert_eq!(check_is_not_only_ssh_relay(&[("a", true), ("b", true)]), Err(RebootRefusal::IsOnlySshRelay));
        assert_eq!(check_is_not_only_ssh_relay(&[("a", true), ("a", true)]), Ok(()));
        assert_eq!(check_is_not_only_ssh_relay(&[("a", true), ("b", true), ("c", false)]), Ok(()));
    }

    #[test]
    fn allow_shared_machines_overrides_no_other_refusal() {
        let shared = MachineRebootInfo {
            boot_id: String::new(),
            other_workloads_on_machine: ["k3s".to_owned()].into(),
            member_starts_at_boot: true,
            data_dir_is_on_tmpfs: false,
        };
        assert_eq!(
            check_machine_may_reboot(&shared, false),
            Err(RebootRefusal::MachineRunsOtherWorkloads("k3s".into()))
        );
        assert_eq!(check_machine_may_reboot(&shared, true), Ok(()));
        let disabled = MachineRebootInfo { member_starts_at_boot: false, ..shared.clone() };
        assert_eq!(check_machine_may_reboot(&disabled, true), Err(RebootRefusal::NotEnabledAtBoot));
        let in_memory = MachineRebootInfo { data_dir_is_on_tmpfs: true, ..shared };
        assert_eq!(check_machine_may_reboot(&in_memory, true), Err(RebootRefusal::DataDirOnTmpfs));
    }
}
