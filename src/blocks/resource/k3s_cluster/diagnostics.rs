//! The errors and warnings about a k3s cluster's servers.

use std::collections::{BTreeMap, BTreeSet};

use super::refusals;
use super::server_removal;
use super::warnings;
use crate::backend::k3s::cluster::cleanup::ServiceUsingAddressTranslation;
use crate::backend::k3s::cluster::reconcile::FailedPreWriteCheck;
use crate::backend::k3s::service_units;
use crate::blocks::ownership::{address_change_refusals, earlier_cluster_advice};
use crate::config::distribution_wording::Distribution;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::bootstrap::BootstrapRefusal;
use crate::core::membership::k3s::K3sStartRefusal;
use crate::core::membership::k3s::member_addresses::OldMemberRemovalError;
use crate::core::reconcile::cluster::{ReconcileClusterError, ReconcileClusterOutcome};
use crate::fleet::servers::machine_identity;
use crate::fleet::ssh_links::FailedSshLink;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// The errors of a create or update that was refused before anything was written. `failed_check` is the last preflight
/// check that failed.
pub(super) fn reconcile_errors(
    prior_cluster: &K3sClusterModel,
    cluster: &K3sClusterModel,
    loop_error: &ReconcileClusterError,
    readdressed_servers: &BTreeSet<String>,
    failed_check: Option<FailedPreWriteCheck>,
) -> Diagnostics {
    let errors: Diagnostics = match loop_error {
        ReconcileClusterError::AddressesLeadToWrongMachines(wrong_machines) => machine_identity::cloned_machines_error(
            &cluster.name,
            wrong_machines,
            &service_units::manual_cleanup_command(&cluster.name),
        )
        .unwrap_or_else(|| {
            machine_identity::wrong_machine_at_address_error(&cluster.name, wrong_machines, &cluster.servers)
        })
        .into(),
        ReconcileClusterError::NewPeerAddressUnreachable(_)
        | ReconcileClusterError::NotListeningOnNewAddress(_)
        | ReconcileClusterError::WouldAbandonQuorumOnOldMachines(_) => address_change_refusals::address_change_refusal(
            Distribution::K3s,
            &cluster.name,
            loop_error,
            &prior_cluster.servers,
            &cluster.servers,
        )
        .into_iter()
        .collect(),
        ReconcileClusterError::BootstrapRefused(refusals) => bootstrap_refusal_errors(cluster, refusals),
        ReconcileClusterError::ServerRemovalRefused(refusals) => {
            server_removal::server_removal_error(cluster, refusals).into_iter().collect()
        }
        ReconcileClusterError::ReplacedMachineMembersNotRemoved(error) => {
            old_members_not_removed_error(readdressed_servers, error).into()
        }
        ReconcileClusterError::PreflightFailed | ReconcileClusterError::SnapshotUnusable(_) => match failed_check {
            Some(FailedPreWriteCheck::AddressTranslationInUse(service)) => {
                translation_still_in_use_error(service).into()
            }
            Some(FailedPreWriteCheck::MemberAddressesFirewalled(blocked_addresses_by_server)) => {
                refusals::k3s_pool_blocked(blocked_addresses_by_server).into()
            }
            Some(FailedPreWriteCheck::SshLinksDown(failed_links)) => {
                ssh_links_down_error(&failed_links).into_iter().collect()
            }
            None => Diagnostic::error("The change was refused", "This step changed nothing on any server.").into(),
        },
    };
    errors.with_default_code(loop_error.into())
}

/// The errors and warnings about individual servers after a create or update: data moved aside, skipped or failed
/// writes, and cleanups.
pub(super) fn per_server_diagnostics<S>(
    cluster: &K3sClusterModel,
    outcome: &ReconcileClusterOutcome<S>,
) -> Diagnostics {
    let server_path = |name: &str| K3S_CLUSTER.servers().entry_path(name);
    let mut diagnostics: Diagnostics = earlier_cluster_advice::moved_aside_data_warning(
        Distribution::K3s,
        &cluster.name,
        &outcome.moved_aside_data_dirs,
    )
    .into_iter()
    .collect();
    for (server, failure) in &outcome.unreachable_servers {
        let reason = &failure.message;
        diagnostics.push(warnings::server_not_written(server, reason));
    }

    for (name, failure) in &outcome.write_failures_by_server {
        let detail =
            format!("The address translation (nftables) could not be set up on the server: {}", failure.message);
        diagnostics.push(Diagnostic::error(format!("Server {name} is not ready"), detail).at(server_path(name)));
    }
    diagnostics.append(server_removal::cleanup_diagnostics(cluster, &outcome.removed_server_cleanup_outcomes));
    diagnostics
}

