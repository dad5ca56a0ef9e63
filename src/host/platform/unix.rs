//! The platform-specific code for Linux and macOS.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::net::UnixListener;

use super::file_in_use_error;

/// One end of a pair of local sockets, for code that blocks or polls.
pub type Socket = std::os::unix::net::UnixStream;
/// One end of a pair of local sockets, for tokio.
pub type Stream = tokio::net::UnixStream;

/// macOS refuses a higher limit, even if the hard limit is infinite (`OPEN_MAX`).
const MAX_OPEN_FILES: u64 = 10_240;

/// Raises this process's soft limit of open files. A Mac has 256, and each server takes about fifteen.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(MAX_OPEN_FILES, |hard| hard.min(MAX_OPEN_FILES));
    if limit.current.is_some_and(|soft| soft < wanted) {
        // The old limit may be enough, and a connection says so if it is not.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }
}

/// Whether the error says that this process or this machine can open no further file or socket.
#[must_use]
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Creates two local sockets that are connected with each other.
///
/// # Errors
/// If the system has no more sockets.
pub fn socket_pair() -> io::Result<(Socket, Socket)> {
    let (first, second) = Socket::pair()?;
    // macOS gives a pair 8 KiB, less than a packet of SSH's.
    #[cfg(not(target_os = "linux"))]
    for socket in [&first, &second] {
        rustix::net::sockopt::set_socket_send_buffer_size(socket, BUFFER)?;
        rustix::net::sockopt::set_socket_recv_buffer_size(socket, BUFFER)?;
    }
    Ok((first, second))
}

/// The buffer size of a socket pair, if the system's default is too small.
#[cfg(not(target_os = "linux"))]
const BUFFER: usize = 256 * 1024;

/// Sends an acknowledgement that TCP would delay. The setting does not last (tcp(7), `TCP_QUICKACK`).
#[cfg(target_os = "linux")]
pub fn acknowledge_now(connection: &tokio::net::TcpStream) {
    // A failure costs only time.
    let _ = connection.set_quickack(true);
}

/// Does nothing: only Linux can send an acknowledgement that TCP would delay.
#[cfg(not(target_os = "linux"))]
pub fn acknowledge_now(_connection: &tokio::net::TcpStream) {}

/// Whether a socket that polls as writable accepts `bytes` in one write. `other` is the other end of its pair.
///
/// Always true on Linux, where a local socket polls as writable only if at most a quarter of its buffer is used. On
/// other systems 2 KiB of free space are enough for that, so they count the unread bytes.
#[cfg(target_os = "linux")]
#[must_use]
pub fn has_room_for(_other: &Stream, _bytes: usize) -> bool {
    true
}

/// Whether a socket that polls as writable accepts `bytes` in one write. `other` is the other end of its pair, which
/// holds the unread bytes.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn has_room_for(other: &Stream, bytes: usize) -> bool {
    let unread_bytes =
        rustix::io::ioctl_fionread(other).map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(usize::MAX));
    unread_bytes.saturating_add(bytes) <= BUFFER
}

/// A Unix socket that only this user can connect to, in its own private directory. Both are removed when it is dropped.
#[derive(Debug)]
pub struct PrivateSocket {
    listener: UnixListener,
    folder: TempDir,
    name: &'static str,
}

impl PrivateSocket {
    /// Listens on a socket called `name` in a new temporary directory.
    ///
    /// # Errors
    ///
    /// If the directory or the socket can't be created. The error names the path.
    pub fn bind(prefix: &str, name: &'static str) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(prefix).permissions(Permissions::from_mode(0o700));
        let folder = builder.tempdir()?;
        let path = folder.path().join(name);
        let listener = UnixListener::bind(&path)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        Ok(Self { listener, folder, name })
    }

    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.folder.path().join(self.name)
    }

    /// Accepts the next client connection.
    ///
    /// # Errors
    ///
    /// If the system can't accept it, for example without a free file descriptor.
    pub async fn accept(&self) -> io::Result<Stream> {
        self.listener.accept().await.map(|(stream, _)| stream)
    }
}

