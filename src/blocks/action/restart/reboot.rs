//! The reboots of `etcd_restart`.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::timeout;

use crate::backend::etcd::member::service::reboot::{observe_before_reboot, reboot};
use crate::blocks::action::invocation::ActionInvocation;
use crate::config::refusals::RefusalCode;
use crate::core::membership::reboot::{
    MachineRebootInfo, RebootRefusal, check_is_not_only_ssh_relay, check_machine_may_reboot,
};
use crate::fleet::members::survey::QUERY_TIMEOUT;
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
        let all: BTreeSet<String> = self.invocation.cluster.servers.keys().cloned().collect();
        try_join_all(servers.iter().map(|name| self.check_may_reboot(name, &all)))
            .await
            .map(drop)
    }

    /// Reboots the machine of the server `name`, and waits until it reports a new boot ID.
    pub(super) async fn reboot_and_wait_for_new_boot_id(
        &self,
        name: &str,
        responding: &BTreeSet<String>,
    ) -> Result<(), Diagnostic> {
        let invocation = self.invocation;
        let (host, before) = self.check_may_reboot(name, responding).await?;
        let asked = reboot(&host, &invocation.cluster).await;
        asked.map_err(|error| {
            self.reboot_failed_error(
                name,
                &format!("the reboot was requested, but may not have begun: {error}"),
            )
        })?;
        let mut last = "it has not begun to reboot".to_owned();
        while !invocation.remaining_time().is_zero() {
            invocation
                .connections
                .sleep_unless_stopped(POLL_INTERVAL)
                .await
                .map_err(|_| invocation.interrupted_error())?;
            match timeout(
                PROBE_TIMEOUT.min(invocation.remaining_time()),
                self.observe_machine(name, true),
            )
            .await
            {
                Ok(Ok((_, now))) if now.boot_id != before.boot_id => return Ok(()),
                Ok(Ok(_)) => {}
                Ok(Err(why)) => last = why,
                Err(_) => "it does not respond".clone_into(&mut last),
            }
        }
        Err(invocation.timeout_error(&format!(
            "Server {name} was told to reboot, but did not come back in time: {last}. No further server was rebooted"
        )))
    }

    async fn check_may_reboot(
        &self,
        name: &str,
        responding: &BTreeSet<String>,
    ) -> Result<(Host, MachineRebootInfo), Diagnostic> {
        let refused = |refusal: RebootRefusal| {
            let detail = format!("Server {name} was not rebooted: {refusal}.");
            self.invocation
                .error_at_cluster_attribute("was not rebooted completely", detail)
                .with_default_code(Some((&refusal).into()))
        };
        let others = self.invocation.topology.servers().values();
        let others = others.filter(|other| other.name.as_str() != name && responding.contains(other.name.as_str()));
        let others: Vec<(&str, bool)> = others
            .map(|other| (other.network.as_str(), other.outbound_only))
            .collect();
        check_is_not_only_ssh_relay(&others).map_err(refused)?;
        let looked = self.observe_machine(name, false).await;
        let (host, mut machine) =
            looked.map_err(|why| self.reboot_failed_error(name, &format!("it was not rebooted: {why}")))?;
        let own_boot = tokio::fs::read_to_string("/proc/sys/kernel/random/boot_id").await;
        if own_boot.is_ok_and(|own| own.trim() == machine.boot_id) {
            machine.other_workloads_on_machine.insert("this Terraform".to_owned());
        }
        check_machine_may_reboot(&machine, self.allows_machines_with_other_clusters).map_err(refused)?;
        Ok((host, machine))
    }

    async fn observe_machine(&self, name: &str, wait_for_boot: bool) -> Result<(Host, MachineRebootInfo), String> {
        let invocation = self.invocation;
        let server = invocation.cluster.server(name).map_err(|error| error.to_string())?;
        let host = invocation
            .connections
            .connect(server, QUERY_TIMEOUT * 3, ConnectMode::wait_if(wait_for_boot))
            .await;
        let host = host.map_err(|error| error.to_string())?;
        let machine = observe_before_reboot(&host, &invocation.cluster)
            .await
            .map_err(|error| error.to_string())?;
        Ok((host, machine))
    }

    fn reboot_failed_error(&self, name: &str, why: &str) -> Diagnostic {
        let detail = format!(
            "Server {name}: {why}. No further machine is rebooted. Check the console of {name}. When `terraform plan` reaches the server again, \
             invoke this action with the remaining `servers`."
        );
        self.invocation
            .error_at_cluster_attribute("was not rebooted completely", detail)
            .with_default_code(Some(RefusalCode::ActionRebootFailed.into()))
    }
}
