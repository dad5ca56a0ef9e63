//! A client from outside of the provider that writes numbered keys all the time, through every member at once, from the
//! machine that runs Terraform. At the end it reads all of them back. An acknowledged key that is missing counts as
//! lost.
//!
//! Each member has a stream of its own, so the longest time without any acknowledged write is the cluster's pause, and
//! not that of a client that happened to use the wrong member.

pub(crate) mod client;
mod report;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use etcd_lab::Lab;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::observe::eventually;

use client::MemberClient;
pub(crate) use report::WriteReport;
use report::{AcknowledgedWrite, build_report};

/// The time between two writes of a stream, which limits the precision of measured pauses. A shorter time keeps the
/// machine busy.
static WRITE_INTERVAL: LazyLock<Duration> = LazyLock::new(|| {
    let given = std::env::var("ACCEPTANCE_PACE_MS").ok();
    Duration::from_millis(given.and_then(|number| number.parse().ok()).unwrap_or(200))
});
/// How long a write may take before another one is tried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member may take to give a page of keys.
const PAGE_READ_TIMEOUT: Duration = Duration::from_secs(20);
/// How often reading back through a member is tried before the member counts as unreadable.
const MAX_READ_ATTEMPTS: usize = 5;

/// A background client that writes through every member continuously. It stops when it is dropped.
pub(crate) struct Writer {
    commands: mpsc::UnboundedSender<WriterCommand>,
    thread: JoinHandle<Result<WriteReport>>,
    acknowledged_count: Arc<AtomicU64>,
}

/// Makes a client from a lab's prefix and a host.
type NewClient = fn(&str, &str) -> MemberClient;

enum WriterCommand {
    AddHost(String),
    RemoveHost(String),
    Stop,
}

impl Writer {
    /// Starts writing through the members on `hosts`, those of the cluster `main`. Returns when the first write was
    /// acknowledged.
    pub(crate) fn start(lab: &Lab, hosts: &[&str]) -> Result<Self> {
        Self::start_with_clients(lab, hosts, MemberClient::new)
    }

    /// Like [`Self::start`], as etcd's user root, for a cluster with RBAC.
    pub(crate) fn start_as_root(lab: &Lab, hosts: &[&str]) -> Result<Self> {
        Self::start_with_clients(lab, hosts, |prefix, host| MemberClient::new(prefix, host).with_root_certificate())
    }

    fn start_with_clients(lab: &Lab, hosts: &[&str], new_client: NewClient) -> Result<Self> {
        let (commands, taken) = mpsc::unbounded_channel();
        let acknowledged_count = Arc::new(AtomicU64::new(0));
        let (prefix, count) = (lab.prefix().to_owned(), Arc::clone(&acknowledged_count));
        let thread = std::thread::spawn(move || {
            let lab = Lab::attach(&prefix)?;
            lab.enter_controller()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(run_writer(&prefix, taken, count, new_client))
        });
        let writer = Self { commands, thread, acknowledged_count };
        hosts.iter().for_each(|host| writer.add_host(host));
        let mut ended = false;
        eventually(&format!("one of {hosts:?} takes a write"), || {
            ended = writer.thread.is_finished();
            Ok(ended || writer.acknowledged_count() > 0)
        })?;
        ensure!(!ended, "the writer ended");
        Ok(writer)
    }

    /// Also writes through the member on this host, as soon as it responds. If the writer already uses that host, it
    /// looks up its address again.
    pub(crate) fn add_host(&self, host: &str) {
        self.commands.send(WriterCommand::AddHost(host.to_owned())).ok();
    }

    /// No longer writes through the member on this host.
    pub(crate) fn remove_host(&self, host: &str) {
        self.commands.send(WriterCommand::RemoveHost(host.to_owned())).ok();
    }

    /// How many writes were acknowledged so far.
    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged_count.load(Ordering::Relaxed)
    }

    /// Stops writing, reads all keys back through every member that was still in use, and returns the report.
    pub(crate) fn stop(self) -> Result<WriteReport> {
        self.commands.send(WriterCommand::Stop).ok();
        self.thread.join().map_err(|_| anyhow!("the writer panicked"))?
    }
}

