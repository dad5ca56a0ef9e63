//! Where a tunnel listens: a loopback port, to which every user of the machine can connect, or a Unix socket in a
//! directory that only the user who runs Terraform can enter.

use std::future::Future;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use crate::host::platform::{self, PrivateSocket};

/// The maximum number of connections that are forwarded at a time, since each takes a few file descriptors. Further
/// connections wait.
const MAX_CONNECTIONS: usize = 64;
/// The pause after a failed `accept`, such as when no file descriptor is left. It doubles with each failure, up to
/// [`MAX_ACCEPT_BACKOFF`].
const INITIAL_ACCEPT_BACKOFF: Duration = Duration::from_millis(10);
const MAX_ACCEPT_BACKOFF: Duration = Duration::from_secs(1);
/// The file name of the Unix socket. etcd's clients verify a member's certificate against the last part of the socket's
/// path, and every member's certificate is valid for this name.
const SOCKET_FILE_NAME: &str = "localhost";

pub(super) type ClientStream = Either<TcpStream, platform::Stream>;

/// The local port or socket that the tunnel's clients connect to. Dropping it closes it, and removes the socket's
/// directory.
#[derive(Debug)]
pub(super) enum Listener {
    /// A TCP port on 127.0.0.1.
    LoopbackTcp(TcpListener),
    UnixSocket(PrivateSocket),
}

impl Listener {
    /// Listens on any free port of 127.0.0.1.
    ///
    /// # Errors
    ///
    /// If the system has no free port.
    pub(super) async fn bind_loopback_port() -> io::Result<Self> {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map(Self::LoopbackTcp)
    }

    /// Listens on a Unix socket in a new temporary directory, which no other user can enter.
    ///
    /// # Errors
    ///
    /// If the directory or the socket can't be created. The error has the path.
    pub(super) fn bind_unix_socket() -> io::Result<Self> {
        PrivateSocket::bind("etcd-tunnel-", SOCKET_FILE_NAME).map(Self::UnixSocket)
    }

    /// The address that clients connect to, such as `127.0.0.1:40123`, or the socket's path.
    ///
    /// # Errors
    ///
    /// If the system does not report the port.
    pub(super) fn address(&self) -> io::Result<String> {
        match self {
            Self::LoopbackTcp(listener) => listener.local_addr().map(|address| address.to_string()),
            Self::UnixSocket(socket) => Ok(socket.path().display().to_string()),
        }
    }

    async fn accept_one(&self) -> io::Result<ClientStream> {
        match self {
            Self::LoopbackTcp(listener) => listener.accept().await.map(|(stream, _)| Either::Left(stream)),
            Self::UnixSocket(socket) => socket.accept().await.map(Either::Right),
        }
    }

