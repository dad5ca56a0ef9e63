//! Reboots a member's machine, and checks what a reboot would disturb.

use std::collections::BTreeSet;

use super::CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::maintenance::reboot::MachineRebootInfo;
use crate::host::{Host, RunError, Script, server_text_sanitizing};

fn new_script_with_token_check(title: &str, cluster: &ClusterModel) -> Script {
    Script::new(title)
        .set("cluster", &cluster.name)
        .set("token", cluster.token())
        .include(CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT)
}

pub(crate) async fn observe_before_reboot(host: &Host, cluster: &ClusterModel) -> Result<MachineRebootInfo, RunError> {
    let script =
        new_script_with_token_check("looking at the machine before a reboot", cluster).line(include_str!("machine.sh"));
    let output = host.run_checked(&script).await?;
    // One workload decides whether the machine is shared. The others only appear in the message.
    let other_workloads_on_machine: BTreeSet<String> =
        output.values("shares").take(20).map(server_text_sanitizing::to_single_line).collect();
    Ok(MachineRebootInfo {
        boot_id: server_text_sanitizing::sanitize_name(output.value("boot").unwrap_or_default()),
        other_workloads_on_machine,
        member_starts_at_boot: output.value("not-enabled").is_none(),
        data_dir_is_on_tmpfs: output.value("in-memory").is_some(),
    })
}

pub(crate) async fn reboot(host: &Host, cluster: &ClusterModel) -> Result<(), RunError> {
    let script = new_script_with_token_check("rebooting the machine", cluster).line("reboot_soon");
    host.run_checked(&script).await.map(drop)
}
