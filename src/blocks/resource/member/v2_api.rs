//! The keys of etcd's v2 API are in no database, so a recovery or a restore loses them.

use super::warnings;
use crate::config::schema::member::MEMBER;
use crate::etcd::yaml;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// A warning if the member has the v2 API enabled, and its cluster is being recovered or restored, or has no quorum and
/// is therefore advised to recover.
pub(super) fn v2_keys_lost_warning(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let has_v2_api = *yaml::parse_options(prior.known(MEMBER.configuration())?).ok()?.get("enable-v2")? == true;
    let token = prior.known(MEMBER.cluster().token()).filter(|_| has_v2_api)?;
    let starts_over = planned.known(MEMBER.cluster().token()) != Some(token);
    (starts_over || connections.cluster_session(token).cluster_observations.refresh_found_no_quorum())
        .then(warnings::v2_keys_lost)
}
