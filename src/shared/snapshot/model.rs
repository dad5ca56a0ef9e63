//! What a configuration says about a snapshot.

use serde::Deserialize;

use crate::etcd::snapshot::encryption::is_recipient;
use crate::membership::snapshot::Retention;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Schema, Type};
use crate::plugin::value::Value;
use crate::s3::Location;
use crate::shared::model::cluster::{self, ClusterModel};
use crate::shared::model::durations::SNAPSHOT_AGE;
use crate::shared::model::mocked::without_mocked_ports;
use crate::shared::model::reference::remember_cluster;
use crate::shared::model::timeouts;

/// Where snapshots go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// To this file.
    File(String),
    /// Into this folder, each under a name of its own.
    Folder(String),
}

impl Place {
    /// The file or the folder.
    pub fn path(&self) -> &str {
        let (Self::File(path) | Self::Folder(path)) = self;
        path
    }
}

/// A snapshot as plan and state have it.
#[derive(Clone, Debug, Deserialize)]
pub struct SnapshotModel {
    /// Its cluster.
    pub cluster: ClusterModel,
    /// Its file.
    #[serde(default)]
    pub path: Option<String>,
    /// The folder of its file.
    #[serde(default)]
    pub directory: Option<String>,
    /// How many stay in that folder.
    #[serde(default)]
    pub keep: Option<usize>,
    /// How long they stay there.
    #[serde(default)]
    pub max_age: Option<String>,
    /// The public keys that it is encrypted for.
    #[serde(default)]
    pub age_recipients: Option<Vec<String>>,
}

impl SnapshotModel {
    /// Which earlier snapshots stay.
    pub fn retention(&self) -> Retention {
        Retention {
            keep: self.keep,
            max_age: self.max_age.as_deref().and_then(|text| SNAPSHOT_AGE.parse(text).ok()),
        }
    }

    /// Where it goes.
    pub fn place(&self) -> Option<Place> {
        match (&self.path, &self.directory) {
            (Some(path), None) => Some(Place::File(path.into())),
            (None, Some(directory)) => Some(Place::Folder(directory.into())),
            _ => None,
        }
    }
}

/// Where a snapshot goes, and from which member it is: the same for the resource and what else takes snapshots.
pub fn shared_attributes() -> Vec<Attribute> {
    let mut cluster_attributes = cluster::shared_attributes();
    cluster_attributes.extend(cluster::attributes_without_keys());
    vec![
        Attribute::object("cluster", cluster_attributes)
            .required()
            .describe("The cluster: `etcd_cluster.<name>`. Private keys are left out, and are in no state here."),
        Attribute::string("path")
            .describe("The file for the snapshot: on this machine, or `s3://bucket/key`. Another snapshot replaces the whole file."),
        Attribute::string("directory").describe(
            "In place of `path`: a folder on this machine, or `s3://bucket/folder`. Each snapshot gets a name of cluster, time and revision in it, such as \
             `main-20260131T235959Z-r4711.db`.",
        ),
        Attribute::number("keep").describe(
            "With `directory`: how many snapshots of this cluster stay in it. When there are more, the oldest are deleted. Default: all.",
        ),
        Attribute::string("max_age").describe(
            "With `directory`: older snapshots of this cluster are deleted after a new one is stored. A duration such as `30d`. Default: no limit.",
        ),
        Attribute::list("age_recipients", Type::String).describe(
            "With a bucket: public keys of age (`age1…`). The provider encrypts the snapshot for them before the upload. Default: not encrypted.",
        ),
    ]
}

