//! The plan's warning that a delete also removes the server's local volumes.

use super::warnings;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::k3s::K3S_SERVER;
use crate::fleet::terraform_command::has_replace_option_for_k3s_server;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// The server's name, if `on_destroy` is `delete_data`, so that a delete removes its local volumes.
fn server_name_if_destroy_deletes_data(state: &Value) -> Option<&str> {
    let deletes = state.known(K3S_SERVER.on_destroy()) == Some("delete_data");
    state.known(K3S_SERVER.server()).filter(|_| deletes)
}

pub(super) fn volume_loss_warning_for_delete(prior: &Value) -> Diagnostics {
    let warning = server_name_if_destroy_deletes_data(prior).map(warnings::k3s_volumes_deleted);
    warning.into_iter().collect()
}

fn keeps_data_on_destroy(planned: &Value) -> bool {
    planned.known(K3S_SERVER.on_destroy()) == Some("keep_data")
}

/// Adds a flag to the private state of a create if `on_destroy` is `keep_data`. A replacement then keeps the volumes if
/// either the state or the configuration has `keep_data`.
pub(super) fn with_keep_data_flag(prior: &Value, planned: &Value, private: Vec<u8>) -> Vec<u8> {
    if prior.is_null() && keeps_data_on_destroy(planned) {
        PrivateState::decode(&private).with_flag(PrivateFlag::K3sReplacementKeepsData).encode()
    } else {
        private
    }
}

/// Warns of deleted volumes in a plan that replaces the server, or that sets `delete_data`. Terraform plans a
/// replacement twice, and shows only the warnings of the first plan. That plan can't see `replace_triggered_by`, which
/// is why setting `delete_data` warns too.
pub(super) fn volume_loss_warning_for_plan(prior: &Value, planned: &Value) -> Diagnostics {
    match server_name_if_destroy_deletes_data(prior) {
        None => volume_loss_warning_for_delete(planned),
        Some(_) if !keeps_data_on_destroy(planned) && has_replace_option_for_k3s_server() => {
            volume_loss_warning_for_delete(prior)
        }
        Some(_) => Diagnostics::new(),
    }
}
