//! The pool of connections, and what a caller does with a host.

mod bastion;
mod running;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::authentication::{Shown, fits_pin};
use super::backoff::Backoff;
use super::carried;
use super::clock::ClockOffset;
use super::connecting::{compare_methods, dial, log_in, with_patience};
use super::errors::{ConnectError, RunError, TunnelError};
use super::known_hosts::HostKey;
use super::proxy::Proxy;
use super::root_shell::{RootShell, ShellError};
use super::target::{Sudo, Target};
use crate::host::ssh::{ConnectionStatus, Near, Ssh, Wire};

/// A TCP connection that starts on the machine. It outlives the [`Host`] that opened it.
pub type Tunnel = Near;

/// How patient to be with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectOptions {
    /// All of it, bastions included, must be done within this time.
    pub timeout: Duration,
    /// Whether to keep trying until then, as with a machine that is only being created: nothing listens yet, no key is written yet. A wrong host key
    /// is never retried.
    pub retry: bool,
}

impl Default for ConnectOptions {
    /// One attempt, 30 s.
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(30),
            retry: false,
        }
    }
}

/// All machines of one process: one connection for each target, whichever keys are pinned, made when it is first asked for, shared and
/// kept. Cheap to clone.
///
/// With the cancellation token, waiting ends at once: connecting, tunnels and uploads break off, and scripts that were not sent yet are
/// not sent. A script that was sent is seen through, so that its caller knows what it did.
#[derive(Clone)]
pub struct Hosts {
    slots: Arc<Mutex<HashMap<Target, Arc<Slot>>>>,
    cancelled: CancellationToken,
}

/// One machine of [`Hosts`]. Cheap to clone. A connection that ended is made again at the next call (one attempt, 30 s).
#[derive(Clone)]
pub struct Host {
    target: Arc<Target>,
    slot: Arc<Slot>,
    hosts: Hosts,
    shown: Shown,
    bastion: Option<Shown>,
    /// When the time of its caller ends.
    deadline: Option<Instant>,
}

#[derive(Default)]
struct Slot {
    connection: tokio::sync::Mutex<Option<Connection>>,
    backoff: Mutex<Backoff>,
    /// The first host key that the machine showed. It must not change within one run.
    shown: OnceLock<Shown>,
    /// The first script reads it, so that it costs no round trip.
    clock: Mutex<Option<ClockOffset>>,
    /// Held while this bastion opens a tunnel over `connection`.
    opening: tokio::sync::Mutex<()>,
    /// The connection to its bastion that this machine has blocked. Further attempts use it, and so cost no login there.
    stalled: tokio::sync::Mutex<Option<Connection>>,
}

#[derive(Clone)]
struct Connection {
    ssh: Arc<Ssh>,
    shell: RootShell,
    carriers: Arc<carried::Carriers>,
}

impl Hosts {
    /// An empty pool. `cancelled` ends all waiting.
    pub fn new(cancelled: CancellationToken) -> Self {
        Self {
            slots: Arc::default(),
            cancelled,
        }
    }

    /// The machine, connected and authenticated. Becoming root is only tried with the first script.
    ///
    /// # Errors
    /// [`ConnectError`]; with `retry` mostly [`ConnectError::GaveUp`] with the reason.
    pub async fn connect(&self, target: &Target, options: ConnectOptions) -> Result<Host, ConnectError> {
        self.enter(target, options, Role::Destination).boxed().await
    }