/// The schema of the resource.
pub fn schema() -> Schema {
    let fact = |name, description| Attribute::string(name).computed().use_state().describe(description);
    let number = |name, description| Attribute::number(name).computed().use_state().describe(description);
    let mut attributes = shared_attributes();
    attributes.extend([
        Attribute::string("member").or_computed().use_state().describe(
            "The server whose member it is taken from. Default: a healthy voting member that has caught up and does not lead. The one that is \
             named here is taken even if it has lost its quorum.",
        ),
        Attribute::map("triggers", Type::String)
            .describe("Any texts. When one of them changes, the next apply takes another snapshot."),
        Attribute::string("on_destroy").default("keep").describe(
            "When this resource is destroyed, `keep` (the default) keeps the file, and `delete` deletes it.",
        ),
        fact("id", "The file."),
        fact("file", "The file with the snapshot."),
        number("revision", "The revision of the newest change in it."),
        number("size", "Its size in bytes, before any encryption."),
        fact("sha256", "The SHA-256 of the file before any encryption, in hexadecimal."),
        fact("cluster_id", "etcd's ID of the cluster, in hexadecimal."),
        fact("etcd_version", "The version of etcd that the member ran."),
        fact("taken_at", "When it was taken, in RFC 3339."),
        timeouts::attribute(&[
            ("create", "How long a snapshot may take. Default: `1h`."),
            ("update", "How long another snapshot may take. Default: `1h`."),
        ]),
    ]);
    Schema {
        version: 0,
        description: "A snapshot of an etcd cluster in a bucket, or on the machine that runs Terraform. It is taken from one healthy member through the \
                      SSH connection to its server, and checked.",
        attributes: remember_cluster(attributes),
    }
}

/// What the schema computes again with each snapshot.
pub const TAKEN: [&str; 8] = [
    "id",
    "file",
    "revision",
    "size",
    "sha256",
    "cluster_id",
    "etcd_version",
    "taken_at",
];

/// Checks an attribute with a file or folder.
pub fn validate_path(config: &Value, name: &str) -> Option<Diagnostic> {
    let text = match config.get(name).as_str()? {
        "" => "It is empty.".to_owned(),
        path if Location::is_meant(path) => format!("It names no place in a bucket: {}.", Location::parse(path).err()?),
        _ => return None,
    };
    Some(Diagnostic::error(format!("Invalid {name}"), text).at(Path::of(name)))
}

/// Checks `max_age` and `age_recipients` of an object. `at` gives the path of one of its attributes.
pub fn validate_age_and_recipients(object: &Value, at: impl Fn(&'static str) -> Path) -> Diagnostics {
    let age = object.get("max_age").as_str();
    let age = age.and_then(|text| SNAPSHOT_AGE.read(text, "Invalid max_age", at("max_age")).err());
    let good = |one: &Value| one.is_unknown() || one.as_str().is_some_and(is_recipient);
    let invalid = object
        .get("age_recipients")
        .as_list()
        .filter(|all| all.is_empty() || !all.iter().all(good));
    // The value is not repeated: it may be the private key.
    let text = "It needs one or more public keys that begin with age1. `age-keygen -y KEY_FILE` prints the public key.";
    let recipients = invalid.map(|_| Diagnostic::error("Invalid age_recipients", text).at(at("age_recipients")));
    age.into_iter().chain(recipients).collect()
}

/// Checks where it is to go.
pub fn validate_place(config: &Value, diagnostics: &mut Diagnostics) {
    diagnostics.append(
        ["path", "directory"]
            .iter()
            .filter_map(|name| validate_path(config, name))
            .collect(),
    );
    diagnostics.append(validate_age_and_recipients(config, Path::of));
    let (path, directory, keep) = (config.get("path"), config.get("directory"), config.get("keep"));
    let mut wrong = |attribute: &str, text: &str| {
        diagnostics.push(Diagnostic::error(format!("Invalid {attribute}"), text).at(Path::of(attribute)));
    };
    match (path.is_null(), directory.is_null()) {
        (true, true) => wrong("path", "One of path and directory has to say where the snapshot goes."),
        (false, false) => wrong("directory", "Only one of path and directory can be set."),
        _ => {}
    }
    if !path.is_null() && !config.get("max_age").is_null() {
        wrong("max_age", "It is for the snapshots in a directory; a path has one.");
    }
    let is_local = path
        .as_str()
        .or(directory.as_str())
        .is_some_and(|path| !Location::is_meant(path));
    if is_local && config.get("age_recipients").as_list().is_some() {
        wrong(
            "age_recipients",
            "Only snapshots for a bucket are encrypted. Use a path that begins with s3://.",
        );
    }
    if path
        .as_str()
        .is_some_and(|path| path.ends_with('/') || Location::parse(path).is_ok_and(|at| at.is_whole_bucket()))
    {
        wrong("path", "It is a folder. Use directory for one.");
    }
    if keep.is_null() || keep.is_unknown() {
        return;
    }
    if keep.as_i64().is_none_or(|keep| keep < 1) {
        wrong("keep", "It has to be a whole number, 1 at least.");
    }
    if !path.is_null() {
        wrong("keep", "It counts the snapshots in a directory; a path has one.");
    }
}

/// Checks what the configuration alone tells.
pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = timeouts::validate(config);
    let named = without_mocked_ports(config.get("cluster"));
    let topology = cluster::topology(&named, &Path::of("cluster"), &mut diagnostics);
    validate_place(config, &mut diagnostics);
    if let Some(choice) = config.get("on_destroy").as_str()
        && !["keep", "delete"].contains(&choice)
    {
        let text = format!("{choice:?} is neither \"keep\" nor \"delete\".");
        diagnostics.push(Diagnostic::error("Invalid on_destroy", text).at(Path::of("on_destroy")));
    }
    if let (Some(topology), Some(member)) = (topology, config.get("member").as_str())
        && topology.find(member).is_err()
    {
        let names: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
        let text = format!(
            "The cluster has no server {member:?}. Its servers are: {}.",
            names.join(", ")
        );
        diagnostics.push(Diagnostic::error("No such server in the cluster", text).at(Path::of("member")));
    }
    diagnostics
}

