//! Plans the attributes `restore` and `restored`.

use super::refusals::ClusterRefusal;
use super::warnings::Warning;
use crate::etcd::snapshot::Facts;
use crate::plugin::declare::object;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};
use crate::reconcile::establish::Obstacle;
use crate::shared::model::cluster::RestoreModel;
use crate::shared::model::founding::FOUNDED;
use crate::shared::schema::cluster::{CLUSTER, RESTORED};
use crate::shared::snapshot::stores::Stores;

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
    Some(ClusterRefusal::ClusterRestoreChanged.into())
}

/// Says why a snapshot can't be used.
pub(super) fn unusable(why: &str) -> Diagnostic {
    let text = format!("{why}. Nothing was changed on any server.");
    let code: &'static str = Obstacle::Snapshot(why.to_owned()).into();
    Diagnostic::error("This snapshot can't be restored", text)
        .at(CLUSTER.restore().snapshot_file())
        .coded(Some(code))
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
