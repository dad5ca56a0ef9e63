//! Stops a member.

use crate::etcd::layout::Layout;
use crate::fleet::servers::parallel::file_name_timestamp;
use crate::fleet::shell_fragments::{END_MEMBER_FUNCTION, MOVE_DATA_ASIDE_FUNCTION};
use crate::host::{Host, RunError, Script};

/// Stops the member. systemd starts it again after a reboot.
pub(crate) async fn stop(host: &Host, layout: &Layout) -> Result<(), RunError> {
    let script = Script::new("stopping the member")
        .set("unit", layout.unit_name())
        .include(END_MEMBER_FUNCTION)
        .line("end_member stop \"$unit\"");
    host.run_checked(&script).await.map(drop)
}

/// Stops a member that was removed from the cluster, and moves its data aside.
pub(crate) async fn stop_and_move_data_aside(host: &Host, layout: &Layout) -> Result<(), RunError> {
    let script = Script::new("moving the removed member's data aside")
        .set("unit", layout.unit_name())
        .set("cluster", layout.cluster().as_str())
        .set("data", layout.data_dir().as_str())
        .set("user", layout.system_user_name())
        .set("stamp", file_name_timestamp())
        .line("service_do stop \"$unit\" 2>/dev/null || true")
        .include(MOVE_DATA_ASIDE_FUNCTION)
        .line("put_data_aside \"$cluster\" \"$data\" \"$user\" \"$stamp\"");
    host.run_checked(&script).await.map(drop)
}
