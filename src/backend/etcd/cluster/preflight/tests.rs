use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use super::*;
use crate::core::membership::preflight::{LargeMessageTransfer, parse_probe_results};
use crate::core::topology::DialResult;
use crate::host::{PRIVILEGE_FUNCTIONS, VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

fn dialed_pair(to: &str, outcome: DialOutcome) -> PeerPortDialTest {
    PeerPortDialTest {
        from: "a1".to_owned(),
        to: to.to_owned(),
        dialed_endpoint: "203.0.113.21:2380".to_owned(),
        port: 2380,
        uses_ssh_link: false,
        private_ip_may_be_at_other_site: false,
        expected_sources: vec!["203.0.113.11".parse().unwrap()],
        outcome,
    }
}

fn outcome_from_output(said: &str, to: &str) -> DialOutcome {
    let mut pair = dialed_pair(to, DialOutcome::NotTested(String::new()));
    network_probe::record_dial_outcome(&mut pair, &ScriptOutput::from_reported_lines(said), Some("x86_64"), None, true);
    pair.outcome
}

#[test]
fn a_failed_probe_has_a_reason() {
    let closed = |exit: &str| match outcome_from_output(&format!("probe[]=b1 code {exit}\n"), "b1") {
        DialOutcome::PortClosed(why) => why,
        other => panic!("{other:?}"),
    };
    assert_eq!(closed("124 "), "no answer within 5 s");
    assert_eq!(closed("1 Connection refused"), "connection refused");
}

#[test]
fn the_disk_probe_works_in_every_shell_and_leaves_no_files() {
    let dir = tempfile::tempdir().expect("a folder");
    let data = dir.path().join("not/there/yet");
    // Another user's: root measures none of its own below /tmp, where everybody can write.
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(dir.path(), Some(65534), Some(65534)).expect("root may");
    }
    for shell in installed_shells_for_tests() {
        let text = format!(
            "LC_ALL=C; disk_of='{}'\n{VALUE_REPORTING_SHELL_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{}measure_disk",
            data.display(),
            include_str!("../../../../core/membership/preflight/disk.sh")
        );
        let ran = Command::new(shell[0]).args(&shell[1..]).arg("-euc").arg(text).output().expect("it runs");
        let said = String::from_utf8_lossy(&ran.stdout).into_owned();
        let place = format!("disk={}\n", dir.path().display());
        assert!(ran.status.success() && said.starts_with(&place), "{shell:?}: {said} {ran:?}");
        assert!(said.contains("disk_free_kib="), "{shell:?}: {said}");
        let disk = parse_probe_results(&ScriptOutput::from_reported_lines(&said)).disk.expect("a disk");
        assert!(disk.free_mib.is_some() && disk.fsync_durations_ms.len() >= 5, "{disk:?}");
        let writes =
            said.lines().filter_map(|line| line.strip_prefix("write[]=")?.split_once(' ')).map(|(seconds, count)| {
                assert!(seconds.parse::<f64>().is_ok(), "{said}");
                count.parse::<u32>().expect("a count")
            });
        assert!(writes.sum::<u32>() >= 5, "{shell:?}: {said}");
        assert_eq!(std::fs::read_dir(dir.path()).expect("readable").count(), 0);
    }
}

/// Serves one connection with the shell script that `text` renders, which acts as a preflight listener or as an
/// unrelated program. Returns the port.
fn serve_one_connection_with_script(text: impl Fn(u16) -> String) -> u16 {
    serve_one_connection_on(TcpListener::bind("127.0.0.1:0").expect("a port"), text)
}

fn serve_one_connection_on(listener: TcpListener, text: impl Fn(u16) -> String) -> u16 {
    let port = listener.local_addr().expect("an address").port();
    let text = text(port);
    std::thread::spawn(move || {
        let (socket, _) = listener.accept().expect("a connection");
        let output: OwnedFd = socket.try_clone().expect("a copy").into();
        let mut answer = Command::new("sh");
        answer.arg("-c").arg(text).stdin(OwnedFd::from(socket)).stdout(Stdio::from(output));
        answer.status().expect("the shell runs");
    });
    port
}

fn listener_script_for_server(name: &'static str) -> impl Fn(u16) -> String {
    move |port| format!("PREFLIGHT_NONCE=n1 {}", network_probe::test_listener_response_script(name, port))
}

/// Anyone can connect to the listener's port. It sends nothing without the nonce, and only a limited amount with it.
#[test]
fn the_listener_needs_the_nonce_and_limits_its_response() {
    use std::io::{Read as _, Write as _};
    for (line, most) in [("n2 0 1000", 0), ("n1 0 9999999", 0), ("n1 0 x", 0), ("n1 0 100", 300)] {
        let port = serve_one_connection_with_script(listener_script_for_server("b1"));
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", port)).expect("it listens");
        writeln!(socket, "{line}").expect("it is sent");
        socket.shutdown(std::net::Shutdown::Write).expect("it is closed");
        let mut got = Vec::new();
        socket.read_to_end(&mut got).expect("an end");
        assert!(got.len() <= most && (most == 0 || got.len() > 100), "{line}: {}", got.len());
    }
}

