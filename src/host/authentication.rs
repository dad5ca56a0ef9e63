//! From a fresh socket to an authenticated session: handshake, host key, credentials. Blocks; it runs on a thread of its own.

mod changed_key;

use std::time::Duration;

use super::errors::ConnectError;
use super::host_certificate::HostCertificate;
use super::identity::Identity;
use super::known_hosts::{self, HostKey, Known, Verdict};
use super::methods;
use super::remote_text::one_line;
use super::target::{Credential, Target};
use crate::ambient::clock;
use crate::host::platform::Socket;
use crate::host::ssh::{Attempt, Fault, Methods, Session, Transport};
use crate::input;
use changed_key::Expected;

const PINNED: &str = "the pinned host key";
const SHOWN: &str = "shown earlier in this run";

/// The host key that a machine showed in the handshake.
#[derive(Clone, Debug)]
pub(super) struct Shown {
    pub(super) key: HostKey,
    /// The lines of known_hosts files that could have said which key is right, and can't be used. Empty where the key is known.
    pub(super) unused: Vec<String>,
}

pub(super) struct LoginFailure {
    pub(super) error: ConnectError,
    /// Whether the methods of both sides may have nothing in common.
    pub(super) disagrees: bool,
}

impl From<ConnectError> for LoginFailure {
    fn from(error: ConnectError) -> Self {
        Self {
            error,
            disagrees: false,
        }
    }
}

/// Handshake and authentication over `socket`, within `time` for each answer. `seen_before` is the key that this machine showed earlier
/// in this process: it may not change.
pub(super) fn handshake_and_authenticate(
    target: &Target,
    socket: Socket,
    time: Duration,
    seen_before: Option<&HostKey>,
) -> Result<(Session, Shown), LoginFailure> {
    let server = target.to_string();
    let known = known_keys(target, seen_before)?;
    let broken = |step: &'static str, fault: Fault| match (server.clone(), fault) {
        (server, Fault::TimedOut) => ConnectError::TimedOut {
            server,
            step,
            waited: time,
        },
        (server, Fault::NoAgreement(detail) | Fault::Broken(detail)) => ConnectError::Broken { server, step, detail },
    };
    let session = Session::shake_hands(socket, time, &host_key_preference(&known)).map_err(|fault| LoginFailure {
        disagrees: matches!(fault, Fault::NoAgreement(_)),
        error: broken("performing the SSH handshake", fault),
    })?;
    let certificate = session.host_key().and_then(HostCertificate::parse);
    let certified = certificate.as_ref().map(|certificate| certificate.key.clone());
    let Some(key) = certified.or_else(|| HostKey::from_blob(session.host_key()?)) else {
        return Err(broken(
            "performing the SSH handshake",
            Fault::Broken("the host key can't be parsed".to_owned()),
        )
        .into());
    };
    // Before this, nothing that is secret is sent.
    let unused = match known.ca_keys() {
        [] => judge(target, &known, &key)?,
        _ => verify_host_key_with_cas(target, &known, &key, certificate.as_ref()).map(|()| Vec::new())?,
    };
    fits_pin(target, &key)?;
    authenticate(&session, target, |fault| broken("authenticating", fault))?;
    Ok((session, Shown { key, unused }))
}

/// Collects the machine's known host keys. The known_hosts files are read for a pinned key too: they may revoke it.
fn known_keys(target: &Target, seen_before: Option<&HostKey>) -> Result<Known, ConnectError> {
    let unusable = |detail: String| ConnectError::HostKeySource {
        server: target.to_string(),
        detail,
    };
    let entries = known_hosts::read(target.host_keys.known_hosts())
        .map_err(|(path, error)| unusable(format!("{} can't be read: {error}", path.display())))?;
    let (host, port) = target.known_place();
    let known = Known::from_entries(entries, host, port).map_err(|error| unusable(error.to_string()))?;
    if let Some(key) = seen_before {
        return Ok(known.pinned(key.clone(), SHOWN));
    }
    Ok(match pinned_key(target)? {
        Some(key) => known.pinned(key, PINNED),
        None => known,
    })
}

