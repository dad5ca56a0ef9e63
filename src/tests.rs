//! Checks the diagnostic codes against the page that lists them. A code is the name of a variant, or its `serialize`.
//! Users rely on the codes, so the page pins them against a rename.

use std::collections::BTreeSet;

use strum::VariantNames as _;

use crate::{backend, blocks, config, core, etcd, fleet, plugin};

const DIAGNOSTIC_CODES: &[&[&str]] = &[
    core::access::AccessRefusal::VARIANTS,
    blocks::keys_and_auth::warnings::AccessWarning::VARIANTS,
    blocks::ephemeral::tunnel::warnings::Warning::VARIANTS,
    etcd::adoptable_member::AdoptionBlocker::VARIANTS,
    etcd::version::VersionRefusal::VARIANTS,
    etcd::version::VersionWarning::VARIANTS,
    blocks::list::cluster::warnings::Warning::VARIANTS,
    core::membership::bootstrap::BootstrapRefusal::VARIANTS,
    core::membership::health::HealthProblem::VARIANTS,
    core::membership::health::HealthWarning::VARIANTS,
    core::membership::member::join_checks::JoinRefusal::VARIANTS,
    core::membership::k3s::K3sStartRefusal::VARIANTS,
    core::membership::k3s::start_requirements::StartRequirement::VARIANTS,
    core::membership::k3s::tokens::TokenMismatch::VARIANTS,
    core::membership::k3s::versions::VersionRefusal::VARIANTS,
    core::membership::leaving::LeavingRefusal::VARIANTS,
    core::membership::member::MemberRefusal::VARIANTS,
    core::membership::maintenance::reboot::RebootRefusal::VARIANTS,
    core::membership::recovery::RecoveryRefusal::VARIANTS,
    core::membership::maintenance::snapshot::SnapshotRefusal::VARIANTS,
    core::membership::servers::removal::ServerRemovalRefusal::VARIANTS,
    plugin::diagnostics::ProtocolCode::VARIANTS,
    core::reconcile::member::ReconcileMemberError::<()>::VARIANTS,
    core::reconcile::cleanup::CleanupSkipReason::VARIANTS,
    core::reconcile::cluster::ReconcileClusterError::VARIANTS,
    core::reconcile::member_removal::RemoveMemberError::<()>::VARIANTS,
    core::reconcile::quorum_loss_recovery::RecoveryError::VARIANTS,
    core::reconcile::maintenance::MaintenanceError::<()>::VARIANTS,
    blocks::resource::member::option_values::warnings::OptionFinding::VARIANTS,
    blocks::resource::cluster::refusals::ClusterRefusal::VARIANTS,
    blocks::resource::cluster::warnings::Warning::VARIANTS,
    blocks::resource::k3s_cluster::refusals::K3sClusterRefusal::VARIANTS,
    blocks::resource::k3s_cluster::warnings::Warning::VARIANTS,
    blocks::resource::k3s_server::refusals::K3sServerRefusal::VARIANTS,
    blocks::resource::k3s_server::warnings::Warning::VARIANTS,
    blocks::resource::member::adoption::warnings::Warning::VARIANTS,
    blocks::resource::member::snapshots::warnings::BucketWarning::VARIANTS,
    blocks::resource::member::refusals::MemberBlockRefusal::VARIANTS,
    blocks::resource::member::unused_disk::warnings::UnusedDiskFinding::VARIANTS,
    blocks::resource::member::warnings::Warning::VARIANTS,
    blocks::resource::server::refusals::ServerRefusal::VARIANTS,
    blocks::resource::server::warnings::Warning::VARIANTS,
    blocks::resource::snapshot::warnings::Warning::VARIANTS,
    blocks::ownership::machine_replacement::warnings::MachineReplacementDiagnostic::VARIANTS,
    blocks::ownership::change_order_refusals::ChangeOrderRefusal::VARIANTS,
    blocks::ownership::outdated_state::OutdatedStateRefusal::VARIANTS,
    config::refusals::RefusalCode::VARIANTS,
    config::refusals::SharedRefusal::VARIANTS,
    fleet::members::warnings::MemberWarning::VARIANTS,
    fleet::members::revocation::warnings::RevocationWarning::VARIANTS,
    blocks::resource::client_certificate::warnings::Warning::VARIANTS,
    fleet::members::raft_log::warnings::SettlingWarning::VARIANTS,
    backend::etcd::member::errors::MemberApplyErrorCode::VARIANTS,
    fleet::programs::refusals::ProgramRefusalCode::VARIANTS,
    fleet::programs::warnings::ProgramWarning::VARIANTS,
    fleet::servers::warnings::ServerFaultWarning::VARIANTS,
    fleet::servers::clock_skew::ClockRefusalCode::VARIANTS,
    config::k3s::warnings::K3sWarning::VARIANTS,
    config::schema::warnings::ValueWarning::VARIANTS,
    config::warnings::SharedWarning::VARIANTS,
    core::topology::FailureDomainWarning::VARIANTS,
];

/// The codes that users never see. They get the code of the refusal inside these variants, or that of a warning.
const WRAPPER_CODES_NEVER_SHOWN: &[&str] = &[
    "action-refused",
    "change-founding",
    "change-vacating",
    "founding-k3s",
    "leaving-refused",
    "leaving-superseded",
    "member-refused",
    "recovery-refused",
];

#[test]
fn the_page_lists_exactly_the_codes() {
    let page = include_str!("../docs/guides/codes.md");
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` |"));
    let listed = cells.flat_map(|(codes, _)| codes.split("`, `"));
    let listed: BTreeSet<&str> = listed.chain(WRAPPER_CODES_NEVER_SHOWN.iter().copied()).collect();
    let codes: BTreeSet<&str> = DIAGNOSTIC_CODES.concat().into_iter().collect();
    let new = &codes - &listed;
    let gone = &listed - &codes;
    assert!(new.is_empty(), "docs/guides/codes.md lacks {new:?}");
    assert!(gone.is_empty(), "{gone:?} must stay: users may rely on them");
}

#[test]
fn every_enum_of_codes_is_in_the_list() {
    let is_listed = |path: &str| include_str!("tests.rs").contains(&format!("{path}::"));
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut paths, mut count) = (vec![root.clone()], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs") {
            let module =
                path.strip_prefix(&root).unwrap().with_extension("").to_string_lossy().replace(['/', '\\'], "::");
            for item in std::fs::read_to_string(&path).unwrap().split("#[derive(").skip(1) {
                let derives = item.split(")]").next().unwrap();
                if !derives.contains("IntoStaticStr") && !derives.contains("VariantNames") {
                    continue;
                }
                let name = item.split("enum ").nth(1).unwrap().split([' ', '<']).next().unwrap();
                // The list may name an enum where a parent module exports it.
                let parent = module.rsplit_once("::").map_or("", |(parent, _)| parent);
                let has_no_codes = ["AdvertisedClientUrlKind", "RestartReason"].contains(&name);
                assert!(
                    has_no_codes || is_listed(&format!("{module}::{name}")) || is_listed(&format!("{parent}::{name}")),
                    "DIAGNOSTIC_CODES lacks {module}::{name}"
                );
                count += usize::from(!has_no_codes);
            }
        }
    }
    assert_eq!(count, DIAGNOSTIC_CODES.len());
}
