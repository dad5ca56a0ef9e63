//! Finds the CAs' private keys for a member: in its own arguments, in its cluster, or in the provider's configuration.

use super::MemberResource;
use super::schema::MemberModel;
use crate::config::field::Field;
use crate::config::model::ca_checks::check_ca_private_key;
use crate::config::model::ca_keys::{CaKeys, joined_keys};
use crate::config::schema::cluster::{CA, CLUSTER_CAS, CaModel};
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

const KEY_ARGUMENTS: [(Field<String>, Field<CaModel>); 2] =
    [(MEMBER.peer_ca_private_key_wo(), CLUSTER_CAS.peer()), (MEMBER.client_ca_private_key_wo(), CLUSTER_CAS.client())];

impl MemberResource {
    pub(super) fn ca_keys(&self, config: &Value, member: &MemberModel) -> CaKeys {
        let [peer, client] = self
            .ca_key_candidates(config, &member.cluster.name)
            .map(|sources| joined_keys(sources.iter().filter_map(Value::as_str)));
        CaKeys { peer, client }
    }

    /// An error for each CA whose key is missing, although the member has an argument for it.
    pub(super) fn check_ca_keys(&self, planned: &Value, config: &Value) -> Diagnostics {
        let cluster = planned.get(MEMBER.cluster());
        let candidates = self.ca_key_candidates(config, planned.known(MEMBER.cluster().name()).unwrap_or_default());
        let errors = KEY_ARGUMENTS.into_iter().zip(candidates).filter_map(|((argument, kind), [own, others @ ..])| {
            check_ca_private_key(cluster, kind, own.as_str(), &others, Some(argument))
        });
        errors.collect()
    }

    /// Whether the private keys of both the peer CA and the client CA are available. `None` if that depends on a value
    /// that is not known yet.
    pub(super) fn has_both_ca_keys(&self, config: &Value, cluster: &str) -> Option<bool> {
        let candidates = self.ca_key_candidates(config, cluster);
        if candidates.iter().any(|sources| sources.iter().all(Value::is_null)) {
            return Some(false);
        }
        let is_given = |sources: &[Value; 3]| sources.iter().any(|key| key.as_str().is_some());
        candidates.iter().all(is_given).then_some(true)
    }

    /// The possible values of the peer CA's key and of the client CA's key: from the member,
    /// from its cluster, and from the provider's configuration.
    fn ca_key_candidates(&self, config: &Value, cluster: &str) -> [[Value; 3]; 2] {
        let [peer, client] = match self.connections.ca_keys_if_known(cluster) {
            Some(keys) => [keys.peer_private_key, keys.client_private_key].map(Value::from),
            None => [Value::Unknown, Value::Unknown],
        };
        let cas = config.get(MEMBER.cluster().certificate_authorities());
        [(KEY_ARGUMENTS[0], peer), (KEY_ARGUMENTS[1], client)].map(|((argument, kind), provider_key)| {
            let cluster_key = match cas.is_unknown() || cas.get(kind).is_unknown() {
                true => Value::Unknown,
                false => cas.get(kind).get(CA.private_key()).clone(),
            };
            [config.get(argument).clone(), cluster_key, provider_key]
        })
    }
}
