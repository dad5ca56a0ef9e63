//! Reads the snapshot that a cluster is bootstrapped from, and uploads it to every server before any permit is written.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use crate::config::model::cluster::ClusterModel;
use crate::core::topology::{ClusterName, Topology};
use crate::etcd::restore::{RestoreInstructions, snapshot_upload_dir};
use crate::etcd::snapshot::SnapshotInfo;
use crate::fleet::servers::connections::Connections;
use crate::host::{Host, Script, Upload};
use crate::store::store_selection::{Stores, VerifiedLocalSnapshot};

/// The snapshot that a cluster is bootstrapped from, with its restore options.
pub(crate) struct BootstrapSnapshot {
    pub snapshot: VerifiedLocalSnapshot,
    revision_bump: Option<u64>,
}

impl BootstrapSnapshot {
    /// Fetches and verifies the whole snapshot that the cluster's `restore` names. `None` if the cluster has no
    /// `restore`.
    ///
    /// # Errors
    ///
    /// If the file is damaged, truncated, or not a snapshot.
    pub(crate) async fn fetch(stores: &Stores, cluster: &ClusterModel) -> anyhow::Result<Option<Self>> {
        let Some(restore) = &cluster.restore else {
            return Ok(None);
        };
        Ok(Some(Self {
            snapshot: stores.fetch_decrypt_and_verify(&restore.snapshot_file).await?,
            revision_bump: Some(restore.revision_bump()).filter(|bump| *bump > 0),
        }))
    }

    pub(crate) fn snapshot_info(&self) -> &SnapshotInfo {
        &self.snapshot.snapshot_info
    }

    pub(super) fn short_leases(&self) -> &[i64] {
        &self.snapshot.short_leases
    }

    /// Returns the instructions that tell each server how to restore this snapshot.
    pub(super) fn restore_instructions(&self, cluster: &ClusterModel, topology: &Topology) -> RestoreInstructions {
        RestoreInstructions {
            new_cluster_token: cluster.token().to_owned(),
            snapshot_path: remote_snapshot_path(topology.cluster_name()),
            bump_revision: self.revision_bump,
            min_etcd_minor_version: self.snapshot.snapshot_info.min_etcd_minor_version(),
            starts_as_only_member: false,
        }
    }

    /// Uploads the snapshot to all servers that lack it, in parallel. Returns the error of each server on which that
    /// failed.
    pub(super) async fn upload_to_all_servers(
        &self,
        connections: &Connections,
        cluster: &ClusterModel,
        cluster_name: &ClusterName,
        timeout: Duration,
    ) -> BTreeMap<String, String> {
        let upload_to = |server| async move {
            let host = connections.connect(server, timeout).await?;
            upload_snapshot(&host, make_room_script(), cluster_name, &self.snapshot).await
        };
        let failures = cluster.servers.iter().map(|(name, server)| async move {
            let error = upload_to(server).await.err()?;
            Some((name.clone(), error.to_string()))
        });
        join_all(failures).await.into_iter().flatten().collect()
    }
}

/// Begins the script that precedes an upload.
pub(super) fn make_room_script() -> Script {
    Script::new("making room for the snapshot")
}

/// Uploads a snapshot to [`remote_snapshot_path`] on a server, unless the file is already there. The free space is
/// measured after the steps of `make_room`.
pub(super) async fn upload_snapshot(
    host: &Host,
    make_room: Script,
    cluster: &ClusterName,
    snapshot: &VerifiedLocalSnapshot,
) -> anyhow::Result<()> {
    // The snapshot and the restored data may be on the same disk.
    let needed_kib = (snapshot.snapshot_info.size / 1024 + 1) * 2;
    let script = make_room
        .set("folder", snapshot_upload_dir(cluster))
        .set("needed", needed_kib.to_string())
        .line(include_str!("make_room.sh"));
    host.run_checked(&script).await?;
    let upload = Upload {
        local_path: snapshot.path.clone().into(),
        remote_path: remote_snapshot_path(cluster),
        mode: 0o600,
        sha256: snapshot.snapshot_info.sha256.clone(),
        skip_if_present: true,
    };
    host.upload_open_file(&upload, &snapshot.contents).await?;
    Ok(())
}

pub(super) fn remote_snapshot_path(cluster: &ClusterName) -> String {
    format!("{}/snapshot.db", snapshot_upload_dir(cluster))
}
