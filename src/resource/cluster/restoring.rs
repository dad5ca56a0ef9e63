//! Founding a cluster from a snapshot: the file is read before anything is touched, and brought to every server before any permit is.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::refusals::Refusal;
use super::warnings::Warning;
use crate::etcd::restoring::{Order, snapshot_folder};
use crate::etcd::snapshot::Facts;
use crate::host::{Host, Script, Upload};
use crate::plugin::declare::object;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};
use crate::reconcile::establish::Obstacle;
use crate::shared::model::cluster::{ClusterModel, RestoreModel};
use crate::shared::model::founding::FOUNDED;
use crate::shared::schema::cluster::{CLUSTER, RESTORED};
use crate::shared::servers::connections::Connections;
use crate::shared::snapshot::stores::{Fetched, Stores};
use crate::topology::{ClusterName, Topology};

/// A snapshot as `restored` has it.
pub(super) fn value(facts: &Facts) -> Value {
    object!(RESTORED {
        sha256: facts.sha256.as_str(),
        revision: facts.revision,
        size: i64::try_from(facts.size).unwrap_or(i64::MAX)
    })
}

/// Adds the snapshot's properties to the plan of a new cluster. For an existing cluster, reports that a snapshot has no effect.
pub(super) async fn refine(stores: &Stores, prior: &Value, planned: &mut Value) -> Diagnostics {
    if !prior.is_null() {
        planned.set(CLUSTER.restored(), prior.get(CLUSTER.restored()).clone());
        return changed(prior, planned).into_iter().collect();
    }
    let restore = planned.get(CLUSTER.restore());
    if restore.is_null() {
        planned.set(CLUSTER.restored(), Value::Null);
        return Diagnostics::new();
    }
    let model = from_value::<RestoreModel>(&restore.unknown_as_null());
    let model = model.ok().filter(|model| stores.can_fetch(&model.snapshot_file));
    let (true, Some(model)) = (restore.is_wholly_known(), model) else {
        planned.set(CLUSTER.restored(), Value::Unknown);
        return Diagnostics::new();
    };
    match stores.fetch(&model.snapshot_file).await {
        Ok(fetched) => {
            planned.set(CLUSTER.restored(), value(&fetched.facts));
            Diagnostics::new()
        }
        Err(why) => unusable(&why.to_string()).into(),
    }
}

fn changed(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let (before, after) = (prior.get(CLUSTER.restore()), planned.get(CLUSTER.restore()));
    if before == after {
        return None;
    }
    if prior.known(CLUSTER.founding()) == Some(FOUNDED) {
        return (!after.is_null()).then(|| Warning::NothingRestored.into());
    }
    Some(Refusal::ClusterRestoreChanged.into())
}

/// Says why a snapshot can't be used.
pub(super) fn unusable(why: &str) -> Diagnostic {
    let text = format!("{why}. Nothing was changed on any server.");
    let code: &'static str = Obstacle::Snapshot(why.to_owned()).into();
    Diagnostic::error("This snapshot can't be restored", text)
        .at(CLUSTER.restore().snapshot_file())
        .coded(Some(code))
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

    pub(super) fn facts(&self) -> &Facts {
        &self.snapshot.facts
    }

    /// The instructions for restoring that the servers get.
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
        // The snapshot and the restored data may be on the same disk.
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
