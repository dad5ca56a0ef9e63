//! etcd's versions: which are known, which are advised against, and which upgrades and downgrades are allowed.

use std::fmt;
use std::str::FromStr;

/// The version of an etcd release, like 3.6.5; "v3.6.5" and "3.6.5" are the same.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(semver::Version);

/// What differs between minor versions, apart from their options. Releases are given by their patch number.
struct MinorFacts {
    number: u64,
    /// The first release with the fix for GHSA-6vch-q96h-7gc3.
    first_secure: Option<u64>,
    /// The first release with the fix for a bypass of RBAC (etcd-io/etcd#22867).
    first_with_rbac_fix: Option<u64>,
    /// The first release that closes a silent stream by itself (etcd-io/etcd#23079).
    first_closing_silent_streams: u64,
    /// The release that a message gives as an example.
    advised: u64,
    /// The first release of the previous minor version that may be upgraded. Older ones can leave a membership that
    /// this version refuses to read.
    upgrades_from: Option<u64>,
    can_downgrade: bool,
}

macro_rules! minor_versions {
    ($($name:ident { $($facts:tt)+ })+) => {
        /// The minor versions whose rules are known. A newer etcd is treated like the newest of them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum MinorVersion { $($name),+ }

        const MINOR_VERSIONS: &[(MinorVersion, MinorFacts)] = &[$((MinorVersion::$name, MinorFacts { $($facts)+ })),+];
    };
}

minor_versions! {
    V3_4 {
        number: 4, first_secure: None, first_with_rbac_fix: None, first_closing_silent_streams: 0,
        advised: 45, upgrades_from: None, can_downgrade: false
    }
    V3_5 {
        number: 5, first_secure: Some(33), first_with_rbac_fix: Some(37), first_closing_silent_streams: 37,
        advised: 37, upgrades_from: None, can_downgrade: false
    }
    V3_6 {
        number: 6, first_secure: Some(14), first_with_rbac_fix: Some(18), first_closing_silent_streams: 18,
        advised: 18, upgrades_from: Some(26), can_downgrade: true
    }
    V3_7 {
        number: 7, first_secure: Some(1), first_with_rbac_fix: Some(5), first_closing_silent_streams: 5,
        advised: 5, upgrades_from: Some(11), can_downgrade: true
    }
}

impl MinorVersion {
    /// The oldest minor version that is supported.
    pub const OLDEST: Self = MINOR_VERSIONS[0].0;
    /// The newest minor version whose rules are known.
    pub const NEWEST: Self = MINOR_VERSIONS[MINOR_VERSIONS.len() - 1].0;

    fn all() -> impl Iterator<Item = Self> {
        MINOR_VERSIONS.iter().map(|(minor, _)| *minor)
    }

    fn facts(self) -> &'static MinorFacts {
        &MINOR_VERSIONS[self as usize].1
    }

    /// Whether etcd can take a cluster of this version back to the previous one.
    pub fn can_downgrade(self) -> bool {
        self.facts().can_downgrade
    }

    fn first_secure_version(self) -> Option<Version> {
        Some(Version(semver::Version::new(3, self.number(), self.facts().first_secure?)))
    }

    fn number(self) -> u64 {
        self.facts().number
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}", self.number())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error("{0:?} is not an etcd version; write all three numbers, like {advised}", advised = advised_version(.0))]
    Malformed(String),
    #[error("etcd {0} is too old: the provider needs {floor} or later", floor = MinorVersion::OLDEST)]
    TooOld(String),
}

/// A release to use, if possible of the minor version that `text` mentions.
fn advised_version(text: &str) -> String {
    let minor = MinorVersion::all().find(|minor| text.contains(&minor.to_string())).unwrap_or(MinorVersion::NEWEST);
    format!("{minor}.{}", minor.facts().advised)
}

/// Why an etcd version is advised against, although it works.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
pub enum VersionWarning {
    /// The version is newer than any that the provider knows.
    #[strum(serialize = "version-newer-than-known")]
    NewerThanKnown { version: Version },
    /// The version is below the patch level that peers on the internet should have (GHSA-6vch-q96h-7gc3).
    #[strum(serialize = "version-vulnerable")]
    LacksPeerSecurityFix {
        version: Version,
        /// The first patch release of this minor version that has the fix; `None` if none is known.
        first_secure_version: Option<Version>,
    },
}