/// The errors of a refused bootstrap: one for each reason of each server that prevents it.
fn bootstrap_refusal_errors(
    cluster: &K3sClusterModel,
    refusals: &BTreeMap<String, Vec<BootstrapRefusal>>,
) -> Diagnostics {
    let name = &cluster.name;
    let shows_existing_cluster = |refusal: &BootstrapRefusal| match refusal {
        BootstrapRefusal::K3s(K3sStartRefusal::BelongsToOtherCluster { name: other_name, .. }) => other_name == name,
        _ => false,
    };
    // Only the first error gets the advice.
    let mut needs_advice = refusals.values().flatten().any(shows_existing_cluster);
    let refusals = refusals.iter().flat_map(|(server, refusals)| refusals.iter().map(move |refusal| (server, refusal)));
    let errors = refusals.map(|(server, refusal)| {
        let mut detail = format!("Server {server} {refusal}.\nThis step changed nothing on any server.");
        if std::mem::take(&mut needs_advice) {
            detail.push_str(&earlier_cluster_advice::keep_existing_cluster_advice(
                Distribution::K3s,
                name,
                &cluster.servers,
            ));
        }
        let code: &'static str = match refusal {
            BootstrapRefusal::K3s(refusal) => refusal.into(),
            other => other.into(),
        };
        Diagnostic::error(format!("k3s cluster {name} can't be set up on these servers"), detail)
            .at(K3S_CLUSTER.servers().entry_path(server))
            .with_default_code(Some(code))
    });
    errors.collect()
}

fn old_members_not_removed_error(readdressed_servers: &BTreeSet<String>, error: &OldMemberRemovalError) -> Diagnostic {
    let servers = Vec::from_iter(readdressed_servers.iter().cloned()).join(", ");
    let advice = match error {
        OldMemberRemovalError::NoQuorum | OldMemberRemovalError::TooFewHealthyVoters { .. } => format!(
            "Bring the other servers back, run `{}` where k3s is stopped, and apply again. {}",
            manual_commands::start("k3s"),
            Distribution::K3s.lost_servers_advice()
        ),
        OldMemberRemovalError::MemberStillResponds(_) | OldMemberRemovalError::Failed(_) => "Apply again.".to_owned(),
    };
    let detail = format!(
        "These servers are new machines, which get other member addresses: {servers}. The members of their previous machines have to be removed first, \
         but {}. No address was changed. {advice}",
        error.to_string().trim_end_matches('.')
    );
    Diagnostic::error("The members of previous machines can't be removed", detail).at(K3S_CLUSTER.servers())
}

pub(super) fn translation_still_in_use_error(usage: ServiceUsingAddressTranslation) -> Diagnostic {
    refusals::k3s_service_running(&usage.service, usage.running_on_servers)
}

fn ssh_links_down_error(failed_links: &[FailedSshLink]) -> Option<Diagnostic> {
    let first_link = failed_links.first()?;
    let causes: BTreeSet<String> = failed_links
        .iter()
        .map(|link| {
            if !link.may_be_blocked_by_firewall {
                return format!("From {} to {}: {}.\n", link.outbound_only_server, link.relay_server, link.reason);
            }
            format!(
                "Allow TCP from {} to {} port {} ({}).\n",
                link.outbound_only_server, link.relay_server, link.relay_endpoint.port, link.reason
            )
        })
        .collect();
    let detail = String::from_iter(causes) + "Then apply again. k3s and its addresses were not changed.";
    Some(
        Diagnostic::error("SSH links of outbound_only servers did not come up", detail)
            .at(K3S_CLUSTER.servers().entry_path(&first_link.outbound_only_server)),
    )
}
