//! Checks that a k3s server's version, token and node password are compatible with the other servers.

use std::time::Duration;

use super::apply_context::K3sServerApplyContext;
use super::config_files::{TOKEN_FILE, parse_cluster_wide_options};
use super::errors::K3sApplyError;
use super::install::{self, ObservedK3sInstallation};
use super::own_options;
use crate::backend::k3s::server_queries::{KubernetesNodeObject, delete_node_object, query_versions_and_tokens};
use crate::core::membership::k3s::own_options::OwnOption;
use crate::core::membership::k3s::start_requirements::{StartRequirement, requirements_to_check};
use crate::core::membership::k3s::tokens;
use crate::core::membership::k3s::versions::{VersionRefusal, first_server_with_incompatible_version};
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::parallel::{root_only_one_line_file, run_on_each_server};
use crate::host::{Host, Script, ScriptOutput, Secret};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const TEST_WIREGUARD_SCRIPT: &str = "ip link add etcd-k3s-try type wireguard || true; ip link delete etcd-k3s-try";
/// CA6C is 51820. A WireGuard interface binds its port when it comes up, so one that is up has got it.
const TEST_WIREGUARD_PORT_SCRIPT: &str = "! grep -qs '^ *[0-9]*: [0-9A-F]*:CA6C ' /proc/net/udp /proc/net/udp6 || \
    [ -n \"$(ip link show dev flannel-wg up 2>/dev/null)\" ]";

/// Extends a script so that it tells the position of each requirement that the server lacks.
fn add_requirement_tests(script: Script, requirements: &[StartRequirement]) -> Script {
    let script = script.line("PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin");
    requirements.iter().enumerate().fold(script, |script, (position, requirement)| {
        let test_command = match requirement {
            StartRequirement::SecretsEncryptionKeyFile => {
                "[ -s /var/lib/rancher/k3s/server/cred/encryption-config.json ]"
            }
            StartRequirement::FlannelInterfaceExists => "ip link show dev \"$interface\" >/dev/null 2>&1",
            StartRequirement::WireGuardSupport => TEST_WIREGUARD_SCRIPT,
            StartRequirement::WireGuardPort => TEST_WIREGUARD_PORT_SCRIPT,
        };
        script.line(format!("if ! {{ {test_command}; }}; then tell_each lacks {position}; fi"))
    })
}

fn first_missing(output: &ScriptOutput, requirements: &[StartRequirement]) -> Option<StartRequirement> {
    output.values("lacks").find_map(|position| requirements.get(position.parse::<usize>().ok()?).copied())
}

