//! The attribute `snapshots`: validation and plan.

use super::bucket;
use crate::etcd::layout::Layout;
use crate::etcd::scheduled;
use crate::etcd::scheduled::bucket::{self as copying, authority_file, secret_file};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::shared::schema::member::{MEMBER, SCHEDULED, ScheduledModel};
use crate::topology::ClusterName;

pub(crate) fn validate(config: &Value, diagnostics: &mut Diagnostics) {
    let snapshots = config.get(MEMBER.snapshots());

    bucket::validate(
        snapshots.get(SCHEDULED.s3()),
        &MEMBER.snapshots().s3().to_path(),
        diagnostics,
    );
    // The default of the data directory hangs on the name.
    let name = config.known(MEMBER.cluster().name());
    let cluster = name.and_then(|name| ClusterName::parse(name).ok());
    let data = config.get(MEMBER.data_dir());
    let layout = cluster
        .filter(|_| !data.is_unknown())
        .and_then(|cluster| Layout::new(&cluster, data.as_str()).ok());
    if let (Some(layout), Some(directory)) = (layout, snapshots.known(SCHEDULED.directory()))
        && let Err(error) = scheduled::directory(&layout, directory)
    {
        diagnostics.push(
            Diagnostic::error("Invalid directory for snapshots", error.to_string()).at(MEMBER.snapshots().directory()),
        );
    }
}

/// Says where they go, where the configuration does not.
pub(crate) fn refine(config: &Value, planned: &mut Value) {
    let cluster = planned.known(MEMBER.cluster().name());
    let cluster = cluster.and_then(|name| ClusterName::parse(name).ok());
    let directory = MEMBER.snapshots().directory();
    if let Some(cluster) = cluster.filter(|_| config.get(directory).is_null()) {
        planned.set(directory, scheduled::default_directory(&cluster));
    }
}

/// The files by path, wanted or not.
pub(crate) fn paths(layout: &Layout) -> [String; 7] {
    let cluster = layout.cluster();
    [
        scheduled::script_file(layout),
        scheduled::service_file(cluster),
        scheduled::timer_file(cluster),
        secret_file(layout),
        authority_file(layout),
        copying::script_file(layout),
        copying::service_file(cluster),
    ]
}

impl ScheduledModel {
    pub fn directory(&self, layout: &Layout) -> String {
        let default = || scheduled::default_directory(layout.cluster());
        self.directory.clone().unwrap_or_else(default)
    }
}
