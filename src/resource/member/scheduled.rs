//! The attribute `snapshots`: snapshots that the server takes of its member by itself.

mod bucket;

use serde::Deserialize;

use super::binary;
use super::drift::{self, Drift, Kind};
use super::errors::BringUpError;
use super::model::{MemberModel, default_data_dir};
use super::observe::{Look, Seen};
use super::wanted::WantedFile;
use crate::etcd::layout::Layout;
use crate::etcd::restoring;
use crate::etcd::scheduled::bucket::{self as copying, authority_file, secret_file};
use crate::etcd::scheduled::{self, Scheduled, calendar};
use crate::etcd::version::Version;
use crate::host::{Host, Output, PRIVILEGE, Script, Secret};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;
use crate::topology::{ClusterName, Topology};
use bucket::BucketModel;

/// How many stay unless the configuration says otherwise.
const KEEP: u32 = 24;
/// The key of a timer that does nothing, in `drift`.
const TIMER: &str = "snapshot timer";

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

/// What was seen of it on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenScheduled {
    /// Whether the timer waits for its time.
    pub active: bool,
    /// Whether it starts at boot.
    pub enabled: bool,
    /// Whether the folder is there.
    pub directory: bool,
    /// What is in the way on this server: on which attribute, and what.
    pub wrong: Option<(&'static str, String)>,
}

