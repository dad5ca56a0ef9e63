//! The SSH transport implemented with libssh2. No code outside this directory uses the crate `ssh2`.

mod agent_relay;
mod channel_pump;
mod codes;
mod key_login_failure;
mod session_loop;

use std::time::Duration;

use ssh2::{ErrorCode, KeyboardInteractivePrompt, MethodType, Prompt, Session};

use super::transport::{AuthOutcome, IoThreadContext, RemainingAuthMethods, Transport, TransportError};
use crate::host::login::algorithms::{CIPHERS, KEY_EXCHANGES, MACS};
use crate::host::login::identity::LoginIdentity;
use crate::host::login::target::Credential;
use crate::host::platform::Socket;
use crate::host::secret::Secret;
use crate::input;
use key_login_failure::KeyLoginFailure;
use session_loop::SessionLoop;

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
    fn key_exchanges() -> Vec<&'static str> {
        let built = Session::new().and_then(|session| session.supported_algs(MethodType::Kex)).ok();
        KEY_EXCHANGES.iter().copied().filter(|name| built.as_ref().is_none_or(|built| built.contains(name))).collect()
    }

    fn handshake(socket: Socket, timeout: Duration, host_key_algorithms: &[&str]) -> Result<Self, TransportError> {
        let mut session = Session::new()?;
        session.set_tcp_stream(socket);
        session.set_timeout(u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX));
        for (kind, algorithms) in ALGORITHM_PREFERENCES {
            session.method_pref(kind, &algorithms.join(","))?;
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
            Credential::Agent { socket, preferred_keys, allowed_keys } => {
                try_agent_keys(&self.0, user, socket.as_deref(), preferred_keys, allowed_keys.as_deref(), refused_keys)
            }
            Credential::PrivateKey { key, passphrase, certificates } => {
                try_certificates_and_key(&self.0, user, key, passphrase.as_ref(), certificates)
            }
            Credential::UnreadableFile(reason) => vec![AuthOutcome::UnusableCredential(reason.clone())],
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

    fn serve_channels(self, context: IoThreadContext) {
        SessionLoop::new(self.0, context).run();
    }
}

impl From<ssh2::Error> for TransportError {
    fn from(error: ssh2::Error) -> Self {
        match error.code() {
            ErrorCode::Session(codes::TIMEOUT | codes::SOCKET_TIMEOUT) => Self::TimedOut,
            ErrorCode::Session(codes::KEX_FAILURE) => Self::KeyExchangeFailed(error.message().to_owned()),
            _ => Self::ConnectionBroken(error.message().to_owned()),
        }
    }
}

