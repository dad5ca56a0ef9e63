//! Refuses a `cluster` argument that lacks an attribute without which a block would put data in the wrong place.

use super::k3s::{has_embedded_etcd, is_k3s_cluster};
use crate::config::field::Field;
use crate::config::refusals;
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub fn check(config: &Value, needed: &[Field<String>]) -> Option<Diagnostic> {
    let cluster = config.get(MEMBER.cluster());
    cluster.as_map()?;
    // k3s with its embedded etcd has no such attributes to copy, and `k3s::support` refuses it with better advice.
    if is_k3s_cluster(cluster) && has_embedded_etcd(cluster) != Some(false) {
        return None;
    }
    let missing = needed.iter().filter(|field| cluster.get(**field).is_null()).map(|field| format!("`{field}`"));
    let missing = Vec::from_iter(missing).join(" and ");
    (!missing.is_empty()).then(|| refusals::cluster_argument_incomplete(&missing))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::schema::cluster::CLUSTER;

    #[test]
    fn only_a_null_attribute_is_refused() {
        let is_refused =
            |cluster: Value| check(&Value::object([("cluster", cluster)]), &[CLUSTER.snapshot_series()]).is_some();
        let with_series = |series: Value| Value::object([("snapshot_series", series)]);
        assert!(is_refused(with_series(Value::Null)));
        assert!(
            ![with_series("3fa9c2d1".into()), with_series(Value::Unknown), Value::Unknown].into_iter().any(is_refused)
        );
    }
}
