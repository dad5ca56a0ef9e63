//! What other tools have changed on a k3s server, and an apply repairs without a restart.

use super::warnings;
use crate::backend::k3s::server::install::ObservedK3sInstallation;
use crate::config::model::service_attribute::ServiceState;
use crate::config::warnings as shared_warnings;
use crate::core::membership::member::file_access::AccessFault;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Makes the plan show an update if there is anything to repair, and returns the warnings.
pub(super) fn record(state: &mut Value, server: &str, installation: &ObservedK3sInstallation) -> Diagnostics {
    let access = &installation.file_access;
    let mut warnings = Diagnostics::new();
    warnings
        .extend(installation.read_only_disk.as_deref().map(|disk| server_fault_warnings::disk_read_only(server, disk)));
    let paths = access.paths_to_repair();
    let is_disabled = installation.must_be_enabled();
    if is_disabled || !paths.is_empty() {
        if ServiceState::Running.is_service_attribute_of(state) {
            ServiceState::NeedsRepair.set_as_service_attribute_of(state);
        }
        warnings.push(warnings::k3s_drift(server, is_disabled, paths));
    }
    let exposed = access.paths(|verdict| verdict.faults.contains(&AccessFault::Exposed));
    if !exposed.is_empty() {
        warnings.push(warnings::key_exposed(server, exposed));
    }
    let shared = access.paths(|verdict| verdict.is_shared);
    if !shared.is_empty() {
        warnings.push(warnings::key_shared(server, shared));
    }
    for (directory, advice) in &access.advice_by_foreign_directory {
        warnings.push(shared_warnings::directory_of_other_user(server, directory, advice));
    }
    warnings
}
