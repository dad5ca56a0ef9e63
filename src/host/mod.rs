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
//! * [`shell_quoting`], [`script`], `fragment`, `reported_values`, `output`, `files`, `framing`, `marked_output_parser`,
//!   [`server_text_sanitizing`], [`known_hosts`], `identity`, [`algorithms`], [`facts`], `clock`: PURE. Quoting,
//!   scripts and the values that they report, the protocol of the root shell, host keys, keys of an agent, the
//!   handshake's algorithms, and facts about a server.
//! * `ssh`: one thread for each connection, which owns libssh2's session and serves all its channels.
//! * `root_shell`: the shell that runs scripts, one at a time.
//! * `connecting`: from a target to an authenticated connection, through bastions, with retries.
//! * [`connection_pool`]: the connection pool, and the operations on a host.

pub mod algorithms;
mod atomic_file_writes;
mod authentication;
mod clock_offset;
mod compression;
mod connecting;
pub mod connection_pool;
mod dial_backoff;
mod errors;
pub mod facts;
mod fragment;
mod host_certificate;
pub mod hosts_file;
mod init;
pub mod known_hosts;
mod login_identity;
pub mod marked_output_parser;
pub mod missing_mount;
mod mounts;
mod output;
pub mod platform;
mod privilege_safety;
mod proxy_command;
mod reported_values;
mod root_shell;
pub mod root_shell_protocol;
pub mod script;
#[cfg(feature = "acceptance")]
mod script_recorder;
mod secret;
pub mod server_text_sanitizing;
pub mod shell_quoting;
mod shell_tunnel;
mod ssh;
mod target;
pub mod tmpfiles_lockout;
mod upload;

pub use atomic_file_writes::{FileContents, FileToWrite};
pub use clock_offset::ClockOffset;
pub use connection_pool::{ConnectOptions, Host, SshConnectionPool, Tunnel};
pub use errors::{BecomeRootError, ConnectError, RunError, TunnelError, UploadError};
pub use facts::{CloudInitStatus, HostFacts, interface_addresses};
pub use fragment::ShellFragment;
pub use init::unit_properties::UnitProperties;
pub use init::{ETCD_PACKAGE_CHECK_FUNCTION, InitSystem, RUN_IN_SERVICE_SANDBOX_FUNCTION, SERVICE_STATE_FUNCTION};
pub use init::{calendar_expression, manual_commands, sandbox, unit_file_builder};
pub use known_hosts::HostKey;
pub use login_identity::LoginIdentity;
pub use mounts::MOUNT_FUNCTIONS;
pub use output::ScriptOutput;
pub use privilege_safety::PRIVILEGE_FUNCTIONS;
pub use reported_values::{ReportParseError, VALUE_REPORTING_SHELL_FUNCTIONS};
pub use script::Script;
pub use secret::Secret;
#[cfg(test)]
pub use shell_quoting::installed_shells_for_tests;
pub use target::{Credential, HostKeyPolicy, SshTarget, Sudo};
pub use upload::{Upload, UploadOutcome};

/// POSIX shell functions that make changes outlast a power cut: `sync_files`, `sync_names`, `replace_file` and
/// `remove_files`. Every [`Script`] has them. A script that is stored on a server includes them itself.
pub const DISK_SYNC_FUNCTIONS: &str = include_str!("disk.sh");
/// Defines the POSIX shell function `download URL FILE MIB`, which downloads a file of limited size on a server.
pub const DOWNLOAD_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("download.sh"), &[]);
/// POSIX shell functions that check whether a path on a server is usable: `closed_to USER PATH`, `is_noexec PATH` and
/// `needs_other_place USUAL OTHER`.
pub const PATH_USABILITY_SHELL_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("places.sh"), &[PRIVILEGE_FUNCTIONS]);
