//! Opens an authenticated connection to a target: name resolution, TCP or bastion, and handshake. Retries while a new
//! server is still starting.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::authentication::{LoginFailure, PresentedHostKey, handshake_and_authenticate};
use crate::host::errors::ConnectError;
use crate::host::login::algorithms::{OfferParseResult, ServerAlgorithmOffer};
use crate::host::login::known_hosts::HostKey;
use crate::host::login::target::SshTarget;
use crate::host::platform::{Socket, Stream};
use crate::host::ssh::{ConnectionStatus, QuickAckReader, Session, SessionSocket, SshConnection, Transport as _};

/// The time limit of one connection attempt, so that a server that drops packets does not use up the overall timeout.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for opening a TCP connection. It allows for two lost packets (Linux resends after 1 s and 3 s). A
/// running server responds in one round trip.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The first delay between connection attempts. It doubles up to [`MAX_RETRY_DELAY`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// Pause after the server has refused the credentials. OpenSSH 9.8 and later adds 5 s of penalty for each such login,
/// and takes no more connections from 15 s on (`PerSourcePenalties` in sshd_config(5)).
const RETRY_DELAY_AFTER_REFUSED_LOGIN: Duration = Duration::from_secs(6);
/// How many refused logins end the retries. A cloud's agent may add the key some seconds after the SSH server starts,
/// but fail2ban bans at the fifth refusal (`maxretry`).
const MAX_REFUSED_LOGINS: u32 = 4;
/// How long to retry an error that is probably a misconfiguration: a name that does not resolve, or a bastion that
/// forbids forwarding. The name or the bastion may just have been created.
const CONFIG_ERROR_RETRY_PERIOD: Duration = Duration::from_secs(30);
/// How long to wait for one address of a host name before also dialing the next (RFC 8305 suggests 250 ms).
const DELAY_BEFORE_DIALING_NEXT_ADDRESS: Duration = Duration::from_millis(300);

/// Returns the time until which `error` is retried. DNS errors and forbidden forwarding get less time: a new name may
/// still be propagating, but a misspelled one never resolves.
fn retry_deadline(error: &ConnectError, started: Instant, deadline: Instant) -> Instant {
    match error.root_cause() {
        ConnectError::NameResolutionFailed { .. } | ConnectError::BastionForbidsForwarding { .. } => {
            deadline.min(started + CONFIG_ERROR_RETRY_PERIOD)
        }
        _ => deadline,
    }
}

/// Repeats `attempt` with growing delays until it succeeds, fails permanently or reaches `deadline`.
pub(crate) async fn connect_with_retries<T, F>(
    server: &str,
    deadline: Instant,
    mut attempt: impl FnMut(Instant) -> F,
) -> Result<T, ConnectError>
where
    F: Future<Output = Result<T, ConnectError>>,
{
    let started = Instant::now();
    let mut pause = INITIAL_RETRY_DELAY;
    let mut attempts = 0;
    let mut refusals = 0;
    let mut previous_error: Option<ConnectError> = None;
    let mut first_refusal: Option<ConnectError> = None;
    loop {
        attempts += 1;
        let attempt_deadline = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
        let error = match attempt(attempt_deadline).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        if !error.is_retryable() {
            return Err(error);
        }

        let deadline = retry_deadline(&error, started, deadline);
        let kind_of = |error: &ConnectError| std::mem::discriminant(error.root_cause());
        if previous_error.as_ref().map(kind_of) != Some(kind_of(&error)) {
            let up_to_seconds = deadline.saturating_duration_since(Instant::now()).as_secs();
            tracing::info!(server, %error, up_to_seconds, "waiting for the server, as for a machine that is being created");
        } else {
            tracing::debug!(server, attempts, %error, "not connected yet");
        }

        if error.is_login_or_host_key_refusal() {
            first_refusal.get_or_insert_with(|| error.clone());
            pause = RETRY_DELAY_AFTER_REFUSED_LOGIN * (1 << refusals);
            refusals += 1;
        }
        if Instant::now() + pause >= deadline || refusals == MAX_REFUSED_LOGINS {
            // An attempt that the deadline cut off is less informative than the previous one.
            let was_cut_off = attempt_deadline == deadline && matches!(error, ConnectError::TimedOut { .. });
            // A server that has refused us too often ends further connections without a reason.
            let reason = first_refusal.or(previous_error.filter(|_| was_cut_off)).unwrap_or(error);
            return Err(ConnectError::RetriesExhausted {
                attempts,
                waited: started.elapsed(),
                reason: Box::new(reason),
            });
        }
        previous_error = Some(error);
        sleep(pause).await;
        pause = (pause * 2).min(MAX_RETRY_DELAY);
    }
}

