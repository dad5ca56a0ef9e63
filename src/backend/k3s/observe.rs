//! Observes a server of a k3s cluster with one script.

use std::collections::BTreeMap;

use super::{REPORT_K3S_FACTS_FUNCTIONS, service_units};
use crate::config::model::k3s::K3sClusterModel;
use crate::core::membership::k3s::{DatastoreState, K3sStateOnServer, ObservedServer};
use crate::core::membership::servers::location::MachineIdentity;
use crate::core::topology::{ClusterName, k3s_address_translation};
use crate::etcd::reconnect::{self, ObservedReconnectService};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::etcd::yaml;
use crate::fleet::members::removal_outcome::claim_says_left_running;
use crate::fleet::servers::machine_identity;
use crate::fleet::servers::parallel::ResultsByServer;
use crate::fleet::shell_fragments::{AWAIT_FIRST_START_FUNCTIONS, CLUSTER_TOKEN_FILE_FUNCTIONS};
use crate::host::file_system::missing_mount;
use crate::host::{Host, RunError, Script, ScriptOutput, ShellFragment, UnitProperties, server_text_sanitizing};

const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("observe.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        HAS_WAL_FUNCTION,
        AWAIT_FIRST_START_FUNCTIONS,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
        REPORT_K3S_FACTS_FUNCTIONS,
    ],
);

#[derive(Clone, Debug, Default)]
pub struct K3sServerObservation {
    /// What the server has of the cluster: the input of the decisions in `core`.
    pub k3s_state: K3sStateOnServer,
    /// The server's nftables rules for the address translation, if it has any and they are in force.
    pub active_nft_rules: Option<String>,
    /// Why the server can't take nftables rules. With a `datastore` that is no reason to refuse it.
    pub nftables_problem: Option<String>,
    /// Whether the server's kernel lacks `nft_fib_ipv4`, which only some rules use.
    pub lacks_nft_fib_kernel_module: bool,
    /// Whether firewalld runs, and the server has rules that don't defer to it.
    pub has_rules_that_ignore_firewalld: bool,
    /// Whether the server's cluster has an agent token, or had one.
    pub has_or_had_agent_token: bool,
    /// The directories with moved-aside data of a previous k3s.
    pub moved_aside_data_dirs: Vec<String>,
    /// The file of k3s options that this provider wrote on the server.
    pub k3s_options_yaml: Option<String>,
    /// The CA of the peer certificates of the server's etcd, in PEM.
    pub peer_ca_pem: Option<String>,
    /// Whether the server's delete stopped k3s and kept its data in place, because no other member of its cluster was
    /// left.
    pub was_stopped_by_delete_with_data: bool,
    /// Whether the server's delete left k3s running, since its cluster may stay.
    pub was_left_running_by_delete: bool,
    /// The stopped services of the server's SSH links.
    pub stopped_ssh_link_units: Vec<String>,
    /// Whether the server's keys for SSH links are due to be replaced.
    pub ssh_link_keys_need_rotation: bool,
    /// Whether the server's firewall drops its own packets to its member address.
    pub member_address_is_firewalled: bool,
    pub machine_identity: MachineIdentity,
    pub reconnect_service_state: ObservedReconnectService,
}

impl K3sServerObservation {
    /// Returns the value of one of the k3s options that this provider wrote on the server.
    pub fn k3s_option(&self, name: &str) -> Option<String> {
        let options = yaml::parse_options(self.k3s_options_yaml.as_deref()?).ok()?;
        Some(options.get(name)?.as_str()?.to_owned())
    }
}

pub fn observe_script(cluster: &K3sClusterModel) -> Script {
    let table = ClusterName::parse(&cluster.name).map(|name| k3s_address_translation::nft_table_name(&name));
    reconnect::add_observe_steps(
        Script::new("observing the server"),
        &service_units::k3s_prefixed_cluster_name(&cluster.name),
    )
    .set("cluster", &cluster.name)
    .set("table", table.unwrap_or_default())
    .include(OBSERVE_SCRIPT)
    .line(machine_identity::IDENTIFY_MACHINE_SCRIPT)
}

/// Observes one server. Changes nothing.
///
/// # Errors
/// If the script can't run.
pub async fn observe(host: &Host, cluster: &K3sClusterModel) -> Result<K3sServerObservation, RunError> {
    Ok(parse_observation(&host.run_checked(&observe_script(cluster)).await?, cluster))
}

