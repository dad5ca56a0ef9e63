//! Records each script that is sent, for the golden files of the acceptance tests. Release builds lack this module,
//! since a script may hold secrets.

use std::path::Path;

use super::Script;
use crate::ambient::clock;
use crate::host::login::target::SshTarget;

/// Writes the script into the directory that `ACCEPTANCE_SCRIPTS` names. Does nothing if that variable is not set.
pub(crate) fn record(target: &SshTarget, script: &Script) {
    let Some(folder) = std::env::var_os("ACCEPTANCE_SCRIPTS") else {
        return;
    };
    let text = script.render_without_shared_functions();
    // Several processes of the provider write into it, one after the other.
    let now = clock::since_unix_epoch().as_nanos();
    let name = format!("{now:024} {target} {}", script.title());
    if let Err(error) = std::fs::write(Path::new(&folder).join(name.replace('/', "_")), text) {
        tracing::warn!("the script is not recorded: {error}");
    }
}