fn pinned_key(target: &Target) -> Result<Option<HostKey>, ConnectError> {
    let parse = |line| {
        HostKey::from_line(&input::tidy(line)).ok_or_else(|| ConnectError::HostKeySource {
            server: target.to_string(),
            detail: format!("the pinned host key is not a line like `ssh-ed25519 AAAA…`: {line}"),
        })
    };
    target.host_keys.pinned().map(parse).transpose()
}

/// Whether a machine that showed `key` is the one whose key is pinned, if one is.
pub(super) fn fits_pin(target: &Target, key: &HostKey) -> Result<(), ConnectError> {
    match pinned_key(target)? {
        Some(pinned) => judge(target, &Known::default().pinned(pinned, PINNED), key).map(drop),
        None => Ok(()),
    }
}

/// The algorithms of the known keys first: a machine has several keys, and shows the one that is asked for. A machine may have only a certificate
/// to show. Without an authority, the key in that is judged like any other.
fn host_key_preference(known: &Known) -> Vec<&'static str> {
    let algorithms = known.algorithms();
    let is_known = |method: &&str| {
        let plain = method.trim_end_matches("-cert-v01@openssh.com");
        algorithms
            .iter()
            .any(|known| *known == plain || (*known == "ssh-rsa" && plain.starts_with("rsa-")))
    };
    let split =
        |all: &[&'static str]| -> (Vec<&'static str>, Vec<&'static str>) { all.iter().copied().partition(is_known) };
    let ((keys, other_keys), (certified, other_certified)) =
        (split(methods::HOST_KEYS), split(methods::HOST_CERTIFICATES));
    match known.ca_keys() {
        [] => [keys, certified, other_keys, other_certified].concat(),
        _ => [keys, certified, other_certified, other_keys].concat(),
    }
}

/// Says that none of the known_hosts files exists, if that is so.
fn missing_files(target: &Target) -> Vec<String> {
    let files = target.host_keys.known_hosts();
    let is_expected = target.key_origin.file_is_named || !target.host_keys.accepts_new();
    match is_expected && !files.iter().any(|file| file.exists()) {
        true => files
            .iter()
            .map(|file| format!("{}: there is no such file", file.display()))
            .collect(),
        false => Vec::new(),
    }
}

/// Whether the machine may be believed; with the lines that could have said more.
fn judge(target: &Target, known: &Known, key: &HostKey) -> Result<Vec<String>, ConnectError> {
    let (server, presented_key) = (target.to_string(), Box::new(key.clone()));
    match known.judge(key) {
        Verdict::Right => Ok(Vec::new()),
        Verdict::Unknown { unused } if target.host_keys.accepts_new() => Ok([unused, missing_files(target)].concat()),
        Verdict::Unknown { unused } => Err(ConnectError::HostKeyUnknown {
            server,
            name: target.known_name(),
            presented_key,
            unused: [unused, missing_files(target)].concat(),
        }),
        Verdict::Changed { expected, known_from } => {
            let source = match known_from.as_str() {
                PINNED => Expected::Pinned,
                SHOWN => Expected::Shown,
                lines => Expected::KnownHosts(lines),
            };
            let advice = changed_key::advice(target, source, key);
            Err(ConnectError::HostKeyChanged {
                server,
                expected,
                advice,
                presented_key,
            })
        }
        Verdict::Revoked { known_from } => Err(ConnectError::HostKeyRevoked {
            server,
            known_from,
            presented_key,
        }),
    }
}

