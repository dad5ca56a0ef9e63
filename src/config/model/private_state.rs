//! Private state: data that Terraform stores next to a block's state, and sends with each request. No user sees it.
//!
//! It is JSON with a version, or space-separated tokens. Both forms are read, and a change writes JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::schema::server::SshOverrides;
use crate::core::membership::leaving::PlannedClusterOutcome;
use crate::core::membership::terraform::object_id::TerraformObjectId;

/// The version of the JSON format that is written. A reader ignores unknown fields, so a new version is needed only if
/// a field changes its meaning.
const FORMAT_VERSION: u32 = 1;

/// A flag in a resource's private state, which one Terraform request sets for a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PrivateFlag {
    /// The create of a member was interrupted before the member was verified.
    CreateStoppedBeforeVerification,
    /// The plan creates the object. Terraform also passes this to the delete of the object that it replaces, which can
    /// so tell a replacement from a permanent removal.
    PlanCreatesResource,
    /// This run's plan keeps the object's cluster.
    PlanKeepsCluster,
    /// The plan of the object's delete destroys its whole state, which has the object's cluster.
    PlanDestroysCluster,
    /// This run plans the object's cluster after the object, so whether the cluster stays was not known yet.
    ClusterNotPlannedYet,
    /// This run's plan of the cluster recovers it without the member's server.
    PlannedRecoveryDropsServer,
    /// The member's server was unreachable when its peer addresses changed, so it still has the old ones.
    PeerAddressesNotWritten,
    /// The last refresh found that another Terraform object owns the resource, or that its ownership claim was restored
    /// from a snapshot.
    OwnedByOtherTerraformObject,
    /// The object was just imported, so it takes over the ownership claim from any other Terraform object.
    JustImported,
    /// An import created the object, and no apply has changed it since. The state may have the same resource at another
    /// address.
    UnchangedSinceImport,
    /// The member has responded as part of a quorum, so it must never get a bootstrap permit again.
    MemberWasPartOfQuorum,
    /// The plan keeps the object's block in the configuration. The create of a replacement gets this flag, and so knows
    /// that it is the same block.
    ResourceStaysInConfig,
    /// The state has a key's value byte for byte. Without this flag it may have a sanitized copy.
    StateHasExactKeyValue,
    /// The configuration gives a key's value in base64.
    KeyValueIsConfiguredAsBase64,
    /// The k3s server that is to be created has `keep_data`. The delete of the server that it replaces needs this flag,
    /// since it sees only its own state.
    K3sReplacementKeepsData,
    /// The plan of the object's delete had `allow_unreachable`. The job that applies the plan may have a different
    /// environment.
    DeletePlanAllowedUnreachable,
    /// The last refresh found that the certificate is to be renewed.
    CertificateRenewalDue,
    /// The member's last refresh could not observe its server.
    RefreshCouldNotObserveServer,
    /// The member's delete was interrupted before a server had revoked its certificates.
    DeleteLeftCertificatesValid,
    /// The last refresh found no ownership record for the `etcd_key`.
    KeyLacksRecord,
    /// The last refresh found the member's data on the root file system, and a disk for the other default data directory.
    DataIsBesideUnusedDisk,
}

impl PrivateFlag {
    const ALL: [Self; 21] = [
        Self::CreateStoppedBeforeVerification,
        Self::PlanCreatesResource,
        Self::PlanKeepsCluster,
        Self::PlanDestroysCluster,
        Self::ClusterNotPlannedYet,
        Self::PlannedRecoveryDropsServer,
        Self::PeerAddressesNotWritten,
        Self::OwnedByOtherTerraformObject,
        Self::JustImported,
        Self::UnchangedSinceImport,
        Self::MemberWasPartOfQuorum,
        Self::ResourceStaysInConfig,
        Self::StateHasExactKeyValue,
        Self::KeyValueIsConfiguredAsBase64,
        Self::K3sReplacementKeepsData,
        Self::DeletePlanAllowedUnreachable,
        Self::CertificateRenewalDue,
        Self::RefreshCouldNotObserveServer,
        Self::DeleteLeftCertificatesValid,
        Self::KeyLacksRecord,
        Self::DataIsBesideUnusedDisk,
    ];

