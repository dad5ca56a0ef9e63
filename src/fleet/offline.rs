//! `ETCD_OFFLINE`: a plan for review, which connects to no server.

pub(crate) mod warnings;

use super::terraform_command;
use crate::plugin::diagnostics::Diagnostic;

/// Whether the environment asks for an offline plan.
///
/// # Errors
///
/// If it does, and this run could change anything. Only the provider's configuration can refuse that in time: by the
/// first change of ours, Terraform may have destroyed an instance.
pub(crate) fn is_requested() -> Result<bool, Diagnostic> {
    let detail = match std::env::var_os("ETCD_OFFLINE").unwrap_or_default().to_str() {
        Some("" | "false") => return Ok(false),
        Some("true") if terraform_command::is_unsaved_plan() => return Ok(true),
        Some("true") => {
            "With ETCD_OFFLINE=true, only `terraform plan` without `-out` works, since a plan that has seen no server is not safe to apply. This \
             is another command, or the provider can't read Terraform's command line. Nothing was changed. Unset the variable for this command."
        }
        _ => "ETCD_OFFLINE must be `true` or `false`. Nothing was changed. Correct the variable, or unset it.",
    };
    Err(Diagnostic::refusal("offline-command-refused", "This command can't run offline", detail))
}

pub(crate) fn server_needed(subject: &str) -> Diagnostic {
    let detail = format!(
        "{subject} needs a server, and with ETCD_OFFLINE=true the plan connects to none. Plan without that variable."
    );
    Diagnostic::refusal("offline-server-needed", "This configuration can't be planned offline", detail)
}
