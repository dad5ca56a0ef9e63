//! Founding a cluster from a snapshot: the file is read before anything is touched, and brought to every server before any permit is.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use crate::etcd::restoring::{Order, snapshot_folder};
use crate::etcd::snapshot::Facts;
use crate::host::{Host, Script, Upload};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::{Value, from_value};
use crate::shared::model::cluster::{ClusterModel, RestoreModel};
use crate::shared::model::founding::FOUNDED;
use crate::shared::servers::connections::Connections;
use crate::shared::snapshot::stores::{Fetched, Stores};
use crate::topology::{ClusterName, Topology};

/// The attribute `restore`.
pub(super) fn attribute() -> Attribute {
    Attribute::object(
        "restore",
        vec![
            Attribute::string("snapshot_file")
                .required()
                .describe("The snapshot: a file on this machine, or `s3://bucket/key`. If it is encrypted, the provider needs `age_identity`."),
            Attribute::number("bump_revision").describe(
                "The number by which the revision is raised. Everything before it is marked as compacted. So clients that watch the cluster notice \
                 that it went back, and Kubernetes needs that. Give more than the revisions that were lost, such as `1000000000`, and \
                 `1000000000000000` at most. Needs etcd 3.6, or a later release of 3.5. Default: not at all.",
            ),
        ],
    )
    .describe(
        "Founds the cluster from a snapshot, as a new cluster with a token of its own. It has an effect only when the cluster is created.",
    )
}

/// The attribute `restored`.
pub(super) fn computed() -> Attribute {
    let attributes = vec![
        Attribute::string("sha256")
            .computed()
            .describe("The SHA-256 of the file, in hexadecimal."),
        Attribute::number("revision")
            .computed()
            .describe("The revision of the newest change in it."),
        Attribute::number("size").computed().describe("Its size in bytes."),
    ];
    Attribute::object("restored", attributes)
        .computed()
        .use_state()
        .describe("The snapshot that it was founded from. Null for a cluster that was founded empty.")
}

/// A snapshot as `restored` has it.
pub(super) fn value(facts: &Facts) -> Value {
    Value::object([
        ("sha256", facts.sha256.as_str().into()),
        ("revision", facts.revision.into()),
        ("size", i64::try_from(facts.size).unwrap_or(i64::MAX).into()),
    ])
}

/// By how much a revision may be raised. With a larger number it could overflow in etcd.
const BUMP: std::ops::RangeInclusive<i64> = 1..=1_000_000_000_000_000;

/// Checks what the configuration alone tells.
pub(super) fn validate(config: &Value) -> Option<Diagnostic> {
    let bump = config.at(&["restore", "bump_revision"]);
    let wrong = !bump.is_null() && !bump.is_unknown() && bump.as_i64().is_none_or(|bump| !BUMP.contains(&bump));
    let text = "It has to be a whole number from 1 to 1000000000000000: etcd counts no further than 2^63. Leave it out to keep the revision as it is in the snapshot.";
    wrong.then(|| Diagnostic::error("Invalid bump_revision", text).at(at().attribute("bump_revision")))
}

fn at() -> Path {
    Path::of("restore")
}

/// Refines the plan: what the file is, where a cluster is to be founded from it; and that it is of no use to one that is there.
pub(super) async fn refine(stores: &Stores, prior: &Value, planned: &mut Value) -> Diagnostics {
    if !prior.is_null() {
        planned.set("restored", prior.get("restored").clone());
        return changed(prior, planned).into_iter().collect();
    }
    let restore = planned.get("restore");
    if restore.is_null() {
        planned.set("restored", Value::Null);
        return Diagnostics::new();
    }
    let model = from_value::<RestoreModel>(&restore.unknown_as_null());
    let model = model.ok().filter(|model| stores.can_fetch(&model.snapshot_file));
    let (true, Some(model)) = (restore.is_wholly_known(), model) else {
        planned.set("restored", Value::Unknown);
        return Diagnostics::new();
    };
    match stores.fetch(&model.snapshot_file).await {
        Ok(fetched) => {
            planned.set("restored", value(&fetched.facts));
            Diagnostics::new()
        }
        Err(why) => unusable(&why.to_string()).into(),
    }
}

