//! The reboots of `etcd_restart`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::timeout;

use crate::backend::etcd::member::service::reboot::{observe_before_reboot, reboot};
use crate::blocks::action::invocation::ActionInvocation;
use crate::core::membership::maintenance::reboot::{
    MachineRebootInfo, RebootRefusal, check_is_not_only_ssh_relay, check_machine_may_reboot,
};
use crate::core::reconcile::pauses::PauseWatch;
use crate::fleet::members::survey::CONNECT_TIMEOUT;
use crate::fleet::servers::connections::ConnectMode;
use crate::host::Host;
use crate::plugin::diagnostics::Diagnostic;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one probe of a rebooting machine may take. Part of this time passes while a connection from before the
/// reboot fails.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct MachineRebooter<'a> {
    pub invocation: &'a ActionInvocation<'a>,
    pub allows_machines_with_other_clusters: bool,
}

impl MachineRebooter<'_> {
    /// Checks that the machine of each of `servers` may be rebooted, so that a refusal comes before the first reboot.
    pub(super) async fn check_all_may_reboot(&self, servers: &BTreeSet<String>) -> Result<(), Diagnostic> {
        let all_servers: BTreeSet<String> = self.invocation.cluster.servers.keys().cloned().collect();
        try_join_all(servers.iter().map(|name| self.check_may_reboot(name, &all_servers))).await.map(drop)
    }

    /// Reboots the machine of the server `name`, and waits until it reports a new boot ID. Returns `false`, and does
    /// nothing, if `watch` shows a pause.
    pub(super) async fn reboot_and_wait_for_new_boot_id(
        &self,
        name: &str,
        responding_servers: &BTreeSet<String>,
        watch: &PauseWatch,
    ) -> Result<bool, Diagnostic> {
        let invocation = self.invocation;
        let (host, machine_before) = self.check_may_reboot(name, responding_servers).await?;
        if watch.has_paused() {
            return Ok(false);
        }
        reboot(&host, &invocation.cluster).await.map_err(|error| {
            self.reboot_failed_error(name, &format!("the reboot was requested, but may not have begun: {error}"))
        })?;

        let mut last_problem = "it has not begun to reboot".to_owned();
        while !invocation.remaining_time().is_zero() {
            invocation
                .connections
                .sleep_unless_stopped(POLL_INTERVAL)
                .await
                .map_err(|_| invocation.interrupted_error())?;
            match timeout(
                PROBE_TIMEOUT.min(invocation.remaining_time()),
                self.observe_machine(name, ConnectMode::WaitForBoot),
            )
            .await
            {
                Ok(Ok((_, machine))) if machine.boot_id != machine_before.boot_id => return Ok(true),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => last_problem = error.to_string(),
                Err(_) => "it does not respond".clone_into(&mut last_problem),
            }
        }
        Err(invocation.timeout_error(&format!(
            "Server {name} was told to reboot, but did not come back in time: {last_problem}. No further server was rebooted"
        )))
    }

    async fn check_may_reboot(
        &self,
        name: &str,
        responding_servers: &BTreeSet<String>,
    ) -> Result<(Host, MachineRebootInfo), Diagnostic> {
        let refusal_error = |refusal: RebootRefusal| {
            let detail = format!("Server {name} was not rebooted: {refusal}.");
            self.invocation
                .error_at_cluster_attribute("was not rebooted completely", detail)
                .with_default_code(Some((&refusal).into()))
        };
        let others = self.invocation.topology.servers().values();
        let others =
            others.filter(|other| other.name.as_str() != name && responding_servers.contains(other.name.as_str()));
        let others: Vec<(&str, bool)> = others.map(|other| (other.network.as_str(), other.outbound_only)).collect();
        check_is_not_only_ssh_relay(&others).map_err(refusal_error)?;

        let (host, mut machine) = self
            .observe_machine(name, ConnectMode::FailFast)
            .await
            .map_err(|error| self.reboot_failed_error(name, &format!("it was not rebooted: {error}")))?;
        let local_boot_id = tokio::fs::read_to_string("/proc/sys/kernel/random/boot_id").await;
        if local_boot_id.is_ok_and(|boot_id| boot_id.trim() == machine.boot_id) {
            machine.other_workloads_on_machine.insert("this Terraform".to_owned());
        }
        check_machine_may_reboot(&machine, self.allows_machines_with_other_clusters).map_err(refusal_error)?;
        Ok((host, machine))
    }

    async fn observe_machine(&self, name: &str, mode: ConnectMode) -> anyhow::Result<(Host, MachineRebootInfo)> {
        let invocation = self.invocation;
        let server = invocation.cluster.server(name)?;
        let host = invocation.connections.connect_with(server, CONNECT_TIMEOUT, mode).await?;
        let machine = observe_before_reboot(&host, &invocation.cluster).await?;
        Ok((host, machine))
    }

    fn reboot_failed_error(&self, name: &str, reason: &str) -> Diagnostic {
        let detail = format!(
            "Server {name}: {reason}. No further machine is rebooted. Check the console of {name}. When `terraform plan` reaches the server again, \
             invoke this action with the remaining `servers`."
        );
        self.invocation
            .error_at_cluster_attribute("was not rebooted completely", detail)
            .with_default_code(Some("action-reboot-failed"))
    }
}
