//! Why a running member has to restart.

/// In the order in which `last_change` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum RestartReason {
    Version,
    /// etcd's configuration file differs in what etcd reads only when it starts.
    Configuration,
    #[strum(serialize = "unit")]
    ServiceUnit,
    #[strum(serialize = "authorities")]
    TrustedCas,
    /// Only a restart closes the connections that were accepted with a revoked certificate.
    #[strum(serialize = "revocations")]
    RevokedCertificates,
    /// The process runs another binary than the desired one.
    #[strum(serialize = "process")]
    RunningBinaryDiffers,
    /// The binary comes from another place or is installed again, and may turn out to differ.
    #[strum(serialize = "binary")]
    BinaryReinstalled,
    /// The previous service still runs the member.
    Adoption,
    /// An apply has written the files, and was interrupted before the restart.
    #[strum(serialize = "pending")]
    PendingRestart,
}

impl RestartReason {
    /// Its name in `last_change` and in messages.
    pub fn label(self) -> &'static str {
        match self {
            Self::ServiceUnit => "configuration",
            Self::RevokedCertificates => "revoked certificates",
            other => other.into(),
        }
    }
}
