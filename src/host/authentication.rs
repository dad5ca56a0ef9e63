//! Turns a new socket into an authenticated SSH session: handshake, host key check and credentials. This code blocks,
//! so it runs on its own thread.

mod changed_host_key_advice;

use std::time::Duration;

use super::algorithms;
use super::errors::ConnectError;
use super::host_certificate::HostCertificate;
use super::known_hosts::{self, HostKey, HostKeyCheckResult, KnownKeysOfHost};
use super::login_identity::LoginIdentity;
use super::server_text_sanitizing::to_single_line;
use super::target::{Credential, SshTarget};
use crate::ambient::clock;
use crate::host::platform::Socket;
use crate::host::ssh::{AuthOutcome, RemainingAuthMethods, Session, Transport, TransportError};
use crate::input;
use changed_host_key_advice::ExpectedKeySource;

const PINNED_KEY_ORIGIN_TEXT: &str = "the pinned host key";
const EARLIER_IN_RUN_KEY_ORIGIN_TEXT: &str = "shown earlier in this run";

/// The host key that a server presented in the handshake.
#[derive(Clone, Debug)]
pub(super) struct PresentedHostKey {
    pub(super) key: HostKey,
    /// The known_hosts lines that may be about this server but can't be used, each with the reason. Empty if the key is
    /// known.
    pub(super) unusable_known_hosts_lines: Vec<String>,
}

pub(super) struct LoginFailure {
    pub(super) error: ConnectError,
    /// Whether the handshake may have failed because client and server have no algorithm in common.
    pub(super) may_lack_common_algorithm: bool,
}

impl From<ConnectError> for LoginFailure {
    fn from(error: ConnectError) -> Self {
        Self {
            error,
            may_lack_common_algorithm: false,
        }
    }
}

/// Performs the SSH handshake over `socket`, checks the host key and authenticates. `time` limits the wait for each
/// response. `earlier_key` is the key that this server presented earlier in this process, which must not change.
pub(super) fn handshake_and_authenticate(
    target: &SshTarget,
    socket: Socket,
    time: Duration,
    earlier_key: Option<&HostKey>,
) -> Result<(Session, PresentedHostKey), LoginFailure> {
    let server = target.to_string();
    let known = load_known_keys(target, earlier_key)?;
    let broken = |step: &'static str, fault: TransportError| match (server.clone(), fault) {
        (server, TransportError::TimedOut) => ConnectError::TimedOut {
            server,
            step,
            waited: time,
        },
        (server, TransportError::KeyExchangeFailed(detail) | TransportError::ConnectionBroken(detail)) => {
            ConnectError::ConnectionBroken { server, step, detail }
        }
    };
    let session =
        Session::handshake(socket, time, &preferred_host_key_algorithms(&known)).map_err(|fault| LoginFailure {
            may_lack_common_algorithm: matches!(fault, TransportError::KeyExchangeFailed(_)),
            error: broken("performing the SSH handshake", fault),
        })?;
    let certificate = session.host_key().and_then(HostCertificate::parse);
    let certified = certificate.as_ref().map(|certificate| certificate.key.clone());
    let Some(key) = certified.or_else(|| HostKey::from_wire_format(session.host_key()?)) else {
        return Err(broken(
            "performing the SSH handshake",
            TransportError::ConnectionBroken("the host key can't be parsed".to_owned()),
        )
        .into());
    };
    // No secret is sent before the host key has passed this check.
    let unusable_known_hosts_lines = match known.ca_keys_with_origin() {
        [] => verify_host_key(target, &known, &key)?,
        _ => verify_host_key_with_cas(target, &known, &key, certificate.as_ref()).map(|()| Vec::new())?,
    };
    check_pinned_key(target, &key)?;
    authenticate(&session, target, |fault| broken("authenticating", fault))?;
    Ok((
        session,
        PresentedHostKey {
            key,
            unusable_known_hosts_lines,
        },
    ))
}

