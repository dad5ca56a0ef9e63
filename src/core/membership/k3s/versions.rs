//! Which version of k3s may follow another one. The rules are those of Kubernetes and of etcd
//! (<https://docs.k3s.io/upgrades>).

const LAST_WITH_ETCD_35: (u32, u32) = (1, 33);
/// The first patch release of [`LAST_WITH_ETCD_35`] that has etcd 3.5.26.
const FIRST_PATCH_WITH_ETCD_3526: u32 = 8;

const LAST_WITH_ETCD_36: (u32, u32) = (1, 36);
/// The first patch release of [`LAST_WITH_ETCD_36`] that has etcd 3.6.11 or later.
const FIRST_PATCH_WITH_ETCD_3611: u32 = 2;

/// Why k3s can't change from one version to another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum VersionRefusal {
    /// The new version has an earlier minor version.
    #[error(
        "k3s can't be downgraded to an earlier minor version: the older version could not read what the newer version wrote. If an upgrade \
         controller has raised the version, remove that controller, and set `version` or `install` to the version that runs"
    )]
    #[strum(serialize = "k3s-version-downgrade")]
    Downgrade,
    /// The upgrade brings etcd 3.6 before the cluster has run 3.5.26, so removed members would reappear:
    /// <https://github.com/k3s-io/k3s/issues/13485>, <https://etcd.io/blog/2025/zombie_members_upgrade/>.
    #[error(
        "k3s v1.34 has etcd 3.6, and removed members reappear unless the cluster has run etcd 3.5.26 first. Install v1.33.8 or a later v1.33 on all \
         servers first"
    )]
    #[strum(serialize = "k3s-version-source-too-old")]
    MustRunEtcd3526First,
    #[error(
        "k3s v1.37 has etcd 3.7, which needs a cluster that has run etcd 3.6.11. Install v1.36.2 or a later v1.36 on all servers first"
    )]
    #[strum(serialize = "k3s-version-etcd-too-old")]
    MustRunEtcd3611First,
    /// The upgrade would skip at least one minor version.
    #[error("k3s must be upgraded one minor version at a time. Install {next_minor} on all servers first")]
    #[strum(serialize = "k3s-version-skips-minor")]
    SkipsMinorVersion { next_minor: String },
}

fn parse_major_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.trim_start_matches('v').split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Checks that a server with data of version `from` may run version `to`: no downgrade, and no skipped minor version. A
/// version that can't be parsed is allowed.
///
/// # Errors
///
/// [`VersionRefusal`] if it may not.
pub(crate) fn check_minor_version_step(from: &str, to: &str) -> Result<(), VersionRefusal> {
    let (Some((major, minor)), Some((wanted_major, wanted_minor))) = (parse_major_minor(from), parse_major_minor(to))
    else {
        return Ok(());
    };
    if (wanted_major, wanted_minor) < (major, minor) {
        return Err(VersionRefusal::Downgrade);
    }
    if wanted_major == major && wanted_minor > minor + 1 {
        let next_minor = format!("v{major}.{}", minor + 1);
        return Err(VersionRefusal::SkipsMinorVersion { next_minor });
    }
    Ok(())
}

/// Checks a change of version like `check_minor_version_step`. If the server `has_etcd`, it also checks that the
/// embedded etcd can be upgraded.
///
/// # Errors
///
/// [`VersionRefusal`] if the change is not allowed.
pub fn check_upgrade(from: &str, to: &str, has_etcd: bool) -> Result<(), VersionRefusal> {
    check_minor_version_step(from, to)?;
    let patch = from.split(['.', '+', '-']).nth(2).and_then(|patch| patch.parse::<u32>().ok());
    if !has_etcd || parse_major_minor(to) <= parse_major_minor(from) {
        return Ok(());
    }
    match parse_major_minor(from).zip(patch) {
        Some((LAST_WITH_ETCD_35, ..FIRST_PATCH_WITH_ETCD_3526)) => Err(VersionRefusal::MustRunEtcd3526First),
        Some((LAST_WITH_ETCD_36, ..FIRST_PATCH_WITH_ETCD_3611)) => Err(VersionRefusal::MustRunEtcd3611First),
        _ => Ok(()),
    }
}

