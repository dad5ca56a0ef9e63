//! A snapshot's configuration.

use crate::config::field::Field;
use crate::config::model::cluster;
use crate::config::model::incomplete_cluster_argument;
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::model::write_only_cluster_argument::with_cluster_whose_servers_are_renewed;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::durations::SNAPSHOT_MAX_AGE_RANGE;
use crate::config::schema::snapshot::SNAPSHOT;
pub use crate::config::schema::snapshot::SnapshotModel;
use crate::core::membership::maintenance::snapshot::Retention;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::store::destination::SnapshotDestination;
use crate::store::store_selection::Stores;

impl SnapshotModel {
    pub fn retention(&self) -> Retention {
        Retention {
            max_count: self.keep,
            max_age: self.max_age.as_deref().and_then(|text| SNAPSHOT_MAX_AGE_RANGE.parse(text).ok()),
        }
    }

    pub fn destination(&self) -> Option<SnapshotDestination> {
        match (&self.path, &self.directory) {
            (Some(path), None) => Some(SnapshotDestination::File(path.into())),
            (None, Some(directory)) => Some(SnapshotDestination::Directory(directory.into())),
            _ => None,
        }
    }
}

pub fn schema() -> Schema {
    Schema {
        version: 0,
        description: "A snapshot of an etcd cluster in a bucket, or on the machine that runs Terraform. The provider takes it from one healthy \
            member over SSH, and verifies it.",
        attributes: with_cluster_whose_servers_are_renewed(SNAPSHOT.attributes()),
    }
}

/// The attributes that are computed again for each snapshot.
pub const ATTRIBUTES_COMPUTED_PER_SNAPSHOT: [Field; 8] = [
    SNAPSHOT.id().untyped(),
    SNAPSHOT.file().untyped(),
    SNAPSHOT.revision().untyped(),
    SNAPSHOT.size().untyped(),
    SNAPSHOT.sha256().untyped(),
    SNAPSHOT.cluster_id().untyped(),
    SNAPSHOT.etcd_version().untyped(),
    SNAPSHOT.taken_at().untyped(),
];

pub fn validate_destination(config: &Value, diagnostics: &mut Diagnostics) {
    // The series is part of each file's name, and decides which files the retention deletes.
    diagnostics.extend(incomplete_cluster_argument::check(config, &[CLUSTER.snapshot_series()]));
    let path = config.get(SNAPSHOT.path());
    let directory = config.get(SNAPSHOT.directory());
    let keep = config.get(SNAPSHOT.keep());
    let mut reject = |attribute: Field, detail: &str| {
        diagnostics.push(Diagnostic::error(format!("Invalid {attribute}"), detail).at(attribute));
    };
    match (path.is_null(), directory.is_null()) {
        (true, true) => {
            reject(SNAPSHOT.path().untyped(), "Set either `path` or `directory` to say where the snapshot is stored.")
        }
        (false, false) => reject(SNAPSHOT.directory().untyped(), "Only one of path and directory can be set."),
        _ => {}
    }
    if !path.is_null() && !config.get(SNAPSHOT.max_age()).is_null() {
        reject(
            SNAPSHOT.max_age().untyped(),
            "`max_age` works only with `directory`, since `path` holds a single snapshot.",
        );
    }

    let is_local = path
        .as_str()
        .or(directory.as_str())
        .is_some_and(|path| Stores::default().store_for_path(path).is_on_local_disk());
    if is_local && config.known(SNAPSHOT.age_recipients()).is_some() {
        reject(
            SNAPSHOT.age_recipients().untyped(),
            "Only snapshots in a bucket can be encrypted. Use a path that begins with s3://, or remove `age_recipients`.",
        );
    }
    if path.as_str().is_some_and(|path| Stores::default().store_for_path(path).is_directory_path(path)) {
        reject(SNAPSHOT.path().untyped(), "`path` names a directory. Use `directory` instead.");
    }
    if !path.is_null() && !keep.is_null() && !keep.is_unknown() {
        reject(SNAPSHOT.keep().untyped(), "`keep` works only with `directory`, since `path` holds a single snapshot.");
    }
}

pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let cluster_value = cluster_without_mocked_ports(config.get(SNAPSHOT.cluster()));
    let topology = cluster::topology(&cluster_value, &SNAPSHOT.cluster().to_path(), &mut diagnostics);
    validate_destination(config, &mut diagnostics);

    if let (Some(topology), Some(member)) = (topology, config.known(SNAPSHOT.member()))
        && topology.find_server(member).is_err()
    {
        let names: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
        let detail = format!("The cluster has no server {member:?}. Its servers are: {}.", names.join(", "));
        diagnostics.push(Diagnostic::error("No such server in the cluster", detail).at(SNAPSHOT.member()));
    }
    diagnostics
}

/// Whether the plan needs a new snapshot, because the destination, the triggers, the recipients, the cluster or the
/// requested member changes.
pub fn needs_new_snapshot(prior: &Value, planned: &Value, config: &Value) -> bool {
    let differs = |field: Field| prior.get(field) != planned.get(field);
    let changes_member = !config.get(SNAPSHOT.member()).is_null() && differs(SNAPSHOT.member().untyped());
    let trigger_fields = [
        SNAPSHOT.path().untyped(),
        SNAPSHOT.directory().untyped(),
        SNAPSHOT.triggers().untyped(),
        SNAPSHOT.age_recipients().untyped(),
        SNAPSHOT.cluster().name().untyped(),
        SNAPSHOT.cluster().token().untyped(),
    ];
    trigger_fields.into_iter().any(differs) || changes_member
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_certain_changes_take_a_new_snapshot() {
        let block = |trigger: &str, servers: &str| {
            let cluster = Value::object([("name", "main".into()), ("token", "t".into()), ("servers", servers.into())]);
            Value::object([
                ("cluster", cluster),
                ("path", "a.db".into()),
                ("triggers", Value::object([("version", trigger.into())])),
                ("member", "a1".into()),
            ])
        };
        let config = Value::object([("member", Value::Null)]);
        assert!(!needs_new_snapshot(&block("1", "one"), &block("1", "two"), &config));
        assert!(needs_new_snapshot(&block("1", "one"), &block("2", "one"), &config));
        let mut other = block("1", "one");
        other.set("member", "b1");
        assert!(!needs_new_snapshot(&block("1", "one"), &other, &config));
        assert!(needs_new_snapshot(&block("1", "one"), &other, &Value::object([("member", "b1".into())])));
    }

    #[test]
    fn a_snapshot_needs_exactly_one_destination() {
        let wrong = |pairs: &[(&str, Value)]| {
            let mut config = Value::Map(BTreeMap::new());
            pairs.iter().for_each(|(name, value)| config.set(name, value.clone()));
            let mut diagnostics = crate::plugin::schema::run_validators(&SNAPSHOT.attributes(), &config);
            validate_destination(&config, &mut diagnostics);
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
        assert!(wrong(&[bucket.clone(), ("age_recipients", vec!["age1; id".into()].into())]));
        assert!(wrong(&[("directory", "b".into()), ("age_recipients", vec![Value::Unknown].into())]));
        assert!(!wrong(&[bucket, ("max_age", "30d".into()), ("age_recipients", vec![Value::Unknown].into())]));
    }
}
