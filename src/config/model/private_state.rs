//! Private state: data that Terraform stores next to a block's state, and sends with each request. No user sees it.
//!
//! It is JSON with a version. Earlier providers wrote words with spaces between them. Both forms are read, and the next change writes JSON.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::core::membership::leaving::ClusterPlan;
use crate::core::membership::object_id::TerraformObjectId;

/// The version that is written. A reader drops what it does not know, so another version is needed only if a field changes its meaning.
const FORMAT_VERSION: u32 = 1;

/// A fact that one request of Terraform's leaves for the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrivateFlag {
    /// The create of a member was stopped before the member was verified.
    CreateNotVerified,
    /// The object is to be created. Terraform gives this to the delete of the object that it replaces too. So that delete is told from
    /// one for good.
    PlannedCreate,
    /// The object's cluster stays, as far as this run's plan of the cluster was seen.
    ClusterStays,
    /// This run plans the object's cluster later. So it was not known yet whether the cluster stays.
    ClusterPlanUnknown,
    /// The cluster is to be recovered without the member's server, as this run's plan of the cluster says.
    ServerLostInRecovery,
    /// The server could not be reached when the member's view of the others changed.
    ViewNotWritten,
    /// The last refresh found that the thing belongs to another object, or that its record came with a snapshot.
    OwnedByOtherObject,
    /// The object was just imported: whatever object the thing belonged to, it is this one's now.
    JustImported,
    /// An import made the object, and no apply has changed it since. The state may have the same thing at another address.
    UnchangedSinceImport,
    /// The member has answered as one of a quorum. No founding permit is for it any more.
    HadQuorum,
    /// The plan keeps the object's block. The create of a replacement gets this, and is the same block.
    BlockStaysInConfig,
    /// The state has a key's value byte for byte. Earlier providers stored a cleaned copy.
    StoresExactValue,
    /// The configuration gives a key's value in base64.
    ValueIsBase64,
    /// The k3s server that is to be created has `keep_data`. The delete of the one that it replaces has only its own state.
    ReplacementKeepsData,
    /// The plan of the object's delete had `allow_unreachable`. The job that applies it may have another environment.
    AllowsUnreachable,
    /// The last refresh found that the certificate is to be renewed.
    RenewalDue,
    /// The member's last refresh could not observe its server.
    ServerNotObserved,
}

impl PrivateFlag {
    const ALL: [Self; 17] = [
        Self::CreateNotVerified,
        Self::PlannedCreate,
        Self::ClusterStays,
        Self::ClusterPlanUnknown,
        Self::ServerLostInRecovery,
        Self::ViewNotWritten,
        Self::OwnedByOtherObject,
        Self::JustImported,
        Self::UnchangedSinceImport,
        Self::HadQuorum,
        Self::BlockStaysInConfig,
        Self::StoresExactValue,
        Self::ValueIsBase64,
        Self::ReplacementKeepsData,
        Self::AllowsUnreachable,
        Self::RenewalDue,
        Self::ServerNotObserved,
    ];

    /// Its code, in both forms. Never changed: it is in the states of users.
    fn code(self) -> &'static str {
        match self {
            Self::CreateNotVerified => "unverified",
            Self::PlannedCreate => "created",
            Self::ClusterStays => "cluster-stays",
            Self::ClusterPlanUnknown => "cluster-unknown",
            Self::ServerLostInRecovery => "lost",
            Self::ViewNotWritten => "unreached",
            Self::OwnedByOtherObject => "other-object",
            Self::JustImported => "imported",
            Self::UnchangedSinceImport => "from-import",
            Self::HadQuorum => "had-quorum",
            Self::BlockStaysInConfig => "planned",
            Self::StoresExactValue => "exact-value",
            Self::ValueIsBase64 => "base64",
            Self::ReplacementKeepsData => "keeps-data",
            Self::AllowsUnreachable => "allows-unreachable",
            Self::RenewalDue => "due",
            Self::ServerNotObserved => "unobserved",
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
    pub object_id: Option<TerraformObjectId>,
    /// The role, the user or the access control that is to be created.
    pub planned_access_resource: Option<String>,
    /// The run of Terraform that has planned the object's delete.
    pub delete_run_id: Option<String>,
    /// The codes of the reasons for which a plan restarts its member. `None` if the plan promises nothing.
    pub planned_restart_reasons: Option<BTreeSet<String>>,
    flags: BTreeSet<PrivateFlag>,
}

/// [`PrivateState`] as it is written.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PrivateStateJson {
    version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "object")]
    object_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thing")]
    planned_access_resource: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "run")]
    delete_run_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restarts")]
    planned_restart_reasons: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "notes")]
    flags: Vec<String>,
}

impl PrivateState {
    /// With this identity and no notes.
    pub fn for_object(object_id: Option<TerraformObjectId>) -> Self {
        Self {
            object_id,
            ..Self::default()
        }
    }