impl fmt::Display for VersionWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewerThanKnown { version } => write!(
                f,
                "etcd {version} is newer than the versions that this provider knows, so its configuration is written as for {}",
                MinorVersion::NEWEST
            ),
            Self::LacksPeerSecurityFix { version, first_secure_version } => {
                write!(
                    f,
                    "etcd {version} lets anyone who reaches a peer port hold connections open in the TLS handshake \
                     (GHSA-6vch-q96h-7gc3); "
                )?;
                let fixed: Vec<String> = match first_secure_version {
                    Some(version) => vec![version.to_string()],
                    None => MinorVersion::all()
                        .filter_map(|minor| Some(minor.first_secure_version()?.to_string()))
                        .collect(),
                };
                write!(f, "use {} or later for peers that are reached over the internet", fixed.join(", "))
            }
        }
    }
}

/// The kind of a change of a member's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionChange {
    None,
    /// Another patch level of the same minor version, in either direction.
    Patch,
    NextMinor,
    /// A downgrade by one minor version. Whether it works depends on the cluster.
    PreviousMinor,
}

/// Why a change of a member's version is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum VersionRefusal {
    #[error(
        "the cluster has converted its data for etcd {}, or the provider could not check whether it has. etcd {to} does not start on such data. Set \
         `version` to {from} again, and apply. {}",
        .from.nearest_known_minor(),
        match (.from.major_minor().1.abs_diff(.to.major_minor().1), .from.nearest_known_minor().can_downgrade()) {
            (_, false) => "etcd can't downgrade a cluster to 3.4",
            (1, _) => "To have etcd downgrade the cluster, set the older `version` and `allow_downgrade = true` on all members",
            _ => "etcd must be downgraded one minor version at a time",
        }
    )]
    #[strum(serialize = "version-downgrade")]
    DowngradeAfterDataConversion { from: Version, to: Version },
    /// The cluster has data of etcd's v2 API. `curl` is a command that reaches the member on its server, and `url` is
    /// its URL there.
    #[error(
        "the cluster has keys or users of etcd's v2 API, and etcd 3.6 does not start with them. Keep `version` at 3.5, with `enable-v2 = true` in \
         `config`. Move the clients of that API to v3. Then list the v2 keys on a server, as root, and delete each one:\n\n  {curl_command} {member_url}/v2/keys/\n  \
         {curl_command} -X DELETE '{member_url}/v2/keys/KEY?recursive=true'\n\nThen remove `enable-v2`, set the new `version`, and apply"
    )]
    #[strum(serialize = "version-has-v2-data")]
    ClusterHasV2ApiData { curl_command: String, member_url: String },
    /// The upgrade spans more than one minor version.
    #[error(
        "etcd upgrades one minor version at a time: upgrade from {from} to the latest {next_minor} first, and then to {to}"
    )]
    #[strum(serialize = "version-skips-minor")]
    SkipsMinor {
        from: Version,
        to: Version,
        /// The minor version to go to first, like "3.6".
        next_minor: String,
    },
    /// The running patch level is too old for the next minor version.
    #[error(
        "etcd {from} is too old to be upgraded to {to}. Set `version` to {min_version_to_upgrade_from} or a later patch level first, and apply. Then upgrade to {to}"
    )]
    #[strum(serialize = "version-source-too-old")]
    RunningPatchLevelTooOld {
        from: Version,
        to: Version,
        /// The oldest patch level that may be upgraded.
        min_version_to_upgrade_from: Version,
    },
    #[error(
        "etcd {to} is too old to run in one cluster with {from}, and the cluster could not be upgraded from that version afterwards. Set `version` to \
         {min_target_version} or a later patch level of that minor version"
    )]
    #[strum(serialize = "version-target-too-old")]
    TargetPatchLevelTooOld { from: Version, to: Version, min_target_version: Version },
}

impl Version {
    /// Parses a version as users and etcd write it: three numbers, optionally with a "v" in front and a pre-release.
    ///
    /// # Errors
    ///
    /// [`VersionError`] if it is malformed, or older than 3.4.
    pub fn parse(text: &str) -> Result<Self, VersionError> {
        let malformed = || VersionError::Malformed(text.to_owned());
        let number = text.strip_prefix('v').unwrap_or(text);
        let version = semver::Version::parse(number).map_err(|_| malformed())?;
        if !version.build.is_empty() {
            return Err(malformed());
        }
        if (version.major, version.minor) < (3, MinorVersion::OLDEST.number()) {
            return Err(VersionError::TooOld(number.to_owned()));
        }
        Ok(Self(version))
    }

    /// The known minor version whose rules apply to this version. A newer one gets the rules of the newest.
    #[must_use]
    pub fn nearest_known_minor(&self) -> MinorVersion {
        self.known_minor().unwrap_or(MinorVersion::NEWEST)
    }

    fn known_minor(&self) -> Option<MinorVersion> {
        MinorVersion::all().find(|minor| (3, minor.number()) == self.major_minor())
    }

