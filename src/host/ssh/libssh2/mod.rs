//! The SSH transport implemented with libssh2. No code outside this directory uses the crate `ssh2`.

mod channel_pump;
mod fido_agent_keys;
mod key_login_failure;
mod session_loop;

use std::time::Duration;

use ssh2::{ErrorCode, KeyboardInteractivePrompt, MethodType, Prompt, Session};

use super::transport::{AuthOutcome, IoThreadContext, RemainingAuthMethods, Transport, TransportError};
use crate::host::algorithms::{CIPHERS, KEY_EXCHANGES, MACS};
use crate::host::known_hosts::HostKey;
use crate::host::login_identity::LoginIdentity;
use crate::host::platform::Socket;
use crate::host::secret::Secret;
use crate::host::target::Credential;
use crate::input;
use key_login_failure::KeyLoginFailure;
use session_loop::SessionLoop;

/// The libssh2 error code for a credential that the server refused (`libssh2.h`). The session is still usable.
const ERROR_AUTHENTICATION_FAILED: i32 = -18;
const ERROR_PUBLIC_KEY_UNVERIFIED: i32 = -19;
/// The libssh2 error code for a handshake that found no common algorithm, or ended before the algorithms were compared.
const ERROR_KEY_EXCHANGE_FAILURE: i32 = -5;

/// The accepted algorithms of each kind, for libssh2. Host key algorithms are not included, since their order depends
/// on the server.
const ALGORITHM_PREFERENCES: [(MethodType, &[&str]); 5] = [
    (MethodType::Kex, KEY_EXCHANGES),
    (MethodType::CryptCs, CIPHERS),
    (MethodType::CryptSc, CIPHERS),
    (MethodType::MacCs, MACS),
    (MethodType::MacSc, MACS),
];

pub(crate) struct Libssh2(Session);

