//! How one part of a member differs from what the last apply left: a code for decisions, and a text for readers. Both
//! are in the attribute `drift`, as `code` or `code: text`.

use std::collections::BTreeMap;
use std::fmt;

/// The key in the attribute `drift` for differences of the member's running process.
pub(super) const PROCESS_DRIFT_KEY: &str = "process";

/// A kind of drift. Plans and deletes base their decisions on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriftKind {
    /// A file or directory is missing.
    FileMissing,
    /// A file has other contents.
    FileDiffers,
    /// A file's owner or mode keeps etcd out, or lets other users in.
    WrongPermissions,
    /// A file exists that the configuration does not call for.
    FileShouldNotExist,
    BinaryMissing,
    BinaryDiffers,
    /// A user other than root can modify the binary.
    BinaryWritableByNonRoot,
    /// The process runs a different binary than the installed one, or still has to be restarted.
    RunningProcessDiffers,
    /// A certificate or its key is not there.
    CertificateMissing,
    /// A CA certificate on the server differs from the cluster's.
    CaCertificateDiffers,
    /// A certificate has to be issued again.
    CertificateNeedsRenewal,
    /// The list of revoked certificates differs or is missing.
    RevocationListDiffers,
    /// A service or timer does not start at boot.
    UnitNotEnabled,
    /// A timer does not run.
    UnitStopped,
    /// The data directory has no data of a member.
    NoMemberData,
    /// Nothing is mounted at a mount point for the data.
    DataDiskNotMounted,
    /// The server has a member's data and no token, as a new machine with the volume of an old one.
    DataWithoutClusterToken,
    /// The cluster's member list does not have the member.
    RemovedFromMemberList,
    /// The cluster's member list has a different peer URL for the member.
    ListedPeerUrlDiffers,
    /// A member of etcd 3.6 has no raft snapshot with the current members.
    Unsettled,
    /// The member's data belongs to the member of another server.
    DataOfAnotherMember,
    /// The member belongs to another Terraform object.
    OwnedByOtherResource,
    /// The server could not be reached when the member was to be changed.
    ServerUnreachable,
    /// The member still runs under the service that it is to be adopted from.
    NotYetAdopted,
    /// The handover from the foreign service has begun, and is not finished.
    AdoptionUnfinished,
}

impl DriftKind {
    pub(crate) const ALL: [Self; 25] = [
        Self::WrongPermissions,
        Self::FileMissing,
        Self::FileDiffers,
        Self::FileShouldNotExist,
        Self::BinaryMissing,
        Self::BinaryDiffers,
        Self::BinaryWritableByNonRoot,
        Self::RunningProcessDiffers,
        Self::CertificateMissing,
        Self::CaCertificateDiffers,
        Self::CertificateNeedsRenewal,
        Self::RevocationListDiffers,
        Self::UnitNotEnabled,
        Self::UnitStopped,
        Self::NoMemberData,
        Self::DataDiskNotMounted,
        Self::DataWithoutClusterToken,
        Self::RemovedFromMemberList,
        Self::ListedPeerUrlDiffers,
        Self::Unsettled,
        Self::DataOfAnotherMember,
        Self::OwnedByOtherResource,
        Self::ServerUnreachable,
        Self::NotYetAdopted,
        Self::AdoptionUnfinished,
    ];

