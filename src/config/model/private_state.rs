//! Private state: data that Terraform stores next to a block's state, and sends with each request. No user sees it.
//!
//! It is JSON with a version. Earlier providers wrote words with spaces between them. Both forms are read, and the next change writes JSON.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::core::membership::leaving::ClusterPlan;
use crate::core::membership::object_id::TerraformObjectId;

/// The version that is written. A reader drops what it does not know, so another version is needed only if a field changes its meaning.
const VERSION: u32 = 1;

/// A fact that one request of Terraform's leaves for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Note {
    /// The create of a member was stopped before the member was verified.
    Unverified,
    /// The object is to be created. Terraform gives this to the delete of the object that it replaces too. So that delete is told from
    /// one for good.
    Created,
    /// The object's cluster stays, as far as this run's plan of the cluster was seen.
    ClusterStays,
    /// This run plans the object's cluster later. So it was not known yet whether the cluster stays.
    ClusterUnknown,
    /// The cluster is to be recovered without the member's server, as this run's plan of the cluster says.
    Lost,
    /// The server could not be reached when the member's view of the others changed.
    Unreached,
    /// The last refresh found that the thing belongs to another object, or that its record came with a snapshot.
    OtherObject,
    /// The object was just imported: whatever object the thing belonged to, it is this one's now.
    Imported,
    /// An import made the object, and no apply has changed it since. The state may have the same thing at another address.
    FromImport,
    /// The member has answered as one of a quorum. No founding permit is for it any more.
    HadQuorum,
    /// The plan keeps the object's block. The create of a replacement gets this, and is the same block.
    Planned,
    /// The state has a key's value byte for byte. Earlier providers stored a cleaned copy.
    ExactValue,
    /// The configuration gives a key's value in base64.
    Base64,
    /// The k3s server that is to be created has `keep_data`. The delete of the one that it replaces has only its own state.
    KeepsData,
    /// The plan of the object's delete had `allow_unreachable`. The job that applies it may have another environment.
    AllowsUnreachable,
    /// The last refresh found that the certificate is to be renewed.
    Due,
    /// The member's last refresh could not observe its server.
    Unobserved,
}

impl Note {
    const ALL: [Self; 17] = [
        Self::Unverified,
        Self::Created,
        Self::ClusterStays,
        Self::ClusterUnknown,
        Self::Lost,
        Self::Unreached,
        Self::OtherObject,
        Self::Imported,
        Self::FromImport,
        Self::HadQuorum,
        Self::Planned,
        Self::ExactValue,
        Self::Base64,
        Self::KeepsData,
        Self::AllowsUnreachable,
        Self::Due,
        Self::Unobserved,
    ];

    /// Its code, in both forms. Never changed: it is in the states of users.
    fn code(self) -> &'static str {
        match self {
            Self::Unverified => "unverified",
            Self::Created => "created",
            Self::ClusterStays => "cluster-stays",
            Self::ClusterUnknown => "cluster-unknown",
            Self::Lost => "lost",
            Self::Unreached => "unreached",
            Self::OtherObject => "other-object",
            Self::Imported => "imported",
            Self::FromImport => "from-import",
            Self::HadQuorum => "had-quorum",
            Self::Planned => "planned",
            Self::ExactValue => "exact-value",
            Self::Base64 => "base64",
            Self::KeepsData => "keeps-data",
            Self::AllowsUnreachable => "allows-unreachable",
            Self::Due => "due",
            Self::Unobserved => "unobserved",
        }
    }

    fn parse(code: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|note| note.code() == code)
    }
}

/// The private state of a member, a k3s server, a snapshot, a role, a user or access control.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivateState {
    /// The identity of Terraform's object. Objects of the first versions of the provider have none.
    pub object: Option<TerraformObjectId>,
    /// The role, the user or the access control that is to be created.
    pub planned_access_resource: Option<String>,
    /// The run of Terraform that has planned the object's delete.
    pub run: Option<String>,
    /// The codes of the reasons for which a plan restarts its member. `None` if the plan promises nothing.
    pub restarts: Option<BTreeSet<String>>,
    notes: BTreeSet<Note>,
}

/// [`PrivateState`] as it is written.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Written {
    version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "object")]
    object: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thing")]
    planned_access_resource: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "run")]
    run: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restarts")]
    restarts: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "notes")]
    notes: Vec<String>,
}