/// A known key is right without a certificate. An unknown one is refused without one, also with `accept_new`: the user has named an authority.
fn verify_host_key_with_cas(
    target: &Target,
    known: &Known,
    key: &HostKey,
    certificate: Option<&HostCertificate>,
) -> Result<(), ConnectError> {
    for shown in certificate
        .map(|certificate| &certificate.ca_key)
        .into_iter()
        .chain([key])
    {
        if let Verdict::Revoked { .. } = known.judge(shown) {
            judge(target, known, shown)?;
        }
    }
    if known.judge(key) == Verdict::Right {
        return Ok(());
    }
    let (host, _) = target.known_place();
    let now = clock::since_1970().as_secs();
    let why = match certificate {
        None => "the server presented no host certificate".to_owned(),
        Some(shown) if known.ca_keys().iter().all(|(key, _)| *key != shown.ca_key) => {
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
    let lines: Vec<&str> = known.ca_keys().iter().map(|(_, origin)| origin.as_str()).collect();
    Err(ConnectError::NotCertified {
        server: target.to_string(),
        known_from: lines.join(", "),
        why,
        presented_key: Box::new(key.clone()),
    })
}

/// Tries the credentials in order. Asks for the server's methods only after all have failed, since that costs a round trip.
fn authenticate(
    session: &impl Transport,
    target: &Target,
    broken: impl FnOnce(Fault) -> ConnectError,
) -> Result<(), ConnectError> {
    let (mut tried, mut known, mut asked) = (Vec::new(), Vec::new(), 0);
    let mut judged = Vec::new();
    let offer = |credential: &Credential| {
        let attempts = session.offer(&target.user, credential, &judged);
        // Each refusal counts towards `MaxAuthTries`, so an agent does not offer the key of a file again.
        if let (Credential::PrivateKey { key, certificates, .. }, Some(Attempt::Refused(_))) =
            (credential, attempts.last())
        {
            judged.extend(Identity::from_private_key(key.expose()));
            judged.extend(certificates.iter().filter_map(|text| Identity::from_public_key(text)));
        }
        attempts
    };
    for attempt in target.credentials.iter().flat_map(offer) {
        let was_asked = !matches!(attempt, Attempt::Unusable(_));
        match attempt {
            Attempt::In => return Ok(()),
            Attempt::Known(key) => known.push(key),
            Attempt::Refused(why) | Attempt::Unusable(why) => tried.push(why),
            Attempt::Unanswered(key) => {
                tried.push(format!(
                    "{key}: the server closed the connection, so no further key was offered"
                ));
                asked += 1;
                break;
            }
            // sshd ends a connection after `MaxAuthTries` refusals. fail2ban counts that as a refused login too.
            Attempt::Broken(Fault::Broken(why)) if asked > 1 => {
                tried.push(format!("then the connection was closed ({why})"));
                break;
            }
            Attempt::Broken(fault) => return Err(broken(fault)),
        }
        asked += usize::from(was_asked);
    }
    let methods = session.next_methods(&target.user);
    // With `AuthenticationMethods`, OpenSSH no longer names a method that has succeeded.
    let wants_more = matches!(&methods, Methods::Named(names) if !names.split(',').any(|name| name == "publickey"));
    let verdict = match wants_more {
        true => "accepted, but the server asks for a second method",
        false => "refused by the server",
    };
    tried.splice(..0, known.iter().map(|key| format!("{key}: {verdict}")));
    let offered = match methods {
        Methods::NotNeeded => return Ok(()),
        Methods::Named(names) if names.is_empty() => "nothing".to_owned(),
        Methods::Named(names) => one_line(&names),
        Methods::Closed => {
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
            "authentication failed. Tried: {}. The server accepts: {offered}. Set `password` in `ssh` too",
            tried.join("; ")
        );
        return Err(ConnectError::Misconfigured { server, detail });
    }
    Err(match asked > 0 {
        true => ConnectError::Authentication { server, tried, offered },
        false => ConnectError::Unusable { server, tried, offered },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_algorithms_come_first() {
        let ed25519 = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";
        let known = Known::default().pinned(HostKey::from_line(ed25519).expect("a key"), "test");
        assert!(
            host_key_preference(&known)
                .join(",")
                .starts_with("ssh-ed25519,ssh-ed25519-cert")
        );
        let mut blob = b"\0\0\0\x07ssh-rsa".to_vec();
        blob.extend([0; 8]);
        let known = Known::default().pinned(HostKey::from_blob(&blob).expect("a key"), "test");
        assert!(
            host_key_preference(&known)
                .join(",")
                .starts_with("rsa-sha2-512,rsa-sha2-256,rsa-sha2-512-cert")
        );
    }
}
