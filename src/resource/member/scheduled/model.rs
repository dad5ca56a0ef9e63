//! The attribute `snapshots`: schema, validation and plan.

use serde::Deserialize;

use super::bucket::{self, BucketModel};
use crate::etcd::layout::Layout;
use crate::etcd::scheduled::bucket::{self as copying, authority_file, secret_file};
use crate::etcd::scheduled::{self, calendar};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;
use crate::topology::ClusterName;

/// How many stay unless the configuration says otherwise.
pub(super) const KEEP: u32 = 24;

/// The attribute.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ScheduledModel {
    /// When.
    pub schedule: String,
    /// How many stay.
    #[serde(default)]
    pub keep: Option<u32>,
    /// Where they go.
    #[serde(default)]
    pub directory: Option<String>,
    /// Where copies of them go.
    #[serde(default)]
    pub s3: Option<BucketModel>,
}

/// The attribute's schema.
pub(crate) fn attribute() -> Attribute {
    Attribute::object("snapshots", vec![
        Attribute::string("schedule").required().describe(
            "The times, as a systemd calendar expression such as `hourly`, `*-*-* 03:30` or `*:0/15`. They are in the server's time zone, unless \
             the expression ends with one. A snapshot begins up to a minute later at random, so that the members don't all do it at once.",
        ),
        Attribute::number("keep").default(i64::from(KEEP)).describe(
            "How many stay on the server. The oldest are deleted when another one is in place. Default: 24.",
        ),
        Attribute::string("directory").or_computed().describe(
            "The folder on the server that they go to, root's alone. Default: `/var/lib/etcd-snapshots/<cluster>`.",
        ),
        bucket::attribute(),
    ])
    .describe(
        "Snapshots that the server takes of its own member by a systemd timer. They don't need the machine that runs Terraform. Default: none.",
    )
}

/// Checks what the configuration alone tells.
pub(crate) fn validate(config: &Value, diagnostics: &mut Diagnostics) {
    let snapshots = config.get("snapshots");
    let at = |attribute: &'static str| Path::of("snapshots").attribute(attribute);
    if let Some(schedule) = snapshots.get("schedule").as_str()
        && let Err(why) = calendar::check(schedule)
    {
        let text = format!(
            "{schedule:?} is no calendar expression of systemd's: {why}. Examples: \"hourly\", \"*-*-* 03:30\" (every day), \
             \"Sun 04:00\", \"*:0/15\" (every quarter of an hour)."
        );
        diagnostics.push(Diagnostic::error("Invalid schedule", text).at(at("schedule")));
    }
    let keep = snapshots.get("keep");
    let whole = keep.as_i64().and_then(|keep| u32::try_from(keep).ok());
    if !keep.is_null() && !keep.is_unknown() && whole.is_none_or(|keep| keep == 0) {
        let text = "It has to be a whole number, 1 at least.";
        diagnostics.push(Diagnostic::error("Invalid keep", text).at(at("keep")));
    }
    bucket::validate(snapshots.get("s3"), &at("s3"), diagnostics);
    // The default of the data directory hangs on the name.
    let name = config.at(&["cluster", "name"]).as_str();
    let cluster = name.and_then(|name| ClusterName::parse(name).ok());
    let data = config.get("data_dir");
    let layout = cluster
        .filter(|_| !data.is_unknown())
        .and_then(|cluster| Layout::new(&cluster, data.as_str()).ok());
    if let (Some(layout), Some(directory)) = (layout, snapshots.get("directory").as_str())
        && let Err(error) = scheduled::directory(&layout, directory)
    {
        diagnostics.push(Diagnostic::error("Invalid directory for snapshots", error.to_string()).at(at("directory")));
    }
}

/// Says where they go, where the configuration does not.
pub(crate) fn refine(config: &Value, planned: &mut Value) {
    let cluster = planned.at(&["cluster", "name"]).as_str();
    let cluster = cluster.and_then(|name| ClusterName::parse(name).ok());
    let mut snapshots = planned.get("snapshots").clone();
    if let (Some(cluster), Value::Map(_), true) =
        (cluster, &snapshots, config.at(&["snapshots", "directory"]).is_null())
    {
        snapshots.set("directory", scheduled::default_directory(&cluster));
        planned.set("snapshots", snapshots);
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
    /// Where they go.
    pub fn directory(&self, layout: &Layout) -> String {
        let default = || scheduled::default_directory(layout.cluster());
        self.directory.clone().unwrap_or_else(default)
    }
}