    /// The text that represents the flag in private state, in JSON and in the legacy format. It must never change: it
    /// is in users' states.
    fn stored_text(self) -> &'static str {
        match self {
            Self::CreateStoppedBeforeVerification => "unverified",
            Self::PlanCreatesResource => "created",
            Self::PlanKeepsCluster => "cluster-stays",
            Self::PlanDestroysCluster => "cluster-goes",
            Self::ClusterNotPlannedYet => "cluster-unknown",
            Self::PlannedRecoveryDropsServer => "lost",
            Self::PeerAddressesNotWritten => "unreached",
            Self::OwnedByOtherTerraformObject => "other-object",
            Self::JustImported => "imported",
            Self::UnchangedSinceImport => "from-import",
            Self::MemberWasPartOfQuorum => "had-quorum",
            Self::ResourceStaysInConfig => "planned",
            Self::StateHasExactKeyValue => "exact-value",
            Self::KeyValueIsConfiguredAsBase64 => "base64",
            Self::K3sReplacementKeepsData => "keeps-data",
            Self::DeletePlanAllowedUnreachable => "allows-unreachable",
            Self::CertificateRenewalDue => "due",
            Self::RefreshCouldNotObserveServer => "unobserved",
            Self::DeleteLeftCertificatesValid => "unrevoked",
            Self::KeyLacksRecord => "no-record",
            Self::DataIsBesideUnusedDisk => "unused-disk",
        }
    }

    fn parse(code: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|flag| flag.stored_text() == code)
    }
}

/// The private state of a member, a k3s server, a snapshot, a role, a user or access control.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivateState {
    /// The ID of the Terraform object. Objects that the first versions of the provider created have none.
    pub terraform_object_id: Option<TerraformObjectId>,
    /// Identifies the role, user or `etcd_auth` that the plan creates.
    pub access_resource_to_create: Option<String>,
    /// The ID of the Terraform run that planned the object's delete.
    pub run_id_of_delete_plan: Option<String>,
    /// The codes of the reasons for which the plan restarts the member. `None` if the plan makes no promise about
    /// restarts.
    pub planned_restart_reasons: Option<BTreeSet<String>>,
    /// The revision at which a refresh listed the `other_keys` of a prefix.
    pub listed_at: Option<i64>,
    /// The SSH routes that the plan of a member's delete found changed, by server.
    pub planned_routes: BTreeMap<String, SshOverrides>,
    flags: BTreeSet<PrivateFlag>,
}

/// The JSON form of [`PrivateState`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PrivateStateJson {
    version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "object")]
    terraform_object_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "thing")]
    access_resource_to_create: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "run")]
    run_id_of_delete_plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restarts")]
    planned_restart_reasons: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    listed_at: Option<i64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "routes")]
    planned_routes: BTreeMap<String, SshOverrides>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "notes")]
    flags: Vec<String>,
}

impl PrivateState {
    /// A private state with this object ID and no flags.
    pub fn with_only_object_id(terraform_object_id: Option<TerraformObjectId>) -> Self {
        Self { terraform_object_id, ..Self::default() }
    }

    /// The private state for the plan of a create, given the bytes that Terraform sent. It keeps the ID of the object
    /// that is replaced, since the delete of that object gets the same private state.
    pub fn for_planned_create(private: &[u8]) -> Self {
        Self::with_only_object_id(Self::decode(private).terraform_object_id).with_flag(PrivateFlag::PlanCreatesResource)
    }

