//! Access to servers over SSH. No other module connects to a server.
//!
//! A [`Target`] has a server's address and credentials. [`Hosts`] keeps one SSH connection for each target and hands
//! out [`Host`]s. A [`Host`] runs [`Script`]s as root (one after the other, one round trip each), uploads large files,
//! opens TCP tunnels and collects [`HostFacts`].
//!
//! This module knows nothing about Terraform. Only [`hosts_file`] knows about etcd: a cluster's host names, and where
//! their copy is.
//!
//! From the inside out:
//!
//! * [`shell`], [`script`], `fragment`, `reported_values`, `output`, `files`, `framing`, `marked_stream`,
//!   [`remote_text`], [`known_hosts`], `identity`, [`algorithms`], [`facts`], `clock`: PURE. Quoting, scripts and the
//!   values that they report, the protocol of the root shell, host keys, keys of an agent, the handshake's algorithms,
//!   and facts about a server.
//! * `ssh`: one thread for each connection, which owns libssh2's session and serves all its channels.
//! * `root_shell`: the shell that runs scripts, one at a time.
//! * `connecting`: from a target to an authenticated connection, through bastions, with retries.
//! * [`hosts`]: the connection pool, and the operations on a host.

pub mod algorithms;
mod authentication;
mod backoff;
mod clock;
mod compression;
mod connecting;
mod errors;
pub mod facts;
mod files;
mod fragment;
pub mod framing;
mod host_certificate;
pub mod hosts;
pub mod hosts_file;
mod identity;
mod init;
pub mod known_hosts;
pub mod marked_stream;
pub mod missing_mount;
mod mounts;
mod output;
pub mod platform;
mod privilege;
mod proxy;
pub mod remote_text;
mod reported_values;
mod root_shell;
pub mod script;
#[cfg(feature = "acceptance")]
mod script_recorder;
mod secret;
pub mod shell;
mod shell_tunnel;
mod ssh;
mod target;
pub mod tmpfiles;
mod upload;

pub use clock::ClockOffset;
pub use errors::{BecomeRootError, ConnectError, RunError, TunnelError, UploadError};
pub use facts::{CloudInitStatus, HostFacts, interface_addresses};
pub use files::{FileContents, FileSpec};
pub use fragment::Fragment;
pub use hosts::{ConnectOptions, Host, Hosts, Tunnel};
pub use identity::Identity;
pub use init::state::ServiceState;
pub use init::{ETCD_PACKAGE_CHECK_FUNCTION, InitSystem, SERVICE_STATE_FUNCTION, TRY_AS_SERVICE_FUNCTION};
pub use init::{calendar, manual_commands, sandbox, unit};
pub use known_hosts::HostKey;
pub use mounts::MOUNT_FUNCTIONS;
pub use output::Output;
pub use privilege::PRIVILEGE_FUNCTIONS;
pub use reported_values::{REPORT_FUNCTIONS, ReportParseError};
pub use script::Script;
pub use secret::Secret;
#[cfg(test)]
pub use shell::test_shells;
pub use target::{Credential, HostKeyPolicy, Sudo, Target};
pub use upload::{Upload, UploadOutcome};

/// POSIX shell functions that make changes outlast a power cut: `sync_files`, `sync_names`, `replace_file` and
/// `remove_files`. Every [`Script`] has them. A script that is stored on a server includes them itself.
pub const DISK_SYNC_FUNCTIONS: &str = include_str!("disk.sh");
/// Defines the POSIX shell function `download URL FILE MIB`, which downloads a file of limited size on a server.
pub const DOWNLOAD_FUNCTION: Fragment = Fragment::functions(include_str!("download.sh"), &[]);
/// POSIX shell functions that check whether a path on a server is usable: `closed_to USER PATH`, `is_noexec PATH` and
/// `needs_other_place USUAL OTHER`.
pub const PATH_CHECK_FUNCTIONS: Fragment = Fragment::functions(include_str!("places.sh"), &[PRIVILEGE_FUNCTIONS]);
