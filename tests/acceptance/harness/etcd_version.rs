//! The etcd version for tests that specify none.

/// For tests of settling, of `etcd-reconnect`, of upgrades in both directions, and of the kept states.
pub(crate) const ETCD_3_6: &str = "3.6.16";
/// The etcd version in the README, the guides and the READMEs of the modules.
pub(crate) const README_ETCD_VERSION: &str = "3.7.5";
/// The etcd version in `ACCEPTANCE_ETCD_VERSION`, or else the README's. Cargo compiles the tests again if the variable
/// changes.
pub(crate) const TESTED_ETCD_VERSION: &str = match option_env!("ACCEPTANCE_ETCD_VERSION") {
    Some(version) => version,
    None => README_ETCD_VERSION,
};

/// The etcd version for tests of links, DNS names and undeclared source addresses. etcd 3.4 allows none of them, since
/// it compares a peer's source address with its certificate.
pub(crate) const VERSION_WITH_ANY_SOURCE: &str = version_at_least(5);
/// The etcd version for tests of `bump_revision`, which etcd 3.4 lacks.
pub(crate) const VERSION_WITH_BUMP_REVISION: &str = version_at_least(5);

/// Returns [`TESTED_ETCD_VERSION`] if it is at least 3.`minor`, and otherwise [`README_ETCD_VERSION`]. For tests of a
/// feature that came with that minor version.
const fn version_at_least(minor: u8) -> &'static str {
    if TESTED_ETCD_VERSION.as_bytes()[2] - b'0' < minor { README_ETCD_VERSION } else { TESTED_ETCD_VERSION }
}
