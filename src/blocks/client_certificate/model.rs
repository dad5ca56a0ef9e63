//! The configuration of a client's certificate.

use time::Duration;

use crate::config::schema::certificate::CERTIFICATE;
use crate::config::schema::durations::{CLIENT_CERT_LIFETIME_RANGE, CLIENT_RENEW_BEFORE_RANGE};
use crate::config::warnings::SharedWarning;
use crate::etcd::certificates::DEFAULT_LEAF_LIFETIME;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::value::Value;

/// How long an ephemeral one is good for: longer than any run.
const DEFAULT_EPHEMERAL_LIFETIME: Duration = Duration::hours(24);

/// Checks what is known of a configuration.
pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let at = |name: Field, summary: &str, detail: &str| Diagnostic::error(summary, detail).at(name);

    if config.known(CERTIFICATE.cluster().tls().enabled()) == Some(false) {
        diagnostics.push(at(
            CERTIFICATE.cluster().untyped(),
            "The cluster has no TLS",
            "`tls.enabled` is false, so clients of this cluster need no certificates. Remove this etcd_client_certificate.",
        ));
    }

    let is_bare = |text: &&str| {
        text.strip_suffix('m')
            .is_some_and(|number| number.trim().parse::<u32>().is_ok())
    };
    if let Some(text) = config.known(CERTIFICATE.lifetime()).filter(is_bare) {
        diagnostics
            .push(Diagnostic::from(SharedWarning::LifetimeInMinutes { lifetime: text }).at(CERTIFICATE.lifetime()));
    }
    if let (Ok(Some(before)), Ok(lifetime)) = (
        parse_duration_attribute(config, CERTIFICATE.renew_before()),
        lifetime(config),
    ) && before >= lifetime
        && !config.get(CERTIFICATE.lifetime()).is_unknown()
    {
        let text = "`renew_before` is as long as `lifetime` or longer, so every apply would issue a new certificate. Make `renew_before` shorter than \
             `lifetime`, or leave it out to renew when a third of the lifetime is left.";
        diagnostics.push(at(CERTIFICATE.renew_before().untyped(), "Invalid renew_before", text));
    }
    diagnostics
}

/// `lifetime` or `renew_before` of the configuration.
///
/// # Errors
/// If it is no duration, or out of its bounds.
pub fn parse_duration_attribute(config: &Value, name: Field<String>) -> Result<Option<Duration>, Diagnostic> {
    let Some(text) = config.known(name) else {
        return Ok(None);
    };
    let range = if name == CERTIFICATE.lifetime() {
        CLIENT_CERT_LIFETIME_RANGE
    } else {
        CLIENT_RENEW_BEFORE_RANGE
    };
    let read = range.parse_attribute(text, &format!("Invalid {name}"), name.to_path())?;
    // The ranges are far within what a calendar can count.
    Ok(Some(Duration::try_from(read).unwrap_or(DEFAULT_LEAF_LIFETIME)))
}

/// How long a certificate is to be valid. Only the ephemeral one has no `renew_before`.
///
/// # Errors
/// If it is no duration.
pub fn lifetime(config: &Value) -> Result<Duration, Diagnostic> {
    let stored = config
        .as_map()
        .is_some_and(|all| all.contains_key(CERTIFICATE.renew_before().as_str()));
    let default = if stored {
        DEFAULT_LEAF_LIFETIME
    } else {
        DEFAULT_EPHEMERAL_LIFETIME
    };
    Ok(parse_duration_attribute(config, CERTIFICATE.lifetime())?.unwrap_or(default))
}

/// How long before its end a certificate of the state is renewed.
///
/// # Errors
/// If it is no duration.
pub fn renew_before(config: &Value) -> Result<Duration, Diagnostic> {
    let lifetime = lifetime(config)?;
    Ok(parse_duration_attribute(config, CERTIFICATE.renew_before())?.unwrap_or(lifetime / 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_is_always_due_is_refused() {
        let said = |lifetime: &str, before: &str| {
            let config = Value::object([("lifetime", lifetime.into()), ("renew_before", before.into())]);
            let mut said = crate::plugin::schema::run_validators(&CERTIFICATE.attributes(), &config);
            said.append(validate(&config));
            said.iter().map(|one| one.detail.clone()).collect::<Vec<_>>()
        };
        assert_eq!(said("48h", "47h59m59s"), Vec::<String>::new());
        assert!(said("48h", "48h")[0].contains("shorter than `lifetime`"));
        assert!(said("10000y", "1h")[0].contains("from 1m to 3650d"));
        assert!(said("0s", "1h")[0].contains("from 1m to 3650d"));
    }
}