    /// Of an object that is to be created, where Terraform brought this. The identity of an object that it replaces stays: the delete of that
    /// one gets the same private state.
    pub fn for_planned_create(private: &[u8]) -> Self {
        Self::for_object(Self::decode(private).object_id).with_flag(PrivateFlag::PlannedCreate)
    }

    /// Reads both forms.
    pub fn decode(private: &[u8]) -> Self {
        if let Some(written) = parse_if_json::<PrivateStateJson>(private) {
            return Self {
                object_id: written.object_id.as_deref().and_then(TerraformObjectId::parse),
                planned_access_resource: written.planned_access_resource,
                delete_run_id: written.delete_run_id,
                planned_restart_reasons: written.planned_restart_reasons,
                flags: written
                    .flags
                    .iter()
                    .filter_map(|code| PrivateFlag::parse(code))
                    .collect(),
            };
        }
        let text = String::from_utf8_lossy(private);
        let words = || text.split_ascii_whitespace();
        Self {
            planned_access_resource: None,
            delete_run_id: None,
            planned_restart_reasons: None,
            object_id: words().find_map(|word| TerraformObjectId::parse(word.strip_prefix("object=")?)),
            flags: words().filter_map(PrivateFlag::parse).collect(),
        }
    }

    /// The bytes for Terraform: none if there is nothing to keep.
    pub fn encode(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        let written = PrivateStateJson {
            version: FORMAT_VERSION,
            object_id: self.object_id.as_ref().map(ToString::to_string),
            planned_access_resource: self.planned_access_resource.clone(),
            delete_run_id: self.delete_run_id.clone(),
            planned_restart_reasons: self.planned_restart_reasons.clone(),
            flags: self.flags.iter().map(|note| note.code().to_owned()).collect(),
        };
        serde_json::to_vec(&written).unwrap_or_default()
    }

    pub fn has_flag(&self, note: PrivateFlag) -> bool {
        self.flags.contains(&note)
    }

    pub fn with_flag(mut self, note: PrivateFlag) -> Self {
        self.flags.insert(note);
        self
    }

    /// The same with this note exactly if it `holds`. A failed delete keeps its private state, so an earlier plan's note may be there.
    pub fn with_flag_set_to(self, holds: bool, note: PrivateFlag) -> Self {
        if holds {
            self.with_flag(note)
        } else {
            self.without_flag(note)
        }
    }

    pub fn without_flag(mut self, note: PrivateFlag) -> Self {
        self.flags.remove(&note);
        self
    }

    /// The same for the delete of an object that the plan has go.
    pub fn with_cluster_plan(self, plan: ClusterPlan) -> Self {
        self.with_flag_set_to(plan == ClusterPlan::Stays, PrivateFlag::ClusterStays)
            .with_flag_set_to(plan == ClusterPlan::Unknown, PrivateFlag::ClusterPlanUnknown)
    }

