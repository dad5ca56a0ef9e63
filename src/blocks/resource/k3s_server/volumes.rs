//! The plan's warning that a delete takes the server's local volumes along.

use super::warnings::Warning;
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::schema::k3s::K3S_SERVER;
use crate::fleet::command::replaces_k3s_server;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// The server of a state whose delete takes its volumes.
fn deleting(state: &Value) -> Option<&str> {
    let deletes = state.known(K3S_SERVER.on_destroy()) == Some("delete_data");
    state.known(K3S_SERVER.server()).filter(|_| deletes)
}

pub(super) fn of_delete(prior: &Value) -> Diagnostics {
    let warning = deleting(prior).map(|server| Warning::VolumesDeleted { server }.into());
    warning.into_iter().collect()
}

/// The plan of a tainted server's successor does not get the state that it replaces, so the refresh notes it.
pub(super) fn note(connections: &Connections, state: &Value) {
    if let Some((id, server)) = state.known(K3S_SERVER.cluster().id()).zip(deleting(state)) {
        connections.session(id).plans.note_member(server);
    }
}

fn keeps(planned: &Value) -> bool {
    planned.known(K3S_SERVER.on_destroy()) == Some("keep_data")
}

/// The private state of a create. A replacement keeps the volumes if either the state or the configuration says so.
pub(super) fn noted(prior: &Value, planned: &Value, private: Vec<u8>) -> Vec<u8> {
    match prior.is_null() && keeps(planned) {
        true => PrivateState::read(&private).with(Note::KeepsData).write(),
        false => private,
    }
}

pub(super) fn of_plan(connections: &Connections, prior: &Value, planned: &Value) -> Diagnostics {
    if keeps(planned) {
        return Diagnostics::new();
    }
    // Under `-replace`, Terraform plans twice, and shows only the warnings of the first plan.
    if !prior.is_null() && replaces_k3s_server() {
        return of_delete(prior);
    }
    let place = planned
        .known(K3S_SERVER.cluster().id())
        .zip(planned.known(K3S_SERVER.server()));
    let replaced = place.filter(|(id, server)| prior.is_null() && connections.session(id).plans.has_member(server));
    let warning = replaced.map(|(_, server)| Warning::VolumesDeleted { server }.into());
    warning.into_iter().collect()
}