/// Collects the machine's known host keys. The known_hosts files are read for a pinned key too: they may revoke it.
fn load_known_keys(target: &SshTarget, earlier_key: Option<&HostKey>) -> Result<KnownKeysOfHost, ConnectError> {
    let unusable = |detail: String| ConnectError::HostKeySourceUnreadable {
        server: target.to_string(),
        detail,
    };
    let entries = known_hosts::read(target.host_key_policy.known_hosts())
        .map_err(|(path, error)| unusable(format!("{} can't be read: {error}", path.display())))?;
    let (host, port) = target.known_hosts_host_and_port();
    let known = KnownKeysOfHost::from_entries(entries, host, port).map_err(|error| unusable(error.to_string()))?;
    if let Some(key) = earlier_key {
        return Ok(known.trusting_only_pinned_key(key.clone(), EARLIER_IN_RUN_KEY_ORIGIN_TEXT));
    }
    Ok(match pinned_key(target)? {
        Some(key) => known.trusting_only_pinned_key(key, PINNED_KEY_ORIGIN_TEXT),
        None => known,
    })
}

fn pinned_key(target: &SshTarget) -> Result<Option<HostKey>, ConnectError> {
    let parse = |line| {
        HostKey::from_openssh_line(&input::normalize_whitespace(line)).ok_or_else(|| {
            ConnectError::HostKeySourceUnreadable {
                server: target.to_string(),
                detail: format!("the pinned host key is not a line like `ssh-ed25519 AAAA…`: {line}"),
            }
        })
    };
    target.host_key_policy.pinned_key().map(parse).transpose()
}

/// Checks that the presented `key` is the target's pinned host key. Succeeds if no key is pinned.
pub(super) fn check_pinned_key(target: &SshTarget, key: &HostKey) -> Result<(), ConnectError> {
    match pinned_key(target)? {
        Some(pinned) => verify_host_key(
            target,
            &KnownKeysOfHost::default().trusting_only_pinned_key(pinned, PINNED_KEY_ORIGIN_TEXT),
            key,
        )
        .map(drop),
        None => Ok(()),
    }
}

/// Orders the host key algorithms for the handshake, with those of the known keys first: a server has several keys, and
/// presents the one that the client prefers. A server may have only a certificate. If no CA is known, the key in that
/// certificate is checked like any other.
fn preferred_host_key_algorithms(known: &KnownKeysOfHost) -> Vec<&'static str> {
    let algorithms = known.trusted_algorithms();
    let is_known = |method: &&str| {
        let plain = method.trim_end_matches("-cert-v01@openssh.com");
        algorithms
            .iter()
            .any(|known| *known == plain || (*known == "ssh-rsa" && plain.starts_with("rsa-")))
    };
    let split =
        |all: &[&'static str]| -> (Vec<&'static str>, Vec<&'static str>) { all.iter().copied().partition(is_known) };
    let (keys, other_keys) = split(algorithms::HOST_KEY_ALGORITHMS);
    let (certified, other_certified) = split(algorithms::HOST_CERTIFICATE_ALGORITHMS);
    match known.ca_keys_with_origin() {
        [] => [keys, certified, other_keys, other_certified].concat(),
        _ => [keys, certified, other_certified, other_keys].concat(),
    }
}

/// Returns a message for each known_hosts file, if a file is expected and none of them exists.
fn missing_known_hosts_messages(target: &SshTarget) -> Vec<String> {
    let files = target.host_key_policy.known_hosts();
    let is_expected =
        target.host_key_config_location.user_named_known_hosts_file || !target.host_key_policy.accepts_unknown_hosts();
    match is_expected && !files.iter().any(|file| file.exists()) {
        true => files
            .iter()
            .map(|file| format!("{}: there is no such file", file.display()))
            .collect(),
        false => Vec::new(),
    }
}