fn classify_auth_result(method: &str, result: Result<(), ssh2::Error>) -> AuthOutcome {
    match result {
        Ok(()) => AuthOutcome::LoggedIn,
        Err(error) => match error.code() {
            ErrorCode::Session(codes::PUBLICKEY_UNVERIFIED) => {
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
            ErrorCode::Session(codes::AUTHENTICATION_FAILED) => {
                AuthOutcome::Refused(format!("{method}: refused by the server"))
            }
            ErrorCode::Session(
                codes::SOCKET_SEND
                | codes::TIMEOUT
                | codes::SOCKET_DISCONNECT
                | codes::SOCKET_TIMEOUT
                | codes::SOCKET_RECV,
            ) => AuthOutcome::TransportFailed(error.into()),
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
        if !matches!(attempts.last(), Some(AuthOutcome::Refused(_) | AuthOutcome::KeyAcceptedButLoginIncomplete(_))) {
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
        Err(error) if matches!(error.code(), ErrorCode::Session(codes::FILE | codes::KEYFILE_AUTH_FAILED)) => {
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

/// Tries to authenticate with the agent's keys in turn, beginning with those in `preferred_keys`. If `allowed_keys` is
/// given, no other keys are tried.
fn try_agent_keys(
    session: &Session,
    user: &str,
    socket: Option<&std::path::Path>,
    preferred_keys: &[LoginIdentity],
    allowed_keys: Option<&[LoginIdentity]>,
    refused_keys: &[LoginIdentity],
) -> Vec<AuthOutcome> {
    let (agent, identities) = match connect_to_agent(session, socket) {
        Ok(agent_and_keys) => agent_and_keys,
        Err(error) => {
            let hint = allowed_keys.map_or(
                "",
                |_| ". If `private_key_file` is a public key (.pub), give the private key, or start an agent",
            );
            return vec![AuthOutcome::UnusableCredential(format!("agent: {}{hint}", error.message()))];
        }
    };

    let is_allowed = |blob: &[u8]| {
        allowed_keys.is_none_or(|allowed_keys| allowed_keys.iter().any(|key| key.matches_key_or_certificate(blob)))
    };
    let mut candidates: Vec<_> = identities.iter().filter(|identity| is_allowed(identity.blob())).collect();
    if candidates.is_empty() {
        let reason = match allowed_keys {
            None => "agent: it has no keys".to_owned(),
            Some(allowed_keys) => {
                let fingerprints: Vec<String> = allowed_keys.iter().map(LoginIdentity::fingerprint).collect();
                format!("agent: it does not have the named key ({})", fingerprints.join(", "))
            }
        };
        return vec![AuthOutcome::UnusableCredential(reason)];
    }
    let rank = |blob: &[u8]| preferred_keys.iter().position(|key| key.matches_key_or_certificate(blob));
    candidates.sort_by_key(|identity| rank(identity.blob()).unwrap_or(usize::MAX));
    candidates.retain(|identity| !refused_keys.iter().any(|key| key.equals_wire_format_key(identity.blob())));

    let mut attempts = Vec::from_iter(check_certificates_are_in_agent(preferred_keys, &identities, refused_keys));
    for identity in candidates {
        let login = match agent.as_ref().filter(|_| !agent_relay::is_fido_key(identity)) {
            Some(agent) => agent.userauth(user, identity),
            None => agent_relay::log_in(session, user, socket, identity),
        };
        let outcome = classify_auth_result(&format!("agent's key \"{}\"", identity.comment()), login);
        let is_final = matches!(
            outcome,
            AuthOutcome::LoggedIn | AuthOutcome::DisconnectedWhileOfferingKey(_) | AuthOutcome::TransportFailed(_)
        );
        attempts.push(outcome);
        if is_final {
            break;
        }
    }
    attempts
}

/// Connects to the agent, and lists its keys. The connection is `None` if only the relay can list them.
fn connect_to_agent(
    session: &Session,
    socket: Option<&std::path::Path>,
) -> Result<(Option<ssh2::Agent>, Vec<ssh2::PublicKey>), ssh2::Error> {
    let mut agent = session.agent()?;
    if let Some(path) = socket {
        agent.set_identity_path(path)?;
    }
    agent.connect()?;
    match agent.list_identities() {
        Err(error) if error.code() == ErrorCode::Session(codes::AGENT_PROTOCOL) => {
            // An agent may serve one connection at a time.
            drop(agent);
            Ok((None, agent_relay::list_keys(session, socket)?))
        }
        listed => {
            let identities = listed.and_then(|()| agent.identities())?;
            Ok((Some(agent), identities))
        }
    }
}

/// Reports a named certificate that can't be offered: the agent lacks it, and it was not tried with a key file.
fn check_certificates_are_in_agent(
    named_keys: &[LoginIdentity],
    agent_keys: &[ssh2::PublicKey],
    refused_keys: &[LoginIdentity],
) -> Option<AuthOutcome> {
    let is_in_agent = |key: &LoginIdentity| agent_keys.iter().any(|other| key.equals_wire_format_key(other.blob()));
    let lacks_certificate =
        named_keys.iter().any(|key| key.is_certificate() && !refused_keys.contains(key) && !is_in_agent(key));
    let reason = "certificate: libssh2 can't sign for a certificate in a file with a key in an agent. Save the \
                  certificate beside the key as KEY-cert.pub, and run `ssh-add KEY` again";
    lacks_certificate.then(|| AuthOutcome::UnusableCredential(reason.to_owned()))
}

/// Tries the `password` method, and then `keyboard-interactive` if the server refused it.
fn try_password(session: &Session, user: &str, password: &Secret) -> Vec<AuthOutcome> {
    let outcome = classify_auth_result("password", session.userauth_password(user, password.expose()));
    if matches!(outcome, AuthOutcome::Refused(_)) {
        vec![outcome, try_keyboard_interactive(session, user, password)]
    } else {
        vec![outcome]
    }
}

/// Tries the `keyboard-interactive` method, responding to every hidden prompt with the password.
fn try_keyboard_interactive(session: &Session, user: &str, password: &Secret) -> AuthOutcome {
    struct PasswordResponder<'a>(&'a Secret);
    impl KeyboardInteractivePrompt for PasswordResponder<'_> {
        fn prompt<'a>(&mut self, _username: &str, _instructions: &str, prompts: &[Prompt<'a>]) -> Vec<String> {
            prompts.iter().map(|prompt| if prompt.echo { String::new() } else { self.0.expose().to_owned() }).collect()
        }
    }
    classify_auth_result(
        "keyboard-interactive",
        session.userauth_keyboard_interactive(user, &mut PasswordResponder(password)),
    )
}
