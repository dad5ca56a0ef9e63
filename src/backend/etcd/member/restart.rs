//! Restarts a member without changing its files.

use std::time::Duration;

use crate::backend::etcd::member::RESTART_VARIABLES_SCRIPT;
use crate::config::model::cluster::ClusterModel;
use crate::fleet::scripts::START_MEMBER_SCRIPT;
use crate::host::{Host, RunError, Script};

pub(crate) async fn restart(host: &Host, cluster: &ClusterModel, within: Duration) -> Result<(), RunError> {
    let script = Script::new("restarting the member")
        .timeout(within)
        .set("cluster", &cluster.name)
        .set("token", cluster.token())
        .include(RESTART_VARIABLES_SCRIPT)
        .include(START_MEMBER_SCRIPT);
    host.run_checked(&script).await.map(drop)
}
