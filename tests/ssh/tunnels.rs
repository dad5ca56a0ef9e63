//! TCP connections through a machine.

use std::time::{Duration, Instant};

use etcd_lab::free_port;
use terraform_provider_etcd::host::TunnelError;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::net::{TcpListener, TcpStream};

use crate::sshd::Sshd;
use crate::{connect, run_line};

/// Listens at a loopback port, calls `handle` for each connection, and returns the port.
async fn serve<F>(handle: impl Fn(TcpStream) -> F + Send + 'static) -> u16
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("bound").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handle(stream));
        }
    });
    port
}

/// Sends all bytes back.
async fn echo(stream: TcpStream) {
    let (mut from, mut to) = stream.into_split();
    let _ = tokio::io::copy(&mut from, &mut to).await;
}

#[tokio::test]
async fn tunnels_and_scripts_share_a_connection_concurrently() {
    // Keys are exchanged again every few megabytes.
    let server = Sshd::start("RekeyLimit 8M");
    let host = connect(&server.target()).await.expect("connected");
    let port = serve(echo).await;
    let back_and_forth = async |size: usize, seed: u8| {
        let (mut from, mut to) = split(host.open_tunnel("127.0.0.1", port).await.expect("a tunnel"));
        let bytes: Vec<u8> = (0..size).map(|number| (number as u8).wrapping_mul(31).wrapping_add(seed)).collect();
        let sent = bytes.clone();
        let writing = tokio::spawn(async move {
            to.write_all(&sent).await.expect("written");
            to.shutdown().await.expect("shut down");
        });
        let mut back = Vec::new();
        from.read_to_end(&mut back).await.expect("read");
        writing.await.expect("written");
        assert!(back == bytes, "{} of {size} bytes came back", back.len());
    };
    let scripts = async {
        for number in 0..20 {
            assert_eq!(run_line(&host, &format!("echo {number}")).await, number.to_string());
        }
    };
    let started = Instant::now();
    tokio::join!(back_and_forth(20_000_000, 1), back_and_forth(20_000_000, 2), back_and_forth(3, 3), scripts);
    eprintln!("2 × 20 MB there and back in {:?}", started.elapsed());
    let error = host.open_tunnel("127.0.0.1", free_port()).await.expect_err("nobody listens");
    assert!(matches!(error, TunnelError::Refused { .. }), "{error}");
    assert_eq!(run_line(&host, "echo alive").await, "alive");
}

/// Hardened machines forward nothing.
#[tokio::test]
async fn tunnels_work_without_tcp_forwarding() {
    let server = Sshd::start("AllowTcpForwarding no");
    let host = connect(&server.target()).await.expect("connected");
    // It closes each connection when it has responded.
    let port = serve(|mut stream| async move {
        let mut bytes = vec![0; 1_000_000];
        stream.read_exact(&mut bytes).await.expect("read");
        stream.write_all(&bytes).await.expect("written");
    })
    .await;
    let there_and_back = async |seed: u8| {
        let (mut from, mut to) = split(host.open_tunnel("127.0.0.1", port).await.expect("a connection"));
        let bytes: Vec<u8> = (0..1_000_000).map(|number: u32| (number as u8).wrapping_mul(seed)).collect();
        let mut back = Vec::new();
        let (sent, read) = tokio::join!(to.write_all(&bytes), from.read_to_end(&mut back));
        sent.expect("written");
        read.expect("read to its end");
        assert!(back == bytes, "{} bytes came back", back.len());
    };
    tokio::join!(there_and_back(3), there_and_back(7));
    there_and_back(11).await;
    let error = host.open_tunnel("127.0.0.1", free_port()).await.expect_err("nobody listens");
    assert!(error.to_string().contains("refused"), "{error}");
}

/// Without forwarding, each tunnel takes an SSH session, and each member of a cluster queries all others.
#[tokio::test]
async fn connections_without_forwarding_outnumber_the_sessions() {
    let server = Sshd::start("AllowTcpForwarding no\nMaxSessions 4");
    let host = connect(&server.target()).await.expect("connected");
    let port = serve(echo).await;
    assert_eq!(run_line(&host, "echo first").await, "first");
    let mut connections = Vec::new();
    for _ in 0..9 {
        connections.push(host.open_tunnel("127.0.0.1", port).await.expect("a connection"));
    }
    for connection in &mut connections {
        connection.write_all(b"?").await.expect("sent");
        assert_eq!(connection.read_u8().await.expect("an answer"), b'?');
    }
    assert_eq!(run_line(&host, "echo alive").await, "alive");
}

/// libssh2 loses the response to a request if it reads the response to another channel's request first.
#[tokio::test]
async fn many_commands_start_at_once() {
    let server = Sshd::start("AllowTcpForwarding no");
    let host = connect(&server.target()).await.expect("connected");
    let port = serve(echo).await;
    // The first one shows that the server forwards nothing.
    drop(host.open_tunnel("127.0.0.1", port).await.expect("a connection"));
    let there_and_back = async || {
        let mut connection = host.open_tunnel("127.0.0.1", port).await.expect("a connection");
        connection.write_all(b"?").await.expect("sent");
        assert_eq!(connection.read_u8().await.expect("an answer"), b'?');
    };
    for _ in 0..20 {
        tokio::join!(there_and_back(), there_and_back(), there_and_back(), there_and_back());
    }
}

/// Data for one tunnel may arrive while another is served. It must be delivered without waiting for more traffic.
#[tokio::test]
async fn received_tunnel_data_is_delivered_without_delay() {
    let server = Sshd::start("");
    let host = connect(&server.target()).await.expect("connected");
    let port = serve(echo).await;
    let tunnel = || async {
        let opened = tokio::time::timeout(Duration::from_secs(5), host.open_tunnel("127.0.0.1", port)).await;
        opened.expect("opened in time").expect("a tunnel")
    };
    let mut talking = tunnel().await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(tunnel().await);
    }
    for _ in 0..3000 {
        talking.write_all(b"?").await.expect("sent");
        let response = tokio::time::timeout(Duration::from_secs(5), talking.read_u8()).await;
        assert_eq!(response.expect("answered in time").expect("an answer"), b'?');
    }
}
