//! Restarts a member with the files that it has.

use std::time::Duration;

use crate::etcd::config::CONFIG_VALUE;
use crate::etcd::wal::HAS_LOG;
use crate::host::{Host, RunError, Script};
use crate::shared::model::cluster::ClusterModel;

pub(crate) async fn restart(host: &Host, cluster: &ClusterModel, within: Duration) -> Result<(), RunError> {
    let script = Script::new("restarting the member")
        .timeout(within)
        .set("cluster", &cluster.name)
        .set("token", cluster.token())
        .line(CONFIG_VALUE)
        .line(include_str!("restart.sh"))
        .line(HAS_LOG)
        .line(include_str!("../../shared/scripts/start.sh"));
    host.run_checked(&script).await.map(drop)
}
