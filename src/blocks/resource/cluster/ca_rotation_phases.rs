//! The values of the cluster's `rotation`.

/// The value of `rotation` while the members are being restarted to trust both the old and the new CA.
pub(super) const ROTATION_PHASE_TRUSTING_BOTH_CAS: &str = "trusting";
/// The value of `rotation` once all members trust both the old and the new CA.
pub(super) const ROTATION_PHASE_BOTH_CAS_TRUSTED: &str = "trusted";
/// The value of `rotation` while the members' certificates are being reissued by the new CA.
pub(super) const ROTATION_PHASE_REISSUING_CERTS: &str = "issuing";
/// The value of `rotation` once all members' certificates come from the new CA.
pub(super) const ROTATION_PHASE_CERTS_REISSUED: &str = "issued";
