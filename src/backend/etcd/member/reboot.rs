//! Reboots a member's machine, and checks what a reboot would disturb.

use std::collections::BTreeSet;

use crate::backend::etcd::member::RESTART_VARIABLES_SCRIPT;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::reboot::MachineRebootInfo;
use crate::host::{Host, RunError, Script, remote_text};

fn member_script(title: &str, cluster: &ClusterModel) -> Script {
    Script::new(title)
        .set("cluster", &cluster.name)
        .set("token", cluster.token())
        .include(RESTART_VARIABLES_SCRIPT)
}

pub(crate) async fn observe_before_reboot(host: &Host, cluster: &ClusterModel) -> Result<MachineRebootInfo, RunError> {
    let script = member_script("looking at the machine before a reboot", cluster).line(include_str!("machine.sh"));
    let output = host.run_checked(&script).await?;
    let other_workloads: BTreeSet<String> = output
        .values("shares")
        .take(20)
        .map(remote_text::to_single_line)
        .collect();
    Ok(MachineRebootInfo {
        boot_id: remote_text::sanitize_name(output.value("boot").unwrap_or_default()),
        other_workloads,
        member_starts_at_boot: output.value("not-enabled").is_none(),
        has_data_in_memory: output.value("in-memory").is_some(),
    })
}

pub(crate) async fn reboot(host: &Host, cluster: &ClusterModel) -> Result<(), RunError> {
    let script = member_script("rebooting the machine", cluster).line("reboot_soon");
    host.run_checked(&script).await.map(drop)
}
