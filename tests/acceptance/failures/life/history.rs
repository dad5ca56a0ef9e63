//! Clients that record gets, puts and swaps through every member, in the format of `tests/linearizability`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use etcd_client::{Compare, CompareOp, GetResponse, Txn, TxnOp, TxnOpResponse};
use etcd_lab::{Lab, cache_folder};
use serde::Serialize;

use super::desired::{HOSTS, Hosts};
use crate::harness::chance::Chance;
use crate::harness::outside::eventually;
use crate::harness::writer::client::Client;

const PACE: Duration = Duration::from_millis(400);
const PATIENCE: Duration = Duration::from_secs(2);
/// Few keys, so that clients meet each other's writes. A put hides a lost write before it, so most writes are swaps.
const KEYS: [u8; 4] = [0, 1, 2, 3];
const KINDS: [Kind; 6] = [Kind::Get, Kind::Get, Kind::Swap, Kind::Swap, Kind::Swap, Kind::Put];

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Swap,
}

#[derive(Serialize)]
struct Operation {
    client: usize,
    host: &'static str,
    kind: Kind,
    key: String,
    value: String,
    expected: String,
    found: String,
    call: u128,
    #[serde(rename = "return")]
    returned: Option<u128>,
}

/// What the test and the clients' thread share.
#[derive(Default)]
struct Shared {
    hosts: Mutex<Hosts>,
    writes: AtomicU64,
    over: AtomicBool,
}

/// The record of one cluster, from its founding or its restore on.
pub(super) struct History {
    pub number: usize,
    file: PathBuf,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl History {
    pub(super) fn begin(lab: &Lab, folder: &Path, number: usize, hosts: &Hosts) -> Result<Self> {
        let file = folder.join(format!("history-{number}"));
        let clients = Clients {
            prefix: lab.prefix().to_owned(),
            keys: format!("history-{number}/"),
            began: Instant::now(),
            file: File::create(&file)?,
            shared: Arc::default(),
            last_known_values: RefCell::default(),
        };
        let history = Self {
            number,
            file,
            shared: Arc::clone(&clients.shared),
            thread: Some(std::thread::spawn(move || clients.run())),
        };
        history.through(hosts);
        Ok(history)
    }

    pub(super) fn through(&self, hosts: &Hosts) {
        let mut known = self.shared.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        known.clone_from(hosts);
    }

    /// How many writes were acknowledged.
    pub(super) fn writes(&self) -> u64 {
        self.shared.writes.load(Ordering::Relaxed)
    }

    /// Stops the clients, and checks the history.
    pub(super) fn end(&mut self) -> Result<()> {
        // What the last step did to the keys shows only in later operations.
        let enough = self.writes() + 20;
        eventually("the clients write", || Ok(self.writes() >= enough))?;
        self.shared.over.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("the history has ended")?;
        thread.join().map_err(|_| anyhow!("a client panicked"))??;
        let checker = cache_folder().join("linearizability/linearizability");
        let verdict = Command::new(checker).arg(&self.file).output();
        let verdict = verdict.context("starting the checker, which tests/setup builds")?;
        ensure!(verdict.status.success(), "{}", String::from_utf8_lossy(&verdict.stderr));
        eprint!("{}", String::from_utf8_lossy(&verdict.stdout));
        Ok(())
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

struct Clients {
    prefix: String,
    /// A restored cluster has the keys of earlier histories, so each history has its own.
    keys: String,
    began: Instant,
    file: File,
    shared: Arc<Shared>,
    /// The value that a swap expects, by key.
    last_known_values: RefCell<BTreeMap<String, String>>,
}

impl Clients {
    fn run(self) -> Result<()> {
        Lab::attach(&self.prefix)?.enter_controller()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let clients = HOSTS
            .iter()
            .enumerate()
            .map(|(number, host)| self.run_client(number, host));
        runtime.block_on(futures::future::try_join_all(clients)).map(drop)
    }

    async fn run_client(&self, number: usize, host: &'static str) -> Result<()> {
        let mut client = Client::new(&self.prefix, host).with_roots_certificate();
        let mut chance = Chance::with_seed(number as u64);
        for count in (0_u64..).take_while(|_| !self.shared.over.load(Ordering::Relaxed)) {
            tokio::time::sleep(PACE.mul_f64(2.0 * chance.fraction())).await;
            if !self.shared.hosts.lock().is_ok_and(|hosts| hosts.contains(host)) {
                continue;
            }
            let key = format!("{}{}", self.keys, chance.choose(&KEYS).context("no key")?);
            let mut operation = Operation {
                client: number,
                host,
                kind: chance.choose(&KINDS).context("no kind")?,
                value: format!("{host}-{count}"),
                expected: self.last_known_values.borrow().get(&key).cloned().unwrap_or_default(),
                key,
                found: String::new(),
                call: self.began.elapsed().as_micros(),
                returned: None,
            };
            if let Ok(found) = client.send_request(PATIENCE, |etcd| operation.send(etcd)).await {
                (operation.found, operation.returned) = (found, Some(self.began.elapsed().as_micros()));
                self.note(&operation);
            }
            (&self.file).write_all((serde_json::to_string(&operation)? + "\n").as_bytes())?;
            if operation.returned.is_none() {
                // Each failure costs a look at the host.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    fn note(&self, answered: &Operation) {
        let wrote = answered.kind == Kind::Put || answered.kind == Kind::Swap && answered.found == answered.expected;
        self.shared.writes.fetch_add(u64::from(wrote), Ordering::Relaxed);
        let now = if wrote { &answered.value } else { &answered.found };
        self.last_known_values
            .borrow_mut()
            .insert(answered.key.clone(), now.clone());
    }
}

impl Operation {
    /// Returns the value that it found.
    async fn send(&self, mut etcd: etcd_client::Client) -> Result<String, etcd_client::Error> {
        let (key, value) = (self.key.as_str(), self.value.as_str());
        match self.kind {
            Kind::Get => value_in(&etcd.get(key, None).await?),
            Kind::Put => etcd.put(key, value, None).await.map(|_| String::new()),
            Kind::Swap => {
                let is_as_expected = match self.expected.as_str() {
                    "" => Compare::version(key, CompareOp::Equal, 0),
                    expected => Compare::value(key, CompareOp::Equal, expected),
                };
                let swap = Txn::new()
                    .when([is_as_expected])
                    .and_then([TxnOp::put(key, value, None)])
                    .or_else([TxnOp::get(key, None)]);
                match etcd.txn(swap).await?.op_responses().first() {
                    Some(TxnOpResponse::Get(found)) => value_in(found),
                    _ => Ok(self.expected.clone()),
                }
            }
        }
    }
}

fn value_in(found: &GetResponse) -> Result<String, etcd_client::Error> {
    let value = found.kvs().first().map(|pair| pair.value_str()).transpose()?;
    Ok(value.unwrap_or_default().to_owned())
}