impl PrivateState {
    /// With this identity and no notes.
    pub fn for_object(object: Option<TerraformObjectId>) -> Self {
        Self {
            object,
            ..Self::default()
        }
    }

    /// Of an object that is to be created, where Terraform brought this. The identity of an object that it replaces stays: the delete of that
    /// one gets the same private state.
    pub fn for_planned_create(private: &[u8]) -> Self {
        Self::for_object(Self::read(private).object).with(Note::Created)
    }

    /// Reads both forms.
    pub fn read(private: &[u8]) -> Self {
        if let Some(written) = json::<Written>(private) {
            return Self {
                object: written.object.as_deref().and_then(TerraformObjectId::parse),
                planned_access_resource: written.planned_access_resource,
                run: written.run,
                restarts: written.restarts,
                notes: written.notes.iter().filter_map(|code| Note::parse(code)).collect(),
            };
        }
        let text = String::from_utf8_lossy(private);
        let words = || text.split_ascii_whitespace();
        Self {
            planned_access_resource: None,
            run: None,
            restarts: None,
            object: words().find_map(|word| TerraformObjectId::parse(word.strip_prefix("object=")?)),
            notes: words().filter_map(Note::parse).collect(),
        }
    }

    /// The bytes for Terraform: none if there is nothing to keep.
    pub fn write(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        let written = Written {
            version: VERSION,
            object: self.object.as_ref().map(ToString::to_string),
            planned_access_resource: self.planned_access_resource.clone(),
            run: self.run.clone(),
            restarts: self.restarts.clone(),
            notes: self.notes.iter().map(|note| note.code().to_owned()).collect(),
        };
        serde_json::to_vec(&written).unwrap_or_default()
    }

    pub fn has(&self, note: Note) -> bool {
        self.notes.contains(&note)
    }

    pub fn with(mut self, note: Note) -> Self {
        self.notes.insert(note);
        self
    }

    /// The same with this note exactly if it `holds`. A failed delete keeps its private state, so an earlier plan's note may be there.
    pub fn with_if(self, holds: bool, note: Note) -> Self {
        if holds { self.with(note) } else { self.without(note) }
    }

    pub fn without(mut self, note: Note) -> Self {
        self.notes.remove(&note);
        self
    }

    /// The same for the delete of an object that the plan has go.
    pub fn with_cluster(self, plan: ClusterPlan) -> Self {
        self.with_if(plan == ClusterPlan::Stays, Note::ClusterStays)
            .with_if(plan == ClusterPlan::Unknown, Note::ClusterUnknown)
    }

