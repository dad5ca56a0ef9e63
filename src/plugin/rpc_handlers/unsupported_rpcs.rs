//! The errors for features that the provider's blocks don't support.

use super::Service;
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::proto::tfplugin6::move_resource_state;

impl Service {
    pub(super) fn refuse_move_resource_state(&self, request: &move_resource_state::Request) -> Diagnostics {
        let from = &request.source_type_name;
        let to = &request.target_type_name;
        if let Err(unknown_type) = self.catalog.resource(to) {
            return unknown_type;
        }
        let detail = format!(
            "No resource of another type or provider can be moved to {to}. Use a `removed` block for the old \
             resource, and import the new resource if its type supports import."
        );
        Diagnostic::error(format!("{from} cannot be moved to {to}"), detail).into()
    }
}