/// Opens a direct TCP connection to the target, and returns the socket for its SSH session.
pub(crate) async fn dial(
    target: &SshTarget,
    status: Arc<ConnectionStatus>,
    deadline: Instant,
) -> Result<SessionSocket, ConnectError> {
    let server = target.to_string();
    let started = Instant::now();
    let timed_out = |step| ConnectError::TimedOut {
        server: server.clone(),
        step,
        waited: deadline.saturating_duration_since(started),
    };
    let addresses: Vec<SocketAddr> = timeout_at(deadline, tokio::net::lookup_host((target.host.as_str(), target.port)))
        .await
        .map_err(|_| timed_out("resolving its name"))?
        .map_err(|error| {
            let (host, detail) = (target.host.clone(), error.to_string());
            ConnectError::from_io(&server, &error, |server| ConnectError::NameResolutionFailed { server, host, detail })
        })?
        .collect();

    let to_error = |error: std::io::Error| {
        ConnectError::from_io(&server, &error, |server| ConnectError::Unreachable { server, detail: error.to_string() })
    };
    let dial_started = Instant::now();
    let tcp = timeout_at(deadline.min(dial_started + DIAL_TIMEOUT), connect_to_any_address(addresses))
        .await
        .map_err(|_| ConnectError::TimedOut {
            server: server.clone(),
            step: crate::host::errors::TCP_CONNECT_STEP_DESCRIPTION,
            waited: dial_started.elapsed(),
        })?
        .map_err(to_error)?;
    tcp.set_nodelay(true).map_err(to_error)?;
    let (reader, writer) = tcp.into_split();
    SessionSocket::spawn_relay_to(tokio::io::join(QuickAckReader(reader), writer), status).map_err(to_error)
}

impl SshTarget {
    /// Whether a TCP connection to the target's SSH port opens within the given time.
    pub async fn accepts_tcp_connections(&self, time_limit: Duration) -> bool {
        let connect = async {
            connect_to_any_address(tokio::net::lookup_host((self.host.as_str(), self.port)).await?.collect()).await
        };
        tokio::time::timeout(time_limit, connect).await.is_ok_and(|result| result.is_ok())
    }
}