    /// The plan that [`Self::with_cluster`] noted, and the same without it. It holds for one run.
    pub fn take_cluster(self) -> (ClusterPlan, Self) {
        let plan = match (self.has(Note::ClusterStays), self.has(Note::ClusterUnknown)) {
            (true, _) => ClusterPlan::Stays,
            (false, true) => ClusterPlan::Unknown,
            (false, false) => ClusterPlan::MayBeDestroyed,
        };
        (plan, self.without(Note::ClusterStays).without(Note::ClusterUnknown))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPrivateState {
    version: u32,
    /// The servers that could not be reached when their view of the others changed.
    #[serde(rename = "unwritten")]
    pub unwritten: BTreeSet<String>,
    /// As [`Note::AllowsUnreachable`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_unreachable: bool,
    /// A revision that a restore, a recovery or a rollback has raised the cluster to. A later rollback needs it if no member is left to ask.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raised_revision: Option<i64>,
    /// The servers that updates have removed from the cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "removed")]
    pub removed: BTreeSet<String>,
    /// The servers of an adopted cluster that await no adoption. A machine from the old image has the old service all the same.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "adopted")]
    pub adopted: BTreeSet<String>,
}

impl ClusterPrivateState {
    pub fn with_unwritten_servers(unwritten: BTreeSet<String>) -> Self {
        Self {
            version: VERSION,
            unwritten,
            ..Self::default()
        }
    }

    /// The bytes that a plan passes on. A delete gets them from its own plan, or from that of the create that replaces it.
    pub fn planned(private: &[u8], allows_unreachable: bool) -> Vec<u8> {
        Self {
            allows_unreachable,
            ..Self::read(private)
        }
        .write()
    }

    /// Reads both forms. The words of the earlier one are the names of the servers.
    pub fn read(private: &[u8]) -> Self {
        json(private).unwrap_or_else(|| {
            let names = String::from_utf8_lossy(private);
            Self::with_unwritten_servers(names.split_ascii_whitespace().map(str::to_owned).collect())
        })
    }

    /// The bytes for Terraform: none if there is nothing to keep.
    pub fn write(&self) -> Vec<u8> {
        let versioned = Self {
            version: VERSION,
            ..self.clone()
        };
        if versioned == Self::with_unwritten_servers(BTreeSet::new()) {
            return Vec::new();
        }
        serde_json::to_vec(&versioned).unwrap_or_default()
    }
}

/// No word of the earlier form begins with a brace.
fn json<T: DeserializeOwned + Default>(private: &[u8]) -> Option<T> {
    let read = private.starts_with(b"{").then(|| serde_json::from_slice(private))?;
    Some(read.unwrap_or_else(|error| {
        tracing::warn!(%error, "the private state can't be read, and is taken to be empty");
        T::default()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(text: &str) -> Option<TerraformObjectId> {
        TerraformObjectId::parse(text)
    }

    #[test]
    fn private_state_is_written_and_read_again() {
        let private_state = PrivateState::for_object(object("0a"))
            .with(Note::Created)
            .with(Note::ClusterStays);
        let bytes = private_state.write();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            r#"{"version":1,"object":"0a","notes":["created","cluster-stays"]}"#
        );
        assert_eq!(PrivateState::read(&bytes), private_state);
        let less = private_state.without(Note::Created);
        assert!(!less.has(Note::Created) && less.has(Note::ClusterStays));
        assert_eq!(PrivateState::default().write(), b"", "nothing to keep");
        for note in Note::ALL {
            let one = PrivateState::default().with(note);
            assert_eq!(PrivateState::read(&one.write()), one);
        }
    }

    #[test]
    fn the_plan_of_the_cluster_holds_for_one_run() {
        for plan in [ClusterPlan::Stays, ClusterPlan::MayBeDestroyed, ClusterPlan::Unknown] {
            let private_state = PrivateState::for_object(object("0a"));
            let noted = PrivateState::read(&private_state.clone().with_cluster(plan).write());
            assert_eq!(noted.take_cluster(), (plan, private_state));
        }
    }

    /// The forms that are in states of users, as the versions before JSON wrote them.
    #[test]
    fn legacy_format_is_decoded() {
        for (private, private_state) in [
            ("", PrivateState::default()),
            ("object=0a", PrivateState::for_object(object("0a"))),
            ("unreached", PrivateState::default().with(Note::Unreached)),
            ("imported", PrivateState::default().with(Note::Imported)),
            (
                "object=5f1c cluster-stays lost",
                PrivateState::for_object(object("5f1c"))
                    .with(Note::ClusterStays)
                    .with(Note::Lost),
            ),
            (
                "created object=0a unverified",
                PrivateState::for_object(object("0a"))
                    .with(Note::Created)
                    .with(Note::Unverified),
            ),
            (
                "object=0a other-object",
                PrivateState::for_object(object("0a")).with(Note::OtherObject),
            ),
            // A refresh of a role that no object had yet.
            (" other-object", PrivateState::default().with(Note::OtherObject)),
        ] {
            assert_eq!(PrivateState::read(private.as_bytes()), private_state, "{private:?}");
        }
        let unwritten = |private: &str| ClusterPrivateState::read(private.as_bytes()).unwritten;
        assert_eq!(unwritten("a1 lost"), ["a1", "lost"].map(str::to_owned).into());
        assert!(unwritten("").is_empty());
    }

    #[test]
    fn the_servers_without_their_view_are_kept() {
        let private_state = ClusterPrivateState::with_unwritten_servers(BTreeSet::from(["b1".to_owned()]));
        let bytes = private_state.write();
        assert_eq!(String::from_utf8_lossy(&bytes), r#"{"version":1,"unwritten":["b1"]}"#);
        assert_eq!(ClusterPrivateState::read(&bytes), private_state);
        assert_eq!(ClusterPrivateState::default().write(), b"");
    }

    /// A newer provider may have written more.
    #[test]
    fn unknown_entries_are_dropped() {
        let newer = br#"{"version":2,"object":"0a","notes":["created","of-tomorrow"],"more":{}}"#;
        assert_eq!(
            PrivateState::read(newer),
            PrivateState::for_object(object("0a")).with(Note::Created)
        );
        assert_eq!(PrivateState::read(b"{broken"), PrivateState::default());
    }
}