    /// The plan that [`Self::with_cluster_plan`] noted, and the same without it. It holds for one run.
    pub fn take_cluster_plan(self) -> (ClusterPlan, Self) {
        let plan = match (
            self.has_flag(PrivateFlag::ClusterStays),
            self.has_flag(PrivateFlag::ClusterPlanUnknown),
        ) {
            (true, _) => ClusterPlan::Stays,
            (false, true) => ClusterPlan::Unknown,
            (false, false) => ClusterPlan::MayBeDestroyed,
        };
        (
            plan,
            self.without_flag(PrivateFlag::ClusterStays)
                .without_flag(PrivateFlag::ClusterPlanUnknown),
        )
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPrivateState {
    version: u32,
    /// The servers that could not be reached when their view of the others changed.
    #[serde(rename = "unwritten")]
    pub unwritten_servers: BTreeSet<String>,
    /// As [`PrivateFlag::AllowsUnreachable`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_unreachable: bool,
    /// A revision that a restore, a recovery or a rollback has raised the cluster to. A later rollback needs it if no member is left to ask.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raised_revision: Option<i64>,
    /// The servers that updates have removed from the cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "removed")]
    pub removed_servers: BTreeSet<String>,
    /// The servers of an adopted cluster that await no adoption. A machine from the old image has the old service all the same.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "adopted")]
    pub adopted_servers: BTreeSet<String>,
}

impl ClusterPrivateState {
    pub fn with_unwritten_servers(unwritten_servers: BTreeSet<String>) -> Self {
        Self {
            version: FORMAT_VERSION,
            unwritten_servers,
            ..Self::default()
        }
    }

    /// The bytes that a plan passes on. A delete gets them from its own plan, or from that of the create that replaces it.
    pub fn encode_for_plan(private: &[u8], allows_unreachable: bool) -> Vec<u8> {
        Self {
            allows_unreachable,
            ..Self::decode(private)
        }
        .encode()
    }

    /// Reads both forms. The words of the earlier one are the names of the servers.
    pub fn decode(private: &[u8]) -> Self {
        parse_if_json(private).unwrap_or_else(|| {
            let names = String::from_utf8_lossy(private);
            Self::with_unwritten_servers(names.split_ascii_whitespace().map(str::to_owned).collect())
        })
    }

    /// The bytes for Terraform: none if there is nothing to keep.
    pub fn encode(&self) -> Vec<u8> {
        let versioned = Self {
            version: FORMAT_VERSION,
            ..self.clone()
        };
        if versioned == Self::with_unwritten_servers(BTreeSet::new()) {
            return Vec::new();
        }
        serde_json::to_vec(&versioned).unwrap_or_default()
    }
}

/// No word of the earlier form begins with a brace.
fn parse_if_json<T: DeserializeOwned + Default>(private: &[u8]) -> Option<T> {
    let read = private.starts_with(b"{").then(|| serde_json::from_slice(private))?;
    Some(read.unwrap_or_else(|error| {
        tracing::warn!(%error, "the private state can't be read, and is taken to be empty");
        T::default()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object_id(text: &str) -> Option<TerraformObjectId> {
        TerraformObjectId::parse(text)
    }

    #[test]
    fn private_state_is_written_and_read_again() {
        let private_state = PrivateState::for_object(object_id("0a"))
            .with_flag(PrivateFlag::PlannedCreate)
            .with_flag(PrivateFlag::ClusterStays);
        let bytes = private_state.encode();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            r#"{"version":1,"object":"0a","notes":["created","cluster-stays"]}"#
        );
        assert_eq!(PrivateState::decode(&bytes), private_state);
        let less = private_state.without_flag(PrivateFlag::PlannedCreate);
        assert!(!less.has_flag(PrivateFlag::PlannedCreate) && less.has_flag(PrivateFlag::ClusterStays));
        assert_eq!(PrivateState::default().encode(), b"", "nothing to keep");
        for note in PrivateFlag::ALL {
            let one = PrivateState::default().with_flag(note);
            assert_eq!(PrivateState::decode(&one.encode()), one);
        }
    }

    #[test]
    fn the_plan_of_the_cluster_holds_for_one_run() {
        for plan in [ClusterPlan::Stays, ClusterPlan::MayBeDestroyed, ClusterPlan::Unknown] {
            let private_state = PrivateState::for_object(object_id("0a"));
            let noted = PrivateState::decode(&private_state.clone().with_cluster_plan(plan).encode());
            assert_eq!(noted.take_cluster_plan(), (plan, private_state));
        }
    }

    /// The forms that are in states of users, as the versions before JSON wrote them.
    #[test]
    fn legacy_format_is_decoded() {
        for (private, private_state) in [
            ("", PrivateState::default()),
            ("object=0a", PrivateState::for_object(object_id("0a"))),
            (
                "unreached",
                PrivateState::default().with_flag(PrivateFlag::ViewNotWritten),
            ),
            ("imported", PrivateState::default().with_flag(PrivateFlag::JustImported)),
            (
                "object=5f1c cluster-stays lost",
                PrivateState::for_object(object_id("5f1c"))
                    .with_flag(PrivateFlag::ClusterStays)
                    .with_flag(PrivateFlag::ServerLostInRecovery),
            ),
            (
                "created object=0a unverified",
                PrivateState::for_object(object_id("0a"))
                    .with_flag(PrivateFlag::PlannedCreate)
                    .with_flag(PrivateFlag::CreateNotVerified),
            ),
            (
                "object=0a other-object",
                PrivateState::for_object(object_id("0a")).with_flag(PrivateFlag::OwnedByOtherObject),
            ),
            // A refresh of a role that no object had yet.
            (
                " other-object",
                PrivateState::default().with_flag(PrivateFlag::OwnedByOtherObject),
            ),
        ] {
            assert_eq!(PrivateState::decode(private.as_bytes()), private_state, "{private:?}");
        }
        let unwritten = |private: &str| ClusterPrivateState::decode(private.as_bytes()).unwritten_servers;
        assert_eq!(unwritten("a1 lost"), ["a1", "lost"].map(str::to_owned).into());
        assert!(unwritten("").is_empty());
    }

    #[test]
    fn unwritten_servers_survive_a_round_trip() {
        let private_state = ClusterPrivateState::with_unwritten_servers(BTreeSet::from(["b1".to_owned()]));
        let bytes = private_state.encode();
        assert_eq!(String::from_utf8_lossy(&bytes), r#"{"version":1,"unwritten":["b1"]}"#);
        assert_eq!(ClusterPrivateState::decode(&bytes), private_state);
        assert_eq!(ClusterPrivateState::default().encode(), b"");
    }

    /// A newer provider may have written more.
    #[test]
    fn unknown_entries_are_dropped() {
        let newer = br#"{"version":2,"object":"0a","notes":["created","of-tomorrow"],"more":{}}"#;
        assert_eq!(
            PrivateState::decode(newer),
            PrivateState::for_object(object_id("0a")).with_flag(PrivateFlag::PlannedCreate)
        );
        assert_eq!(PrivateState::decode(b"{broken"), PrivateState::default());
    }
}