    async fn enter(&self, target: &Target, options: ConnectOptions, role: Role) -> Result<Host, ConnectError> {
        let slot = self.slot(target);
        let deadline = Instant::now() + options.timeout;
        let server = target.to_string();
        let work = async {
            with_patience(&server, deadline, options.retry, |until| {
                self.attempt(target, &slot, until, role)
            })
            .await
        };
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => return Err(ConnectError::Cancelled { server: target.to_string() }),
            connected = work => connected?,
        };
        let shown = slot.shown.get().cloned().ok_or_else(|| ConnectError::Broken {
            server: target.to_string(),
            step: "connecting",
            detail: "no host key".to_owned(),
        })?;
        let bastion = target.bastion.as_deref().map(|bastion| self.slot(bastion));
        let bastion = bastion.and_then(|slot| slot.shown.get().cloned());
        Ok(Host {
            target: Arc::new(target.clone()),
            slot,
            hosts: self.clone(),
            shown,
            bastion,
            deadline: None,
        })
    }

    /// One slot for each machine, whichever keys are pinned: within one run a machine has one key.
    fn slot(&self, target: &Target) -> Arc<Slot> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(slots.entry(target.clone().without_pins()).or_default())
    }

    /// Whether a machine that was entered before, and its bastion, showed the keys that are pinned now.
    fn fits_pins(&self, target: &Target) -> Result<(), ConnectError> {
        if let Some(shown) = self.slot(target).shown.get() {
            fits_pin(target, &shown.key)?;
        }
        let Some(bastion) = &target.bastion else {
            return Ok(());
        };
        self.fits_pins(bastion).map_err(|source| ConnectError::Bastion {
            server: target.to_string(),
            source: Box::new(source),
        })
    }

    /// The slot's connection if it lives, else a new one.
    async fn attempt(
        &self,
        target: &Target,
        slot: &Slot,
        until: Instant,
        role: Role,
    ) -> Result<Connection, ConnectError> {
        let waiting = Instant::now();
        let mut cached = tokio::time::timeout_at(until, slot.connection.lock())
            .await
            .map_err(|_| ConnectError::TimedOut {
                server: target.to_string(),
                step: "waiting for a connection that another operation is opening",
                waited: waiting.elapsed(),
            })?;
        if let Some(connection) = cached
            .as_ref()
            .filter(|connection| connection.ssh.status().reason().is_none())
        {
            self.fits_pins(target)?;
            return Ok(connection.clone());
        }
        *cached = None;
        let fate = Arc::new(ConnectionStatus::default());
        let backoff = || slot.backoff.lock().unwrap_or_else(PoisonError::into_inner);
        backoff().check(Instant::now())?;
        let wire = self.wire(target, &fate, until).await;
        backoff().note(Instant::now(), wire.as_ref().err());
        let wire = wire?;
        // A bastion's first channel is a tunnel: one to run commands would only delay it.
        let spare_channel = role == Role::Destination;
        let seen_before = slot.shown.get().map(|shown| shown.key.clone());
        let (ssh, shown) = match log_in(target, wire, fate, until, seen_before, spare_channel).await {
            Ok(entered) => entered,
            Err(refusal) if refusal.disagrees => {
                let wire = self.wire(target, &Arc::default(), until).await?;
                return Err(compare_methods(target, wire, until).await.unwrap_or(refusal.error));
            }
            Err(refusal) => return Err(refusal.error),
        };
        let ssh = Arc::new(ssh);
        // The first key stays; later ones were compared with it.
        let _ = slot.shown.set(shown);
        let connection = Connection {
            shell: RootShell::new(Arc::clone(&ssh), target.sudo.clone(), self.cancelled.clone()),
            carriers: Arc::new(carried::Carriers::new()),
            ssh,
        };
        tracing::info!(server = %target, millis = u64::try_from(waiting.elapsed().as_millis()).unwrap_or(u64::MAX), "connected");
        *cached = Some(connection.clone());
        Ok(connection)
    }

    /// A wire to `target`, from here or from its bastion.
    async fn wire(&self, target: &Target, fate: &Arc<ConnectionStatus>, until: Instant) -> Result<Wire, ConnectError> {
        match (&target.proxy_command, &target.bastion) {
            (Some(line), _) => {
                let unusable = |error: std::io::Error| ConnectError::Unreachable {
                    server: target.to_string(),
                    detail: format!("its ProxyCommand can't be started: {error}"),
                };
                Wire::to(
                    Proxy::start(line, Arc::clone(fate)).map_err(unusable)?,
                    Arc::clone(fate),
                )
                .map_err(unusable)
            }
            (None, None) => dial(target, Arc::clone(fate), until).await,
            (None, Some(bastion)) => self.through(bastion, target, until, Arc::clone(fate)).await,
        }
    }
}

/// The first use of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Destination,
    Bastion,
}

impl Host {
    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn host_key(&self) -> &HostKey {
        &self.shown.key
    }

    /// The key that its bastion showed, if it has one.
    pub fn bastion_key(&self) -> Option<&HostKey> {
        self.bastion.as_ref().map(|shown| &shown.key)
    }

    /// The lines of known_hosts files about this machine and its bastion that can't be used, each with the reason. A machine whose key is
    /// known has none.
    pub fn unused_lines(&self) -> impl Iterator<Item = &str> {
        let shown = std::iter::once(&self.shown).chain(&self.bastion);
        shown.flat_map(|shown| shown.unused.iter().map(String::as_str))
    }