/// Parses the output of the observing script.
pub fn parse_observation(output: &ScriptOutput, cluster: &K3sClusterModel) -> K3sServerObservation {
    let datastore_state = match (cluster.datastore.is_some(), output.value("data")) {
        (_, None) | (true, _) => DatastoreState::Empty,
        (false, Some("etcd")) => DatastoreState::EtcdData,
        (false, Some("removed")) => DatastoreState::RemovedMemberData,
        (false, Some(other)) => DatastoreState::NonEtcdDatastore(other.to_owned()),
    };
    let written_rules = output.multiline_value("rules");
    let defers_to_firewall = written_rules.map(k3s_address_translation::defers_to_firewall);
    // The kernel takes only the basic rules, and the server lacks the ones that firewalld needs in their place.
    let lacks_rules_for_firewalld = output.value("basic-rules").is_some() && defers_to_firewall == Some(true);
    let rules = written_rules.filter(|_| output.value("in-force").is_some() && !lacks_rules_for_firewalld);
    // The update that writes the rules writes the ID too.
    let rules = rules.filter(|_| output.value("id").is_some());
    K3sServerObservation {
        k3s_state: K3sStateOnServer {
            cluster_id: output.value("id").map(str::to_owned),
            cluster_name: server_text_sanitizing::sanitize_name(output.value("name").unwrap_or_default()),
            has_bootstrap_permit: output.value("permit").is_some(),
            has_bootstrapped_marker: output.value("founded").is_some_and(|id| id == cluster.id().as_str())
                || output.value("founded-damaged").is_some(),
            unmounted_mount_point: missing_mount::reported_missing_mount_point(output)
                .filter(|_| cluster.datastore.is_none()),
            datastore_state,
            is_running: !UnitProperties::for_main_unit(output).is_stopped(),
            foreign_k3s_description: output.value("foreign").map(str::to_owned),
            missing_nat_requirement: output
                .values("lacks")
                .next()
                .filter(|requirement| cluster.datastore.is_none() || *requirement == "systemd")
                .map(missing_requirement_message),
        },
        active_nft_rules: rules.map(str::to_owned),
        nftables_problem: output
            .values("lacks")
            .find(|requirement| !["systemd", "ip"].contains(requirement))
            .map(missing_requirement_message),
        lacks_nft_fib_kernel_module: output.value("no-fib").is_some(),
        has_rules_that_ignore_firewalld: output.value("firewalld").is_some()
            && (defers_to_firewall == Some(false) || lacks_rules_for_firewalld),
        has_or_had_agent_token: output.value("had-agent-token").is_some(),
        moved_aside_data_dirs: output.values("aside").map(str::to_owned).collect(),
        k3s_options_yaml: output.multiline_value("options").map(str::to_owned),
        peer_ca_pem: output.multiline_value("peer-authority").map(str::to_owned),
        was_stopped_by_delete_with_data: output.value("resting").is_some(),
        was_left_running_by_delete: output.value("object").is_some_and(claim_says_left_running),
        stopped_ssh_link_units: output.values("stopped").map(server_text_sanitizing::sanitize_name).collect(),
        ssh_link_keys_need_rotation: output.value("link-keys-due").is_some(),
        member_address_is_firewalled: false,
        reconnect_service_state: ObservedReconnectService::from_output(output),
        machine_identity: machine_identity::parse_machine_identity(output, |name| {
            Some(server_text_sanitizing::sanitize_name(name))
        }),
    }
}

/// The message for a server with [`K3sServerObservation::lacks_nft_fib_kernel_module`] whose rules need that module.
pub(crate) const MISSING_NFT_FIB_MODULE_MESSAGE: &str = "has a kernel without the module nft_fib_ipv4, which its rules for other networks need. Load the module, or use a different kernel";

fn missing_requirement_message(requirement: &str) -> String {
    match requirement.split_once(' ') {
        Some(("kernel", why)) => format!(
            "has a kernel that rejects the address translation rules (nft said: {why}). Load the modules nf_tables, nft_nat and nft_masq, \
             or use a different kernel"
        ),
        None if requirement == "systemd" => {
            "does not run systemd. The provider runs k3s only with systemd. Use a server that runs systemd".to_owned()
        }
        _ => format!(
            "lacks the command {requirement}, which address translation needs. Install it (packages nftables and iproute2)"
        ),
    }
}

/// Converts the observations of the servers to the input of the k3s decisions in `core`.
pub fn to_decision_input(observations: &ResultsByServer<K3sServerObservation>) -> BTreeMap<String, ObservedServer> {
    let observed = observations.iter().map(|(name, outcome)| {
        let observed = match outcome {
            Ok(observation) => ObservedServer::Reachable(observation.k3s_state.clone()),
            Err(error) => ObservedServer::Unreachable(error.to_string()),
        };
        (name.clone(), observed)
    });
    observed.collect()
}
