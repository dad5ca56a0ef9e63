//! The errors and warnings about a k3s cluster's servers.

use std::collections::{BTreeMap, BTreeSet};

use super::refusals::K3sClusterRefusal;
use super::server_removal;
use super::warnings::Warning;
use crate::backend::k3s::cluster::cleanup::TranslationUser;
use crate::backend::k3s::cluster::reconcile::FailedCheck;
use crate::backend::k3s::unit;
use crate::blocks::ownership::{address_change, earlier_cluster};
use crate::config::distribution::Distribution;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::bootstrap::BootstrapRefusal;
use crate::core::membership::k3s::K3sRefusal;
use crate::core::membership::k3s::addresses::OldMemberRemovalError;
use crate::core::reconcile::cluster::{ClusterOutcome, ReconcileClusterError};
use crate::fleet::links::FailedLink;
use crate::fleet::servers::server_location;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// The errors of a create or update that was refused before anything was written. `checks` is the last preflight check
/// that failed.
pub(super) fn reconcile_errors(
    (before, cluster): (&K3sClusterModel, &K3sClusterModel),
    (loop_error, renewed): (&ReconcileClusterError, &BTreeSet<String>),
    checks: Option<FailedCheck>,
) -> Diagnostics {
    let errors: Diagnostics = match loop_error {
        ReconcileClusterError::WrongServerLocations(wrong) => {
            server_location::copied_machines_error(&cluster.name, wrong, &unit::manual_cleanup_command(&cluster.name))
                .unwrap_or_else(|| server_location::misplaced_servers_error(&cluster.name, wrong, &cluster.servers))
                .into()
        }
        ReconcileClusterError::NewPathClosed(_)
        | ReconcileClusterError::NotListeningOnNewAddress(_)
        | ReconcileClusterError::QuorumOnOldMachines(_) => {
            let servers = (&before.servers, &cluster.servers);
            address_change::address_change_refusal((Distribution::K3s, &cluster.name), loop_error, servers)
                .into_iter()
                .collect()
        }
        ReconcileClusterError::BootstrapRefused(refusals) => bootstrap_errors(cluster, refusals),
        ReconcileClusterError::ServerRemovalRefused(refused) => server_removal::server_removal_error(cluster, refused)
            .into_iter()
            .collect(),
        ReconcileClusterError::OldMembersNotRemoved(why) => old_members_not_removed_error(renewed, why).into(),
        ReconcileClusterError::PreflightFailed | ReconcileClusterError::SnapshotUnusable(_) => match checks {
            Some(FailedCheck::TranslationInUse(service)) => service_running_error(service).into(),
            Some(FailedCheck::MemberAddressesBlocked(blocked_addresses)) => {
                Diagnostic::from(K3sClusterRefusal::AddressPoolBlocked { blocked_addresses }).into()
            }
            Some(FailedCheck::LinksDown(down)) => links_down_error(&down).into_iter().collect(),
            None => Diagnostic::error("The change was refused", "This step changed nothing on any server.").into(),
        },
    };
    errors.with_default_code(loop_error.into())
}

/// The errors and warnings about individual servers after a create or update: data moved aside, skipped or failed
/// writes, and cleanups.
pub(super) fn per_server_diagnostics<S>(cluster: &K3sClusterModel, done: &ClusterOutcome<S>) -> Diagnostics {
    let at = |name: &str| K3S_CLUSTER.servers().entry_path(name);
    let mut all: Diagnostics =
        earlier_cluster::moved_aside_data_warning(Distribution::K3s, &cluster.name, &done.moved_aside_data_dirs)
            .into_iter()
            .collect();
    for (server, failure) in &done.unreachable_servers {
        let reason = &failure.message;
        all.push(Warning::ServerNotWritten { server, reason }.into());
    }
    for (name, failure) in &done.failed_writes {
        let detail = format!(
            "The address translation (nftables) could not be set up on the server: {}",
            failure.message
        );
        all.push(Diagnostic::error(format!("Server {name} is not ready"), detail).at(at(name)));
    }
    all.append(server_removal::cleanup_diagnostics(cluster, &done.cleanup_outcomes));
    all
}

/// The errors of a refused bootstrap: one for each reason of each server that prevents it.
fn bootstrap_errors(cluster: &K3sClusterModel, refusals: &BTreeMap<String, Vec<BootstrapRefusal>>) -> Diagnostics {
    let name = &cluster.name;
    let is_there = |refusal: &BootstrapRefusal| matches!(refusal, BootstrapRefusal::K3s(K3sRefusal::OtherCluster { name: of, .. }) if of == name);
    let mut is_there = refusals.values().flatten().any(is_there);
    let all = refusals
        .iter()
        .flat_map(|(server, all)| all.iter().map(move |one| (server, one)));
    let all = all.map(|(server, refusal)| {
        let mut detail = format!("Server {server} {refusal}.\nNothing was changed on any server.");
        if std::mem::take(&mut is_there) {
            detail.push_str(&earlier_cluster::keep_existing_cluster_advice(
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
            Distribution::K3s.permanent_loss_advice()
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

pub(super) fn service_running_error(
    TranslationUser {
        service,
        running_on_servers: running,
    }: TranslationUser,
) -> Diagnostic {
    let service = &service;
    K3sClusterRefusal::ServiceRunning {
        service,
        servers: running,
    }
    .into()
}

fn links_down_error(down: &[FailedLink]) -> Option<Diagnostic> {
    let first = down.first()?;
    let causes: BTreeSet<String> = down
        .iter()
        .map(|one| {
            if !one.may_be_blocked {
                return format!("From {} to {}: {}.\n", one.outbound_server, one.relay, one.reason);
            }
            format!(
                "Allow TCP from {} to {} port {} ({}).\n",
                one.outbound_server, one.relay, one.relay_endpoint.port, one.reason
            )
        })
        .collect();
    let detail = String::from_iter(causes) + "Then apply again. k3s and its addresses were not changed.";
    Some(
        Diagnostic::error("SSH links of outbound_only servers did not come up", detail)
            .at(K3S_CLUSTER.servers().entry_path(&first.outbound_server)),
    )
}
