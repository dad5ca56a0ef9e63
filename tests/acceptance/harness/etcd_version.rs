//! The etcd of the tests that name no version.

pub(crate) const USUAL: &str = "3.6.16";
/// Cargo compiles the tests again if the variable changes.
pub(crate) const CHOSEN: &str = match option_env!("ACCEPTANCE_ETCD_VERSION") {
    Some(version) => version,
    None => USUAL,
};

/// For links, DNS names and undeclared source addresses. etcd 3.4 allows none, since it compares a peer's source address with its certificate.
pub(crate) const WITH_ANY_SOURCE: &str = since(5);
/// For `bump_revision`, which etcd 3.4 lacks.
pub(crate) const WITH_BUMP: &str = since(5);

/// A test of a feature that came with this minor version runs the usual etcd in place of an older one.
const fn since(minor: u8) -> &'static str {
    if CHOSEN.as_bytes()[2] - b'0' < minor {
        USUAL
    } else {
        CHOSEN
    }
}
