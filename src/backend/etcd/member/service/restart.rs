//! Restarts a member without changing its files.

use std::time::Duration;

use super::CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT;
use crate::config::model::cluster::ClusterModel;
use crate::fleet::shell_fragments::START_MEMBER_SCRIPT;
use crate::host::{Host, RunError, Script};

pub(crate) async fn restart(host: &Host, cluster: &ClusterModel, time_limit: Duration) -> Result<(), RunError> {
    let script = Script::new("restarting the member")
        .with_fixed_timeout(time_limit)
        .set("cluster", &cluster.name)
        .set("token", cluster.token())
        .include(CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT)
        .include(START_MEMBER_SCRIPT);
    host.run_checked(&script).await.map(drop)
}