/// Checks the presented host key against the known keys and the target's policy. If it accepts a new key, it returns
/// the known_hosts lines that could not be used.
fn verify_host_key(target: &SshTarget, known: &KnownKeysOfHost, key: &HostKey) -> Result<Vec<String>, ConnectError> {
    let server = target.to_string();
    let presented_key = Box::new(key.clone());
    match known.check_key(key) {
        HostKeyCheckResult::Trusted => Ok(Vec::new()),
        HostKeyCheckResult::Unknown { unusable_lines } if target.host_key_policy.accepts_unknown_hosts() => {
            Ok([unusable_lines, missing_known_hosts_messages(target)].concat())
        }
        HostKeyCheckResult::Unknown { unusable_lines } => Err(ConnectError::HostKeyUnknown {
            server,
            known_hosts_name: target.known_hosts_name(),
            presented_key,
            unusable_known_hosts_lines: [unusable_lines, missing_known_hosts_messages(target)].concat(),
        }),
        HostKeyCheckResult::Changed {
            expected_fingerprints,
            expected_key_origin,
        } => {
            let source = match expected_key_origin.as_str() {
                PINNED_KEY_ORIGIN_TEXT => ExpectedKeySource::Pinned,
                EARLIER_IN_RUN_KEY_ORIGIN_TEXT => ExpectedKeySource::PresentedEarlierInRun,
                lines => ExpectedKeySource::KnownHosts(lines),
            };
            let advice = changed_host_key_advice::advice(target, source, key);
            Err(ConnectError::HostKeyChanged {
                server,
                expected_fingerprints,
                advice,
                presented_key,
            })
        }
        HostKeyCheckResult::Revoked {
            revocation_file_and_line,
        } => Err(ConnectError::HostKeyRevoked {
            server,
            revocation_file_and_line,
            presented_key,
        }),
    }
}

/// Checks the host key of a server for which known_hosts names a CA. A known key needs no certificate. An unknown key
/// needs a valid one, even with `accept_new`.
fn verify_host_key_with_cas(
    target: &SshTarget,
    known: &KnownKeysOfHost,
    key: &HostKey,
    certificate: Option<&HostCertificate>,
) -> Result<(), ConnectError> {
    for shown in certificate
        .map(|certificate| &certificate.ca_key)
        .into_iter()
        .chain([key])
    {
        if let HostKeyCheckResult::Revoked { .. } = known.check_key(shown) {
            verify_host_key(target, known, shown)?;
        }
    }
    if known.check_key(key) == HostKeyCheckResult::Trusted {
        return Ok(());
    }
    let (host, _) = target.known_hosts_host_and_port();
    let now = clock::since_unix_epoch().as_secs();
    let reason = match certificate {
        None => "the server presented no host certificate".to_owned(),
        Some(shown) if known.ca_keys_with_origin().iter().all(|(key, _)| *key != shown.ca_key) => {
            format!(
                "the server's host certificate is from a different CA, {}",
                shown.ca_key.fingerprint()
            )
        }
        Some(shown) => match shown.check(host, now) {
            Ok(()) => return Ok(()),
            Err(flaw) => format!("the server's host certificate {flaw}"),
        },
    };
    let lines: Vec<&str> = known
        .ca_keys_with_origin()
        .iter()
        .map(|(_, origin)| origin.as_str())
        .collect();
    Err(ConnectError::HostKeyNotCertified {
        server: target.to_string(),
        known_hosts_ca_locations: lines.join(", "),
        reason,
        presented_key: Box::new(key.clone()),
    })
}

