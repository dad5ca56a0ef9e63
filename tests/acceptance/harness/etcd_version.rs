//! The etcd of the tests that name no version.

pub(crate) const DEFAULT_ETCD_VERSION: &str = "3.6.16";
/// Cargo compiles the tests again if the variable changes.
pub(crate) const TESTED_ETCD_VERSION: &str = match option_env!("ACCEPTANCE_ETCD_VERSION") {
    Some(version) => version,
    None => DEFAULT_ETCD_VERSION,
};

/// For links, DNS names and undeclared source addresses. etcd 3.4 allows none, since it compares a peer's source address with its certificate.
pub(crate) const VERSION_WITH_ANY_SOURCE: &str = version_at_least(5);
/// For `bump_revision`, which etcd 3.4 lacks.
pub(crate) const VERSION_WITH_BUMP_REVISION: &str = version_at_least(5);

/// A test of a feature that came with this minor version runs the usual etcd in place of an older one.
const fn version_at_least(minor: u8) -> &'static str {
    if TESTED_ETCD_VERSION.as_bytes()[2] - b'0' < minor {
        DEFAULT_ETCD_VERSION
    } else {
        TESTED_ETCD_VERSION
    }
}
