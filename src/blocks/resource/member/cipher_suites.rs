//! Checks the option `cipher-suites` against the members' certificates. These have ECDSA keys, and with TLS 1.2 the
//! suite has to name the type of key.

use super::refusals;
use super::warnings;
use crate::config::schema::member::MEMBER;
use crate::etcd::version::Version;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

const CIPHER_SUITES_OPTION: &str = "cipher-suites";
const TLS_MAX_VERSION_OPTION: &str = "tls-max-version";

/// Reports a `cipher-suites` option that has RSA suites and no ECDSA suite. This is a refusal if the member is limited
/// to TLS 1.2, and else a warning about its TLS 1.2 clients.
pub(super) fn check_cipher_suites(planned: &Value) -> Option<Diagnostic> {
    let options = planned.get(MEMBER.config());
    let suites = options.entry(CIPHER_SUITES_OPTION).as_str()?;
    let has_tls = planned.known(MEMBER.cluster().tls().enabled()) != Some(false);
    if !has_tls || !suites.contains("_RSA_") || suites.contains("_ECDSA_") {
        return None;
    }
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    let lacks_1_3 = matches!(version.major_minor_patch(), (3, 4, ..25) | (3, 5, ..8));
    let suggested_config_line = format!(
        "\"cipher-suites\" = \"{suites},TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384\""
    );
    Some(match lacks_1_3 || options.entry(TLS_MAX_VERSION_OPTION).as_str() == Some("TLS1.2") {
        true => refusals::cipher_suites_unusable(suggested_config_line),
        false => warnings::cipher_suites_only_rsa(suggested_config_line),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_without_ecdsa_are_reported_in_the_plan() {
        let code = |suites: &str, version: &str| {
            let config = Value::object([("cipher-suites", suites.into())]);
            check_cipher_suites(&Value::object([("config", config), ("version", version.into())]))
                .and_then(|found| found.code)
        };
        let rsa = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(code(rsa, "3.6.16"), Some("cipher-suites-only-rsa"));
        assert_eq!(code(rsa, "3.4.23"), Some("cipher-suites-unusable"));
        assert_eq!(code(&format!("{rsa},TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"), "3.4.23"), None);
    }
}