/// Whether a plan needs another snapshot than the one that the state has.
pub fn needs_another(prior: &Value, planned: &Value, config: &Value) -> bool {
    let differs = |names: &[&str]| prior.at(names) != planned.at(names);
    let other_member = !config.get("member").is_null() && differs(&["member"]);
    ["path", "directory", "triggers", "age_recipients"]
        .iter()
        .any(|name| differs(&[name]))
        || differs(&["cluster", "name"])
        || differs(&["cluster", "token"])
        || other_member
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn another_one_is_taken_when_something_asks_for_it() {
        let block = |trigger: &str, servers: &str| {
            let cluster = Value::object([
                ("name", "main".into()),
                ("token", "t".into()),
                ("servers", servers.into()),
            ]);
            Value::object([
                ("cluster", cluster),
                ("path", "a.db".into()),
                ("triggers", Value::object([("version", trigger.into())])),
                ("member", "a1".into()),
            ])
        };
        let config = Value::object([("member", Value::Null)]);
        assert!(!needs_another(&block("1", "one"), &block("1", "two"), &config));
        assert!(needs_another(&block("1", "one"), &block("2", "one"), &config));
        let mut other = block("1", "one");
        other.set("member", "b1");
        assert!(!needs_another(&block("1", "one"), &other, &config));
        assert!(needs_another(
            &block("1", "one"),
            &other,
            &Value::object([("member", "b1".into())])
        ));
    }

    #[test]
    fn it_goes_to_one_place() {
        let wrong = |pairs: &[(&str, Value)]| {
            let mut config = Value::Map(BTreeMap::new());
            pairs.iter().for_each(|(name, value)| config.set(name, value.clone()));
            let mut diagnostics = Diagnostics::new();
            validate_place(&config, &mut diagnostics);
            diagnostics.has_errors()
        };
        assert!(wrong(&[]));
        assert!(wrong(&[("path", "a".into()), ("directory", "b".into())]));
        assert!(wrong(&[("path", "a/".into())]));
        assert!(wrong(&[("path", "a".into()), ("keep", 2.into())]));
        assert!(wrong(&[("directory", "b".into()), ("keep", 0.into())]));
        assert!(!wrong(&[("directory", "b".into()), ("keep", 1.into())]));
        assert!(!wrong(&[("path", Value::Unknown)]));
        assert!(wrong(&[("path", "s3://backups".into())]));
        assert!(wrong(&[("directory", "gs://backups".into())]));
        let bucket = ("directory", Value::from("s3://backups"));
        assert!(wrong(&[bucket.clone(), ("max_age", "1m".into())]));
        assert!(wrong(&[bucket.clone(), ("age_recipients", vec![].into())]));
        assert!(wrong(&[
            bucket.clone(),
            ("age_recipients", vec!["age1; id".into()].into())
        ]));
        assert!(wrong(&[
            ("directory", "b".into()),
            ("age_recipients", vec![Value::Unknown].into())
        ]));
        assert!(!wrong(&[
            bucket,
            ("max_age", "30d".into()),
            ("age_recipients", vec![Value::Unknown].into())
        ]));
    }
}
