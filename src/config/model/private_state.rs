//! Private state: data that Terraform stores next to a block's state, and sends with each request. No user sees it.
//!
//! It is JSON with a version. Earlier provider versions wrote space-separated tokens. Both forms are read, and the next
//! change writes JSON.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::core::membership::leaving::ClusterPlan;
use crate::core::membership::object_id::TerraformObjectId;

/// The version of the JSON format that is written. A reader ignores unknown fields, so a new version is needed only if
/// a field changes its meaning.
const FORMAT_VERSION: u32 = 1;

/// A flag in a resource's private state, which one Terraform request sets for a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrivateFlag {
    /// The create of a member was interrupted before the member was verified.
    CreateNotVerified,
    /// The plan creates the object. Terraform also passes this to the delete of the object that it replaces, which can
    /// so tell a replacement from a permanent removal.
    PlannedCreate,
    /// This run's plan keeps the object's cluster.
    ClusterStays,
    /// This run plans the object's cluster after the object, so whether the cluster stays was not known yet.
    ClusterPlanUnknown,
    /// This run's plan of the cluster recovers it without the member's server.
    ServerLostInRecovery,
    /// The member's server was unreachable when its peer addresses changed, so it still has the old ones.
    ViewNotWritten,
    /// The last refresh found that another Terraform object owns the resource, or that its ownership claim was restored
    /// from a snapshot.
    OwnedByOtherObject,
    /// The object was just imported, so it takes over the ownership claim from any other Terraform object.
    JustImported,
    /// An import created the object, and no apply has changed it since. The state may have the same resource at another
    /// address.
    UnchangedSinceImport,
    /// The member has responded as part of a quorum, so it must never get a bootstrap permit again.
    HadQuorum,
    /// The plan keeps the object's block in the configuration. The create of a replacement gets this flag, and so knows
    /// that it is the same block.
    BlockStaysInConfig,
    /// The state has a key's value byte for byte. Earlier provider versions stored a sanitized copy.
    StoresExactValue,
    /// The configuration gives a key's value in base64.
    ValueIsBase64,
    /// The k3s server that is to be created has `keep_data`. The delete of the server that it replaces needs this flag,
    /// since it sees only its own state.
    ReplacementKeepsData,
    /// The plan of the object's delete had `allow_unreachable`. The job that applies the plan may have a different
    /// environment.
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

    /// The text that represents the flag in private state, in JSON and in the legacy format. It must never change: it
    /// is in users' states.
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
    /// The ID of the Terraform object. Objects that the first versions of the provider created have none.
    pub object_id: Option<TerraformObjectId>,
    /// Identifies the role, user or `etcd_auth` that the plan creates.
    pub planned_access_resource: Option<String>,
    /// The ID of the Terraform run that planned the object's delete.
    pub delete_run_id: Option<String>,
    /// The codes of the reasons for which the plan restarts the member. `None` if the plan makes no promise about
    /// restarts.
    pub planned_restart_reasons: Option<BTreeSet<String>>,
    flags: BTreeSet<PrivateFlag>,
}

/// The JSON form of [`PrivateState`].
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
    /// A private state with this object ID and no flags.
    pub fn for_object(object_id: Option<TerraformObjectId>) -> Self {
        Self {
            object_id,
            ..Self::default()
        }
    }

    /// The private state for the plan of a create, given the bytes that Terraform sent. It keeps the ID of the object
    /// that is replaced, since the delete of that object gets the same private state.
    pub fn for_planned_create(private: &[u8]) -> Self {
        Self::for_object(Self::decode(private).object_id).with_flag(PrivateFlag::PlannedCreate)
    }

    /// Decodes private state from JSON, or from the legacy format of space-separated tokens.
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

    /// Encodes the private state as JSON for Terraform. Empty if there is nothing to store.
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

    /// Sets the flag if `holds` is true, and clears it otherwise. A failed delete keeps its private state, so a flag
    /// from an earlier plan may be there.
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

    /// Records, for the planned delete of this object, what the plan does to the object's cluster.
    pub fn with_cluster_plan(self, plan: ClusterPlan) -> Self {
        self.with_flag_set_to(plan == ClusterPlan::Stays, PrivateFlag::ClusterStays)
            .with_flag_set_to(plan == ClusterPlan::Unknown, PrivateFlag::ClusterPlanUnknown)
    }

    /// Returns the cluster plan that [`Self::with_cluster_plan`] recorded, and the private state without it, since it
    /// holds for one run only.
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
    /// The servers that were unreachable when their peer addresses changed, and so still have the old ones.
    #[serde(rename = "unwritten")]
    pub unwritten_servers: BTreeSet<String>,
    /// Whether the plan of the cluster's delete had `allow_unreachable`, as [`PrivateFlag::AllowsUnreachable`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_unreachable: bool,
    /// The revision to which a restore, a recovery or a rollback has raised the cluster. A later rollback needs it if
    /// no member is left to query.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raised_revision: Option<i64>,
    /// The servers that updates have removed from the cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "removed")]
    pub removed_servers: BTreeSet<String>,
    /// The servers of an adopted cluster that no longer await adoption, even if a new machine from the old image has
    /// the old service.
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

    /// The private state that a plan returns: `private` with `allows_unreachable` updated. A delete gets it from its
    /// own plan, or from that of the create that replaces it.
    pub fn encode_for_plan(private: &[u8], allows_unreachable: bool) -> Vec<u8> {
        Self {
            allows_unreachable,
            ..Self::decode(private)
        }
        .encode()
    }

    /// Decodes a cluster's private state from JSON, or from the legacy format: the space-separated names of the
    /// unwritten servers.
    pub fn decode(private: &[u8]) -> Self {
        parse_if_json(private).unwrap_or_else(|| {
            let names = String::from_utf8_lossy(private);
            Self::with_unwritten_servers(names.split_ascii_whitespace().map(str::to_owned).collect())
        })
    }

    /// Encodes the private state as JSON for Terraform. Empty if there is nothing to store.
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

/// Parses private state as JSON; malformed JSON gives the default. `None` for the legacy format, which never begins
/// with a brace.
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

    /// The legacy format is in users' states, as provider versions without JSON wrote it.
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

    /// A newer provider version may have written entries that this one does not know.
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
