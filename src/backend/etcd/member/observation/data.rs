//! A member's data directory.

use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::membership::member::{ClusterAndMemberId, DataDirState, MemberServiceState};
use crate::core::membership::settling::ObservedSnapshots;
use crate::etcd::{raft_snapshot, restore, wal};
use crate::fleet::servers::mounts;
use crate::host::ScriptOutput;
use crate::host::file_system::missing_mount;

#[derive(Clone, Debug)]
pub(crate) struct ObservedData {
    pub state: DataDirState,
    /// The cluster ID and member ID in the member's data, if [`Self::member_id`] was read.
    pub ids: Option<ClusterAndMemberId>,
    /// The member ID in the member's data. For a running member, it is read only with
    /// `ObserveOptions::read_member_id_from_wal`.
    pub member_id: Option<u64>,
    /// The token of the cluster for which the member's data was restored from a snapshot.
    pub restored_for_token: Option<ClusterTokenBuf>,
    /// A mount point for the member's data at which nothing is mounted.
    pub missing_mount: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub inner_mount: Option<String>,
    /// The data directory that the installed files name, if it is not the desired one and has member data.
    pub previous_dir: Option<String>,
    /// Whether the server has a disk or data for the other default data directory, and none for the desired one.
    pub is_prepared_for_other_dir: bool,
    /// Whether the data is on the root file system, and a disk is mounted for the other default data directory. Read
    /// only with `ObserveOptions::check_unused_disk`.
    pub is_beside_unused_disk: bool,
    /// Read only with `ObserveOptions::read_raft_snapshot`.
    pub raft_snapshots: Option<ObservedSnapshots>,
}

impl ObservedData {
    pub(super) fn from_output(output: &ScriptOutput, service_state: MemberServiceState) -> Self {
        let text = |key: &str| output.value(key).map(str::to_owned);
        Self {
            state: match output.value("data") {
                Some("member") => DataDirState::MemberData,
                Some("other") => DataDirState::ForeignFiles,
                Some("deleted")
                    if service_state == MemberServiceState::Running
                        && missing_mount::reported_missing_mount_point(output).is_none() =>
                {
                    DataDirState::RunningWithDeletedWal
                }
                _ => DataDirState::Empty,
            },
            ids: output.value("log-head").and_then(|head| {
                Some(ClusterAndMemberId {
                    cluster_id: wal::cluster_id_from_hex(head)?,
                    member_id: wal::member_id_from_hex(head)?,
                })
            }),
            member_id: output.value("log-head").and_then(wal::member_id_from_hex),
            restored_for_token: restore::cluster_token_of_restored_data(output).map(ClusterToken::to_owned),
            missing_mount: missing_mount::reported_missing_mount_point(output),
            inner_mount: mounts::mount_point_inside_data(output),
            previous_dir: text("elsewhere"),
            is_prepared_for_other_dir: output.value("prepared-data").is_some(),
            is_beside_unused_disk: output.value("unused-disk").is_some(),
            raft_snapshots: raft_snapshot::reported_snapshots(output),
        }
    }
}
