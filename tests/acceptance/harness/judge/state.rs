//! The clusters that a state file has.

use std::collections::BTreeSet;

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Etcd,
    K3s,
    /// k3s with a `datastore`, which has no member list.
    K3sWithoutEtcd,
}

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(super) kind: Kind,
    pub(super) name: String,
    /// What sets it apart, as its servers have it in a file.
    pub(super) token: String,
    pub(super) servers: BTreeSet<String>,
    /// The servers that have a member in the state.
    pub(super) members: BTreeSet<String>,
    /// Whether it was restored or recovered.
    pub(super) from_other_data: bool,
}

pub(super) fn clusters(state: &Value) -> Vec<Cluster> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let cluster = |kind, member: &str, token: &str, one: &Value| {
        let name = text(&one["name"]);
        let members = objects(state, member).filter_map(|member| {
            let (cluster, server) = member["id"].as_str()?.split_once('/')?;
            (cluster == name && !one["servers"][server].is_null()).then(|| server.to_owned())
        });
        Cluster {
            kind,
            token: text(&one[token]),
            servers: one["servers"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(name, _)| name.clone())
                .collect(),
            members: members.collect(),
            from_other_data: !one["restored"].is_null() || !one["recovery"].is_null(),
            name,
        }
    };
    let etcd = objects(state, "etcd_cluster").map(|one| cluster(Kind::Etcd, "etcd_member", "token", one));
    let k3s = objects(state, "etcd_k3s_cluster").map(|one| {
        let kind = match one["datastore"].is_null() {
            true => Kind::K3s,
            false => Kind::K3sWithoutEtcd,
        };
        cluster(kind, "etcd_k3s_server", "id", one)
    });
    etcd.chain(k3s).collect()
}

/// The attributes of each managed object of a type, in all modules.
fn objects<'a>(state: &'a Value, of_type: &'a str) -> impl Iterator<Item = &'a Value> {
    let list = |value: &'a Value| value.as_array().into_iter().flatten();
    list(&state["resources"])
        .filter(move |resource| resource["mode"] == "managed" && resource["type"] == of_type)
        .flat_map(move |resource| list(&resource["instances"]))
        .map(|object| &object["attributes"])
}
