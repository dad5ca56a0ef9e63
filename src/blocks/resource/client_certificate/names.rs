//! Refuses a plan that moves a common name from one certificate to another.

use std::collections::BTreeSet;

use super::client_ca_certificate;
use super::warnings;
use crate::config::schema::certificate::CERTIFICATE;
use crate::core::access::certificate_names::NameChange;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Records a create, a rename or a delete. A name that is unknown counts in the plan during the apply.
pub(super) fn record_and_check(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let [lost, gained] = [prior, planned].map(|block| block.known(CERTIFICATE.common_name()).map(str::to_owned));
    if lost == gained || planned.get(CERTIFICATE.common_name()).is_unknown() {
        return None;
    }
    let change = NameChange { lost, gained };
    // In a rotation, the other resource may know either CA.
    let cas =
        BTreeSet::from_iter([prior, planned].into_iter().filter_map(|block| client_ca_certificate(block).as_str()));
    let moved =
        cas.into_iter().filter_map(|ca| connections.session_without_token(ca).certificate_names.record(change.clone()));
    moved.min().map(|name| warnings::certificate_name_moves(&name))
}
