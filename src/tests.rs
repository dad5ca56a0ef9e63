//! A code is the name of a variant, or its `serialize`. Users rely on them, so their page pins them against a rename.

use std::collections::BTreeSet;

use strum::VariantNames as _;

use crate::{access, ephemeral, etcd, list, membership, plugin, reconcile, resource, shared, topology};

const CODES: &[&[&str]] = &[
    access::AccessRefusal::VARIANTS,
    ephemeral::tunnel::warnings::Warning::VARIANTS,
    etcd::foreign::Obstacle::VARIANTS,
    etcd::version::VersionRefusal::VARIANTS,
    etcd::version::VersionWarning::VARIANTS,
    list::cluster::warnings::Warning::VARIANTS,
    membership::founding::FoundingRefusal::VARIANTS,
    membership::health::Problem::VARIANTS,
    membership::health::Remark::VARIANTS,
    membership::k3s::K3sRefusal::VARIANTS,
    membership::k3s::needs::Need::VARIANTS,
    membership::k3s::tokens::Mismatch::VARIANTS,
    membership::k3s::versions::Misstep::VARIANTS,
    membership::leaving::LeavingRefusal::VARIANTS,
    membership::member::MemberRefusal::VARIANTS,
    membership::reboot::RebootRefusal::VARIANTS,
    membership::recovery::RecoveryRefusal::VARIANTS,
    membership::snapshot::SnapshotRefusal::VARIANTS,
    membership::vacating::VacatingRefusal::VARIANTS,
    plugin::diagnostics::ProtocolCode::VARIANTS,
    reconcile::bring_up::Obstacle::<()>::VARIANTS,
    reconcile::clear::Untouched::VARIANTS,
    reconcile::establish::Obstacle::VARIANTS,
    reconcile::leave::Obstacle::<()>::VARIANTS,
    reconcile::recover::Obstacle::VARIANTS,
    reconcile::upkeep::Obstacle::<()>::VARIANTS,
    resource::cluster::refusals::ClusterRefusal::VARIANTS,
    resource::cluster::warnings::Warning::VARIANTS,
    resource::k3s_cluster::refusals::K3sClusterRefusal::VARIANTS,
    resource::k3s_cluster::warnings::Warning::VARIANTS,
    resource::k3s_server::refusals::K3sServerRefusal::VARIANTS,
    resource::k3s_server::warnings::Warning::VARIANTS,
    resource::member::refusals::MemberBlockRefusal::VARIANTS,
    resource::member::warnings::Warning::VARIANTS,
    resource::server::refusals::ServerRefusal::VARIANTS,
    resource::server::warnings::Warning::VARIANTS,
    resource::snapshot::warnings::Warning::VARIANTS,
    shared::ownership::replacing::warnings::Finding::VARIANTS,
    shared::refusals::Code::VARIANTS,
    shared::refusals::SharedRefusal::VARIANTS,
    shared::servers::clock::Code::VARIANTS,
    shared::warnings::Warning::VARIANTS,
    topology::FailureDomainWarning::VARIANTS,
];

/// Users get the code of the refusal inside these variants, or that of a warning.
const NEVER_SHOWN: &[&str] = &[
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
    let cells = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let listed = cells.map(|(code, _)| code);
    let listed: BTreeSet<&str> = listed.chain(NEVER_SHOWN.iter().copied()).collect();
    let codes: BTreeSet<&str> = CODES.concat().into_iter().collect();
    let (new, gone) = (&codes - &listed, &listed - &codes);
    assert!(new.is_empty(), "docs/guides/codes.md lacks {new:?}");
    assert!(gone.is_empty(), "{gone:?} must stay: users may rely on them");
}