#[test]
fn a_probe_tells_the_right_listener_from_other_responders() {
    let without_ss =
        move |port: u16| listener_script_for_server("g1")(port).replace("command -v ss ", "command -v no-ss ");
    let closed = {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.local_addr().expect("an address").port()
    };
    let ports = [
        ("b1", serve_one_connection_with_script(listener_script_for_server("b1"))),
        ("c1", serve_one_connection_with_script(listener_script_for_server("d1"))),
        ("e1", serve_one_connection_with_script(|_| "echo HTTP/1.1 400 Bad Request; sleep 1".to_owned())),
        ("f1", closed),
        ("g1", serve_one_connection_with_script(without_ss)),
    ];
    let targets: Vec<String> = ports.iter().map(|(name, port)| format!("{name} 127.0.0.1 {port}")).collect();
    let text = format!(
        "LC_ALL=C; probes='{}' seconds=5 nonce=n1\n{VALUE_REPORTING_SHELL_FUNCTIONS}{}\nwait",
        targets.join(" "),
        network_probe::DIAL_TEST_LISTENERS_SCRIPT
    );
    let ran = Command::new("sh").arg("-euc").arg(text).output().expect("the shell runs");
    let said = String::from_utf8_lossy(&ran.stdout).into_owned();
    let outcome = |to: &str| outcome_from_output(&said, to);
    for to in ["b1", "g1"] {
        let DialOutcome::Open(trip) = outcome(to) else {
            panic!("{said}");
        };
        // How large it is depends on how long the handshake took.
        let complete = |bulk: Option<LargeMessageTransfer>| {
            bulk.is_some_and(|bulk| bulk.sent_bytes > 0 && bulk.sent_bytes == bulk.arrived_bytes)
        };
        assert!(complete(trip.large_message_to_peer) && complete(trip.large_message_from_peer), "{said}");
        assert_eq!(trip.source_address, Some("127.0.0.1".parse().unwrap()), "{said}");
    }
    assert!(matches!(outcome("c1"), DialOutcome::WrongServerResponded(name) if name == "d1"), "{said}");
    assert!(matches!(outcome("e1"), DialOutcome::UnknownServiceResponded), "{said}");
    assert!(matches!(outcome("f1"), DialOutcome::PortClosed(why) if why == "connection refused"), "{said}");
}

#[test]
fn a_slow_listener_is_no_stranger() {
    let listen = |first: &'static str| {
        serve_one_connection_with_script(move |port| format!("{first}\n{}", listener_script_for_server("b1")(port)))
    };
    let text = format!(
        "LC_ALL=C; probes= seconds=5 nonce=n1\n{VALUE_REPORTING_SHELL_FUNCTIONS}{}\n\
         probe_one b1 127.0.0.1 {} by-steps & probe_one c1 127.0.0.1 {} by-steps & probe_one d1 127.0.0.1 {} by-steps & wait",
        network_probe::DIAL_TEST_LISTENERS_SCRIPT,
        listen("sleep 6"),
        listen("cat >/dev/null"),
        listen("exit"),
    );
    let ran = Command::new("sh").args(["-euc", &text]).output().expect("the shell runs");
    let output = String::from_utf8_lossy(&ran.stdout);
    let outcomes = ["b1", "c1", "d1"].map(|to| outcome_from_output(&output, to));
    assert!(
        matches!(outcomes, [DialOutcome::Open(_), DialOutcome::Silent, DialOutcome::UnknownServiceResponded]),
        "{output}"
    );
}

#[test]
fn a_probe_reads_only_its_own_socket() {
    if !etcd_lab::needs::program("ss") {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let older = std::net::TcpStream::connect(listener.local_addr().expect("an address"));
    let _older = (older.expect("a connection"), listener.accept().expect("its other end"));
    let port = serve_one_connection_on(listener, listener_script_for_server("b1"));
    let text = format!(
        "LC_ALL=C; probes='b1 127.0.0.1 {port}' seconds=5 nonce=n1\n{VALUE_REPORTING_SHELL_FUNCTIONS}{}\nwait",
        network_probe::DIAL_TEST_LISTENERS_SCRIPT
    );
    let ran = Command::new("sh").arg("-euc").arg(text).output().expect("the shell runs");
    let said = String::from_utf8_lossy(&ran.stdout);
    let sockets = said.lines().filter(|line| line.contains("b1 kernel"));
    let sockets: Vec<usize> = sockets.map(|line| line.matches(" rto:").count()).collect();
    assert!(!sockets.is_empty() && sockets.iter().all(|count| *count == 1), "{said}");
}

#[test]
fn a_restarting_member_is_not_reported_as_a_closed_port() {
    let plain = |dialed: DialResult, machine: Option<&str>| {
        let mut pair = dialed_pair("b1", DialOutcome::UnknownServiceResponded);
        let attempt = Some(output_parsing::to_connect_attempt(&dialed));
        network_probe::record_dial_outcome(&mut pair, &ScriptOutput::from_reported_lines(""), machine, attempt, true);
        pair.outcome
    };
    assert!(matches!(plain(DialResult::Refused, None), DialOutcome::NotTested(_)));
    assert!(matches!(plain(DialResult::Refused, Some("x86_64")), DialOutcome::PortClosed(_)));
    assert!(matches!(plain(DialResult::TimedOut(5), None), DialOutcome::PortClosed(_)));
    assert!(matches!(plain(DialResult::NeitherBashNorNcInstalled, None), DialOutcome::NotTested(_)));
}