impl SeenScheduled {
    /// What an observing script found.
    pub fn of(output: &Output) -> Self {
        let wrong = ["schedule", "directory", "tools"]
            .into_iter()
            .find_map(|what| Some((what, output.value(&format!("snapshots.{what}"))?.to_owned())));
        Self {
            active: output.value("timer.ActiveState") == Some("active"),
            enabled: output.value("timer.UnitFileState") == Some("enabled"),
            directory: output.value("snapshots") == Some("there"),
            wrong,
        }
    }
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
    let data = match data.as_str() {
        Some(data) => Some(data.to_owned()),
        None => name.filter(|_| data.is_null()).map(default_data_dir),
    };
    let layout = cluster
        .zip(data)
        .and_then(|(cluster, data)| Layout::new(&cluster, Some(&data)).ok());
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

/// What is to be on the server.
pub(crate) struct Wanted {
    files: Vec<WantedFile>,
    /// A file whose contents only the configuration has, which a refresh does not see.
    unread: Option<String>,
    directory: String,
}

/// What is to be on the server, if the member is to have any.
///
/// # Errors
/// If something on the server is in the way.
pub(crate) fn wanted(
    member: &MemberModel,
    topology: &Topology,
    layout: &Layout,
    version: &Version,
    seen: &Seen,
) -> Result<Option<Wanted>, BringUpError> {
    let Some(model) = &member.snapshots else {
        return Ok(None);
    };
    if let Some((what, why)) = &seen.scheduled.wrong {
        return Err(BringUpError::Scheduled {
            server: member.server.clone(),
            what,
            why: why.clone(),
        });
    }
    let (_, server) = topology.find(&member.server)?;
    let loopback = match server.loopback() {
        std::net::IpAddr::V4(address) => address.to_string(),
        std::net::IpAddr::V6(address) => format!("[{address}]"),
    };
    let what = Scheduled {
        schedule: model.schedule.clone(),
        keep: model.keep.unwrap_or(KEEP),
        directory: scheduled::directory(layout, &model.directory(layout))?,
        binary: binary::executable(member, version, seen)?,
        version: version.clone(),
        endpoint: format!("{}://{loopback}:{}", topology.scheme(), server.client_port),
        tls: member.cluster.tls_enabled(),
        bucket: model.s3.as_ref().map(|s3| s3.of_server(&member.server)),
        metrics: member.metrics.is_some(),
    };
    let cluster = layout.cluster();
    let [script, service, timer, .., copy_script, copy_service] = paths(layout);
    let file = |path, mode, contents: String| WantedFile {
        path,
        mode,
        contents: contents.into(),
    };
    // The key is there before the script that needs it.
    let s3 = model.s3.as_ref();
    let mut files = s3.map(|s3| s3.files(layout)).unwrap_or_default();
    if let Some(bucket) = &what.bucket {
        files.push(file(copy_script, 0o700, bucket.script(layout, &what)));
        files.push(file(copy_service, 0o644, copying::service(layout, &what)));
    }
    files.extend([
        file(script, 0o755, scheduled::script(layout, &what)),
        file(service, 0o644, scheduled::service(layout, &what)),
        file(timer, 0o644, scheduled::timer(cluster, &what.schedule)),
    ]);
    Ok(Some(Wanted {
        files,
        unread: s3
            .filter(|s3| s3.access_key.is_some() && s3.secret_key.is_none())
            .map(|_| secret_file(layout)),
        directory: what.directory.to_string(),
    }))
}

/// The files that an earlier configuration may have left.
fn left_over(wanted: Option<&Wanted>, layout: &Layout) -> Vec<String> {
    let is_wanted = |path: &String| {
        wanted.is_some_and(|wanted| {
            wanted.unread.as_ref() == Some(path) || wanted.files.iter().any(|file| file.path == *path)
        })
    };
    let mut paths = paths(layout).to_vec();
    paths.retain(|path| !is_wanted(path));
    paths
}

/// Adds the key of the bucket, which only the configuration has.
pub(crate) fn add_secret(member: &mut MemberModel, config: &Value) {
    let s3 = member.snapshots.as_mut().and_then(|snapshots| snapshots.s3.as_mut());
    if let Some(s3) = s3 {
        let key = config.at(&["snapshots", "s3", "secret_key_wo"]).as_str();
        s3.secret_key = key.map(Secret::from);
    }
}

/// Has the server write to the bucket, if its settings for that are to change. An outage of the store must not block other repairs.
///
/// # Errors
/// If it can't.
pub(crate) async fn try_bucket(
    host: &Host,
    member: &MemberModel,
    wanted: Option<&Wanted>,
    layout: &Layout,
    seen: &Seen,
) -> Result<(), BringUpError> {
    let s3 = member.snapshots.as_ref().and_then(|snapshots| snapshots.s3.as_ref());
    let settings = [
        copying::script_file(layout),
        secret_file(layout),
        authority_file(layout),
    ];
    let mut files = wanted.iter().flat_map(|wanted| &wanted.files);
    let changes = files.any(|file| settings.contains(&file.path) && !file.is_there(seen));
    let Some(s3) = s3.filter(|_| changes) else {
        return Ok(());
    };
    match s3.try_out(host, &member.cluster.name, &member.server).await? {
        Some(why) => Err(BringUpError::Scheduled {
            server: member.server.clone(),
            what: "s3",
            why,
        }),
        None => Ok(()),
    }
}

impl ScheduledModel {
    /// Where they go.
    pub fn directory(&self, layout: &Layout) -> String {
        let default = || scheduled::default_directory(layout.cluster());
        self.directory.clone().unwrap_or_else(default)
    }
}

/// Whether it is all there as it is wanted, or nothing where nothing is.
pub(crate) fn in_place(wanted: Option<&Wanted>, layout: &Layout, seen: &Seen) -> bool {
    differences(wanted, layout, seen).is_empty()
}

/// How the server differs from what is wanted, by file or part.
pub(crate) fn differences(wanted: Option<&Wanted>, layout: &Layout, seen: &Seen) -> Drift {
    let mut found = Drift::default();
    for path in left_over(wanted, layout) {
        if seen.files.contains_key(&path) {
            found.note(&path, Kind::NotWanted);
        }
    }
    let Some(wanted) = wanted else { return found };
    for file in &wanted.files {
        if let Some(kind) = drift::of_file(file, seen) {
            found.note(&file.path, kind);
        }
    }
    if let Some(path) = &wanted.unread
        && !seen.files.contains_key(path)
    {
        found.note(path, Kind::Missing);
    }
    if !seen.scheduled.directory {
        found.note(&wanted.directory, Kind::Missing);
    }
    match (seen.scheduled.active, seen.scheduled.enabled) {
        (true, true) => {}
        (false, _) => found.note(TIMER, Kind::Stopped),
        (true, false) => found.note(TIMER, Kind::NotEnabled),
    }
    found
}

/// Brings it into place, or takes it away.
pub(crate) fn put(script: Script, wanted: Option<&Wanted>, layout: &Layout) -> Script {
    let cluster = layout.cluster();
    let script = script
        .set("snapshots_of", cluster.as_str())
        .line(include_str!("../../shared/scripts/scheduled_snapshots.sh"));
    let Some(wanted) = wanted else {
        return script.line("remove_snapshots \"$snapshots_of\" keep_data");
    };
    let files = wanted.files.iter();
    let script = files
        .fold(script, |script, file| file.put(script, layout))
        .line("stop_copying \"$snapshots_of\"");
    let left = left_over(Some(wanted), layout).into_iter();
    let script = left
        .fold(script, |script, path| script.set("left", path).line("rm -f \"$left\""))
        .set("snapshot_directory", &wanted.directory)
        .set("timer", scheduled::timer_name(cluster))
        .line(PRIVILEGE)
        .line("only_roots \"$snapshot_directory\"")
        .line("(umask 022; mkdir -p \"$(dirname \"$snapshot_directory\")\")")
        .line("[ -d \"$snapshot_directory\" ] || mkdir -m 0700 \"$snapshot_directory\"")
        .line("claim_folder \"$snapshots_of\" \"$snapshot_directory\"")
        // Enabling has systemd read its units anew, and only a timer that is started again goes by another schedule at once.
        .line("systemctl --quiet enable \"$timer\" 2>/dev/null")
        .line("systemctl daemon-reload")
        .line("systemctl restart \"$timer\"");
    match wanted
        .files
        .iter()
        .any(|file| file.path == copying::service_file(cluster))
    {
        // A snapshot may still lack its copy.
        true => script
            .set("copier", copying::service_name(cluster))
            .line("systemctl start --no-block \"$copier\""),
        false => script,
    }
}

/// What an observing script needs to know. Whether something on the server is in the way is looked at where it is asked for.
pub(crate) fn given(script: Script, member: &MemberModel, layout: &Layout, look: Look<'_>) -> Script {
    let model = member.snapshots.as_ref();
    let schedule = model.filter(|_| look.obstacles).map(|model| model.schedule.as_str());
    let directory = model.map(|model| model.directory(layout)).unwrap_or_default();
    let version = Version::parse(&member.version).ok();
    script
        .set("timer", scheduled::timer_name(layout.cluster()))
        .set("schedule", schedule.unwrap_or_default())
        .set("snapshot_directory", directory)
        .set("reader", version.as_ref().map_or("etcdctl", restoring::tool))
}

#[cfg(test)]
mod tests;
