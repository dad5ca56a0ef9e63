//! The values of the attribute `founding`.

/// The founding of a cluster that needs new permits.
pub const STRANDED: &str = "stranded";
/// The founding of a cluster that has got its permits. Whether its members have used them, only its servers know: a refresh leaves it as it is,
/// so that the first one after a create finds nothing changed.
pub const PREPARED: &str = "prepared";
/// The founding of a cluster whose members hold their data.
pub const FOUNDED: &str = "founded";
