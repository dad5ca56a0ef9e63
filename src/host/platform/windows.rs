//! The platform-specific code for Windows. Local sockets are TCP connections over loopback, and a file inherits its
//! permissions from its directory.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::windows::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::file_in_use_error;

/// One end of a pair of local sockets, for code that blocks or polls.
pub type Socket = TcpStream;
/// One end of a pair of local sockets, for tokio.
pub type Stream = tokio::net::TcpStream;

/// The buffer size of a socket pair.
const BUFFER: usize = 1024 * 1024;
/// `FILE_SHARE_READ | FILE_SHARE_DELETE`: other processes may read and rename an open file, but not write to it.
const SHARED: u32 = 0x1 | 0x4;
/// The Windows error code `ERROR_SHARING_VIOLATION`, for a file that another process has open.
const IN_USE: i32 = 32;
/// Where Windows' own ssh-agent listens.
const AGENT: &str = r"\\.\pipe\openssh-ssh-agent";

/// The Windows error codes `ERROR_TOO_MANY_OPEN_FILES` and `WSAEMFILE`.
const OUT_OF_FILES: [i32; 2] = [4, 10024];

/// Does nothing, since Windows has no such limit.
pub fn raise_open_file_limit() {}

/// Whether the error says that this process can open no further file or socket.
#[must_use]
pub fn is_out_of_files(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| OUT_OF_FILES.contains(&code))
}

/// Creates two local sockets that are connected with each other.
///
/// # Errors
/// If the system has no more sockets.
pub fn socket_pair() -> io::Result<(Socket, Socket)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    // Another program may have been faster; it is shut out.
    let server = loop {
        let (stream, peer_address) = listener.accept()?;
        if peer_address == client.local_addr()? {
            break stream;
        }
    };
    for socket in [&client, &server] {
        socket.set_nodelay(true)?;
        socket2::SockRef::from(socket).set_send_buffer_size(BUFFER)?;
    }
    Ok((client, server))
}

/// Does nothing: only Linux can send an acknowledgement that TCP would delay.
pub fn acknowledge_now(_connection: &tokio::net::TcpStream) {}

/// Whether a socket that polls as writable takes `bytes` at once. Windows takes all of a write if any room is left.
#[must_use]
pub fn has_room_for(_other: &Stream, _bytes: usize) -> bool {
    true
}

/// A Unix socket that only this user can connect to. Windows has none, so this type has no values.
#[derive(Debug)]
pub enum PrivateSocket {}

impl PrivateSocket {
    /// Fails, because Unix sockets are not available on Windows.
    ///
    /// # Errors
    /// Always.
    pub fn bind(_prefix: &str, _name: &'static str) -> io::Result<Self> {
        let text = "Unix sockets are not available on Windows. Leave unix_socket out";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    #[must_use]
    pub fn path(&self) -> PathBuf {
        match *self {}
    }

    /// Accepts the next client connection. It can't be called, since the type has no values on Windows.
    ///
    /// # Errors
    /// None.
    pub async fn accept(&self) -> io::Result<Stream> {
        match *self {}
    }
}

/// Creates a directory and its parents, with inherited permissions.
///
/// # Errors
/// If one can't be made.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

/// Returns a directory for temporary files that outlive their process. It is in the user's temporary directory, which
/// is private.
///
/// # Errors
/// If it can't be made.
pub fn private_temporary_folder(name: &str) -> io::Result<PathBuf> {
    let path = std::env::temp_dir().join(name);
    fs::create_dir_all(&path)?;
    Ok(path)
}

/// Makes a file that nothing else can write to as long as it is open.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if there is one, and whatever the system says.
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).share_mode(SHARED).open(path)
}

/// Makes a file read-only, or writable again.
///
/// # Errors
/// If it is not there, or this user may not change it.
pub fn set_read_only(path: &Path, read_only: bool) -> io::Result<()> {
    let mut permissions = std::fs::metadata(path)?.permissions();
    permissions.set_readonly(read_only);
    std::fs::set_permissions(path, permissions)
}

/// Deletes the file that a killed run of the provider has left at `path`.
///
/// # Errors
/// If another run is writing it.
pub fn delete_left_over(path: &Path) -> io::Result<()> {
    match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.raw_os_error() == Some(IN_USE) => return Err(file_in_use_error(path)),
        opened => drop(opened?),
    }
    fs::remove_file(path)
}

/// Does nothing, since Windows needs no directory sync to keep a rename.
///
/// # Errors
/// None.
pub fn sync_folder(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Writes a file to its disk.
///
/// # Errors
/// If the disk fails.
pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Returns the free bytes on the file system that holds `path`.
///
/// # Errors
/// If there is no such file.
pub fn free_space(path: &Path) -> io::Result<u64> {
    fs4::available_space(path.parent().unwrap_or(path))
}

/// Returns the path of the system-wide known_hosts file.
#[must_use]
pub fn system_known_hosts() -> PathBuf {
    let data = std::env::var_os("ProgramData").unwrap_or_else(|| r"C:\ProgramData".into());
    PathBuf::from(data).join(r"ssh\ssh_known_hosts")
}

/// Builds a command that runs `line` in the local shell.
#[must_use]
pub fn shell_line(line: &str) -> std::process::Command {
    use std::os::windows::process::CommandExt as _;
    let mut command = std::process::Command::new("cmd");
    // With /S, cmd removes the outer quotes and keeps those of the line. /D skips the user's AutoRun commands, whose
    // output would be taken for the server's.
    command.args(["/D", "/S", "/C"]).raw_arg(format!("\"{line}\""));
    command
}

/// Whether an ssh-agent is available.
#[must_use]
pub fn has_agent() -> bool {
    std::env::var_os("SSH_AUTH_SOCK").is_some() || fs::exists(AGENT).unwrap_or(false)
}

/// Fails, because SSH agents on Windows have no socket to intercept.
///
/// # Errors
/// Always.
pub fn intercept_agent(
    _agent: Option<&Path>,
    _connect: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<(Socket, Socket)> {
    Err(io::ErrorKind::Unsupported.into())
}