    /// Opens a TCP connection from the machine to `address` (a name or an IP address there, `127.0.0.1` for itself).
    ///
    /// # Errors
    /// [`TunnelError::Refused`] if no process listens there. Also if the SSH server forwards no connections and the machine has no bash.
    pub async fn tcp(&self, address: &str, port: u16) -> Result<Tunnel, TunnelError> {
        self.tcp_over(self.connection().await?, address, port).await
    }

    async fn tcp_over(&self, connection: Connection, address: &str, port: u16) -> Result<Tunnel, TunnelError> {
        let server = || self.target.to_string();
        let named = || {
            if address.contains(':') {
                format!("[{address}]:{port}")
            } else {
                format!("{address}:{port}")
            }
        };
        let refusal = |detail: String, prohibited| TunnelError::Refused {
            server: server(),
            address: named(),
            detail,
            prohibited,
        };
        let refused = |detail| refusal(detail, false);
        let carried = || async {
            let opened = connection
                .carriers
                .open(&connection.ssh, || self.further_ssh(), address, port);
            let refused = |why| refusal(format!("its SSH server does not allow TCP forwarding, and {why}"), true);
            opened.boxed().await.map_err(refused)
        };
        if connection.ssh.forwards_none() {
            return carried().await;
        }
        let (tunnel, opened) = connection
            .ssh
            .tcp(address, port)
            .map_err(|error| refused(error.to_string()))?;
        let lost = || {
            refused(
                connection
                    .ssh
                    .status()
                    .reason()
                    .unwrap_or("the connection was closed")
                    .to_owned(),
            )
        };
        let opened = tokio::select! {
            opened = opened => opened.map_err(|_| lost())?,
            () = self.hosts.cancelled.cancelled() => return Err(TunnelError::Cancelled { server: server() }),
        };
        match opened {
            Ok(()) => Ok(tunnel),
            Err(refusal) if carried::forwards_none(&refusal) => {
                tracing::debug!(server = %self.target, "its SSH server forwards no connections: a shell there carries them");
                // `PermitOpen` may prohibit only this address. So later connections skip forwarding only if the shell works.
                carried().await.inspect(|_| connection.ssh.note_forwards_none())
            }
            Err(refusal) => Err(refused(refusal)),
        }
    }

    /// A connection of its own to the same machine, for a server that allows one session for each (`MaxSessions 1`).
    pub(super) async fn further_ssh(&self) -> Result<Arc<Ssh>, ConnectError> {
        let until = Instant::now() + ConnectOptions::default().timeout;
        let fate = Arc::default();
        let wire = self.hosts.wire(&self.target, &fate, until).boxed().await?;
        let key = Some(self.shown.key.clone());
        let entered = log_in(&self.target, wire, fate, until, key, true).boxed().await;
        entered.map(|(ssh, _)| Arc::new(ssh)).map_err(|refusal| refusal.error)
    }

    pub(super) async fn ssh_and_sudo(&self) -> Result<(Arc<Ssh>, Sudo), ConnectError> {
        Ok((self.connection().await?.ssh, self.target.sudo.clone()))
    }

    pub(super) async fn cancelled(&self) {
        self.hosts.cancelled.cancelled().await;
    }

    async fn connection(&self) -> Result<Connection, ConnectError> {
        let until = Instant::now() + ConnectOptions::default().timeout;
        tokio::select! {
            connection = self.hosts.attempt(&self.target, &self.slot, until, Role::Destination).boxed() => connection,
            () = self.hosts.cancelled.cancelled() => Err(ConnectError::Cancelled { server: self.target.to_string() }),
        }
    }

    /// Puts names to a shell's error.
    pub(super) fn explain(&self, title: &str, error: ShellError) -> RunError {
        let server = self.target.to_string();
        let title = title.to_owned();
        match error {
            ShellError::Root(source) => RunError::Root { server, source },
            ShellError::Lost { sent, detail } => RunError::ConnectionLost {
                server,
                title,
                sent,
                detail,
            },
            ShellError::TooMuch(excess) => RunError::TooMuch {
                server,
                title,
                excess: excess.to_string(),
            },
            ShellError::TimedOut { waited } => RunError::TimedOut { server, title, waited },
            ShellError::Busy { waited } => RunError::Busy { server, title, waited },
            ShellError::Cancelled => RunError::Cancelled { server, title },
        }
    }
}

impl fmt::Debug for Hosts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Hosts")
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Host({})", self.target)
    }
}
