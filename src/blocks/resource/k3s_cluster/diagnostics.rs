//! The errors and warnings about a k3s cluster's servers.

use std::collections::{BTreeMap, BTreeSet};

use super::refusals::K3sClusterRefusal;
use super::server_removal;
use super::warnings::Warning;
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

/// The errors of a create or update that was refused before anything was written. `checks` is the last preflight check
/// that failed.
pub(super) fn reconcile_errors(
    (before, cluster): (&K3sClusterModel, &K3sClusterModel),
    (loop_error, renewed): (&ReconcileClusterError, &BTreeSet<String>),
    checks: Option<FailedPreWriteCheck>,
) -> Diagnostics {
    let errors: Diagnostics = match loop_error {
        ReconcileClusterError::AddressesLeadToWrongMachines(wrong) => machine_identity::cloned_machines_error(
            &cluster.name,
            wrong,
            &service_units::manual_cleanup_command(&cluster.name),
        )
        .unwrap_or_else(|| machine_identity::wrong_machine_at_address_error(&cluster.name, wrong, &cluster.servers))
        .into(),
        ReconcileClusterError::NewPeerAddressUnreachable(_)
        | ReconcileClusterError::NotListeningOnNewAddress(_)
        | ReconcileClusterError::WouldAbandonQuorumOnOldMachines(_) => {
            let servers = (&before.servers, &cluster.servers);
            address_change_refusals::address_change_refusal((Distribution::K3s, &cluster.name), loop_error, servers)
                .into_iter()
                .collect()
        }
        ReconcileClusterError::BootstrapRefused(refusals) => bootstrap_refusal_errors(cluster, refusals),
        ReconcileClusterError::ServerRemovalRefused(refused) => server_removal::server_removal_error(cluster, refused)
            .into_iter()
            .collect(),
        ReconcileClusterError::ReplacedMachineMembersNotRemoved(why) => {
            old_members_not_removed_error(renewed, why).into()
        }
        ReconcileClusterError::PreflightFailed | ReconcileClusterError::SnapshotUnusable(_) => match checks {
            Some(FailedPreWriteCheck::AddressTranslationInUse(service)) => {
                translation_still_in_use_error(service).into()
            }
            Some(FailedPreWriteCheck::MemberAddressesFirewalled(blocked_addresses_by_server)) => {
                Diagnostic::from(K3sClusterRefusal::MemberAddressesFirewalled {
                    blocked_addresses_by_server,
                })
                .into()
            }
            Some(FailedPreWriteCheck::SshLinksDown(down)) => ssh_links_down_error(&down).into_iter().collect(),
            None => Diagnostic::error("The change was refused", "This step changed nothing on any server.").into(),
        },
    };
    errors.with_default_code(loop_error.into())
}

/// The errors and warnings about individual servers after a create or update: data moved aside, skipped or failed
/// writes, and cleanups.
pub(super) fn per_server_diagnostics<S>(cluster: &K3sClusterModel, done: &ReconcileClusterOutcome<S>) -> Diagnostics {
    let at = |name: &str| K3S_CLUSTER.servers().entry_path(name);
    let mut all: Diagnostics =
        earlier_cluster_advice::moved_aside_data_warning(Distribution::K3s, &cluster.name, &done.moved_aside_data_dirs)
            .into_iter()
            .collect();
    for (server, failure) in &done.unreachable_servers {
        let reason = &failure.message;
        all.push(Warning::AddressTranslationNotWritten { server, reason }.into());
    }
    for (name, failure) in &done.write_failures_by_server {
        let detail = format!(
            "The address translation (nftables) could not be set up on the server: {}",
            failure.message
        );
        all.push(Diagnostic::error(format!("Server {name} is not ready"), detail).at(at(name)));
    }
    all.append(server_removal::cleanup_diagnostics(
        cluster,
        &done.removed_server_cleanup_outcomes,
    ));
    all
}

/// The errors of a refused bootstrap: one for each reason of each server that prevents it.
fn bootstrap_refusal_errors(
    cluster: &K3sClusterModel,
    refusals: &BTreeMap<String, Vec<BootstrapRefusal>>,
) -> Diagnostics {
    let name = &cluster.name;
    let is_there = |refusal: &BootstrapRefusal| matches!(refusal, BootstrapRefusal::K3s(K3sStartRefusal::BelongsToOtherCluster { name: of, .. }) if of == name);
    let mut is_there = refusals.values().flatten().any(is_there);
    let all = refusals
        .iter()
        .flat_map(|(server, all)| all.iter().map(move |one| (server, one)));
    let all = all.map(|(server, refusal)| {
        let mut detail = format!("Server {server} {refusal}.\nThis step changed nothing on any server.");
        if std::mem::take(&mut is_there) {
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
    all.collect()
}

fn old_members_not_removed_error(renewed: &BTreeSet<String>, why: &OldMemberRemovalError) -> Diagnostic {
    let servers = Vec::from_iter(renewed.iter().cloned()).join(", ");
    let next = match why {
        OldMemberRemovalError::NoQuorum | OldMemberRemovalError::TooFewHealthyVoters { .. } => format!(
            "Bring the other servers back, run `{}` where k3s is stopped, and apply again. {}",
            manual_commands::start("k3s"),
            Distribution::K3s.lost_servers_advice()
        ),
        OldMemberRemovalError::MemberStillResponds(_) | OldMemberRemovalError::Failed(_) => "Apply again.".to_owned(),
    };
    let detail = format!(
        "These servers are new machines, which get other member addresses: {servers}. The members of their previous machines have to be removed first, \
         but {}. No address was changed. {next}",
        why.to_string().trim_end_matches('.')
    );
    Diagnostic::error("The members of previous machines can't be removed", detail).at(K3S_CLUSTER.servers())
}

pub(super) fn translation_still_in_use_error(
    ServiceUsingAddressTranslation {
        service,
        running_on_servers: running,
    }: ServiceUsingAddressTranslation,
) -> Diagnostic {
    let service = &service;
    K3sClusterRefusal::ServiceStillUsesAddressTranslation {
        service,
        servers: running,
    }
    .into()
}

fn ssh_links_down_error(down: &[FailedSshLink]) -> Option<Diagnostic> {
    let first = down.first()?;
    let causes: BTreeSet<String> = down
        .iter()
        .map(|one| {
            if !one.may_be_blocked_by_firewall {
                return format!(
                    "From {} to {}: {}.\n",
                    one.outbound_only_server, one.relay_server, one.reason
                );
            }
            format!(
                "Allow TCP from {} to {} port {} ({}).\n",
                one.outbound_only_server, one.relay_server, one.relay_endpoint.port, one.reason
            )
        })
        .collect();
    let detail = String::from_iter(causes) + "Then apply again. k3s and its addresses were not changed.";
    Some(
        Diagnostic::error("SSH links of outbound_only servers did not come up", detail)
            .at(K3S_CLUSTER.servers().entry_path(&first.outbound_only_server)),
    )
}
