//! The only way to a machine: SSH.
//!
//! A [`Target`] says where a machine is and who may enter it. [`Hosts`] keeps one SSH connection for each target and
//! hands out [`Host`]s. A [`Host`] runs [`Script`]s as root (one after the other, one round trip each), uploads large
//! files, opens TCP tunnels and tells [`HostFacts`].
//!
//! Nothing in here knows of Terraform. Only [`hosts_file`] knows of etcd: a cluster's names, and where their copy is.
//!
//! From the inside out:
//!
//! * [`shell`], [`script`], `fragment`, `answers`, `output`, `files`, `framing`, `marks`, [`remote_text`], [`known_hosts`], `identity`, [`algorithms`], [`facts`],
//!   `clock`: PURE. Quoting, scripts and their answers, the conversation with the root shell, host keys, keys of an agent, the handshake's
//!   methods, what a machine says about itself.
//! * `ssh`: one thread for each connection, which owns libssh2's session and carries all its channels.
//! * `root_shell`: the shell that runs scripts, one at a time.
//! * `connecting`: from a target to an authenticated connection, through bastions, with patience.
//! * [`hosts`]: the pool, and what a caller does with a host.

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
pub use reported_values::{REPORT_FUNCTIONS as ANSWERS, ReportParseError};
pub use script::Script;
pub use secret::Secret;
#[cfg(test)]
pub use shell::test_shells;
pub use target::{Credential, HostKeyPolicy, Sudo, Target};
pub use upload::{Upload, UploadOutcome};

/// POSIX shell functions that make changes outlast a power cut: `sync_files`, `sync_names`, `replace_file` and `remove_files`. Every [`Script`]
/// has them. A script that is stored on a server includes them itself.
pub const DISK_SYNC_FUNCTIONS: &str = include_str!("disk.sh");
/// A POSIX shell function: `download URL FILE MIB`.
pub const DOWNLOAD_FUNCTION: Fragment = Fragment::functions(include_str!("download.sh"), &[]);
/// POSIX shell functions: `closed_to USER PATH`, `is_noexec PATH` and `needs_other_place USUAL OTHER`.
pub const PATH_CHECK_FUNCTIONS: Fragment = Fragment::functions(include_str!("places.sh"), &[PRIVILEGE_FUNCTIONS]);