/// The first running server whose version keeps another server from starting with version `to`, with that version and
/// the reason. Only servers of the oldest minor version count, since some are one ahead during an upgrade.
pub fn first_server_with_incompatible_version<'a>(
    to: &str,
    others: &[(&'a str, &'a str)],
    has_etcd: bool,
) -> Option<(&'a str, &'a str, VersionRefusal)> {
    let oldest = others.iter().filter_map(|(_, version)| parse_major_minor(version)).min()?;
    let mut oldest_servers = others.iter().filter(|(_, version)| parse_major_minor(version) == Some(oldest));
    oldest_servers.find_map(|(name, version)| Some((*name, *version, check_upgrade(version, to, has_etcd).err()?)))
}

/// The old and the new minor version, such as `v1.33` and `v1.34`, if this change is an allowed upgrade that can't be
/// undone.
pub fn minor_versions_if_irreversible_upgrade(from: &str, to: &str) -> Option<(String, String)> {
    let old_version = parse_major_minor(from)?;
    let new_version = parse_major_minor(to)?;
    let render = |(major, minor): (u32, u32)| format!("v{major}.{minor}");
    (old_version < new_version && check_minor_version_step(from, to).is_ok())
        .then(|| (render(old_version), render(new_version)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_at_most_one_minor_version_apart() {
        let why = |to, b1, has_etcd| {
            first_server_with_incompatible_version(to, &[("a1", "v1.34.1+k3s1"), ("b1", b1)], has_etcd)
                .map(|(name, _, why)| (name, why))
        };
        for to in ["v1.33.9+k3s1", "v1.34.2+k3s1"] {
            assert_eq!(why(to, "v1.33.8+k3s1", true), None);
        }
        assert_eq!(why("v1.32.0", "v1.33.8+k3s1", true), Some(("b1", VersionRefusal::Downgrade)));
        assert!(matches!(why("v1.35.0", "v1.33.8+k3s1", true), Some(("b1", VersionRefusal::SkipsMinorVersion { .. }))));
        assert_eq!(why("v1.34.2", "v1.33.7+k3s1", true), Some(("b1", VersionRefusal::MustRunEtcd3526First)));
        assert_eq!(why("v1.34.2", "v1.33.7+k3s1", false), None);
    }

    #[test]
    fn upgrades_go_one_minor_version_at_a_time_and_never_back() {
        let from = "v1.33.4+k3s1";
        for to in ["v1.33.1+k3s1", "1.33.9+k3s1", "v1.34.0+k3s2", "unknown"] {
            assert_eq!(check_minor_version_step(from, to), Ok(()), "{to}");
        }
        assert_eq!(check_minor_version_step(from, "v1.32.9+k3s1"), Err(VersionRefusal::Downgrade));
        let next_minor = "v1.34".to_owned();
        assert_eq!(
            check_minor_version_step(from, "v1.36.3+k3s1"),
            Err(VersionRefusal::SkipsMinorVersion { next_minor })
        );
    }

    #[test]
    fn only_an_upgrade_to_the_next_minor_version_is_irreversible() {
        let from = "v1.33.4+k3s1";
        let step = ("v1.33".to_owned(), "v1.34".to_owned());
        assert_eq!(minor_versions_if_irreversible_upgrade(from, "1.34.0+k3s2"), Some(step));
        for to in ["v1.33.9+k3s1", "v1.32.9+k3s1", "v1.36.3+k3s1", "unknown"] {
            assert_eq!(minor_versions_if_irreversible_upgrade(from, to), None, "{to}");
        }
    }
}
