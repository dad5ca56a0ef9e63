//! The attribute `replaced_tokens`, with which the members of a cluster stop those of the clusters before it.

use super::recovery::PlannedRecovery;
use super::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::etcd::replaced_cluster::TokenDigest;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Adds the token that a recovery or a rollback gives up. Refuses a return to an earlier one, for which servers may
/// still show that it was replaced.
pub(super) fn plan(prior: &Value, planned: &mut Value, recovery: Option<&PlannedRecovery>) -> Option<Diagnostic> {
    let earlier = prior.get(CLUSTER.replaced_tokens());
    let Some(recovery) = recovery else {
        planned.set(CLUSTER.replaced_tokens(), earlier.clone());
        return None;
    };
    let digest = |token| Value::from(TokenDigest::new(prior.known(CLUSTER.name()).unwrap_or_default(), token).as_str());
    let mut digests = earlier.as_list().unwrap_or_default().to_vec();
    let is_return = digests.contains(&digest(&recovery.new_token));
    digests.push(digest(&recovery.old_token));
    planned.set(CLUSTER.replaced_tokens(), digests);
    is_return.then(refusals::recovery_same_token)
}

#[cfg(test)]
mod tests {
    use super::super::recovery::RecoverySource;
    use super::*;

    /// The state after a rollback from one token to another, and whether the plan is refused.
    fn roll_back(prior: &Value, old_token: &str, new_token: &str) -> (Value, bool) {
        let recovery = PlannedRecovery {
            old_token: old_token.into(),
            new_token: new_token.into(),
            servers_declared_lost: Default::default(),
            source: RecoverySource::SnapshotFile(String::new()),
        };
        let mut planned = prior.clone();
        let is_refused = plan(prior, &mut planned, Some(&recovery)).is_some();
        (planned, is_refused)
    }

    #[test]
    fn only_a_return_to_an_earlier_token_is_refused() {
        let (second, is_refused) = roll_back(&Value::object([("name", "main".into())]), "one", "two");
        assert!(!is_refused);
        let (third, is_refused) = roll_back(&second, "two", "three");
        assert!(!is_refused);
        assert!(roll_back(&third, "three", "one").1 && roll_back(&third, "three", "two").1);

        let mut later = Value::object([("replaced_tokens", Value::Unknown)]);
        assert!(plan(&third, &mut later, None).is_none());
        assert_eq!(later.get("replaced_tokens").as_list().map(<[Value]>::len), Some(2));
    }
}