fn changed(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let (before, after) = (prior.get("restore"), planned.get("restore"));
    if before == after {
        return None;
    }
    if prior.get("founding").as_str() == Some(FOUNDED) {
        let text = "The cluster was founded before, and keeps the data that it has. `restore` has no effect any more, and nothing is restored. To go \
                    back to a snapshot, follow \"Go back to a snapshot\" in the guide on disaster recovery.";
        return (!after.is_null()).then(|| Diagnostic::warning("Nothing is restored", text).at(at()));
    }
    let text = "Its servers know what to found it from, and may have begun. Put `restore` back as it was and apply. Nothing was changed.";
    Some(
        Diagnostic::error(
            "A cluster that is being founded can't be founded from something else",
            text,
        )
        .at(at()),
    )
}

/// Says why a snapshot can't be used.
pub(super) fn unusable(why: &str) -> Diagnostic {
    let text = format!("{why}. Nothing was changed on any server.");
    Diagnostic::error("This snapshot can't be restored", text).at(at().attribute("snapshot_file"))
}

/// A snapshot that a cluster is founded from.
pub(super) struct Restoring {
    snapshot: Fetched,
    bump_revision: Option<u64>,
}

impl Restoring {
    /// Reads the cluster's snapshot, all of it; `None` if it has none.
    ///
    /// # Errors
    /// If it is damaged, cut off, or something else.
    pub(super) async fn read(stores: &Stores, cluster: &ClusterModel) -> Result<Option<Self>, String> {
        let Some(restore) = &cluster.restore else {
            return Ok(None);
        };
        Ok(Some(Self {
            snapshot: stores
                .fetch(&restore.snapshot_file)
                .await
                .map_err(|error| error.to_string())?,
            bump_revision: restore.bump_revision,
        }))
    }

    /// What it is.
    pub(super) fn facts(&self) -> &Facts {
        &self.snapshot.facts
    }

    /// What the servers are told.
    pub(super) fn order(&self, cluster: &ClusterModel, topology: &Topology) -> Order {
        Order {
            token: cluster.token().to_owned(),
            snapshot: remote(topology.cluster()),
            bump_revision: self.bump_revision,
            minor: self.snapshot.facts.needs_minor(),
        }
    }

    /// Brings the file to all servers at once; where it is already it stays. Returns the servers that it could not be brought to.
    pub(super) async fn bring(
        &self,
        connections: &Connections,
        cluster: &ClusterModel,
        within: Duration,
    ) -> BTreeMap<String, String> {
        let Ok(name) = ClusterName::parse(&cluster.name) else {
            return BTreeMap::new();
        };
        let brought = cluster.servers.iter().map(|(server, model)| {
            let name = &name;
            async move {
                let brought = async {
                    let host = connections
                        .connect(model, within, false)
                        .await
                        .map_err(|error| error.to_string())?;
                    self.bring_to(&host, name).await
                };
                Some((server.clone(), brought.await.err()?))
            }
        });
        join_all(brought).await.into_iter().flatten().collect()
    }

    async fn bring_to(&self, host: &Host, cluster: &ClusterName) -> Result<(), String> {
        // What is there, and what is made of it, perhaps on the same disk.
        let needed = (self.snapshot.facts.size / 1024 + 1) * 2;
        let prepare = Script::new("making room for the snapshot")
            .set("folder", snapshot_folder(cluster))
            .set("needed", needed.to_string())
            .line(include_str!("make_room.sh"));
        host.run_checked(&prepare).await.map_err(|error| error.to_string())?;
        let upload = Upload {
            from: self.snapshot.file.clone(),
            to: remote(cluster),
            mode: 0o600,
            sha256: self.snapshot.facts.sha256.clone(),
            look_first: true,
        };
        host.upload(&upload).await.map(drop).map_err(|error| error.to_string())
    }
}

fn remote(cluster: &ClusterName) -> String {
    format!("{}/snapshot.db", snapshot_folder(cluster))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_there_is_not_founded_from_something_else() {
        let block = |founding: &str, file: Option<&str>| {
            let restore = file.map_or(Value::Null, |file| Value::object([("snapshot_file", file.into())]));
            Value::object([("founding", founding.into()), ("restore", restore)])
        };
        let said = |founding, before, after| {
            let diagnostic = changed(&block(founding, before), &block(founding, after))?;
            Some(Diagnostics::from(diagnostic).has_errors())
        };
        assert_eq!(said("founded", Some("a.db"), Some("b.db")), Some(false));
        assert_eq!(said("founded", None, Some("b.db")), Some(false));
        assert_eq!(said("founded", Some("a.db"), None), None);
        assert_eq!(said("prepared", None, Some("b.db")), Some(true));
        assert_eq!(said("prepared", Some("a.db"), None), Some(true));
        assert_eq!(said("stranded", Some("a.db"), Some("a.db")), None);
    }
}
