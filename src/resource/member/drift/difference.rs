//! How one part of a member differs from what the last apply left: a code for decisions, and a text for readers. Both are in the attribute
//! `drift`, as `code` or `code: text`. PURE.

use std::collections::BTreeMap;
use std::fmt;

use crate::plugin::value::Value;
use crate::shared::schema::member::MEMBER;

/// A kind of drift. Plans and deletes decide by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A file or folder is not there.
    Missing,
    /// A file has other contents, another mode or another owner.
    Differs,
    /// A file is there that is to be gone.
    NotWanted,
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
    const ALL: [Self; 21] = [
        Self::Missing,
        Self::Differs,
        Self::NotWanted,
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
            Self::NotWanted => "not-wanted",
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
            Self::ProgramWritable => "another user than root can change it",
            Self::NotEnabled => "does not start at boot",
            Self::NoData => "holds no data of a member",
            Self::Removed => "the cluster does not have this member any more",
            Self::OtherObject => "another object has taken it over: a run was killed, or two states have it",
            Self::Unreached => "does not have the last changes yet",
            Self::NotAdopted => "runs the member, which was not taken over yet",
            Self::AdoptionBegun => "ran the member, which is being taken over",
            _ => return None,
        })
    }

    fn read(part: &str, text: &str) -> Option<Self> {
        let code = text.split_once(": ").map_or(text, |(code, _)| code);
        let known = Self::ALL.into_iter().find(|kind| kind.code() == code);
        // The earlier form has this word for certificates too. Today's form never has it for them.
        known
            .filter(|kind| *kind != Self::Differs || !is_certificate(part))
            .or_else(|| of_legacy_text(part, text))
    }
}

fn is_certificate(part: &str) -> bool {
    part.contains("/pki/")
}

/// The earlier form had sentences without a code. States that were not refreshed since have them. Never changed, and nothing is added.
fn of_legacy_text(part: &str, text: &str) -> Option<Kind> {
    Some(match (part, text) {
        (_, "runs the member; it was not taken over yet") => Kind::NotAdopted,
        (_, "ran the member; it is being taken over") => Kind::AdoptionBegun,
        (_, "holds no data of a member") => Kind::NoData,
        (_, "can be changed by another user than root") => Kind::ProgramWritable,
        (_, "is another program than the last apply left there" | "is no etcd") => Kind::ProgramDiffers,
        (_, text) if text.starts_with("is etcd ") => Kind::ProgramDiffers,
        ("member list", _) => Kind::Removed,
        ("member ID", _) => Kind::Copied,
        ("peer URL", _) => Kind::OtherPeerUrl,
        ("object", _) => Kind::OtherObject,
        ("server", _) => Kind::Unreached,
        ("process", _) => Kind::ProcessDiffers,
        ("start at boot", _) | ("snapshot timer", "does not start at boot") => Kind::NotEnabled,
        ("snapshot timer", _) => Kind::Stopped,
        (part, _) if part.ends_with("/revoked.crl") => Kind::RevocationList,
        (part, "is missing") if is_certificate(part) => Kind::CertificateMissing,
        (part, "differs") if is_certificate(part) => Kind::CertificateDiffers,
        (part, _) if is_certificate(part) => Kind::CertificateDue,
        (part, "is missing") if part.ends_with("/etcd") => Kind::ProgramMissing,
        (_, "is missing") => Kind::Missing,
        (_, "is there, and is not wanted") => Kind::NotWanted,
        _ => return None,
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    kind: Kind,
    /// In the place of the kind's own text.
    detail: Option<String>,
}

impl Difference {
    pub fn with(kind: Kind, detail: impl Into<String>) -> Self {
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
pub struct Drift(BTreeMap<String, Difference>);

impl Drift {
    pub fn note(&mut self, part: impl Into<String>, difference: impl Into<Difference>) {
        self.0.insert(part.into(), difference.into());
    }

    pub fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As the attribute has it.
    pub fn into_value(self) -> Value {
        let entries = self.0.into_iter();
        Value::Map(entries.map(|(part, one)| (part, one.to_string().into())).collect())
    }
}

/// Notes one difference in a state that has others.
pub(crate) fn add(state: &mut Value, part: &str, difference: impl Into<Difference>) {
    let mut drift = state.known(MEMBER.drift()).cloned().unwrap_or_default();
    drift.insert(part.to_owned(), difference.into().to_string().into());
    state.set(MEMBER.drift(), drift);
}

/// The kinds that a state has; `None` for one that only a newer provider knows.
pub(super) fn kinds(state: &Value) -> impl Iterator<Item = Option<Kind>> {
    let drift = state.known(MEMBER.drift()).into_iter().flatten();
    drift.map(|(part, text)| Kind::read(part, text.as_str().unwrap_or_default()))
}

/// Whether a state has one of these.
pub(super) fn has(state: &Value, any: &[Kind]) -> bool {
    kinds(state).flatten().any(|kind| any.contains(&kind))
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
                let part = match kind {
                    Kind::CertificateDiffers => "/etc/etcd/main/pki/peer-ca.crt",
                    _ => "/usr/local/lib/etcd/3.6.16/etcd",
                };
                assert_eq!(Kind::read(part, &one.to_string()), Some(kind), "{one}");
            }
        }
        assert_eq!(Difference::from(Kind::Differs).to_string(), "differs");
        assert_eq!(
            Difference::from(Kind::NoData).to_string(),
            "no-data: holds no data of a member"
        );
        assert_eq!(Kind::read("a file", "of-tomorrow: and more"), None);
    }

    /// The form that versions before the codes wrote, with each sentence that they had.
    #[test]
    fn sentences_of_earlier_providers_are_read() {
        let states: serde_json::Value =
            serde_json::from_str(include_str!("fixtures/sentences.json")).expect("a fixture");
        let states = states.as_object().expect("kinds");
        let mut seen = Vec::new();
        for (code, drift) in states {
            for (part, text) in drift.as_object().expect("a map") {
                let kind = Kind::read(part, text.as_str().expect("a sentence"));
                assert_eq!(kind.map(Kind::code), Some(code.as_str()), "{part}: {text}");
                seen.push(code.as_str());
            }
        }
        for kind in Kind::ALL {
            assert!(seen.contains(&kind.code()), "{kind:?} has no sentence in the fixture");
        }
    }
}