impl K3sServerApplyContext<'_> {
    /// Refuses a server that lacks something that its k3s options need: the encryption key file, the flannel interface,
    /// WireGuard or its port. Also refuses a first start with own options that differ from the planned ones.
    pub(super) async fn check_start_requirements(
        &self,
        host: &Host,
        observed: &ObservedK3sInstallation,
    ) -> Result<(), K3sApplyError> {
        let installed = observed.config_file_contents.as_deref();
        let server = self.server.server.clone();
        if installed.is_none() {
            self.check_own_options(&observed.own_options).await?;
        }

        // With an external datastore, the token file is the sign that k3s has run.
        let has_data = observed.has_etcd_wal || (!self.server.has_embedded_etcd() && observed.join_token.is_some());
        let runs_as_desired = observed.service_state().is_active() && installed == Some(self.rendered_k3s_config);
        let desired = parse_cluster_wide_options(self.rendered_k3s_config);
        let installed = installed.map(parse_cluster_wide_options);
        let interface = self.server.config.iter().find_map(|config| config.get("flannel-iface"));
        let mut requirements = requirements_to_check(
            &desired,
            installed.as_ref(),
            has_data,
            self.server.runs_agent(),
            runs_as_desired,
            interface.is_some(),
        );
        if own_options::has_own_flannel_conf(self.server, &observed.own_options) {
            requirements.retain(|requirement| *requirement != StartRequirement::WireGuardPort);
        }
        // The others take the file from the datastore when they restart.
        if requirements.contains(&StartRequirement::SecretsEncryptionKeyFile)
            && query_versions_and_tokens(self.connections, &self.server.cluster)
                .await
                .values()
                .any(|peer| peer.has_secrets_encryption_key_file)
        {
            requirements.retain(|requirement| *requirement != StartRequirement::SecretsEncryptionKeyFile);
        }
        if requirements.is_empty() {
            return Ok(());
        }

        let script =
            Script::new("checking the requirements of k3s").set("interface", interface.map_or("", String::as_str));
        let output = host.run_checked(&add_requirement_tests(script, &requirements)).await?;
        if let Some(requirement) = first_missing(&output, &requirements) {
            return Err(K3sApplyError::StartRequirementMissing { server, requirement });
        }
        requirements.retain(|requirement| {
            matches!(requirement, StartRequirement::WireGuardSupport | StartRequirement::WireGuardPort)
        });
        if !requirements.is_empty()
            && installed.is_some_and(|installed| installed.has_value("flannel-backend", "vxlan"))
        {
            self.check_all_can_use_wireguard(&requirements).await?;
        }
        Ok(())
    }

    /// Asks the other servers only if this one's own options would be refused without them.
    async fn check_own_options(&self, own: &[OwnOption]) -> Result<(), K3sApplyError> {
        let refusal_beside = |in_cluster: &[OwnOption]| {
            own_options::refusal_before_first_start(self.server, self.rendered_k3s_config, own, in_cluster)
        };
        if refusal_beside(&[]).is_none() {
            return Ok(());
        }
        let others = self.observe_other_installations().await;
        match refusal_beside(&Vec::from_iter(others.into_iter().flat_map(|other| other.own_options))) {
            Some(refusal) => Err(K3sApplyError::Refused { server: self.server.server.clone(), refusal }),
            None => Ok(()),
        }
    }

    /// Refuses a switch from VXLAN if any server lacks one of these requirements. If only some servers switched, their
    /// pods would not reach those of the others.
    async fn check_all_can_use_wireguard(&self, requirements: &[StartRequirement]) -> Result<(), K3sApplyError> {
        let script = Script::new("trying WireGuard").line("if [ -e /sys/class/net/flannel.1 ]; then");
        let script = &add_requirement_tests(script, requirements).line("fi");
        let servers = &self.server.cluster.servers;
        let time_limit = std::time::Duration::from_secs(30);
        let outputs = run_on_each_server(self.connections, servers, time_limit, |_, host| async move {
            host.run_checked(script).await
        });
        let lacking = outputs.await.into_iter().find_map(|(server, output)| {
            Some(K3sApplyError::StartRequirementMissing {
                server,
                requirement: first_missing(&output.ok()?, requirements)?,
            })
        });
        lacking.map_or(Ok(()), Err)
    }

    /// Writes a rotated token to the server. This happens before the server's turn, since any restart needs the new
    /// token.
    pub(super) async fn write_rotated_token(&self, host: &Host) -> Result<(), K3sApplyError> {
        let cluster = &self.server.cluster;
        let token = self.server_token.map(Secret::expose);
        let tokens_by_server = query_versions_and_tokens(self.connections, cluster).await;
        if tokens::needs_token_update(token, &self.server.server, &tokens_by_server)?
            && let Some(token) = token
        {
            host.run_checked(
                &install::mark_restart_pending_script(&cluster.name)
                    .set("given", TOKEN_FILE)
                    .line("write_text \"$etc/former-token\" \"$(cat \"$given\")\"")
                    .write_file(&root_only_one_line_file(TOKEN_FILE.to_owned(), token)),
            )
            .await?;
        }
        Ok(())
    }

    /// Refuses a version that is too far from those of the other servers. For a new node, deletes the node password of
    /// a previous machine with this name.
    pub(super) async fn check_version_and_reset_node_password(
        &self,
        observed: &ObservedK3sInstallation,
        version: &str,
    ) -> Result<(), K3sApplyError> {
        let is_new_node = self.may_have_old_node() && !observed.is_running() && !observed.has_node_password;
        let is_new_version = self.prior_version != Some(version);
        if !is_new_node && !is_new_version {
            return Ok(());
        }
        let cluster = &self.server.cluster;
        let mut running = query_versions_and_tokens(self.connections, cluster).await;
        running.retain(|name, peer| *name != self.server.server && peer.running_k3s_version.is_some());
        let versions: Vec<(&str, &str)> = running
            .iter()
            .filter_map(|(name, peer)| Some((name.as_str(), peer.running_k3s_version.as_deref()?)))
            .collect();
        match first_server_with_incompatible_version(version, &versions, self.server.has_embedded_etcd())
            .filter(|_| is_new_version)
        {
            // A server that is behind may catch up.
            Some((.., VersionRefusal::Downgrade)) if !observed.was_never_installed() => {}
            Some((other, other_version, refusal)) => {
                return Err(K3sApplyError::VersionSkew {
                    desired_version: version.to_owned(),
                    other_server: other.to_owned(),
                    other_version: other_version.to_owned(),
                    refusal,
                });
            }
            None => {}
        }
        if is_new_node {
            // If no server can delete it, k3s' log says "Node password rejected", and the error shows that log.
            let api_servers = Vec::from_iter(running.keys());
            let node = self.server.node_name();
            delete_node_object(self.connections, cluster, &api_servers, node, KubernetesNodeObject::PasswordSecret)
                .await
                .ok();
            // With a datastore, no member depends on the Node.
            if !self.server.has_embedded_etcd()
                && let Some(server) = cluster.servers.get(&self.server.server)
            {
                delete_node_object(
                    self.connections,
                    cluster,
                    &api_servers,
                    node,
                    KubernetesNodeObject::NodeUnlessCurrentAt(&server.private_address),
                )
                .await
                .ok();
            }
        }
        Ok(())
    }

    /// A cluster that this run has bootstrapped has no old Nodes, and may have no API server to ask yet.
    fn may_have_old_node(&self) -> bool {
        self.server.runs_agent() && !self.cluster_session().cluster_observations.has_bootstrapped_k3s()
    }

    /// Deletes the Node object of a previous machine before the server joins. k3s' network policy controller exits if
    /// the Node has that machine's address. And once k3s finalizes a deleted Node, it removes the member that the Node
    /// names by then.
    pub(super) async fn delete_stale_kubernetes_node(&self, survey: &Survey) -> Result<(), K3sApplyError> {
        let node = self.server.node_name();
        let responding = survey.member_list.healthy_servers();
        let has_member =
            survey.members.iter().any(|member| member.name.rsplit_once('-').is_some_and(|(name, _)| name == node));
        let address = self.member_address_translation.and_then(|translation| {
            translation.member_addresses().get(self.topology.find_server(&self.server.server).ok()?.0)
        });
        let Some(address) = address.filter(|_| self.may_have_old_node() && !has_member).map(ToString::to_string) else {
            return Ok(());
        };
        // An outbound-only server runs no API server.
        let has_api = |name: &&String| self.topology.find_server(name).is_ok_and(|(_, server)| !server.outbound_only);
        let api_servers: Vec<&String> = responding.iter().filter(has_api).collect();
        loop {
            let stale = KubernetesNodeObject::NodeUnlessCurrentAt(&address);
            let Err(why) = delete_node_object(self.connections, &self.server.cluster, &api_servers, node, stale).await
            else {
                return Ok(());
            };
            // An API server may still be starting, and a finalizer waits for k3s' lease.
            if self.time_remaining() < RETRY_INTERVAL * 2
                || self.connections.sleep_unless_stopped(RETRY_INTERVAL).await.is_err()
            {
                return Err(self.server_not_changed_error(format!(
                    "a server joins only if Kubernetes has no outdated Node of its name, and `kubectl` could not confirm that for {node}. Check with \
                     `k3s kubectl get node {node}` on a running server, and apply again. The last error was: {why}"
                )));
            }
        }
    }
}