    /// Returns the code of this kind in the attribute `drift`. Codes never change, since they are in users' states.
    fn code(self) -> &'static str {
        match self {
            Self::FileMissing => "missing",
            Self::FileDiffers => "differs",
            Self::WrongPermissions => "permissions",
            Self::FileShouldNotExist => "not-wanted",
            Self::BinaryMissing => "program-missing",
            Self::BinaryDiffers => "program-differs",
            Self::BinaryWritableByNonRoot => "program-writable",
            Self::RunningProcessDiffers => "process-differs",
            Self::CertificateMissing => "certificate-missing",
            Self::CaCertificateDiffers => "certificate-differs",
            Self::CertificateNeedsRenewal => "certificate-due",
            Self::RevocationListDiffers => "revocation-list",
            Self::UnitNotEnabled => "not-enabled",
            Self::UnitStopped => "stopped",
            Self::NoMemberData => "no-data",
            Self::DataDiskNotMounted => "not-mounted",
            Self::DataWithoutClusterToken => "token-missing",
            Self::RemovedFromMemberList => "removed",
            Self::ListedPeerUrlDiffers => "other-peer-url",
            Self::Unsettled => "unsettled",
            Self::DataOfAnotherMember => "copied",
            Self::OwnedByOtherResource => "other-object",
            Self::ServerUnreachable => "unreached",
            Self::NotYetAdopted => "not-adopted",
            Self::AdoptionUnfinished => "adoption-begun",
        }
    }

    /// Returns the explanation that follows the code in `drift`, or `None` if the code needs none.
    fn default_description(self) -> Option<&'static str> {
        Some(match self {
            Self::BinaryWritableByNonRoot => "a user other than root can modify the binary",
            Self::UnitNotEnabled => "the unit is not enabled, so it does not start at boot",
            Self::NoMemberData => "the data directory holds no member data",
            Self::DataDiskNotMounted => "the disk for the member's data is not mounted",
            Self::DataWithoutClusterToken => {
                "the token file is missing; an apply writes it again if the data belongs to this member"
            }
            Self::RemovedFromMemberList => "the member is no longer in the cluster's member list",
            Self::Unsettled => "no raft snapshot has the current members; an apply causes one, without a restart",
            Self::OwnedByOtherResource => {
                "a different Terraform resource owns this member: a run was killed, or two states manage the member"
            }
            Self::ServerUnreachable => "the server could not be reached, so it does not have the latest changes yet",
            Self::NotYetAdopted => "this service still runs the member, which has not been adopted yet",
            Self::AdoptionUnfinished => "the adoption of the member from this service was started, and is not finished",
            _ => return None,
        })
    }

    /// Parses the code at the start of a value of the attribute `drift`. `None` for an unknown code.
    pub(crate) fn from_drift_value(value: &str) -> Option<Self> {
        let code = value.split_once(": ").map_or(value, |(code, _)| code);
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

/// One entry of the attribute `drift`: its kind, and an optional detail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DriftEntry {
    kind: DriftKind,
    /// A text that replaces the kind's default description.
    detail: Option<String>,
}

impl DriftEntry {
    pub(crate) fn with_detail(kind: DriftKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: Some(detail.into()) }
    }
}

impl From<DriftKind> for DriftEntry {
    fn from(kind: DriftKind) -> Self {
        Self { kind, detail: None }
    }
}

impl fmt::Display for DriftEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.code())?;
        match self.detail.as_deref().or(self.kind.default_description()) {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

/// All differences of a member, by file or part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Drift(BTreeMap<String, DriftEntry>);

impl Drift {
    pub(crate) fn insert(&mut self, part: impl Into<String>, difference: impl Into<DriftEntry>) {
        self.0.insert(part.into(), difference.into());
    }

    pub(super) fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn kinds(&self) -> impl Iterator<Item = (&str, DriftKind)> {
        self.0.iter().map(|(part, entry)| (part.as_str(), entry.kind))
    }

    /// Returns the entries of the attribute `drift`: each file or part, with its code and text.
    pub(crate) fn into_attribute_entries(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter().map(|(part, entry)| (part, entry.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drift_kind_is_parsed_back_from_its_text() {
        for kind in DriftKind::ALL {
            for entry in [DriftEntry::from(kind), DriftEntry::with_detail(kind, "is etcd 3.5.1: no, \"it\" is")] {
                assert_eq!(DriftKind::from_drift_value(&entry.to_string()), Some(kind), "{entry}");
            }
        }
        assert_eq!(DriftEntry::from(DriftKind::FileDiffers).to_string(), "differs");
        assert_eq!(
            DriftEntry::from(DriftKind::NoMemberData).to_string(),
            "no-data: the data directory holds no member data"
        );
        assert_eq!(DriftKind::from_drift_value("of-tomorrow: and more"), None);
        assert_eq!(DriftKind::from_drift_value("holds no data of a member"), None);
    }
}
