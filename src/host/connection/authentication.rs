//! Turns a new socket into an authenticated SSH session: handshake, host key check and credentials. This code blocks,
//! so it runs on its own thread.

mod changed_host_key_advice;
mod credentials;

use std::time::Duration;

use crate::ambient::clock;
use crate::host::errors::ConnectError;
use crate::host::login::algorithms;
use crate::host::login::host_certificate::HostCertificate;
use crate::host::login::known_hosts::{self, HostKey, HostKeyCheckResult, KnownKeysOfHost};
use crate::host::login::target::SshTarget;
use crate::host::platform::Socket;
use crate::host::ssh::{ConnectionStatus, Session, Transport, TransportError};
use crate::input;
use changed_host_key_advice::ExpectedKeySource;

const PINNED_KEY_ORIGIN_TEXT: &str = "the pinned host key";
const EARLIER_IN_RUN_KEY_ORIGIN_TEXT: &str = "shown earlier in this run";

/// The host key that a server presented in the handshake.
#[derive(Clone, Debug)]
pub(crate) struct PresentedHostKey {
    pub(crate) key: HostKey,
    /// The known_hosts lines that may be about this server but can't be used, each with the reason. Empty if the key is
    /// known.
    pub(crate) unusable_known_hosts_lines: Vec<String>,
}

pub(crate) struct LoginFailure {
    pub(crate) error: ConnectError,
    /// Whether the handshake may have failed because client and server have no algorithm in common.
    pub(crate) may_lack_common_algorithm: bool,
}

impl From<ConnectError> for LoginFailure {
    fn from(error: ConnectError) -> Self {
        Self { error, may_lack_common_algorithm: false }
    }
}

/// Performs the SSH handshake over `socket`, checks the host key and authenticates. `timeout` limits the wait for each
/// response. `earlier_key` is the key that this server presented earlier in this process, which must not change.
pub(crate) fn handshake_and_authenticate(
    target: &SshTarget,
    socket: Socket,
    timeout: Duration,
    earlier_key: Option<&HostKey>,
    status: &ConnectionStatus,
) -> Result<(Session, PresentedHostKey), LoginFailure> {
    let known_keys = load_known_keys(target, earlier_key)?;
    let to_error = |step: &'static str, error: TransportError| match error {
        TransportError::TimedOut => ConnectError::TimedOut { server: target.to_string(), step, waited: timeout },
        TransportError::KeyExchangeFailed(detail) | TransportError::ConnectionBroken(detail) => {
            ConnectError::ConnectionBroken { server: target.to_string(), step, detail }
        }
    };

    let session =
        Session::handshake(socket, timeout, &preferred_host_key_algorithms(&known_keys)).map_err(|error| {
            LoginFailure {
                may_lack_common_algorithm: matches!(error, TransportError::KeyExchangeFailed(_)),
                error: to_error("performing the SSH handshake", error),
            }
        })?;
    let certificate = session.host_key().and_then(HostCertificate::parse);
    let certified_key = certificate.as_ref().map(|certificate| certificate.key.clone());
    let Some(key) = certified_key.or_else(|| HostKey::from_wire_format(session.host_key()?)) else {
        return Err(to_error(
            "performing the SSH handshake",
            TransportError::ConnectionBroken("the host key can't be parsed".to_owned()),
        )
        .into());
    };

    // No secret is sent before the host key has passed this check.
    let unusable_known_hosts_lines = match known_keys.ca_keys_with_origin() {
        [] => verify_host_key(target, &known_keys, &key)?,
        _ => verify_host_key_with_cas(target, &known_keys, &key, certificate.as_ref()).map(|()| Vec::new())?,
    };
    check_pinned_key(target, &key)?;
    credentials::authenticate(&session, target, status, |error| to_error("authenticating", error))?;
    Ok((session, PresentedHostKey { key, unusable_known_hosts_lines }))
}