    /// The major and minor version numbers: (3, 5) for 3.5.16.
    #[must_use]
    pub fn major_minor(&self) -> (u64, u64) {
        (self.0.major, self.0.minor)
    }

    /// All three numbers: (3, 5, 16) for 3.5.16.
    #[must_use]
    pub fn major_minor_patch(&self) -> (u64, u64, u64) {
        (self.0.major, self.0.minor, self.0.patch)
    }

    /// Whether this minor version is newer than any whose rules the provider knows.
    #[must_use]
    pub fn is_newer_than_known(&self) -> bool {
        (self.0.major, self.0.minor) > (3, MinorVersion::NEWEST.number())
    }

    /// Whether this is that release of the nearest known minor version, or a later one.
    fn is_at_least_patch(&self, patch: u64) -> bool {
        self.0 >= semver::Version::new(3, self.nearest_known_minor().number(), patch)
    }

    /// Whether a member dials a peer again if their stream has gone silent.
    #[must_use]
    pub fn closes_silent_streams(&self) -> bool {
        self.is_at_least_patch(self.nearest_known_minor().facts().first_closing_silent_streams)
    }

    /// If a user can bypass RBAC in this version, the oldest later release in which they can't.
    #[must_use]
    pub fn release_with_missing_rbac_fix(&self) -> Option<Self> {
        let mut minors = MinorVersion::all().filter(|minor| *minor >= self.nearest_known_minor());
        let fixed =
            minors.find_map(|minor| Some(semver::Version::new(3, minor.number(), minor.facts().first_with_rbac_fix?)));
        fixed.filter(|fixed| self.0 < *fixed).map(Self)
    }

    /// The warning about this version, if any.
    #[must_use]
    pub fn warning(&self) -> Option<VersionWarning> {
        let version = self.clone();
        if self.is_newer_than_known() {
            return Some(VersionWarning::NewerThanKnown { version });
        }
        let first_secure_version = self.nearest_known_minor().first_secure_version();
        if first_secure_version.as_ref().is_some_and(|first_secure_version| self >= first_secure_version) {
            return None;
        }
        Some(VersionWarning::LacksPeerSecurityFix { version, first_secure_version })
    }

