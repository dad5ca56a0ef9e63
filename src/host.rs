//! Access to servers over SSH. No other module connects to a server.
//!
//! A [`SshTarget`] has a server's address and credentials. [`SshConnectionPool`] keeps one SSH connection for each
//! target and hands out [`Host`]s. A [`Host`] runs [`Script`]s as root (one after the other, one round trip each),
//! uploads large files, opens TCP tunnels and collects [`HostFacts`].
//!
//! This module knows nothing about Terraform. Only [`hosts_file`] knows about etcd: a cluster's host names, and where
//! their copy is.
//!
//! From the inside out:
//!
//! * [`shell_quoting`], [`script`], `output`, [`file_system`]: Scripts, and the values that they report. The shell
//!   functions that all layers use are next to this file.
//! * [`login`]: addresses, host keys, keys of an agent, and the handshake's algorithms.
//! * `ssh`: one thread for each connection, which owns libssh2's session and serves all its channels.
//! * [`root_shell`]: the shell that runs scripts, one at a time.
//! * [`connection`]: from a target to an authenticated connection, the pool, and the operations on a host.

mod clock_offset;
pub mod connection;
mod errors;
pub mod facts;
pub mod file_system;
pub mod hosts_file;
mod init;
pub mod login;
mod output;
pub mod platform;
mod reported_values;
pub mod root_shell;
pub mod script;
mod secret;
pub mod server_text_sanitizing;
pub mod shell_quoting;
mod ssh;
pub mod transfer_log;

pub use clock_offset::ClockOffset;
pub use connection::download::{Download, SEND_FUNCTIONS};
pub use connection::pool::{ConnectOptions, Host, SshConnectionPool, Tunnel};
pub use connection::upload::{Upload, UploadOutcome};
pub(crate) use errors::PRINT_FINGERPRINTS_COMMAND;
pub use errors::{BecomeRootError, ConnectError, RunError, TunnelError, UploadError};
pub use facts::{CloudInitStatus, HostFacts, interface_addresses};
pub use file_system::mounts::MOUNT_FUNCTIONS;
pub use file_system::privilege_safety::PRIVILEGE_FUNCTIONS;
pub use init::unit_properties::UnitProperties;
pub use init::{ETCD_PACKAGE_CHECK_FUNCTION, InitSystem, RUN_IN_SERVICE_SANDBOX_FUNCTION, SERVICE_STATE_FUNCTION};
pub use init::{calendar_expression, cron_schedule, manual_commands, sandbox, unit_file_builder};
pub use login::identity::LoginIdentity;
pub use login::known_hosts::HostKey;
pub use login::target::{Credential, HostKeyPolicy, SshTarget, Sudo};
pub use output::ScriptOutput;
pub use reported_values::{ReportParseError, VALUE_REPORTING_SHELL_FUNCTIONS};
pub use script::Script;
pub use script::atomic_file_writes::{FileContents, FileToWrite};
pub use script::fragment::ShellFragment;
pub use secret::Secret;
#[cfg(target_os = "linux")]
#[cfg(test)]
pub use shell_quoting::installed_shells_for_tests;

/// POSIX shell functions that make changes outlast a power cut: `sync_files`, `sync_names`, `replace_file` and
/// `remove_files`. Every [`Script`] has them. A script that is stored on a server includes them itself.
pub const DISK_SYNC_FUNCTIONS: &str = include_str!("host/disk.sh");
/// Defines the POSIX shell function `download URL FILE MIB`, which downloads a file of limited size on a server.
pub const DOWNLOAD_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("host/download.sh"), &[]);
/// POSIX shell functions that check whether a path on a server is usable: `closed_to USER PATH`, `is_noexec PATH` and
/// `needs_other_place USUAL OTHER`.
pub const PATH_USABILITY_SHELL_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("host/places.sh"), &[PRIVILEGE_FUNCTIONS]);