    /// Decodes private state from JSON, or from the legacy format of space-separated tokens.
    pub fn decode(private: &[u8]) -> Self {
        if let Some(json) = parse_if_json::<PrivateStateJson>(private) {
            return Self {
                terraform_object_id: json.terraform_object_id.as_deref().and_then(TerraformObjectId::parse),
                access_resource_to_create: json.access_resource_to_create,
                run_id_of_delete_plan: json.run_id_of_delete_plan,
                planned_restart_reasons: json.planned_restart_reasons,
                listed_at: json.listed_at,
                planned_routes: json.planned_routes,
                flags: json.flags.iter().filter_map(|code| PrivateFlag::parse(code)).collect(),
            };
        }
        let text = String::from_utf8_lossy(private);
        let tokens = || text.split_ascii_whitespace();
        Self {
            terraform_object_id: tokens().find_map(|token| TerraformObjectId::parse(token.strip_prefix("object=")?)),
            flags: tokens().filter_map(PrivateFlag::parse).collect(),
            ..Self::default()
        }
    }

    /// Encodes the private state as JSON for Terraform. Empty if there is nothing to store.
    pub fn encode(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        let json = PrivateStateJson {
            version: FORMAT_VERSION,
            terraform_object_id: self.terraform_object_id.as_ref().map(ToString::to_string),
            access_resource_to_create: self.access_resource_to_create.clone(),
            run_id_of_delete_plan: self.run_id_of_delete_plan.clone(),
            planned_restart_reasons: self.planned_restart_reasons.clone(),
            listed_at: self.listed_at,
            planned_routes: self.planned_routes.clone(),
            flags: self.flags.iter().map(|flag| flag.stored_text().to_owned()).collect(),
        };
        serde_json::to_vec(&json).unwrap_or_default()
    }