/// Dials all `addresses` with staggered starts, and returns the first connection that opens.
async fn connect_to_any_address(addresses: Vec<SocketAddr>) -> std::io::Result<TcpStream> {
    use futures::stream::{FuturesUnordered, StreamExt as _};
    let mut dials: FuturesUnordered<_> = addresses
        .into_iter()
        .zip(0u32..)
        .map(|(address, position)| async move {
            sleep(DELAY_BEFORE_DIALING_NEXT_ADDRESS * position).await;
            TcpStream::connect(address).await
        })
        .collect();
    let mut last_error = std::io::Error::new(std::io::ErrorKind::NotFound, "the name has no address");
    while let Some(result) = dials.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Whether a connection is opened to run commands on a server, or to use it as a bastion.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionRole {
    Destination,
    Bastion,
}

/// Performs the SSH handshake and authentication, and returns the connection and the presented host key. Gives up at
/// `deadline`.
pub(crate) async fn log_in(
    target: &SshTarget,
    session_socket: SessionSocket,
    status: Arc<ConnectionStatus>,
    deadline: Instant,
    earlier_key: Option<HostKey>,
    role: ConnectionRole,
) -> Result<(SshConnection, PresentedHostKey), LoginFailure> {
    let server = target.to_string();
    let started = Instant::now();
    let to_error = |error: std::io::Error| {
        let (step, detail) = ("preparing", error.to_string());
        ConnectError::from_io(&server, &error, |server| ConnectError::ConnectionBroken { server, step, detail })
    };
    let shutdown_guard = SocketShutdownGuard(Some(session_socket.socket.try_clone().map_err(to_error)?));
    let io_thread_socket = session_socket.try_clone().map_err(to_error)?;
    let time_limit = deadline.saturating_duration_since(started).max(Duration::from_millis(1));
    let owned_target = target.clone();
    let login_status = Arc::clone(&status);
    let thread = tokio::task::spawn_blocking(move || {
        handshake_and_authenticate(
            &owned_target,
            session_socket.socket,
            time_limit,
            earlier_key.as_ref(),
            &login_status,
        )
    });
    let timed_out = || ConnectError::TimedOut {
        server: server.clone(),
        step: if status.is_waiting_for_agent() {
            crate::host::errors::AGENT_STEP_DESCRIPTION
        } else {
            "performing the SSH handshake and authenticating"
        },
        waited: time_limit,
    };
    let (session, host_key) = timeout_at(deadline, thread)
        .await
        .map_err(|_| timed_out())?
        .map_err(|error| ConnectError::ConnectionBroken {
            server: server.clone(),
            step: "performing the SSH handshake",
            detail: error.to_string(),
        })?
        .map_err(|failure| error_if_aborted(target, &status).map_or(failure, LoginFailure::from))?;

    status.mark_logged_in();
    // A bastion's first channel is a tunnel: one to run commands would only delay it.
    let opens_spare_channel = role == ConnectionRole::Destination;
    let ssh = SshConnection::start(session, io_thread_socket, target.keep_alive_interval, status, opens_spare_channel)
        .map_err(to_error)?;
    shutdown_guard.disarm();
    Ok((ssh, host_key))
}

/// The error for a login whose connection the provider closed itself. Its reason says more than libssh2's error.
fn error_if_aborted(target: &SshTarget, status: &ConnectionStatus) -> Option<ConnectError> {
    let reason = status.abort_reason()?;
    let server = target.to_string();
    if status.is_permanent_failure() {
        let detail = format!(
            "{reason}. Install that program on the machine that runs Terraform, or correct the SSH configuration"
        );
        return Some(ConnectError::Misconfigured { server, detail });
    }
    Some(ConnectError::ConnectionBroken {
        server,
        step: "performing the SSH handshake and authenticating",
        detail: reason.to_owned(),
    })
}

/// Reads the algorithms that a server offers, over a new socket, after a failed handshake. Returns an error that names
/// the mismatches, or `None` if there are none.
pub(crate) async fn diagnose_algorithm_mismatch(
    target: &SshTarget,
    session_socket: SessionSocket,
    deadline: Instant,
) -> Option<ConnectError> {
    session_socket.socket.set_nonblocking(true).ok()?;
    let mut socket = Stream::from_std(session_socket.socket).ok()?;
    let read_mismatches = async {
        socket.write_all(b"SSH-2.0-terraform_provider_etcd\r\n").await.ok()?;
        let mut bytes = Vec::new();
        loop {
            match ServerAlgorithmOffer::parse(&bytes) {
                OfferParseResult::Complete(offer) => return Some(offer.mismatches(&Session::key_exchanges())),
                OfferParseResult::Invalid => return None,
                OfferParseResult::Incomplete => {}
            }
            if socket.read_buf(&mut bytes).await.ok()? == 0 {
                return None;
            }
        }
    };
    let mismatches = timeout_at(deadline.min(Instant::now() + DIAL_TIMEOUT), read_mismatches).await.ok().flatten()?;
    (!mismatches.is_empty()).then(|| ConnectError::NoCommonAlgorithm { server: target.to_string(), mismatches })
}

/// Shuts the socket down when dropped, so that the thread that blocks on it returns if the login is abandoned.
struct SocketShutdownGuard(Option<Socket>);

impl SocketShutdownGuard {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for SocketShutdownGuard {
    fn drop(&mut self) {
        if let Some(socket) = &self.0 {
            // It may be gone already.
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_errors_are_retried_for_a_shorter_time() {
        let server = "a".to_owned();
        let detail = "no".to_owned();
        let resolve = ConnectError::NameResolutionFailed {
            server: server.clone(),
            host: "a.example".to_owned(),
            detail: detail.clone(),
        };
        let refused = ConnectError::Unreachable { server: server.clone(), detail };
        let bastion =
            ConnectError::BastionConnectionFailed { server: server.clone(), source: Box::new(resolve.clone()) };
        let unusable = ConnectError::NoUsableCredentials {
            server,
            credential_errors: Vec::new(),
            accepted_auth_methods: "publickey".to_owned(),
        };
        let started = Instant::now();
        let deadline = started + Duration::from_secs(300);
        let waits = |error: &ConnectError| retry_deadline(error, started, deadline) - started;
        assert_eq!(waits(&resolve), CONFIG_ERROR_RETRY_PERIOD);
        assert_eq!(waits(&bastion), CONFIG_ERROR_RETRY_PERIOD);
        assert_eq!(waits(&refused), Duration::from_secs(300));
        assert_eq!(retry_deadline(&resolve, started, started), started, "never longer");
        assert!(!unusable.is_retryable(), "no waiting makes a key readable");
    }

    fn authentication_error() -> ConnectError {
        ConnectError::Authentication {
            server: "a".to_owned(),
            failed_attempts: Vec::new(),
            accepted_auth_methods: "publickey".to_owned(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_of_the_last_attempt_does_not_hide_the_earlier_error() {
        let unreachable =
            |detail: &str| ConnectError::Unreachable { server: "a".to_owned(), detail: detail.to_owned() };
        let mut attempts = 0;
        let deadline = Instant::now() + Duration::from_secs(1);
        let gave_up = connect_with_retries("a", deadline, |until| {
            attempts += 1;
            let first = attempts == 1;
            async move {
                if first {
                    return Err::<(), _>(unreachable("no route"));
                }
                tokio::time::sleep_until(until).await;
                Err(ConnectError::TimedOut { server: "a".to_owned(), step: "shaking hands", waited: Duration::ZERO })
            }
        });
        let error = gave_up.await.expect_err("never let in");
        assert!(
            matches!(&error, ConnectError::RetriesExhausted { reason, attempts: 2, .. } if matches!(**reason, ConnectError::Unreachable { .. })),
            "{error}"
        );
    }

    /// Connects to a simulated OpenSSH 9.8 server, which adds a penalty for each refused login and drops connections
    /// from 15 s of penalty on. Returns the result and the number of dropped connections.
    async fn connect_to_sshd_with_login_penalties(
        each: Duration,
        knows_the_key_after: Duration,
    ) -> (Result<(), ConnectError>, usize) {
        let started = Instant::now();
        let mut free = started;
        let mut ignored = 0;
        let outcome = connect_with_retries("a", started + Duration::from_secs(300), |_| {
            let now = Instant::now();
            let outcome = if free.saturating_duration_since(now) >= Duration::from_secs(15) {
                ignored += 1;
                Err(ConnectError::ConnectionBroken {
                    server: "a".to_owned(),
                    step: "shaking hands",
                    detail: "Failed getting banner".to_owned(),
                })
            } else if now - started >= knows_the_key_after {
                Ok(())
            } else {
                free = free.max(now) + each;
                Err(authentication_error())
            };
            std::future::ready(outcome)
        });
        let outcome = outcome.await;
        (outcome, ignored)
    }

    #[tokio::test(start_paused = true)]
    async fn retries_stay_below_the_penalty_limit_of_sshd() {
        let (outcome, ignored) =
            connect_to_sshd_with_login_penalties(Duration::from_secs(5), Duration::from_secs(40)).await;
        assert!(outcome.is_ok() && ignored == 0, "{outcome:?}, {ignored}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_key_is_offered_too_seldom_for_fail2ban() {
        let (outcome, _) = connect_to_sshd_with_login_penalties(Duration::ZERO, Duration::MAX).await;
        assert!(
            matches!(outcome, Err(ConnectError::RetriesExhausted { attempts: 4, waited, .. }) if waited.as_secs() == 42),
            "{outcome:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_lockout_does_not_hide_the_refused_login() {
        let (outcome, ignored) = connect_to_sshd_with_login_penalties(Duration::from_secs(86400), Duration::MAX).await;
        let error = outcome.expect_err("never let in");
        assert!(
            ignored > 0
                && matches!(&error, ConnectError::RetriesExhausted { reason, .. } if matches!(**reason, ConnectError::Authentication { .. })),
            "{error}"
        );
    }
}
