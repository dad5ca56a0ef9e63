//! An etcd process on loopback, with etcd's default options, and requests to its JSON gateway.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{self, Child, Command};
use std::time::{Duration, Instant};
use std::{env, thread};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Member {
    name: String,
    /// Has the data and the log. It stays after the test, for a look at both.
    pub(crate) dir: PathBuf,
    client_address: SocketAddr,
    pub(crate) peer_url: String,
    process: Option<Child>,
}

/// Whether `condition` becomes true within [`PATIENCE`].
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        thread::sleep(POLL_INTERVAL);
    }
    false
}

pub(crate) fn initial_cluster(members: &[&Member]) -> String {
    let entries: Vec<String> = members.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect();
    entries.join(",")
}

impl Member {
    pub(crate) fn new(test: &str, name: &str) -> Self {
        let dir = env::temp_dir().join(format!("etcd-{test}-{}", process::id())).join(name);
        fs::create_dir_all(&dir).unwrap();
        let listeners = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let [client_address, peer_address] = listeners.map(|listener| listener.local_addr().unwrap());
        Self { name: name.to_owned(), dir, client_address, peer_url: format!("http://{peer_address}"), process: None }
    }

    /// Starts the program that the variable `ETCD` names, or else the `etcd` in the path. `state` is `new` or `existing`.
    pub(crate) fn start(&mut self, initial_cluster: &str, state: &str) {
        let log = File::options().create(true).append(true).open(self.dir.join("etcd.log")).unwrap();
        let client_url = format!("http://{}", self.client_address);
        let process = Command::new(env::var_os("ETCD").unwrap_or_else(|| "etcd".into()))
            .args(["--name", &self.name, "--data-dir"])
            .arg(self.dir.join("data"))
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &self.peer_url, "--initial-advertise-peer-urls", &self.peer_url])
            .args(["--initial-cluster", initial_cluster, "--initial-cluster-state", state])
            .stderr(log)
            .spawn();
        self.process = Some(process.expect("etcd can't be started: set ETCD to its path"));
    }

    /// Stops etcd cleanly, as a reboot does.
    pub(crate) fn stop(&mut self) {
        let mut process = self.process.take().expect("etcd was started");
        let signal = format!("kill -TERM {}", process.id());
        assert!(Command::new("sh").args(["-c", &signal]).status().unwrap().success());
        process.wait().unwrap();
    }

    pub(crate) fn log_lines_with(&self, text: &str) -> Vec<String> {
        let log = fs::read_to_string(self.dir.join("etcd.log")).unwrap();
        log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }

    /// Returns the body of the response, or an error unless its status is 200.
    fn request(&self, method: &str, path: &str, body: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.client_address)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
            _ => Err(io::Error::other(response)),
        }
    }

    pub(crate) fn has_cluster_version(&self, prefix: &str) -> bool {
        self.request("GET", "/version", "").is_ok_and(|body| body.contains(&format!("\"etcdcluster\":\"{prefix}")))
    }

    /// etcd serves clients only once it has published its name through raft.
    pub(crate) fn serves_clients(&self) -> bool {
        self.request("POST", "/v3/maintenance/status", "{}").is_ok()
    }

    /// Writes a value of about this size, and returns whether etcd acknowledged it.
    pub(crate) fn put(&self, bytes: usize) -> bool {
        // In base64, these are "k" and "xxx".
        let body = format!(r#"{{"key":"aw==","value":"{}"}}"#, "eHh4".repeat(bytes.div_ceil(3)));
        self.request("POST", "/v3/kv/put", &body).is_ok()
    }

    /// The IDs of the members, with their peer URLs.
    pub(crate) fn member_list(&self) -> Vec<(String, String)> {
        let list = self.request("POST", "/v3/cluster/member/list", "{}").unwrap();
        let entries = list.split("\"ID\":\"").skip(1).map(|entry| {
            let (_, peer_urls) = entry.split_once("\"peerURLs\":[\"").unwrap();
            let until_quote = |text: &str| text.split('"').next().unwrap().to_owned();
            (until_quote(entry), until_quote(peer_urls))
        });
        entries.collect()
    }

    fn id_of(&self, other: &Self) -> Option<String> {
        self.member_list().into_iter().find(|(_, peer_url)| *peer_url == other.peer_url).map(|(id, _)| id)
    }

    /// etcd refuses changes of the member list until the members have been connected for some seconds, so this repeats
    /// the request, and so does [`Self::remove`].
    pub(crate) fn add_learner(&self, other: &Self) {
        let body = format!(r#"{{"peerURLs":["{}"],"isLearner":true}}"#, other.peer_url);
        let add = || self.request("POST", "/v3/cluster/member/add", &body).is_ok() || self.id_of(other).is_some();
        assert!(eventually(add), "setup: {} was not added", other.name);
    }

    pub(crate) fn remove(&self, other: &Self) {
        let body = format!(r#"{{"ID":"{}"}}"#, self.id_of(other).expect("it is a member"));
        let remove = || self.request("POST", "/v3/cluster/member/remove", &body).is_ok() || self.id_of(other).is_none();
        assert!(eventually(remove), "setup: {} was not removed", other.name);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // A removed member has exited by itself.
            process.kill().ok();
            process.wait().ok();
        }
    }
}
