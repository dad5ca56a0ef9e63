//! The transfer of the leader's database to a member that joins.

use super::bring_up::BringUp;
use crate::etcd::config::CONFIG_VALUE;
use crate::host::{Fragment, Host, Script};

const TRANSFER: Fragment = Fragment::steps(include_str!("transfer.sh"), &[CONFIG_VALUE]);

impl BringUp<'_> {
    /// The bytes that have arrived, if a transfer is running.
    pub(super) async fn arrived(&self, host: &Host) -> Option<u64> {
        let script = Script::new("looking for a transfer of the database")
            .set("cluster", &self.member.cluster.name)
            .include(TRANSFER);
        host.run_checked(&script).await.ok()?.value("arrived")?.parse().ok()
    }
}