    pub fn has_flag(&self, flag: PrivateFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether an import created the object, and no apply has changed it since.
    pub fn is_imported(&self) -> bool {
        self.has_flag(PrivateFlag::JustImported) || self.has_flag(PrivateFlag::UnchangedSinceImport)
    }

    pub fn with_flag(mut self, flag: PrivateFlag) -> Self {
        self.flags.insert(flag);
        self
    }

    /// Sets the flag if `is_set` is true, and clears it otherwise. A failed delete keeps its private state, so a flag
    /// from an earlier plan may be there.
    pub fn with_flag_set_to(self, is_set: bool, flag: PrivateFlag) -> Self {
        if is_set { self.with_flag(flag) } else { self.without_flag(flag) }
    }

    pub fn without_flag(mut self, flag: PrivateFlag) -> Self {
        self.flags.remove(&flag);
        self
    }

    /// Records, for the planned delete of this object, what the plan does to the object's cluster.
    pub fn with_cluster_plan_flags(self, plan: PlannedClusterOutcome) -> Self {
        self.with_flag_set_to(plan == PlannedClusterOutcome::Stays, PrivateFlag::PlanKeepsCluster)
            .with_flag_set_to(plan == PlannedClusterOutcome::Unknown, PrivateFlag::ClusterNotPlannedYet)
    }

    /// Returns the cluster plan that [`Self::with_cluster_plan_flags`] recorded, and the private state without it,
    /// since it holds for one run only.
    pub fn take_cluster_plan_flags(self) -> (PlannedClusterOutcome, Self) {
        let plan = if self.has_flag(PrivateFlag::PlanKeepsCluster) {
            PlannedClusterOutcome::Stays
        } else if self.has_flag(PrivateFlag::ClusterNotPlannedYet) {
            PlannedClusterOutcome::Unknown
        } else {
            PlannedClusterOutcome::MayBeDestroyed
        };
        (plan, self.without_flag(PrivateFlag::PlanKeepsCluster).without_flag(PrivateFlag::ClusterNotPlannedYet))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPrivateState {
    version: u32,
    /// The servers that were unreachable when their peer addresses changed, and so still have the old ones.
    #[serde(rename = "unwritten")]
    pub servers_with_unwritten_peer_addresses: BTreeSet<String>,
    /// Whether the plan of the cluster's delete had `allow_unreachable`, as
    /// [`PrivateFlag::DeletePlanAllowedUnreachable`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "allows_unreachable")]
    pub delete_plan_allowed_unreachable: bool,
    /// The revision to which a restore, a recovery or a rollback has raised the cluster. A later rollback needs it if
    /// no member is left to query.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "raised_revision")]
    pub revision_after_last_bump: Option<i64>,
    /// The servers that updates have removed from the cluster.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "removed")]
    pub servers_removed_by_updates: BTreeSet<String>,
    /// The servers of an adopted cluster that no longer await adoption, even if a new machine from the old image has
    /// the old service.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "adopted")]
    pub servers_done_with_adoption: BTreeSet<String>,
    /// The names in the old certificates of an imported cluster that new ones get only from `tls.extra_names`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "old_names")]
    pub names_in_old_certificates: BTreeSet<String>,
    /// The values that `tls.ca_rotation` has had. None of them rotates again.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "rotations")]
    pub ca_rotation_requests: BTreeSet<String>,
    /// The revoked numbers that an apply had only in memory, as the lines of a server's file. The next refresh moves
    /// them to `revoked_certificates`, which an apply can't change.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(rename = "revoked")]
    pub handed_over_serials: String,
}

impl ClusterPrivateState {
    pub fn with_unwritten_peer_addresses(servers_with_unwritten_peer_addresses: BTreeSet<String>) -> Self {
        Self { version: FORMAT_VERSION, servers_with_unwritten_peer_addresses, ..Self::default() }
    }

    /// The private state that a plan returns: `private` with `allows_unreachable` updated. A delete gets it from its
    /// own plan, or from that of the create that replaces it.
    pub fn reencode_with_allow_unreachable(private: &[u8], delete_plan_allowed_unreachable: bool) -> Vec<u8> {
        Self { delete_plan_allowed_unreachable, ..Self::decode(private) }.encode()
    }

    /// Decodes a cluster's private state from JSON, or from the legacy format: the space-separated names of the
    /// unwritten servers.
    pub fn decode(private: &[u8]) -> Self {
        parse_if_json(private).unwrap_or_else(|| {
            let names = String::from_utf8_lossy(private);
            Self::with_unwritten_peer_addresses(names.split_ascii_whitespace().map(str::to_owned).collect())
        })
    }

    /// Encodes the private state as JSON for Terraform. Empty if there is nothing to store.
    pub fn encode(&self) -> Vec<u8> {
        let versioned = Self { version: FORMAT_VERSION, ..self.clone() };
        if versioned == Self::with_unwritten_peer_addresses(BTreeSet::new()) {
            return Vec::new();
        }
        serde_json::to_vec(&versioned).unwrap_or_default()
    }
}

/// Parses private state as JSON; malformed JSON gives the default. `None` for the legacy format, which never begins
/// with a brace.
fn parse_if_json<T: DeserializeOwned + Default>(private: &[u8]) -> Option<T> {
    if !private.starts_with(b"{") {
        return None;
    }
    Some(serde_json::from_slice(private).unwrap_or_else(|error| {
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
        let private_state = PrivateState::with_only_object_id(object_id("0a"))
            .with_flag(PrivateFlag::PlanCreatesResource)
            .with_flag(PrivateFlag::PlanKeepsCluster);
        let bytes = private_state.encode();
        assert_eq!(
            String::from_utf8_lossy(&bytes),
            r#"{"version":1,"object":"0a","notes":["created","cluster-stays"]}"#
        );
        assert_eq!(PrivateState::decode(&bytes), private_state);
        let less = private_state.without_flag(PrivateFlag::PlanCreatesResource);
        assert!(!less.has_flag(PrivateFlag::PlanCreatesResource) && less.has_flag(PrivateFlag::PlanKeepsCluster));
        assert_eq!(PrivateState::default().encode(), b"", "nothing to keep");
        for note in PrivateFlag::ALL {
            let one = PrivateState::default().with_flag(note);
            assert_eq!(PrivateState::decode(&one.encode()), one);
        }
    }

    #[test]
    fn cluster_plan_flags_last_for_one_run() {
        for plan in
            [PlannedClusterOutcome::Stays, PlannedClusterOutcome::MayBeDestroyed, PlannedClusterOutcome::Unknown]
        {
            let private_state = PrivateState::with_only_object_id(object_id("0a"));
            let noted = PrivateState::decode(&private_state.clone().with_cluster_plan_flags(plan).encode());
            assert_eq!(noted.take_cluster_plan_flags(), (plan, private_state));
        }
    }

    /// Users' states have the format of space-separated tokens.
    #[test]
    fn legacy_format_is_decoded() {
        for (private, private_state) in [
            ("", PrivateState::default()),
            ("object=0a", PrivateState::with_only_object_id(object_id("0a"))),
            ("unreached", PrivateState::default().with_flag(PrivateFlag::PeerAddressesNotWritten)),
            ("imported", PrivateState::default().with_flag(PrivateFlag::JustImported)),
            (
                "object=5f1c cluster-stays lost",
                PrivateState::with_only_object_id(object_id("5f1c"))
                    .with_flag(PrivateFlag::PlanKeepsCluster)
                    .with_flag(PrivateFlag::PlannedRecoveryDropsServer),
            ),
            (
                "created object=0a unverified",
                PrivateState::with_only_object_id(object_id("0a"))
                    .with_flag(PrivateFlag::PlanCreatesResource)
                    .with_flag(PrivateFlag::CreateStoppedBeforeVerification),
            ),
            (
                "object=0a other-object",
                PrivateState::with_only_object_id(object_id("0a")).with_flag(PrivateFlag::OwnedByOtherTerraformObject),
            ),
            // A refresh of a role that no object had yet.
            (" other-object", PrivateState::default().with_flag(PrivateFlag::OwnedByOtherTerraformObject)),
        ] {
            assert_eq!(PrivateState::decode(private.as_bytes()), private_state, "{private:?}");
        }
        let unwritten =
            |private: &str| ClusterPrivateState::decode(private.as_bytes()).servers_with_unwritten_peer_addresses;
        assert_eq!(unwritten("a1 lost"), ["a1", "lost"].map(str::to_owned).into());
        assert!(unwritten("").is_empty());
    }

    #[test]
    fn unwritten_servers_survive_a_round_trip() {
        let private_state = ClusterPrivateState::with_unwritten_peer_addresses(BTreeSet::from(["b1".to_owned()]));
        let bytes = private_state.encode();
        assert_eq!(String::from_utf8_lossy(&bytes), r#"{"version":1,"unwritten":["b1"]}"#);
        assert_eq!(ClusterPrivateState::decode(&bytes), private_state);
        assert_eq!(ClusterPrivateState::default().encode(), b"");
    }

    /// No fixture has these entries.
    #[test]
    fn stored_rotations_and_revoked_numbers_are_read() {
        let stored = br#"{"version":1,"unwritten":[],"rotations":["one"],"revoked":"3a1d 2100-01-01T00:00:00Z\n"}"#;
        let private_state = ClusterPrivateState::decode(stored);
        assert_eq!(private_state.ca_rotation_requests, BTreeSet::from(["one".to_owned()]));
        assert_eq!(private_state.handed_over_serials, "3a1d 2100-01-01T00:00:00Z\n");
        assert_eq!(private_state.encode(), stored);
    }

    /// A newer provider version may have written entries that this one does not know.
    #[test]
    fn unknown_entries_are_dropped() {
        let newer = br#"{"version":2,"object":"0a","notes":["created","of-tomorrow"],"more":{}}"#;
        assert_eq!(
            PrivateState::decode(newer),
            PrivateState::with_only_object_id(object_id("0a")).with_flag(PrivateFlag::PlanCreatesResource)
        );
        assert_eq!(PrivateState::decode(b"{broken"), PrivateState::default());
    }
}
