//! Ports for the servers that a test starts on this machine.

use std::net::{Ipv4Addr, TcpListener, TcpStream};

/// A port on which nobody listens. A closed connection stays on it in TIME_WAIT, so for a minute the kernel gives it to no
/// other test. sshd and etcd can still bind it, with `SO_REUSEADDR`.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("bound");
    let _client = TcpStream::connect(address).expect("connected");
    drop(listener.accept().expect("accepted"));
    address.port()
}
