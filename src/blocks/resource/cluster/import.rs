//! Import of a cluster that this provider made and that no state knows of any more.

use std::collections::BTreeMap;

use super::warnings::Warning;
use super::{ClusterResource, plan};
use crate::blocks::import::{FoundMember, find, given, refused};
use crate::config::model::cluster as model;
use crate::config::model::founding::FOUNDED;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::identity::IDENTITY;
use crate::plugin::block::{ImportRequest, ImportResponse};
use crate::plugin::declare::object;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

pub(super) fn identity() -> Vec<Attribute> {
    vec![
        IDENTITY.name().attribute(),
        IDENTITY.servers().attribute(),
        IDENTITY.adopted_from().attribute(),
    ]
}

/// The identity of a state. The servers are for the import only: they come and go.
pub(super) fn identity_of(state: &Value) -> Value {
    object!(IDENTITY {
        name: state.get(CLUSTER.name()).clone(),
        servers: Value::Null,
        adopted_from: Value::Null
    })
}

impl ClusterResource {
    pub(super) async fn take_over(&self, request: &ImportRequest) -> ImportResponse {
        self.found(request).await.into()
    }

    async fn found(&self, request: &ImportRequest) -> Result<(Value, Diagnostics), Diagnostics> {
        let given = given::cluster(request, "etcd_cluster")?;
        let found = find(&self.connections, &given).await?;
        let mut diagnostics: Diagnostics = lost_names(&found.members).into_iter().collect();
        let mut state = found.cluster;
        let topology = model::topology(&state, &Path::root(), &mut diagnostics);
        let Some(topology) = topology else {
            diagnostics.append(refused("etcd_cluster", "These servers can't form a cluster."));
            return Err(diagnostics);
        };
        state.set(CLUSTER.id(), given.cluster.as_str());
        state.set(CLUSTER.members(), plan::members(&topology));
        let foreign = given.adopted_from.is_some();
        // A running cluster was founded, wherever its data is. For the rest, the read that follows looks at the servers.
        state.set(CLUSTER.founding(), if foreign { FOUNDED.into() } else { Value::Null });
        let keys = self.connections.authority_keys(&given.cluster);
        let secured = !state.get(CLUSTER.certificate_authorities()).is_null();
        if secured && (keys.peer_private_key.is_none() || keys.client_private_key.is_none()) {
            let cluster = given.cluster.as_str();
            diagnostics.push(Warning::AuthorityKeysUnknown { cluster, foreign }.into());
        }
        Ok((state, diagnostics))
    }
}

/// A warning for clients that know members by names which no certificate of this provider's has.
fn lost_names(members: &BTreeMap<String, FoundMember>) -> Option<Diagnostic> {
    let with = members.iter().filter(|(_, member)| !member.lost_names.is_empty());
    let list: Vec<String> = with
        .map(|(server, member)| format!("{server}: {}", member.lost_names.join(", ")))
        .collect();
    (!list.is_empty()).then(|| Warning::NamesLost { list }.into())
}