/// Collects the machine's known host keys. The known_hosts files are read for a pinned key too: they may revoke it.
fn load_known_keys(target: &SshTarget, earlier_key: Option<&HostKey>) -> Result<KnownKeysOfHost, ConnectError> {
    let to_error = |detail: String| ConnectError::HostKeySourceUnreadable { server: target.to_string(), detail };
    let entries = known_hosts::read(target.host_key_policy.known_hosts()).map_err(|(path, error)| {
        ConnectError::from_io(&target.to_string(), &error, |_| {
            to_error(format!("{} can't be read: {error}", path.display()))
        })
    })?;
    let (host, port) = target.known_hosts_host_and_port();
    let known_keys = KnownKeysOfHost::from_entries(entries, host, port).map_err(|error| to_error(error.to_string()))?;
    if let Some(key) = earlier_key {
        return Ok(known_keys.trusting_only_pinned_key(key.clone(), EARLIER_IN_RUN_KEY_ORIGIN_TEXT));
    }
    Ok(match pinned_key(target)? {
        Some(key) => known_keys.trusting_only_pinned_key(key, PINNED_KEY_ORIGIN_TEXT),
        None => known_keys,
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
pub(crate) fn check_pinned_key(target: &SshTarget, key: &HostKey) -> Result<(), ConnectError> {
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
fn preferred_host_key_algorithms(known_keys: &KnownKeysOfHost) -> Vec<&'static str> {
    let algorithms = known_keys.trusted_algorithms();
    let is_known = |method: &&str| {
        let key_algorithm = method.trim_end_matches("-cert-v01@openssh.com");
        algorithms.iter().any(|algorithm| {
            *algorithm == key_algorithm || (*algorithm == "ssh-rsa" && key_algorithm.starts_with("rsa-"))
        })
    };
    let split = |methods: &[&'static str]| -> (Vec<&'static str>, Vec<&'static str>) {
        methods.iter().copied().partition(is_known)
    };
    let (keys, other_keys) = split(algorithms::HOST_KEY_ALGORITHMS);
    let (certificates, other_certificates) = split(algorithms::HOST_CERTIFICATE_ALGORITHMS);
    match known_keys.ca_keys_with_origin() {
        [] => [keys, certificates, other_keys, other_certificates].concat(),
        _ => [keys, certificates, other_certificates, other_keys].concat(),
    }
}

/// Returns a message for each known_hosts file, if a file is expected and none of them exists.
fn missing_known_hosts_messages(target: &SshTarget) -> Vec<String> {
    let files = target.host_key_policy.known_hosts();
    let is_expected =
        target.host_key_config_location.user_named_known_hosts_file || !target.host_key_policy.accepts_unknown_hosts();
    match is_expected && !files.iter().any(|file| file.exists()) {
        true => files.iter().map(|file| format!("{}: there is no such file", file.display())).collect(),
        false => Vec::new(),
    }
}

/// Checks the presented host key against the known keys and the target's policy. If it accepts a new key, it returns
/// the known_hosts lines that could not be used.
fn verify_host_key(
    target: &SshTarget,
    known_keys: &KnownKeysOfHost,
    key: &HostKey,
) -> Result<Vec<String>, ConnectError> {
    let server = target.to_string();
    let presented_key = Box::new(key.clone());
    let unknown = |unusable_known_hosts_lines| ConnectError::HostKeyUnknown {
        server: target.to_string(),
        known_hosts_name: target.known_hosts_name().into(),
        config_location: target.host_key_config_location,
        presented_key: Box::new(key.clone()),
        unusable_known_hosts_lines,
    };
    let is_supported = |algorithm: &str| algorithm == "ssh-rsa" || algorithms::HOST_KEY_ALGORITHMS.contains(&algorithm);
    match known_keys.check_key(key) {
        HostKeyCheckResult::Trusted => Ok(Vec::new()),
        HostKeyCheckResult::Unknown { unusable_lines } if target.host_key_policy.accepts_unknown_hosts() => {
            Ok([unusable_lines, missing_known_hosts_messages(target)].concat())
        }
        HostKeyCheckResult::Unknown { unusable_lines } => {
            Err(unknown([unusable_lines, missing_known_hosts_messages(target)].concat()))
        }
        // `accept_new` does not apply, since the server is not new.
        HostKeyCheckResult::Changed { expected_key_origin, .. }
            if !known_keys.trusted_algorithms().into_iter().any(is_supported) =>
        {
            let types = known_keys.trusted_algorithms().join(", ");
            Err(unknown(vec![format!(
                "{expected_key_origin}: no known key has a type that the provider supports ({types})"
            )]))
        }
        HostKeyCheckResult::Changed { expected_fingerprints, expected_key_origin } => {
            let source = match expected_key_origin.as_str() {
                PINNED_KEY_ORIGIN_TEXT => ExpectedKeySource::Pinned,
                EARLIER_IN_RUN_KEY_ORIGIN_TEXT => ExpectedKeySource::PresentedEarlierInRun,
                lines => ExpectedKeySource::KnownHosts(lines),
            };
            let advice = changed_host_key_advice::advice(target, source, key);
            Err(ConnectError::HostKeyChanged { server, expected_fingerprints, advice, presented_key })
        }
        HostKeyCheckResult::Revoked { revocation_file_and_line } => {
            Err(ConnectError::HostKeyRevoked { server, revocation_file_and_line, presented_key })
        }
    }
}

/// Checks the host key of a server for which known_hosts names a CA. A known key needs no certificate. An unknown key
/// needs a valid one, even with `accept_new`.
fn verify_host_key_with_cas(
    target: &SshTarget,
    known_keys: &KnownKeysOfHost,
    key: &HostKey,
    certificate: Option<&HostCertificate>,
) -> Result<(), ConnectError> {
    let ca_key = certificate.map(|certificate| &certificate.ca_key);
    for presented_key in ca_key.into_iter().chain([key]) {
        if let HostKeyCheckResult::Revoked { .. } = known_keys.check_key(presented_key) {
            return verify_host_key(target, known_keys, presented_key).map(drop);
        }
    }
    if known_keys.check_key(key) == HostKeyCheckResult::Trusted {
        return Ok(());
    }

    let (host, _) = target.known_hosts_host_and_port();
    let now = clock::since_unix_epoch().as_secs();
    let reason = match certificate {
        None => "the server presented no host certificate".to_owned(),
        Some(certificate) if known_keys.ca_keys_with_origin().iter().all(|(key, _)| *key != certificate.ca_key) => {
            format!("the server's host certificate is from a different CA, {}", certificate.ca_key.fingerprint())
        }
        Some(certificate) => match certificate.check(host, now) {
            Ok(()) => return Ok(()),
            Err(flaw) => format!("the server's host certificate {flaw}"),
        },
    };
    let lines: Vec<&str> = known_keys.ca_keys_with_origin().iter().map(|(_, origin)| origin.as_str()).collect();
    Err(ConnectError::HostKeyNotCertified {
        server: target.to_string(),
        known_hosts_ca_locations: lines.join(", "),
        reason: reason.into(),
        config_location: target.host_key_config_location,
        presented_key: Box::new(key.clone()),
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
        assert!(preferred_host_key_algorithms(&known).join(",").starts_with("ssh-ed25519,ssh-ed25519-cert"));
        let mut blob = b"\0\0\0\x07ssh-rsa".to_vec();
        blob.extend([0; 8]);
        let known = KnownKeysOfHost::default()
            .trusting_only_pinned_key(HostKey::from_wire_format(&blob).expect("a key"), "test");
        assert!(
            preferred_host_key_algorithms(&known).join(",").starts_with("rsa-sha2-512,rsa-sha2-256,rsa-sha2-512-cert")
        );
    }
}
