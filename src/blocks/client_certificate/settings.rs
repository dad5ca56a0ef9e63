//! Validates and parses the configuration of a client certificate.

use time::Duration;

use crate::config::field::Field;
use crate::config::schema::certificate::CERTIFICATE;
use crate::config::schema::durations::{CLIENT_CERT_LIFETIME_RANGE, CLIENT_RENEW_BEFORE_RANGE};
use crate::config::warnings;
use crate::etcd::certificates::{CLOCK_SKEW_ALLOWANCE, CertificateInfo, LIFETIME_UNTIL_CA_EXPIRES};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The default lifetime of an ephemeral client certificate: longer than any Terraform run.
const DEFAULT_EPHEMERAL_LIFETIME: Duration = Duration::hours(24);

/// Validates the known values of a client certificate's configuration: that the cluster has TLS, and `lifetime` and
/// `renew_before`.
pub fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let error_at = |field: Field, summary: &str, detail: &str| Diagnostic::error(summary, detail).at(field);

    if config.known(CERTIFICATE.cluster().tls().enabled()) == Some(false) {
        diagnostics.push(error_at(
            CERTIFICATE.cluster().untyped(),
            "The cluster has no TLS",
            "`tls.enabled` is false, so clients of this cluster need no certificates. Remove this etcd_client_certificate.",
        ));
    }

    let is_in_minutes = |text: &&str| text.strip_suffix('m').is_some_and(|number| number.trim().parse::<u32>().is_ok());
    if let Some(lifetime) = config.known(CERTIFICATE.lifetime()).filter(is_in_minutes) {
        diagnostics.push(warnings::lifetime_in_minutes(lifetime).at(CERTIFICATE.lifetime()));
    }
    if let (Ok(Some(renew_before)), Ok(lifetime)) =
        (parse_duration_attribute(config, CERTIFICATE.renew_before()), lifetime(config))
        && renew_before >= lifetime
        && !config.get(CERTIFICATE.lifetime()).is_unknown()
    {
        let text = "`renew_before` is as long as `lifetime` or longer, so every apply would issue a new certificate. Make `renew_before` shorter than \
             `lifetime`, or leave it out to renew when a third of the lifetime is left.";
        diagnostics.push(error_at(CERTIFICATE.renew_before().untyped(), "Invalid renew_before", text));
    }
    diagnostics
}

/// Parses the attribute `field`, which is `lifetime` or `renew_before`. `None` if it is unset or unknown.
///
/// # Errors
///
/// If the value is not a duration, or is out of range.
pub fn parse_duration_attribute(config: &Value, field: Field<String>) -> Result<Option<Duration>, Diagnostic> {
    let Some(text) = config.known(field) else {
        return Ok(None);
    };
    let range = if field == CERTIFICATE.lifetime() { CLIENT_CERT_LIFETIME_RANGE } else { CLIENT_RENEW_BEFORE_RANGE };
    let duration = range.parse_attribute(text, &format!("Invalid {field}"), field.to_path())?;
    // Both ranges are far below the largest calendar duration, so the conversion does not fail.
    Ok(Some(Duration::try_from(duration).unwrap_or(LIFETIME_UNTIL_CA_EXPIRES)))
}

/// How long a new certificate is valid: `lifetime`, or the default. The ephemeral resource has a shorter default, and
/// is recognized by its lack of `renew_before`.
///
/// # Errors
///
/// If `lifetime` is not a duration.
pub fn lifetime(config: &Value) -> Result<Duration, Diagnostic> {
    let is_stored =
        config.as_map().is_some_and(|attributes| attributes.contains_key(CERTIFICATE.renew_before().attribute_name()));
    let default = if is_stored { LIFETIME_UNTIL_CA_EXPIRES } else { DEFAULT_EPHEMERAL_LIFETIME };
    Ok(parse_duration_attribute(config, CERTIFICATE.lifetime())?.unwrap_or(default))
}

/// How long before its expiry a stored certificate is renewed: `renew_before`, or a third of its own validity.
///
/// # Errors
///
/// If `renew_before` is not a duration.
pub fn renew_before(config: &Value, certificate: &CertificateInfo) -> Result<Duration, Diagnostic> {
    let validity = certificate.not_after - certificate.not_before - CLOCK_SKEW_ALLOWANCE;
    Ok(parse_duration_attribute(config, CERTIFICATE.renew_before())?.unwrap_or(validity / 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_is_always_due_is_refused() {
        let reported = |lifetime: &str, before: &str| {
            let config = Value::object([("lifetime", lifetime.into()), ("renew_before", before.into())]);
            let mut reported = crate::plugin::schema::run_validators(&CERTIFICATE.attributes(), &config);
            reported.append(validate(&config));
            reported.iter().map(|one| one.detail.clone()).collect::<Vec<_>>()
        };
        assert_eq!(reported("48h", "47h59m59s"), Vec::<String>::new());
        assert!(reported("48h", "48h")[0].contains("shorter than `lifetime`"));
        assert!(reported("10000y", "1h")[0].contains("from 1m to 3650d"));
        assert!(reported("0s", "1h")[0].contains("from 1m to 3650d"));
    }
}