/// Authenticates with the target's credentials, in order. Queries the server's authentication methods only after all
/// have failed, since that costs a round trip.
fn authenticate(
    session: &impl Transport,
    target: &SshTarget,
    broken: impl FnOnce(TransportError) -> ConnectError,
) -> Result<(), ConnectError> {
    let mut tried = Vec::new();
    let mut known = Vec::new();
    let mut asked = 0;
    let mut refused_keys = Vec::new();
    let offer = |credential: &Credential| {
        let attempts = session.try_credential(&target.user, credential, &refused_keys);
        // Each refusal counts towards `MaxAuthTries`, so an agent does not offer the key of a file again.
        if let (Credential::PrivateKey { key, certificates, .. }, Some(AuthOutcome::Refused(_))) =
            (credential, attempts.last())
        {
            refused_keys.extend(LoginIdentity::from_private_key(key.expose()));
            refused_keys.extend(
                certificates
                    .iter()
                    .filter_map(|text| LoginIdentity::from_public_key(text)),
            );
        }
        attempts
    };
    for attempt in target.credentials.iter().flat_map(offer) {
        let was_asked = !matches!(attempt, AuthOutcome::UnusableCredential(_));
        match attempt {
            AuthOutcome::LoggedIn => return Ok(()),
            AuthOutcome::KeyAcceptedButLoginIncomplete(key) => known.push(key),
            AuthOutcome::Refused(why) | AuthOutcome::UnusableCredential(why) => tried.push(why),
            AuthOutcome::DisconnectedWhileOfferingKey(key) => {
                tried.push(format!(
                    "{key}: the server closed the connection, so no further key was offered"
                ));
                asked += 1;
                break;
            }
            // sshd ends a connection after `MaxAuthTries` refusals. fail2ban counts that as a refused login too.
            AuthOutcome::TransportFailed(TransportError::ConnectionBroken(why)) if asked > 1 => {
                tried.push(format!("then the connection was closed ({why})"));
                break;
            }
            AuthOutcome::TransportFailed(fault) => return Err(broken(fault)),
        }
        asked += usize::from(was_asked);
    }
    let methods = session.remaining_auth_methods(&target.user);
    // With `AuthenticationMethods`, OpenSSH no longer names a method that has succeeded.
    let wants_more = matches!(&methods, RemainingAuthMethods::CommaSeparatedMethods(names) if !names.split(',').any(|name| name == "publickey"));
    let verdict = match wants_more {
        true => "accepted, but the server asks for a second method",
        false => "refused by the server",
    };
    tried.splice(..0, known.iter().map(|key| format!("{key}: {verdict}")));
    let accepted_auth_methods = match methods {
        RemainingAuthMethods::NoAuthenticationNeeded => return Ok(()),
        RemainingAuthMethods::CommaSeparatedMethods(names) if names.is_empty() => "nothing".to_owned(),
        RemainingAuthMethods::CommaSeparatedMethods(names) => to_single_line(&names),
        RemainingAuthMethods::ConnectionClosed => {
            "(unknown: the server closed the connection first. If an agent has many keys, name one and set `identities_only`)"
                .to_owned()
        }
    };
    let server = target.to_string();
    let has_password = target
        .credentials
        .iter()
        .any(|credential| matches!(credential, Credential::Password(_)));
    if wants_more && !known.is_empty() && !has_password {
        let detail = format!(
            "authentication failed. Tried: {}. The server accepts: {accepted_auth_methods}. Set `password` in `ssh` too",
            tried.join("; ")
        );
        return Err(ConnectError::Misconfigured { server, detail });
    }
    Err(match asked > 0 {
        true => ConnectError::Authentication {
            server,
            failed_attempts: tried,
            accepted_auth_methods,
        },
        false => ConnectError::NoUsableCredentials {
            server,
            credential_errors: tried,
            accepted_auth_methods,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn algorithms_of_known_keys_come_first() {
        let ed25519 = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";
        let known = KnownKeysOfHost::default()
            .trusting_only_pinned_key(HostKey::from_openssh_line(ed25519).expect("a key"), "test");
        assert!(
            preferred_host_key_algorithms(&known)
                .join(",")
                .starts_with("ssh-ed25519,ssh-ed25519-cert")
        );
        let mut blob = b"\0\0\0\x07ssh-rsa".to_vec();
        blob.extend([0; 8]);
        let known = KnownKeysOfHost::default()
            .trusting_only_pinned_key(HostKey::from_wire_format(&blob).expect("a key"), "test");
        assert!(
            preferred_host_key_algorithms(&known)
                .join(",")
                .starts_with("rsa-sha2-512,rsa-sha2-256,rsa-sha2-512-cert")
        );
    }
}
