//! Refuses a `cluster` argument that lacks an attribute without which a block would put data in the wrong place.

use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// `block` is a type name. The resource and the action `etcd_snapshot` share theirs.
pub fn check(block: &str, config: &Value) -> Option<Diagnostic> {
    let needed = match block {
        "etcd_member" => &[CLUSTER.default_data_dir(), CLUSTER.snapshot_series()][..],
        "etcd_snapshot" => &[CLUSTER.snapshot_series()],
        _ => return None,
    };
    let cluster = config.get(MEMBER.cluster());
    cluster.as_map()?;
    let missing = needed.iter().filter(|field| cluster.get(**field).is_null()).map(|field| format!("`{field}`"));
    let missing = Some(Vec::from_iter(missing).join(" and ")).filter(|missing| !missing.is_empty())?;
    let detail = format!(
        "`cluster` lacks {missing}, which {block} needs. This step changed nothing. Pass the whole `etcd_cluster.<name>`, or copy {missing} from it \
         into the object that you pass."
    );
    Some(Diagnostic::error("The cluster argument is incomplete", detail).at(MEMBER.cluster()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_and_snapshots_need_the_attributes_and_may_wait_for_them() {
        let is_refused = |block: &str, dir: Value, series: Value| {
            let cluster = Value::object([("default_data_dir", dir), ("snapshot_series", series)]);
            check(block, &Value::object([("cluster", cluster)])).is_some()
        };
        assert!(is_refused("etcd_member", Value::Null, "3fa9c2d1".into()));
        assert!(is_refused("etcd_member", "/var/lib/etcd/main".into(), Value::Null));
        assert!(is_refused("etcd_snapshot", Value::Unknown, Value::Null));
        assert!(!is_refused("etcd_member", Value::Unknown, Value::Unknown));
        assert!(!is_refused("etcd_snapshot", Value::Null, "3fa9c2d1".into()));
        assert!(!is_refused("etcd_key", Value::Null, Value::Null));
        assert!(check("etcd_member", &Value::object([("cluster", Value::Unknown)])).is_none());
    }
}
