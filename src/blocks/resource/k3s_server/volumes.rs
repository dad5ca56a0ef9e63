//! The plan's warning that a delete takes the server's local volumes along.

use super::warnings::Warning;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::k3s::K3S_SERVER;
use crate::fleet::terraform_command::replaces_k3s_server;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// The server of a state whose delete takes its volumes.
fn server_if_deleting_data(state: &Value) -> Option<&str> {
    let deletes = state.known(K3S_SERVER.on_destroy()) == Some("delete_data");
    state.known(K3S_SERVER.server()).filter(|_| deletes)
}

pub(super) fn delete_warning(prior: &Value) -> Diagnostics {
    let warning = server_if_deleting_data(prior).map(|server| Warning::VolumesDeleted { server }.into());
    warning.into_iter().collect()
}

fn keeps_data_on_destroy(planned: &Value) -> bool {
    planned.known(K3S_SERVER.on_destroy()) == Some("keep_data")
}

/// The private state of a create. A replacement keeps the volumes if either the state or the configuration says so.
pub(super) fn with_keep_data_flag(prior: &Value, planned: &Value, private: Vec<u8>) -> Vec<u8> {
    match prior.is_null() && keeps_data_on_destroy(planned) {
        true => PrivateState::decode(&private)
            .with_flag(PrivateFlag::ReplacementKeepsData)
            .encode(),
        false => private,
    }
}

/// Terraform plans a replacement twice, and shows only the warnings of the first plan. That one can't see `replace_triggered_by`, so the plan that sets
/// `delete_data` warns too.
pub(super) fn plan_warning(prior: &Value, planned: &Value) -> Diagnostics {
    match server_if_deleting_data(prior) {
        None => delete_warning(planned),
        Some(_) if !keeps_data_on_destroy(planned) && replaces_k3s_server() => delete_warning(prior),
        Some(_) => Diagnostics::new(),
    }
}
