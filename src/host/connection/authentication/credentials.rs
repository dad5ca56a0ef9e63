//! Offers a target's credentials to the server, and explains a failed login.

use crate::host::errors::ConnectError;
use crate::host::login::identity::LoginIdentity;
use crate::host::login::target::{Credential, SshTarget};
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::ssh::{AuthOutcome, ConnectionStatus, RemainingAuthMethods, Transport, TransportError};

/// Authenticates with the target's credentials, in order. Queries the server's authentication methods only after all
/// have failed, since that costs a round trip.
pub(super) fn authenticate(
    session: &impl Transport,
    target: &SshTarget,
    status: &ConnectionStatus,
    to_error: impl FnOnce(TransportError) -> ConnectError,
) -> Result<(), ConnectError> {
    let Some(attempts) = offer_credentials(session, target, status).map_err(to_error)? else {
        return Ok(());
    };
    let methods = match session.remaining_auth_methods(&target.user) {
        RemainingAuthMethods::NoAuthenticationNeeded => return Ok(()),
        RemainingAuthMethods::CommaSeparatedMethods(names) => Some(names),
        RemainingAuthMethods::ConnectionClosed => None,
    };
    Err(attempts.into_error(target, methods.as_deref()))
}

#[derive(Default)]
struct FailedAttempts {
    /// The keys that the server accepted without completing the login.
    accepted_keys: Vec<String>,
    /// Why each other attempt failed.
    reasons: Vec<String>,
    /// How many attempts reached the server.
    sent_count: usize,
}

/// Offers each credential until the login succeeds, which gives `None`.
fn offer_credentials(
    session: &impl Transport,
    target: &SshTarget,
    status: &ConnectionStatus,
) -> Result<Option<FailedAttempts>, TransportError> {
    let mut refused_keys = Vec::new();
    let offer = |credential: &Credential| {
        status.set_uses_agent(matches!(credential, Credential::Agent { .. }));
        let outcomes = session.try_credential(&target.user, credential, &refused_keys);
        // Each refusal counts towards `MaxAuthTries`, so an agent does not offer the key of a file again.
        if let Credential::PrivateKey { key, certificates, .. } = credential
            && let Some(AuthOutcome::Refused(_)) = outcomes.last()
        {
            refused_keys.extend(LoginIdentity::from_private_key(key.expose()));
            refused_keys.extend(certificates.iter().filter_map(|text| LoginIdentity::from_public_key(text)));
        }
        outcomes
    };

    let mut attempts = FailedAttempts::default();
    for outcome in target.credentials.iter().flat_map(offer) {
        let was_sent = !matches!(outcome, AuthOutcome::UnusableCredential(_));
        match outcome {
            AuthOutcome::LoggedIn => return Ok(None),
            AuthOutcome::KeyAcceptedButLoginIncomplete(key) => attempts.accepted_keys.push(key),
            AuthOutcome::Refused(reason) | AuthOutcome::UnusableCredential(reason) => attempts.reasons.push(reason),
            AuthOutcome::DisconnectedWhileOfferingKey(key) => {
                attempts
                    .reasons
                    .push(format!("{key}: the server closed the connection, so no further key was offered"));
                attempts.sent_count += 1;
                break;
            }
            // sshd ends a connection after `MaxAuthTries` refusals. fail2ban counts that as a refused login too.
            AuthOutcome::TransportFailed(TransportError::ConnectionBroken(reason)) if attempts.sent_count > 1 => {
                attempts.reasons.push(format!("then the connection was closed ({reason})"));
                break;
            }
            AuthOutcome::TransportFailed(error) => return Err(error),
        }
        attempts.sent_count += usize::from(was_sent);
    }
    Ok(Some(attempts))
}

impl FailedAttempts {
    /// `methods` are those that the server still accepts, or `None` if it has closed the connection.
    fn into_error(self, target: &SshTarget, methods: Option<&str>) -> ConnectError {
        // With `AuthenticationMethods`, OpenSSH no longer names a method that has succeeded.
        let needs_second_method = methods.is_some_and(|names| !names.split(',').any(|name| name == "publickey"));
        let verdict = if needs_second_method {
            "accepted, but the server asks for a second method"
        } else {
            "refused by the server"
        };
        let key_verdicts = self.accepted_keys.iter().map(|key| format!("{key}: {verdict}"));
        let reasons: Vec<String> = key_verdicts.chain(self.reasons).collect();
        let accepted_auth_methods = match methods {
            Some("") => "nothing".to_owned(),
            Some(names) => to_single_line(names),
            None => "(unknown: the server closed the connection first. If an agent has many keys, name one and set \
                     `identities_only`)"
                .to_owned(),
        };

        let server = target.to_string();
        let has_password = target.credentials.iter().any(|credential| matches!(credential, Credential::Password(_)));
        if needs_second_method && !self.accepted_keys.is_empty() && !has_password {
            let detail = format!(
                "authentication failed. Tried: {}. The server accepts: {accepted_auth_methods}. Set `password` in \
                 `ssh` too",
                reasons.join("; ")
            );
            ConnectError::Misconfigured { server, detail }
        } else if self.sent_count > 0 {
            ConnectError::Authentication { server, failed_attempts: reasons, accepted_auth_methods }
        } else {
            ConnectError::NoUsableCredentials { server, credential_errors: reasons, accepted_auth_methods }
        }
    }
}
