//! Stops and restarts a member's service, and follows its start.

pub(crate) mod reboot;
pub(crate) mod restart;
pub(super) mod startup;
pub(super) mod stop;

use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::ShellFragment;

const CHECK_TOKEN_AND_SET_RESTART_VARS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("service/restart.sh"), &[READ_CONFIG_FUNCTIONS]);
