//! Why a running member has to restart.

/// Why a running member has to restart. The variants are in the order in which the attribute `last_change` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum RestartReason {
    #[strum(serialize = "version")]
    VersionChanged,
    /// etcd's configuration file differs in options that etcd reads only when it starts.
    #[strum(serialize = "configuration")]
    ConfigurationChanged,
    #[strum(serialize = "unit")]
    ServiceUnitChanged,
    #[strum(serialize = "authorities")]
    TrustedCasChanged,
    /// Certificates were revoked, and only a restart closes the connections that were accepted with them.
    #[strum(serialize = "revocations")]
    RevokedCertificates,
    /// The process runs another binary than the desired one.
    #[strum(serialize = "process")]
    RunningBinaryDiffers,
    /// The binary comes from another place or is installed again, and may turn out to differ.
    #[strum(serialize = "binary")]
    BinaryReinstalled,
    /// The member is to be adopted, and its previous service still runs it.
    #[strum(serialize = "adoption")]
    AdoptionFromForeignService,
    /// An apply has written the files, and was interrupted before the restart.
    #[strum(serialize = "pending")]
    InterruptedBeforeRestart,
}

impl RestartReason {
    /// The reason's name in the attribute `last_change` and in messages.
    pub fn label(self) -> &'static str {
        match self {
            Self::ServiceUnitChanged => "configuration",
            Self::RevokedCertificates => "revoked certificates",
            other => other.into(),
        }
    }
}