impl Transport for Libssh2 {
    fn handshake(socket: Socket, time: Duration, host_key_algorithms: &[&str]) -> Result<Self, TransportError> {
        let mut session = Session::new()?;
        session.set_tcp_stream(socket);
        session.set_timeout(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
        for (kind, taken) in ALGORITHM_PREFERENCES {
            session.method_pref(kind, &taken.join(","))?;
        }
        session.method_pref(MethodType::HostKey, &host_key_algorithms.join(","))?;
        session.handshake()?;
        Ok(Self(session))
    }

    fn host_key(&self) -> Option<&[u8]> {
        self.0.host_key().map(|(blob, _)| blob)
    }

    fn try_credential(&self, user: &str, credential: &Credential, refused_keys: &[LoginIdentity]) -> Vec<AuthOutcome> {
        match credential {
            Credential::Agent {
                socket,
                preferred_keys,
                allowed_keys,
            } => try_agent_keys(
                &self.0,
                user,
                socket.as_deref(),
                (preferred_keys, allowed_keys.as_deref()),
                refused_keys,
            ),
            Credential::PrivateKey {
                key,
                passphrase,
                certificates,
            } => try_certificates_and_key(&self.0, user, key, passphrase.as_ref(), certificates),
            Credential::UnreadableFile(why) => vec![AuthOutcome::UnusableCredential(why.clone())],
            Credential::Password(password) => try_password(&self.0, user, password),
        }
    }

    fn remaining_auth_methods(&self, user: &str) -> RemainingAuthMethods {
        match self.0.auth_methods(user) {
            _ if self.0.authenticated() => RemainingAuthMethods::NoAuthenticationNeeded,
            Ok(methods) => RemainingAuthMethods::CommaSeparatedMethods(methods.to_owned()),
            Err(_) => RemainingAuthMethods::ConnectionClosed,
        }
    }

    fn serve_channels(self, channels: IoThreadContext) {
        SessionLoop::new(self.0, channels).run();
    }
}

impl From<ssh2::Error> for TransportError {
    fn from(error: ssh2::Error) -> Self {
        match error.code() {
            ErrorCode::Session(-9 | -30) => Self::TimedOut,
            ErrorCode::Session(ERROR_KEY_EXCHANGE_FAILURE) => Self::KeyExchangeFailed(error.message().to_owned()),
            _ => Self::ConnectionBroken(error.message().to_owned()),
        }
    }
}

fn classify_auth_result(method: &str, result: Result<(), ssh2::Error>) -> AuthOutcome {
    match result {
        Ok(()) => AuthOutcome::LoggedIn,
        Err(error) => match error.code() {
            ErrorCode::Session(ERROR_PUBLIC_KEY_UNVERIFIED) => {
                match key_login_failure::classify_key_failure(error.message()) {
                    KeyLoginFailure::RejectedAfterSignature => {
                        AuthOutcome::KeyAcceptedButLoginIncomplete(method.to_owned())
                    }
                    KeyLoginFailure::SigningFailed => AuthOutcome::Refused(format!(
                        "{method}: the server accepts the key, but the key produced no signature"
                    )),
                    KeyLoginFailure::NoResponse => AuthOutcome::DisconnectedWhileOfferingKey(method.to_owned()),
                }
            }
            ErrorCode::Session(ERROR_AUTHENTICATION_FAILED) => {
                AuthOutcome::Refused(format!("{method}: refused by the server"))
            }
            ErrorCode::Session(-7 | -9 | -13 | -30 | -43) => AuthOutcome::TransportFailed(error.into()),
            _ => AuthOutcome::Refused(format!("{method}: {}", error.message())),
        },
    }
}

/// Tries to authenticate with each of the key's certificates and then with the plain key, as OpenSSH does.
fn try_certificates_and_key(
    session: &Session,
    user: &str,
    key: &Secret,
    passphrase: Option<&Secret>,
    certificates: &[String],
) -> Vec<AuthOutcome> {
    let mut attempts = Vec::new();
    for certificate in certificates.iter().map(|text| Some(text.as_str())).chain([None]) {
        attempts.push(try_private_key(session, user, key, passphrase, certificate));
        if !matches!(
            attempts.last(),
            Some(AuthOutcome::Refused(_) | AuthOutcome::KeyAcceptedButLoginIncomplete(_))
        ) {
            break;
        }
    }
    attempts
}

fn try_private_key(
    session: &Session,
    user: &str,
    key: &Secret,
    passphrase: Option<&Secret>,
    certificate: Option<&str>,
) -> AuthOutcome {
    if key.expose().starts_with("PuTTY-User-Key-File") {
        return AuthOutcome::UnusableCredential(
            "private key: it has PuTTY's format. Convert it: puttygen KEY.ppk -O private-openssh-new -o KEY".to_owned(),
        );
    }
    if LoginIdentity::from_private_key(key.expose()).is_some_and(|identity| identity.is_fido_key()) {
        return AuthOutcome::UnusableCredential(
            "private key: the key needs its hardware security key. Run `ssh-add` for the key, with `agent` not set to false"
                .to_owned(),
        );
    }
    if let Some(flaw) = input::find_common_mistake_in_key_text(key.expose()) {
        return AuthOutcome::UnusableCredential(format!("private key: {flaw}"));
    }
    if passphrase.is_none() && LoginIdentity::private_key_needs_passphrase(key.expose()) {
        return AuthOutcome::UnusableCredential(
            "private key: the key needs a passphrase. Set `private_key_passphrase`, or run `ssh-add` for the key, with `agent` not set to false"
                .to_owned(),
        );
    }
    let result = session.userauth_pubkey_memory(user, certificate, key.expose(), passphrase.map(Secret::expose));
    match result {
        // libssh2 says "unable to extract public key" for a wrong passphrase and for what isn't a key.
        Err(error) if matches!(error.code(), ErrorCode::Session(-16 | -48)) => {
            let hint = match passphrase {
                Some(_) => "is it a private key, and is the passphrase right?",
                None => "is the private key complete?",
            };
            AuthOutcome::UnusableCredential(format!("private key: can't be used ({}): {hint}", error.message()))
        }
        other if certificate.is_some() => classify_auth_result("private key with its certificate", other),
        other => classify_auth_result("private key", other),
    }
}

/// Tries to authenticate with the agent's keys in turn, beginning with those in `first`. If `only` is given, no other
/// keys are tried.
fn try_agent_keys(
    session: &Session,
    user: &str,
    socket: Option<&std::path::Path>,
    (first, only): (&[LoginIdentity], Option<&[LoginIdentity]>),
    refused_keys: &[LoginIdentity],
) -> Vec<AuthOutcome> {
    let identities = || {
        let mut agent = session.agent()?;
        if let Some(path) = socket {
            agent.set_identity_path(path)?;
        }
        agent.connect()?;
        agent.list_identities()?;
        let identities = agent.identities()?;
        Ok::<_, ssh2::Error>((agent, identities))
    };
    let (agent, identities) = match identities() {
        Ok(found) => found,
        Err(error) => {
            let hint = only.map_or(
                "",
                |_| ". If `private_key_file` is a public key (.pub), give the private key, or start an agent",
            );
            return vec![AuthOutcome::UnusableCredential(format!(
                "agent: {}{hint}",
                error.message()
            ))];
        }
    };
    let is_meant = |blob: &[u8]| only.is_none_or(|only| only.iter().any(|one| one.matches_key_or_certificate(blob)));
    let mut offered: Vec<_> = identities.iter().filter(|identity| is_meant(identity.blob())).collect();
    if offered.is_empty() {
        let why = match only {
            None => "agent: it has no keys".to_owned(),
            Some(only) => {
                let named: Vec<String> = only.iter().map(LoginIdentity::fingerprint).collect();
                format!("agent: it does not have the named key ({})", named.join(", "))
            }
        };
        return vec![AuthOutcome::UnusableCredential(why)];
    }
    let place = |blob: &[u8]| first.iter().position(|one| one.matches_key_or_certificate(blob));
    offered.sort_by_key(|identity| place(identity.blob()).unwrap_or(usize::MAX));
    offered.retain(|identity| {
        !refused_keys
            .iter()
            .any(|one| one.equals_wire_format_key(identity.blob()))
    });
    let is_at_hand = |one: &&LoginIdentity| {
        refused_keys.contains(one) || identities.iter().any(|other| one.equals_wire_format_key(other.blob()))
    };
    let apart = first.iter().filter(|one| one.is_certificate() && !is_at_hand(one));
    let mut attempts: Vec<AuthOutcome> = apart
        .map(|_| {
            AuthOutcome::UnusableCredential(
                "certificate: libssh2 can't sign for a certificate in a file with a key in an agent. Save the certificate beside the key as \
                 KEY-cert.pub, and run `ssh-add KEY` again"
                    .to_owned(),
            )
        })
        .take(1)
        .collect();
    for identity in offered {
        let result = classify_auth_result(
            &format!("agent's key \"{}\"", identity.comment()),
            match HostKey::from_wire_format(identity.blob()).is_some_and(|key| key.is_fido_key()) {
                true => fido_agent_keys::log_in(session, user, socket, identity),
                false => agent.userauth(user, identity),
            },
        );
        let last = matches!(
            result,
            AuthOutcome::LoggedIn | AuthOutcome::DisconnectedWhileOfferingKey(_) | AuthOutcome::TransportFailed(_)
        );
        attempts.push(result);
        if last {
            break;
        }
    }
    attempts
}

/// Tries the `password` method, and then `keyboard-interactive` if the server refused it.
fn try_password(session: &Session, user: &str, password: &Secret) -> Vec<AuthOutcome> {
    let first = classify_auth_result("password", session.userauth_password(user, password.expose()));
    if matches!(first, AuthOutcome::Refused(_)) {
        vec![first, try_keyboard_interactive(session, user, password)]
    } else {
        vec![first]
    }
}

/// Tries the `keyboard-interactive` method, responding to every hidden prompt with the password.
fn try_keyboard_interactive(session: &Session, user: &str, password: &Secret) -> AuthOutcome {
    struct PasswordResponder<'a>(&'a Secret);
    impl KeyboardInteractivePrompt for PasswordResponder<'_> {
        fn prompt<'a>(&mut self, _username: &str, _instructions: &str, prompts: &[Prompt<'a>]) -> Vec<String> {
            prompts
                .iter()
                .map(|prompt| {
                    if prompt.echo {
                        String::new()
                    } else {
                        self.0.expose().to_owned()
                    }
                })
                .collect()
        }
    }
    classify_auth_result(
        "keyboard-interactive",
        session.userauth_keyboard_interactive(user, &mut PasswordResponder(password)),
    )
}
