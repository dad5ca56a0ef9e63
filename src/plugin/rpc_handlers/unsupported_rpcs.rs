//! The errors for features that the provider's blocks don't support.

use super::Service;
use crate::diagnostics::{Diagnostic, Diagnostics};
use crate::proto::tfplugin6::move_resource_state;

impl Service {
    pub(super) fn refuse_move_resource_state(&self, request: &move_resource_state::Request) -> Diagnostics {
        let (from, to) = (&request.source_type_name, &request.target_type_name);
        self.catalog.resource(to).map_or_else(
            |absent| absent,
            |_| {
                Diagnostic::error(
                    format!("{from} cannot be moved to {to}"),
                    format!(
                        "No resource of another type or provider can be moved to {to}. Use a `removed` block for the old resource, and import the new \
                         resource if its type supports import."
                    ),
                )
                .into()
            },
        )
    }
}