    /// Classifies the change from this version to `to`.
    ///
    /// # Errors
    /// [`VersionRefusal`] if etcd doesn't support the change.
    pub fn classify_change_to(&self, to: &Self) -> Result<VersionChange, VersionRefusal> {
        if self == to {
            return Ok(VersionChange::None);
        }
        let (major, minor) = self.major_minor();
        let (to_major, to_minor) = to.major_minor();
        if (major, minor) == (to_major, to_minor) {
            return Ok(VersionChange::Patch);
        }

        let from = self.clone();
        let to = to.clone();
        if (to_major, to_minor + 1) == (major, minor) {
            return match to.classify_change_to(&from) {
                Err(VersionRefusal::RunningPatchLevelTooOld { min_version_to_upgrade_from: min_version, .. }) => {
                    Err(VersionRefusal::TargetPatchLevelTooOld { from, to, min_target_version: min_version })
                }
                _ => Ok(VersionChange::PreviousMinor),
            };
        }
        if (to_major, to_minor) < (major, minor) {
            return Err(VersionRefusal::DowngradeAfterDataConversion { from, to });
        }
        if (to_major, to_minor) != (major, minor + 1) {
            let next_minor = format!("{}.{}", major, minor + 1);
            return Err(VersionRefusal::SkipsMinor { from, to, next_minor });
        }
        let Some(min_patch) = to.known_minor().and_then(|minor| minor.facts().upgrades_from) else {
            return Ok(VersionChange::NextMinor);
        };
        let min_version = semver::Version::new(major, minor, min_patch);
        if self.0 < min_version {
            let min_version = Self(min_version);
            return Err(VersionRefusal::RunningPatchLevelTooOld { from, to, min_version_to_upgrade_from: min_version });
        }
        Ok(VersionChange::NextMinor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Version {
    type Err = VersionError;
    fn from_str(text: &str) -> Result<Self, VersionError> {
        Self::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    #[test]
    fn an_incomplete_version_is_refused_with_one_that_gets_no_warning() {
        for (text, minor) in [("3.5", 5), ("3.6", 6), ("v3.7", 7), ("~> 3.5", 5), ("3.7.x", 7), ("latest", 7)] {
            let message = Version::parse(text).unwrap_err().to_string();
            let advised = parse_version(message.rsplit(' ').next().unwrap());
            assert_eq!((advised.major_minor(), advised.warning()), ((3, minor), None), "{message}");
        }
    }

    #[test]
    fn each_minor_version_follows_the_last_and_is_advised_by_its_own_release() {
        for (minor, number) in MinorVersion::all().zip(4..) {
            let message = Version::parse(&minor.to_string()).unwrap_err().to_string();
            assert_eq!(parse_version(message.rsplit(' ').next().unwrap()).major_minor(), (3, number));
        }
    }

    #[test]
    fn versions_are_read_with_and_without_v() {
        assert_eq!(parse_version("v3.6.5"), parse_version("3.6.5"));
        assert_eq!(parse_version("v3.6.5").to_string(), "3.6.5");
        assert_eq!(parse_version("3.6.0-rc.1").nearest_known_minor(), MinorVersion::V3_6);
        for bad in ["", "3.6", "3", "vv3.6.5", "3.6.5+x", "latest", "3.6.5 ", "../3.6.5"] {
            assert!(matches!(Version::parse(bad), Err(VersionError::Malformed(_))), "{bad}");
        }
        assert_eq!(
            Version::parse("3.3.27").unwrap_err().to_string(),
            "etcd 3.3.27 is too old: the provider needs 3.4 or later"
        );
    }

    #[test]
    fn newer_than_known_follows_the_newest_rules() {
        assert_eq!(parse_version("3.9.0").nearest_known_minor(), MinorVersion::V3_7);
        assert!(parse_version("3.8.0").warning().unwrap().to_string().contains("written as for 3.7"));
        assert!(matches!(parse_version("4.0.0").warning(), Some(VersionWarning::NewerThanKnown { .. })));
    }

    #[test]
    fn fixes_begin_with_their_releases() {
        for (version, closes_streams, rbac_fix) in [
            ("3.4.23", true, Some("3.5.37")),
            ("3.5.36", false, Some("3.5.37")),
            ("3.5.37", true, None),
            ("3.6.17", false, Some("3.6.18")),
            ("3.6.18", true, None),
            ("3.7.4", false, Some("3.7.5")),
            ("3.7.5", true, None),
            ("3.8.0", true, None),
        ] {
            let version = parse_version(version);
            assert_eq!(version.closes_silent_streams(), closes_streams, "{version}");
            assert_eq!(version.release_with_missing_rbac_fix(), rbac_fix.map(parse_version), "{version}");
        }
    }

    #[test]
    fn old_patch_levels_are_advised_against() {
        for good in ["3.5.33", "3.6.14", "3.7.1", "3.5.40"] {
            assert_eq!(parse_version(good).warning(), None);
        }
        for old in ["3.4.45", "3.5.32", "3.6.5", "3.7.0", "3.7.1-rc.0"] {
            assert!(parse_version(old).warning().unwrap().to_string().contains("GHSA-6vch-q96h-7gc3"));
        }
    }

    #[test]
    fn upgrades_go_one_minor_at_a_time() {
        assert_eq!(parse_version("3.5.30").classify_change_to(&parse_version("3.5.30")), Ok(VersionChange::None));
        assert_eq!(parse_version("3.5.30").classify_change_to(&parse_version("3.5.33")), Ok(VersionChange::Patch));
        assert_eq!(parse_version("3.5.33").classify_change_to(&parse_version("3.5.30")), Ok(VersionChange::Patch));
        assert_eq!(parse_version("3.4.23").classify_change_to(&parse_version("3.5.33")), Ok(VersionChange::NextMinor));
        assert_eq!(parse_version("3.5.26").classify_change_to(&parse_version("3.6.14")), Ok(VersionChange::NextMinor));
        assert_eq!(parse_version("3.6.11").classify_change_to(&parse_version("3.7.1")), Ok(VersionChange::NextMinor));
        let reported =
            |from: &str, to: &str| parse_version(from).classify_change_to(&parse_version(to)).unwrap_err().to_string();
        assert!(reported("3.5.25", "3.6.14").contains("Set `version` to 3.5.26 or a later"));
        assert!(reported("3.6.10", "3.7.1").contains("Set `version` to 3.6.11 or a later"));
        assert!(reported("3.5.33", "3.7.1").contains("to the latest 3.6 first"));
        assert_eq!(
            parse_version("3.7.1").classify_change_to(&parse_version("3.6.14")),
            Ok(VersionChange::PreviousMinor)
        );
        assert!(reported("3.7.1", "3.6.10").contains("Set `version` to 3.6.11 or a later"));
        assert!(reported("3.6.16", "3.5.16").contains("Set `version` to 3.5.26 or a later"));
        assert!(reported("3.7.1", "3.5.33").contains("Set `version` to 3.7.1 again"));
    }
}
