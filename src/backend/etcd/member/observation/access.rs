//! What keeps a member's user out of its directories.

use crate::host::ScriptOutput;
use crate::host::file_system::tmpfiles_lockout;

#[derive(Clone, Debug)]
pub(crate) struct ObservedAccess {
    /// A message about a path that the member's user needs and can't access, with the remedy.
    pub inaccessible_path: Option<String>,
    /// A message about one of the member's own directories whose owner has changed, with the remedy.
    pub wrong_owner: Option<String>,
    pub lockout_rule: Option<tmpfiles_lockout::DirLockoutRule>,
}

impl ObservedAccess {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        let text = |key: &str| output.value(key).map(str::to_owned);
        Self {
            inaccessible_path: text("closed"),
            wrong_owner: text("other-owner"),
            lockout_rule: tmpfiles_lockout::DirLockoutRule::parse(output),
        }
    }
}