/// Creates a directory and its parents, accessible only to this user.
///
/// # Errors
///
/// If a directory can't be created.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns a directory for temporary files that outlive their process, accessible only to this user. All processes of a
/// run get the same one.
///
/// # Errors
///
/// If it can't be created.
pub fn private_temporary_folder(name: &str) -> io::Result<PathBuf> {
    let folder_in = |variable: &str| std::env::var_os(variable).filter(|path| Path::new(path).is_absolute());
    // Another user may have taken the name in the directory that all users share.
    let candidates = [
        folder_in("XDG_RUNTIME_DIR").map(PathBuf::from),
        Some(std::env::temp_dir()),
        folder_in("HOME").map(|home| Path::new(&home).join(".cache")),
    ];
    let mut last_error = ErrorKind::NotFound.into();
    for parent in candidates.into_iter().flatten() {
        let path = parent.join(format!("{name}-{}", geteuid().as_raw()));
        match create_private_folder(&path).and_then(|()| check_private(&path)) {
            Ok(()) => return Ok(path),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn check_private(folder: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(folder)?;
    if !metadata.is_dir() || metadata.uid() != geteuid().as_raw() || metadata.mode() & 0o077 != 0 {
        return Err(ErrorKind::PermissionDenied.into());
    }
    Ok(())
}

/// Identifies the parent process by its ID and its start time, since IDs are reused.
#[cfg(not(target_os = "macos"))]
#[must_use]
pub fn parent() -> Option<String> {
    let pid = rustix::process::getppid()?.as_raw_nonzero().get();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // Behind the name, which may have spaces (proc_pid_stat(5)): the 22nd field is the 20th of these.
    let (_, fields) = stat.rsplit_once(')').unwrap_or_default();
    let start_time = fields.split_whitespace().nth(19).unwrap_or_default();
    Some(format!("{pid}-{start_time}"))
}

/// Returns the command line of the parent process.
#[cfg(not(target_os = "macos"))]
#[must_use]
pub fn parent_arguments() -> Option<Vec<String>> {
    let line = fs::read(format!("/proc/{}/cmdline", rustix::process::getppid()?.as_raw_nonzero())).ok()?;
    let line = String::from_utf8_lossy(&line);
    Some(line.split_terminator('\0').map(str::to_owned).collect())
}

/// Makes a file that only this user can read. It is locked while open, which tells a file in use from the leftover of a
/// killed run.
///
/// # Errors
/// [`ErrorKind::AlreadyExists`] if there is one, and whatever the system says.
pub fn create_private(path: &Path) -> io::Result<File> {
    // Never a file that is there already: another user may have made it, and may have it open.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| file_in_use_error(path))?;
    Ok(file)
}

/// Makes a private file read-only, or writable again.
///
/// # Errors
///
/// If the file does not exist, or belongs to another user.
pub fn set_read_only(path: &Path, read_only: bool) -> io::Result<()> {
    let mode = if read_only { 0o400 } else { 0o600 };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Deletes the file that a killed run of the provider has left at `path`.
///
/// # Errors
/// If another run is writing it, or if it is not this user's own plain file.
pub fn delete_left_over(path: &Path) -> io::Result<()> {
    let foreign_file_error = || {
        let text = format!(
            "{} exists, but was not created by this user. Delete it, or use a directory that no other user can write to",
            path.display()
        );
        io::Error::new(ErrorKind::AlreadyExists, text)
    };
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match open(path, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        result => File::from(result.map_err(|_| foreign_file_error())?),
    };
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.uid() != geteuid().as_raw() || metadata.nlink() != 1 {
        return Err(foreign_file_error());
    }
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| file_in_use_error(path))?;
    // The run that had the lock may have put this very file in place meanwhile.
    match fs::symlink_metadata(path) {
        Ok(current) if current.ino() == metadata.ino() => fs::remove_file(path),
        _ => Ok(()),
    }
}

/// Syncs a directory, so that renames in it survive a power failure.
///
/// # Errors
/// If the disk fails.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    sync_file(&File::open(path)?)
}

/// Writes a file to its disk.
///
/// # Errors
/// If the disk fails.
pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fsync_if_unsupported(file, error))
}

/// On macOS, `sync_all` is `F_FULLFSYNC`, which SMB shares refuse. Other errors stand, since a second sync after a
/// failed write may succeed without the data.
fn fsync_if_unsupported(file: &File, error: io::Error) -> io::Result<()> {
    let refusals = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];
    match Errno::from_io_error(&error) {
        Some(errno) if refusals.contains(&errno) => Ok(rustix::fs::fsync(file)?),
        _ => Err(error),
    }
}

/// Returns the free bytes on the file system that holds `path`.
///
/// # Errors
/// If there is no such file.
pub fn free_space(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the path of the system-wide known_hosts file.
#[must_use]
pub fn system_known_hosts() -> PathBuf {
    PathBuf::from("/etc/ssh/ssh_known_hosts")
}

/// Builds a command that runs `line` in the local shell.
#[must_use]
pub fn shell_line(line: &str) -> std::process::Command {
    let mut command = std::process::Command::new("/bin/sh");
    command.arg("-c").arg(line);
    command
}

/// Whether an ssh-agent is available.
#[must_use]
pub fn has_agent() -> bool {
    std::env::var_os("SSH_AUTH_SOCK").is_some()
}

/// Puts the caller between an SSH library and the agent: calls `connect` with the path of a private socket. Returns
/// that connection, and one to the SSH agent.
///
/// # Errors
/// If either can't be made.
pub fn intercept_agent(
    agent: Option<&Path>,
    connect: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<(Socket, Socket)> {
    let agent = agent.map(PathBuf::from).or_else(|| Some(std::env::var_os("SSH_AUTH_SOCK")?.into()));
    let agent_socket = Socket::connect(agent.ok_or(ErrorKind::NotFound)?)?;
    let folder = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
    let path = folder.path().join("agent");
    let listener = std::os::unix::net::UnixListener::bind(&path)?;
    connect(&path)?;
    let (library_socket, _) = listener.accept()?;
    Ok((library_socket, agent_socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_full_sync_falls_back() {
        let file = tempfile::tempfile().unwrap();
        assert!(fsync_if_unsupported(&file, Errno::NOTSUP.into()).is_ok());
        assert!(fsync_if_unsupported(&file, Errno::NOTTY.into()).is_ok());
        assert!(fsync_if_unsupported(&file, Errno::IO.into()).is_err());
        assert!(fsync_if_unsupported(&file, Errno::NOSPC.into()).is_err());
    }
}
