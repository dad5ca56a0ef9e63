//! One note: who wrote it, its subject, and what happens to the subject.

use serde::{Deserialize, Serialize};

use crate::core::access::regrouping::PlannedKeys;
use crate::core::membership::bootstrap::accidental_rebootstrap::PlannedCluster;
use crate::core::membership::cluster_token::ClusterTokenBuf;

/// What a note records about its subject: that a plan deletes it, that a plan creates or keeps it, or that the apply
/// has done so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RunNoteEvent {
    /// A plan deletes the subject.
    Goes,
    /// A plan creates or keeps the subject.
    Comes,
    /// The subject was deleted or created, so earlier notes on it no longer count.
    Done,
}

impl RunNoteEvent {
    pub(crate) fn from_is_delete(is_delete: bool) -> Self {
        if is_delete { Self::Goes } else { Self::Comes }
    }
}

/// The resource or fact that a run note is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RunNoteSubject {
    /// A new or bootstrapped cluster of this resource type. Notes on clusters that share a server are about the same
    /// subject.
    Cluster {
        #[serde(rename = "block")]
        resource_type: String,
        cluster: PlannedCluster,
    },
    ClusterWithToken(ClusterTokenBuf),
    ClusterWithName(String),
    /// A cluster that replaces the one with this name. Terraform does not reveal which object a create replaces, so a
    /// successor is known only by its name.
    SuccessorOfCluster(String),
    /// A member of the cluster with this name, in a destroy with `-target`.
    TargetedMemberOf(String),
    /// The planned delete of any resource that belongs to a cluster.
    DeleteInCluster,
    /// A key, a user, a role or the authentication setting in a cluster.
    Stored {
        kind: String,
        #[serde(rename = "token")]
        cluster_token: ClusterTokenBuf,
        name: String,
    },
    /// A resource that an import may have put at two addresses, by its key in
    /// [`crate::fleet::newest_terraform_objects`].
    Twins {
        #[serde(rename = "thing")]
        resource_key: String,
        #[serde(rename = "imported_stays")]
        imported_object_is_kept: bool,
    },
    /// The keys that a block gains or gives up in a cluster. Notes that share a key are about the same subject.
    Keys {
        cluster: String,
        planned: PlannedKeys,
    },
    /// A block whose keys are not known until the apply.
    UnknownKeys,
    /// A Terraform object, by its ID.
    Object(String),
    NewServer(String),
    /// A server that a refresh could not connect to, by its name.
    UnreachedServer(String),
    Refresh,
}

impl RunNoteSubject {
    pub(super) fn is_same_subject(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Cluster { resource_type, cluster }, Self::Cluster { resource_type: other_type, cluster: other }) => {
                resource_type == other_type && cluster.shares_servers(other)
            }
            (Self::Keys { cluster, planned }, Self::Keys { cluster: other_cluster, planned: other }) => {
                cluster == other_cluster && !planned.keys.is_disjoint(&other.keys)
            }
            _ => self == other,
        }
    }

    /// The name of the cluster, if the subject is one. It distinguishes clusters that share a server, which are
    /// finished one by one.
    pub(super) fn cluster_name(&self) -> Option<&str> {
        match self {
            Self::Cluster { cluster, .. } => Some(&cluster.name),
            _ => None,
        }
    }

    /// The headings under which notes on this subject are found. Notes that bear on each other share a heading.
    pub(super) fn headings(&self) -> Vec<String> {
        match self {
            Self::Cluster { resource_type, .. } => vec![resource_type.clone()],
            Self::Keys { cluster, planned } => planned.keys.iter().map(|key| format!("{cluster:?}{key}")).collect(),
            _ => vec![format!("{self:?}")],
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RunNote {
    #[serde(rename = "process")]
    pub process_id: u32,
    /// Whether the process that wrote the note had refreshed resources.
    #[serde(rename = "refreshed")]
    pub had_refreshed: bool,
    pub subject: RunNoteSubject,
    pub event: RunNoteEvent,
}