    /// Accepts connections until `shutdown` is canceled, and spawns `handle` for each. At most [`MAX_CONNECTIONS`] are
    /// handled at a time.
    pub(super) async fn accept_connections<F>(self, shutdown: CancellationToken, handle: impl Fn(ClientStream) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut pause = INITIAL_ACCEPT_BACKOFF;
        let accept_loop = async {
            loop {
                let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                    return;
                };
                match self.accept_one().await {
                    Ok(stream) => {
                        pause = INITIAL_ACCEPT_BACKOFF;
                        let connection = handle(stream);
                        tokio::spawn(async move {
                            connection.await;
                            drop(permit);
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, ?pause, "the tunnel could not take a connection, and tries again after a pause");
                        sleep(pause).await;
                        pause = (pause * 2).min(MAX_ACCEPT_BACKOFF);
                    }
                }
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = accept_loop => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, split};
    use tokio::net::UnixStream;
    use tokio::time::timeout;

    use super::*;

    async fn echo(stream: ClientStream) {
        let (mut from, mut to) = split(stream);
        let _ = copy(&mut from, &mut to).await;
    }

    async fn send_and_read_byte(mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) -> u8 {
        stream.write_all(b"7").await.expect("written");
        stream.read_u8().await.expect("read")
    }

    #[tokio::test]
    async fn a_socket_has_a_private_directory_that_is_removed_with_it() {
        let listener = Listener::bind_unix_socket().expect("a socket");
        let address = PathBuf::from(listener.address().expect("a path"));
        assert!(address.is_absolute() && address.ends_with("localhost"), "{address:?}");
        let dir = address.parent().expect("a folder").to_owned();
        let mode = std::fs::metadata(&dir).expect("there").permissions().mode();
        assert_eq!(mode & 0o7777, 0o700);
        let ended = CancellationToken::new();
        let accepting = tokio::spawn(listener.accept_connections(ended.clone(), echo));
        assert_eq!(send_and_read_byte(UnixStream::connect(&address).await.expect("connected")).await, b'7');
        ended.cancel();
        accepting.await.expect("it ends");
        assert!(!dir.exists());
    }

    #[tokio::test]
    async fn connections_beyond_the_limit_wait() {
        let listener = Listener::bind_loopback_port().await.expect("a port");
        let address = listener.address().expect("a port");
        let now = Arc::new(AtomicUsize::new(0));
        let max = Arc::new(AtomicUsize::new(0));
        let ended = CancellationToken::new();
        let counted = Arc::clone(&now);
        let highest = Arc::clone(&max);
        let pass = move |stream| {
            let now = Arc::clone(&counted);
            let max = Arc::clone(&highest);
            async move {
                max.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                echo(stream).await;
                now.fetch_sub(1, Ordering::SeqCst);
            }
        };
        tokio::spawn(listener.accept_connections(ended.clone(), pass));
        let open = async |_: usize| TcpStream::connect(&address).await.expect("connected");
        let mut idle = join_all((0..MAX_CONNECTIONS).map(open)).await;
        let mut last = open(0).await;
        last.write_all(b"7").await.expect("written");
        let waiting = timeout(Duration::from_millis(300), last.read_u8()).await;
        assert!(waiting.is_err(), "one more than the limit was served");
        assert_eq!(now.load(Ordering::SeqCst), MAX_CONNECTIONS);
        idle.pop();
        let served = timeout(Duration::from_secs(5), last.read_u8()).await;
        assert_eq!(served.expect("it has a place now").expect("read"), b'7');
        assert_eq!(max.load(Ordering::SeqCst), MAX_CONNECTIONS);
        ended.cancel();
    }

    /// Processor time of this process in clock ticks (10 ms each).
    fn process_cpu_time_ticks() -> u64 {
        let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace().collect();
        fields[11..13].iter().map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
    }

    /// Runs the test `without_descriptors` in a separate process, since that test uses up all file descriptors.
    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "it needs Linux")]
    fn without_descriptors_it_waits_and_does_not_spin() {
        let this = std::env::current_exe().expect("this test");
        let name = concat!(module_path!(), "::without_descriptors");
        let (_, name) = name.split_once("::").expect("a crate");
        let ran = std::process::Command::new(this).args(["--ignored", "--exact", name]).output();
        let ran = ran.expect("it runs");
        let reported = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success() && reported.contains("1 passed"), "{reported}");
    }

    #[tokio::test]
    #[ignore = "without_descriptors_it_waits_and_does_not_spin runs it"]
    async fn without_descriptors() {
        let listener = Listener::bind_loopback_port().await.expect("a port");
        let client = TcpStream::connect(listener.address().expect("a port")).await.expect("connected");
        let asking = tokio::spawn(send_and_read_byte(client));
        let mut taken = Vec::new();
        while let Ok(file) = std::fs::File::open("/dev/null") {
            taken.push(file);
        }
        // One for reading the processor's time.
        let before = {
            taken.pop();
            let ticks = process_cpu_time_ticks();
            taken.push(std::fs::File::open("/dev/null").expect("the one that was free"));
            ticks
        };
        tokio::spawn(listener.accept_connections(CancellationToken::new(), echo));
        sleep(Duration::from_secs(2)).await;
        assert!(!asking.is_finished(), "a descriptor was left");
        taken.clear();
        let spent = process_cpu_time_ticks() - before;
        assert!(spent < 20, "{spent} ticks in 2 s");
        let response = timeout(Duration::from_secs(5), asking).await;
        assert_eq!(response.expect("served once there are descriptors").expect("read"), b'7');
    }
}
