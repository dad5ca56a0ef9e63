//! The warnings about a member's version of etcd.

use crate::config::schema::member::MEMBER;
use crate::etcd::release::Arch;
use crate::etcd::version::{MinorVersion, Version, VersionWarning};
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn checksum_not_pinned(version: Version, arch: Arch) -> Diagnostic {
    let summary = "The checksum of this release has the same source as the release";
    let detail = format!(
        "This provider contains no checksum of etcd {version} for {arch}. The server compares the archive with the SHA256SUMS of that \
         release, which come from the same place as the archive. Set binary = {{ sha256 = … }} to compare the archive with a checksum of \
         your own, or use a newer version of the provider."
    );
    Diagnostic::warning("checksum-not-pinned", summary, detail).at(MEMBER.version())
}

pub(crate) fn upgrade_irreversible(cluster: &str, new_version: Version, takes_snapshot: bool) -> Diagnostic {
    let snapshot = match takes_snapshot {
        true => {
            "The first running voter with `snapshots` takes one before it stops. If none runs, no snapshot is taken."
        }
        false => "Take a snapshot of the cluster before you apply.",
    };
    let second_restart = if new_version.nearest_known_minor() == MinorVersion::V3_7 {
        " A member whose log still has entries of etcd 3.5 restarts twice. The first restart is with its \
         old version, to write a snapshot."
    } else {
        ""
    };
    let (from, to) = (new_version.major_minor().1 - 1, new_version.major_minor().1);
    let downgrade_note = match new_version.nearest_known_minor() {
        minor if !minor.can_downgrade() => "After that, a downgrade is not possible",
        _ => {
            "After that, you can go back only with etcd's downgrade (`allow_downgrade`), which needs all members healthy"
        }
    };
    let detail = format!(
        "When all members run {new_version}, the cluster converts its data, and etcd 3.{from} no longer starts on that data. {downgrade_note}. \
         {snapshot}{second_restart} The members are upgraded one at a time."
    );
    let summary = format!("Cluster {cluster} converts its data from etcd 3.{from} to 3.{to}");
    Diagnostic::warning("upgrade-irreversible", summary, detail).at(MEMBER.version())
}

pub(crate) fn upgrade_from_old_patch(running_version: Version) -> Diagnostic {
    let detail = format!(
        "The members run {running_version}. etcd's guide asks for 3.5.32 or later before an upgrade to 3.6. Set `version` to the latest release of 3.5 \
         first, and apply. Then upgrade to 3.6 in a second apply."
    );
    Diagnostic::warning("upgrade-from-old-patch", "Upgrade to a later release of 3.5 first", detail)
        .at(MEMBER.version())
}

pub(crate) fn upgrade_restarts_twice(cluster: &str) -> Diagnostic {
    let detail = "The members' raft logs contain requests of etcd's v2 API, which 3.6 can't read. So each member first restarts with its \
        old version, to write a raft snapshot. If that snapshot contains v2 keys, the apply stops before any member is upgraded. Before you \
        apply, make sure that no client uses the v2 API anymore.";
    Diagnostic::warning("upgrade-restarts-twice", format!("The members of cluster {cluster} restart twice"), detail)
        .at(MEMBER.version())
}

pub(crate) fn upgrade_with_access_control(cluster: &str) -> Diagnostic {
    let detail = "etcd does not support a rolling upgrade from 3.4 to 3.5 with authentication (RBAC) enabled. A password that is set while both \
        versions run is empty on the 3.4 members. The provider refuses to set a password during that time. Don't let other clients add users or \
        change passwords until all members run 3.5.";
    let summary = format!("Cluster {cluster} is upgraded with authentication enabled");
    Diagnostic::warning("upgrade-with-access-control", summary, detail).at(MEMBER.version())
}

pub(crate) fn cluster_downgrade(cluster: &str, target_version: Version) -> Diagnostic {
    let detail = format!(
        "All members convert their data for etcd {}, and then restart one at a time with {target_version}. Take a snapshot of the cluster before \
         you apply, and set the same `version` on all members.",
        target_version.nearest_known_minor()
    );
    Diagnostic::warning("cluster-downgrade", format!("Cluster {cluster} will be downgraded"), detail)
        .at(MEMBER.version())
}

/// The cluster operates at the minor version `target_minor` of a downgrade, but not all members run that version yet.
pub(crate) fn downgrade_unfinished(cluster: &str, target_minor: u64) -> Diagnostic {
    let detail = format!(
        "The cluster operates at etcd version 3.{target_minor}, but not all members run that version. To finish the downgrade, set `version` \
         of all members to a release of 3.{target_minor}, and apply. To stay with the newer version, run as root on a server that still has \
         it:\n\n  etcdctl-{cluster} downgrade cancel"
    );
    Diagnostic::warning("downgrade-unfinished", format!("The downgrade of cluster {cluster} is not finished"), detail)
        .at(MEMBER.version())
}

pub(crate) fn rollback_not_bumped(version: Version) -> Diagnostic {
    let detail = format!(
        "etcd {version} has no `--bump-revision`, so the cluster will reuse the revisions since the snapshot, and a watch misses those \
         writes without an error. After the apply, restart every client that watches. Or first upgrade to etcd 3.4.27, 3.5.10 or later."
    );
    Diagnostic::warning("rollback-not-bumped", "The rollback can't raise the revision", detail).at(MEMBER.version())
}

pub(crate) fn version_warning_to_diagnostic(warning: &VersionWarning) -> Diagnostic {
    let code = warning.into();
    let detail = warning.to_string();
    let diagnostic = match warning {
        VersionWarning::NewerThanKnown { .. } => {
            Diagnostic::warning(code, "This version of etcd is newer than the provider", detail)
        }
        VersionWarning::LacksPeerSecurityFix { .. } => {
            Diagnostic::warning(code, "This version of etcd has a known vulnerability", detail)
        }
    };
    diagnostic.at(MEMBER.version())
}