/// The writer's main loop. It runs all streams on one thread, in the controller's network.
async fn run_writer(
    prefix: &str,
    mut orders: mpsc::UnboundedReceiver<WriterCommand>,
    count: Arc<AtomicU64>,
    new_client: NewClient,
) -> Result<WriteReport> {
    let started_at = Instant::now();
    // One of its own for each writer: a lab may see several.
    let keys = format!("written/{}/", unique_id()?);
    let (ended, end) = watch::channel(false);
    let (told, mut acknowledged) = mpsc::unbounded_channel();
    let mut streams: BTreeMap<String, watch::Sender<bool>> = BTreeMap::new();
    let mut all = JoinSet::new();
    let number = Arc::new(AtomicU64::new(0));
    loop {
        match orders.recv().await.context("nobody asks for what was written")? {
            WriterCommand::Stop => break,
            WriterCommand::RemoveHost(host) => drop(streams.remove(&host)),
            WriterCommand::AddHost(host) => {
                let (alive, watched) = watch::channel(false);
                let stream = WriteStream {
                    client: new_client(prefix, &host),
                    key_prefix: keys.clone(),
                    next_key_number: Arc::clone(&number),
                    acknowledged_count: Arc::clone(&count),
                    started_at,
                    acknowledgments: told.clone(),
                };
                all.spawn(stream.run(watched, end.clone()));
                streams.insert(host, alive);
            }
        }
    }
    let lasted = started_at.elapsed();
    ended.send(true).ok();
    while all.join_next().await.is_some() {}
    drop(told);
    let mut writes: Vec<AcknowledgedWrite> = Vec::new();
    while let Some(one) = acknowledged.recv().await {
        writes.push(one);
    }
    let mut read = BTreeMap::new();
    for host in streams.keys() {
        read.insert(host.clone(), read_back(new_client(prefix, host), host, &keys).await);
    }
    let failed_count = number.load(Ordering::Relaxed) - writes.len() as u64;
    Ok(WriteReport { failed_count, ..build_report(writes, lasted, read)? })
}

/// The numbers of the keys with the prefix `keys` that the member on `host` has.
async fn read_back(mut client: MemberClient, host: &str, keys: &str) -> Result<std::collections::BTreeSet<u64>> {
    let mut last = None;
    for _ in 0..MAX_READ_ATTEMPTS {
        match client.key_numbers(keys, PAGE_READ_TIMEOUT).await {
            Ok(numbers) => return Ok(numbers),
            Err(error) => last = Some(error),
        }
        tokio::time::sleep(WRITE_TIMEOUT).await;
    }
    Err(last.context("never read")?).with_context(|| format!("reading back through {host}"))
}

/// Writes numbered keys through one member, one after the other. The number of an unacknowledged write is never reused.
struct WriteStream {
    client: MemberClient,
    key_prefix: String,
    next_key_number: Arc<AtomicU64>,
    acknowledged_count: Arc<AtomicU64>,
    started_at: Instant,
    acknowledgments: mpsc::UnboundedSender<AcknowledgedWrite>,
}

impl WriteStream {
    /// Writes keys until `end` stops all streams, or the sender of this stream's `alive` is dropped.
    async fn run(mut self, mut alive: watch::Receiver<bool>, mut end: watch::Receiver<bool>) {
        loop {
            let number = self.next_key_number.fetch_add(1, Ordering::Relaxed);
            let key = format!("{}{number:010}", self.key_prefix);
            // A write that has been sent is seen through: it may be acknowledged.
            if self.client.put(&key, WRITE_TIMEOUT).await.is_ok() {
                self.acknowledged_count.fetch_add(1, Ordering::Relaxed);
                let one = AcknowledgedWrite {
                    key_number: number,
                    host: self.client.host().to_owned(),
                    since_start: self.started_at.elapsed(),
                };
                self.acknowledgments.send(one).ok();
            }
            tokio::select! {
                _ = end.changed() => return,
                _ = alive.changed() => return,
                () = tokio::time::sleep(*WRITE_INTERVAL) => {}
            }
        }
    }
}

fn unique_id() -> Result<u128> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Ok(now.context("a clock before 1970")?.as_nanos())
}
