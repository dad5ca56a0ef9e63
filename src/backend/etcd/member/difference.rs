//! How one part of a member differs from what the last apply left: a code for decisions, and a text for readers. Both are in the attribute
//! `drift`, as `code` or `code: text`. PURE.

use std::collections::BTreeMap;
use std::fmt;

/// The key of the member's process, in `drift`.
pub(super) const PROCESS: &str = "process";

/// A kind of drift. Plans and deletes decide by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A file or folder is not there.
    Missing,
    /// A file has other contents, another mode or another owner.
    Differs,
    /// A file is there that is to be gone.
    ShouldNotExist,
    ProgramMissing,
    ProgramDiffers,
    /// The program can be changed by another user than root.
    ProgramWritable,
    /// The process runs another program than the one that is installed.
    ProcessDiffers,
    /// A certificate or its key is not there.
    CertificateMissing,
    /// The certificate of an authority is another one.
    CertificateDiffers,
    /// A certificate has to be issued again.
    CertificateDue,
    /// The list of revoked certificates is another one, or is not there.
    RevocationList,
    /// A service or timer does not start at boot.
    NotEnabled,
    /// A timer does not run.
    Stopped,
    /// The data directory has no data of a member.
    NoData,
    /// Nothing is mounted at a mount point for the data.
    NotMounted,
    /// The server has a member's data and no token, as a new machine with the volume of an old one.
    TokenMissing,
    /// The cluster's member list does not have the member.
    Removed,
    /// The cluster's member list has another peer URL of the member.
    OtherPeerUrl,
    /// The data is that of another server's member.
    Copied,
    /// The member belongs to another object of Terraform's.
    OtherObject,
    /// The server could not be reached when the member was to be changed.
    Unreached,
    /// The member still runs as its foreign service.
    NotAdopted,
    /// The change from the foreign service was begun, and did not end.
    AdoptionBegun,
}

impl Kind {
    pub(crate) const ALL: [Self; 23] = [
        Self::Missing,
        Self::Differs,
        Self::ShouldNotExist,
        Self::ProgramMissing,
        Self::ProgramDiffers,
        Self::ProgramWritable,
        Self::ProcessDiffers,
        Self::CertificateMissing,
        Self::CertificateDiffers,
        Self::CertificateDue,
        Self::RevocationList,
        Self::NotEnabled,
        Self::Stopped,
        Self::NoData,
        Self::NotMounted,
        Self::TokenMissing,
        Self::Removed,
        Self::OtherPeerUrl,
        Self::Copied,
        Self::OtherObject,
        Self::Unreached,
        Self::NotAdopted,
        Self::AdoptionBegun,
    ];

    /// Its code. Never changed: it is in the states of users.
    fn code(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Differs => "differs",
            Self::ShouldNotExist => "not-wanted",
            Self::ProgramMissing => "program-missing",
            Self::ProgramDiffers => "program-differs",
            Self::ProgramWritable => "program-writable",
            Self::ProcessDiffers => "process-differs",
            Self::CertificateMissing => "certificate-missing",
            Self::CertificateDiffers => "certificate-differs",
            Self::CertificateDue => "certificate-due",
            Self::RevocationList => "revocation-list",
            Self::NotEnabled => "not-enabled",
            Self::Stopped => "stopped",
            Self::NoData => "no-data",
            Self::NotMounted => "not-mounted",
            Self::TokenMissing => "token-missing",
            Self::Removed => "removed",
            Self::OtherPeerUrl => "other-peer-url",
            Self::Copied => "copied",
            Self::OtherObject => "other-object",
            Self::Unreached => "unreached",
            Self::NotAdopted => "not-adopted",
            Self::AdoptionBegun => "adoption-begun",
        }
    }

    /// An explanation, if the code needs one.
    fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::ProgramWritable => "a user other than root can modify the binary",
            Self::NotEnabled => "the unit is not enabled, so it does not start at boot",
            Self::NoData => "the data directory holds no member data",
            Self::NotMounted => "the disk for the member's data is not mounted",
            Self::TokenMissing => {
                "the token file is missing; an apply writes it again if the data belongs to this member"
            }
            Self::Removed => "the member is no longer in the cluster's member list",
            Self::OtherObject => {
                "a different Terraform resource owns this member: a run was killed, or two states manage the member"
            }
            Self::Unreached => "the server could not be reached, so it does not have the latest changes yet",
            Self::NotAdopted => "this service still runs the member, which has not been adopted yet",
            Self::AdoptionBegun => "the adoption of the member from this service was started, and is not finished",
            _ => return None,
        })
    }

    /// The kind whose code begins a value of the attribute.
    pub(crate) fn read(value: &str) -> Option<Self> {
        let code = value.split_once(": ").map_or(value, |(code, _)| code);
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    kind: Kind,
    /// In the place of the kind's own text.
    detail: Option<String>,
}

impl Difference {
    pub(crate) fn with(kind: Kind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: Some(detail.into()),
        }
    }
}

impl From<Kind> for Difference {
    fn from(kind: Kind) -> Self {
        Self { kind, detail: None }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.code())?;
        match self.detail.as_deref().or(self.kind.text()) {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

/// All differences of a member, by file or part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Drift(BTreeMap<String, Difference>);

impl Drift {
    pub(crate) fn note(&mut self, part: impl Into<String>, difference: impl Into<Difference>) {
        self.0.insert(part.into(), difference.into());
    }

    pub(super) fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn kinds(&self) -> impl Iterator<Item = (&str, Kind)> {
        self.0.iter().map(|(part, one)| (part.as_str(), one.kind))
    }

    /// Each part, with its code and text.
    pub(crate) fn entries(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter().map(|(part, one)| (part, one.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_read_from_what_is_written() {
        for kind in Kind::ALL {
            for one in [
                Difference::from(kind),
                Difference::with(kind, "is etcd 3.5.1: no, \"it\" is"),
            ] {
                assert_eq!(Kind::read(&one.to_string()), Some(kind), "{one}");
            }
        }
        assert_eq!(Difference::from(Kind::Differs).to_string(), "differs");
        assert_eq!(
            Difference::from(Kind::NoData).to_string(),
            "no-data: the data directory holds no member data"
        );
        assert_eq!(Kind::read("of-tomorrow: and more"), None);
        assert_eq!(Kind::read("holds no data of a member"), None);
    }
}
