//! A member whose service this provider did not install: its settings, and what prevents its adoption.

mod process_options;

use crate::etcd::urls;
use std::collections::BTreeMap;
use std::net::IpAddr;

pub use process_options::{Options, ProcessInvocation};

use super::config::known_options_table::find_option;
use super::config::{
    FEATURE_GATES_OPTION, check_and_convert_option, provider_default_for_option, reason_if_reserved_for_provider,
};
use super::version::{MinorVersion, Version};

/// The settings of a member that this provider did not install, as needed to adopt it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdoptableMember {
    /// The member's data directory, relative to its working directory if it is not absolute.
    pub data_dir: String,
    /// Whether peers and clients use TLS.
    pub uses_tls: bool,
    pub listen_peer_urls: Vec<ListenUrl>,
    pub listen_client_urls: Vec<ListenUrl>,
    pub heartbeat_interval_ms: u32,
    pub election_timeout_ms: u32,
    /// The paths of the member's two CA certificates, and of the certificate that it presents to clients; empty without
    /// TLS.
    pub certificate_files: CertificateFiles,
    /// The member's remaining options, in the form of the attribute `config`.
    pub config_attribute_options: BTreeMap<String, String>,
    /// The names of options that `config` does not need: etcd ignores them, or the provider sets them in another form.
    pub options_not_needed_in_config: Vec<String>,
    /// Whether etcd takes the common name of a client's certificate for its user.
    pub client_cert_auth: bool,
    /// The paths of the member's certificate revocation lists.
    pub crl_files: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateFiles {
    pub peer_ca_file: String,
    pub client_ca_file: String,
    /// The path of the certificate that the member presents to clients.
    pub cert_file: String,
    /// The path of the private key for `cert_file`.
    pub key_file: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    pub is_https: bool,
    pub host: String,
    pub port: u16,
}

impl ListenUrl {
    /// Parses an HTTP or HTTPS URL. `None` if it is malformed.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let (host, port) = urls::host_and_port(url)?;
        Some(Self { is_https: urls::is_https(url)?, host, port })
    }

    /// The URL's host as an IP address. `None` if it is a name.
    #[must_use]
    pub fn ip_address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether a listener at this URL is reachable on its own machine: at loopback, or at one of the machine's
    /// `addresses`.
    #[must_use]
    pub fn is_reachable_from_own_machine(&self, addresses: &[IpAddr]) -> bool {
        match self.ip_address() {
            Some(address) => address.is_unspecified() || address.is_loopback() || addresses.contains(&address),
            None => self.host == "localhost",
        }
    }
}

/// A reason why a member can't be adopted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum AdoptionBlocker {
    /// A listen option is not a list of URLs with ports that all have the same scheme.
    #[error(
        "{option} is {value:?}, which is not a list of URLs with ports that are all http or all https. Correct that option in the member's current \
         configuration, and restart the member before you adopt it"
    )]
    #[strum(serialize = "adoption-invalid-urls")]
    InvalidListenUrls { option: &'static str, value: String },
    #[error(
        "the member also serves clients without TLS, at {plaintext_urls}. This provider uses TLS at every address, so a client there would be locked out. Give \
         such clients a certificate and an https URL. Then replace http with https in listen-client-urls, and restart the members one at a time"
    )]
    #[strum(serialize = "adoption-plain-client-url")]
    AlsoServesClientsWithoutTls { plaintext_urls: String },
    /// The member uses TLS for peers but not for clients, or the reverse.
    #[error(
        "{} are served with TLS and {} without. This provider uses TLS for both or for neither. First enable or disable TLS for both, one member at a time",
        .side_with_tls, .side_without_tls
    )]
    #[strum(serialize = "adoption-partial-tls")]
    TlsForOnlyPeersOrOnlyClients {
        /// "peers" or "clients", whichever uses TLS.
        side_with_tls: &'static str,
        /// "peers" or "clients", whichever does not use TLS.
        side_without_tls: &'static str,
    },
    /// The member uses TLS, but not mutual TLS with certificates from files: this option is not set.
    #[error(
        "{option} is not set: a cluster with TLS can only be adopted if it uses mTLS with certificates from files. That needs a certificate \
         and a trusted-ca-file for both clients and peers. Give all clients certificates of that CA first. Then configure the members that way{}",
        if .option.starts_with("peer-") { ". That needs a short outage: restart all members together, since a member with a CA rejects peers without its certificates" } else { ", one at a time" }
    )]
    #[strum(serialize = "adoption-unsupported-tls")]
    MissingTlsOption { option: &'static str },
    /// A timing option is not a number of milliseconds.
    #[error(
        "{option} is {value:?}, which is not a number of milliseconds. Correct that option in the member's current configuration, and restart the member \
         before you adopt it"
    )]
    #[strum(serialize = "adoption-invalid-timing")]
    InvalidTimingOption { option: &'static str, value: String },
    /// The member runs with an option that the provider can't carry over.
    #[error("the member is started with {option}={value}, which can't be adopted: {reason}{}", advice_to_remove_option(.option, .value))]
    #[strum(serialize = "adoption-unsupported-option")]
    UnsupportedOption { option: String, value: String, reason: String },
}

/// Options that the provider adopts in another form, or sets itself. An adoption always enables
/// `strict-reconfig-check`.
const OPTIONS_HANDLED_BY_PROVIDER: &[&str] = &[
    "name",
    "data-dir",
    "listen-peer-urls",
    "listen-client-urls",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "heartbeat-interval",
    "election-timeout",
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-skip-client-san-verification",
    "experimental-peer-skip-client-san-verification",
    "client-crl-file",
    "peer-crl-file",
    "strict-reconfig-check",
    "self-signed-cert-validity",
    "discovery-fallback",
    "config-file",
];

impl AdoptableMember {
    /// Describes the member that runs with these options and etcd's defaults (`embed/config.go`, `NewConfig`).
    ///
    /// # Errors
    ///
    /// Every reason why the member can't be adopted.
    pub fn from_options(options: &Options, version: &Version) -> Result<Self, Vec<AdoptionBlocker>> {
        let mut blockers = Vec::new();
        let listen_peer_urls = parse_listen_urls(options, "listen-peer-urls", "http://localhost:2380", &mut blockers);
        let listen_client_urls =
            parse_listen_urls(options, "listen-client-urls", "http://localhost:2379", &mut blockers);
        let heartbeat_interval_ms = parse_milliseconds(options, "heartbeat-interval", "100", &mut blockers);
        let election_timeout_ms = parse_milliseconds(options, "election-timeout", "1000", &mut blockers);

        blockers.extend(check_partial_tls(&listen_peer_urls, &listen_client_urls));
        let uses_tls = listen_peer_urls.first().is_some_and(|url| url.is_https);
        let certificate_files =
            if uses_tls { required_certificate_files(options, &mut blockers) } else { CertificateFiles::default() };
        let (config_attribute_options, options_not_needed_in_config) =
            options_for_config_attribute(options, version, &mut blockers);
        if !blockers.is_empty() {
            return Err(blockers);
        }

        let value_or = |key: &str, default: &str| options.get(key).cloned().unwrap_or_else(|| default.to_owned());
        Ok(Self {
            data_dir: value_or("data-dir", &format!("{}.etcd", value_or("name", "default"))),
            uses_tls,
            listen_peer_urls,
            listen_client_urls,
            heartbeat_interval_ms,
            election_timeout_ms,
            certificate_files,
            config_attribute_options,
            options_not_needed_in_config,
            client_cert_auth: value_or("client-cert-auth", "false") == "true",
            crl_files: ["client-crl-file", "peer-crl-file"]
                .iter()
                .filter_map(|key| options.get(*key).cloned())
                .collect(),
        })
    }
}

/// Parses a list of URLs that all have one scheme. Otherwise adds a blocker, and returns no URL.
fn parse_listen_urls(
    options: &Options,
    option: &'static str,
    default: &str,
    blockers: &mut Vec<AdoptionBlocker>,
) -> Vec<ListenUrl> {
    let value = options.get(option).map_or(default, String::as_str).to_owned();
    let urls: Option<Vec<ListenUrl>> = value.split(',').map(ListenUrl::parse).collect();
    let blocker = match urls {
        Some(urls) if urls.iter().all(|url| url.is_https == urls[0].is_https) => return urls,
        Some(_) if option == "listen-client-urls" => {
            let http_urls: Vec<&str> = value.split(',').filter(|url| url.trim().starts_with("http:")).collect();
            AdoptionBlocker::AlsoServesClientsWithoutTls { plaintext_urls: http_urls.join(", ") }
        }
        _ => AdoptionBlocker::InvalidListenUrls { option, value },
    };
    blockers.push(blocker);
    Vec::new()
}

/// Parses a timing option. If it is invalid, adds a blocker and returns 0.
fn parse_milliseconds(
    options: &Options,
    option: &'static str,
    default: &str,
    blockers: &mut Vec<AdoptionBlocker>,
) -> u32 {
    let value = options.get(option).map_or(default, String::as_str).to_owned();
    value.parse().unwrap_or_else(|_| {
        blockers.push(AdoptionBlocker::InvalidTimingOption { option, value });
        0
    })
}

fn check_partial_tls(peer_urls: &[ListenUrl], client_urls: &[ListenUrl]) -> Option<AdoptionBlocker> {
    let (side_with_tls, side_without_tls) = match (peer_urls.first()?.is_https, client_urls.first()?.is_https) {
        (true, false) => ("peers", "clients"),
        (false, true) => ("clients", "peers"),
        _ => return None,
    };
    Some(AdoptionBlocker::TlsForOnlyPeersOrOnlyClients { side_with_tls, side_without_tls })
}

/// The files that mTLS needs, with a blocker for each missing option. `client-cert-auth` is not needed: with a trusted
/// CA, etcd demands client certificates anyway.
fn required_certificate_files(options: &Options, blockers: &mut Vec<AdoptionBlocker>) -> CertificateFiles {
    let mut require = |option: &'static str| {
        options.get(option).cloned().unwrap_or_else(|| {
            blockers.push(AdoptionBlocker::MissingTlsOption { option });
            String::new()
        })
    };
    let files = CertificateFiles {
        peer_ca_file: require("peer-trusted-ca-file"),
        client_ca_file: require("trusted-ca-file"),
        cert_file: require("cert-file"),
        key_file: require("key-file"),
    };
    require("peer-cert-file");
    files
}

/// Selects the options that go into the attribute `config`. Also returns the names of those that became a feature gate
/// which the provider sets anyway. Options that can't be adopted are added to the list of blockers.
fn options_for_config_attribute(
    options: &Options,
    version: &Version,
    blockers: &mut Vec<AdoptionBlocker>,
) -> (Options, Vec<String>) {
    let mut config = Options::new();
    let mut redundant_options = Vec::new();
    let mut gates = Vec::new();
    let default_gates = provider_default_for_option(FEATURE_GATES_OPTION, version).unwrap_or_default();
    let default_gates = default_gates.as_str().unwrap_or_default();

    for (key, value) in options {
        if OPTIONS_HANDLED_BY_PROVIDER.contains(&key.as_str()) || option_has_no_effect(key, value) {
            continue;
        }
        if let Some(gate) = find_option(key).and_then(|option| option.replacing_feature_gate)
            && version.nearest_known_minor() >= MinorVersion::V3_6
        {
            let gate = format!("{gate}={value}");
            match default_gates.split(',').any(|default_gate| default_gate == gate) {
                true => redundant_options.push(key.clone()),
                false => gates.push(gate),
            }
            continue;
        }
        let conversion = match reason_if_reserved_for_provider(key) {
            Some(reservation) => Err(reservation.reason.to_owned()),
            None => check_and_convert_option(key, value, version).map_err(|error| error.to_string()),
        };
        match conversion {
            Err(reason) => {
                blockers.push(AdoptionBlocker::UnsupportedOption { option: key.clone(), value: value.clone(), reason })
            }
            Ok(typed_value) if provider_default_for_option(key, version).as_ref() == Some(&typed_value) => {}
            Ok(_) => {
                config.insert(key.clone(), value.clone());
            }
        }
    }
    if !gates.is_empty() {
        gates.extend(config.remove(FEATURE_GATES_OPTION));
        config.insert(FEATURE_GATES_OPTION.to_owned(), gates.join(","));
    }
    (config, redundant_options)
}

/// Advice on how to remove this option before the adoption, to be appended to a sentence: it begins with that
/// sentence's period. Empty if another error gives the advice.
fn advice_to_remove_option(option: &str, value: &str) -> String {
    match option {
        // Without its log it would not start.
        "wal-dir" => format!(
            ". Stop the member, move {value} to `member/wal` in its data directory, and start the member without this option. Do that one member at a time"
        ),
        // The error about its certificates names the step.
        "auto-tls" | "peer-auto-tls" => String::new(),
        _ => ". Restart the members without this option first, one at a time".to_owned(),
    }
}

/// Whether this option changes nothing for a member: it has its default value, or belongs to etcd's old proxy mode.
fn option_has_no_effect(key: &str, value: &str) -> bool {
    match key {
        "proxy" => value == "off",
        "force-new-cluster" | "auto-tls" | "peer-auto-tls" => value == "false",
        // These options apply only to etcd's old proxy mode, which a member does not run in.
        _ => key.starts_with("proxy-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_options(text: &str) -> Options {
        text.split_whitespace()
            .filter_map(|one| one.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn adoptable_member_from(text: &str) -> Result<AdoptableMember, Vec<String>> {
        let version = Version::parse("3.5.30").unwrap();
        AdoptableMember::from_options(&parse_options(text), &version)
            .map_err(|blockers| blockers.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_member_without_tls_is_adopted_unchanged() {
        let foreign_member = adoptable_member_from("name=n1 data-dir=/var/lib/etcd/default listen-peer-urls=http://10.0.0.11:2380 proxy=off \
             listen-client-urls=http://10.0.0.11:2379,http://127.0.0.1:2379 initial-advertise-peer-urls=http://10.0.0.11:2380 \
             snapshot-count=20000 auto-compaction-retention=8h experimental-initial-corrupt-check=true heartbeat-interval=150")
        .unwrap();
        assert_eq!((foreign_member.heartbeat_interval_ms, foreign_member.election_timeout_ms), (150, 1000));
        assert!(!foreign_member.uses_tls);
        let expected = [("auto-compaction-retention", "8h"), ("snapshot-count", "20000")];
        assert_eq!(
            foreign_member.config_attribute_options,
            expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            "what is ours by default is no option"
        );
        let own = "10.0.0.11".parse().unwrap();
        assert!(
            foreign_member.listen_peer_urls[0].is_reachable_from_own_machine(&[own])
                && !foreign_member.listen_peer_urls[0].is_reachable_from_own_machine(&["10.0.0.12".parse().unwrap()])
        );
        assert_eq!(adoptable_member_from("").unwrap().data_dir, "default.etcd");
    }

    #[test]
    fn a_trusted_ca_counts_as_mutual_tls() {
        let member = adoptable_member_from(
            "listen-peer-urls=https://192.0.2.1:2380 listen-client-urls=https://192.0.2.1:2379 cert-file=a key-file=b \
             trusted-ca-file=c peer-cert-file=d peer-trusted-ca-file=e",
        )
        .unwrap();
        assert!(member.uses_tls && !member.client_cert_auth);
    }

    #[test]
    fn options_that_became_feature_gates_are_dropped_or_translated() {
        let given = parse_options("experimental-initial-corrupt-check=true experimental-enable-lease-checkpoint=true");
        let member = AdoptableMember::from_options(&given, &Version::parse("3.6.16").unwrap()).unwrap();
        assert_eq!(member.options_not_needed_in_config, ["experimental-initial-corrupt-check"]);
        assert_eq!(member.config_attribute_options, parse_options("feature-gates=LeaseCheckpoint=true"));
    }

    #[test]
    fn each_adoption_blocker_is_reported() {
        let reported = |text: &str| adoptable_member_from(text).unwrap_err().join("\n");
        assert!(
            reported("wal-dir=/fast/wal").contains("wal-dir=/fast/wal, which can't be adopted: the write-ahead log")
        );
        assert!(reported("discovery=https://d/1").contains("discovery=https://d/1"));
        assert!(reported("proxy=on").contains("proxy=on"));
        assert!(reported("peer-auto-tls=true").contains("peer-auto-tls=true"));
        assert!(reported("no-such=1").contains("no-such=1"));
        let half = reported("listen-peer-urls=https://10.0.0.11:2380 peer-client-cert-auth=true");
        assert!(half.contains("peers are served with TLS and clients without"), "{half}");
        assert!(half.contains("peer-trusted-ca-file is not set"), "{half}");
        assert!(half.contains("needs a short outage"), "{half}");
        assert!(reported("listen-peer-urls=unix://x:1").contains("listen-peer-urls is \"unix://x:1\""));
        assert!(reported("listen-peer-urls=http://192.0.2.1:1,https://192.0.2.1:2").contains("all http or all https"));
        assert!(
            reported("listen-client-urls=https://192.0.2.1:2,http://127.0.0.1:2")
                .contains("without TLS, at http://127.0.0.1:2.")
        );
        assert!(reported("heartbeat-interval=1s").contains("not a number of milliseconds"));
    }

    #[test]
    fn listen_urls_are_parsed() {
        let endpoint = ListenUrl::parse("https://[2001:db8::1]:2380/").unwrap();
        assert_eq!((endpoint.is_https, endpoint.port), (true, 2380));
        assert_eq!(endpoint.ip_address(), Some("2001:db8::1".parse().unwrap()));
        assert!(ListenUrl::parse("unix://a:1").is_none() && ListenUrl::parse("a:1").is_none());
        assert!(ListenUrl::parse("http://0.0.0.0:1").unwrap().is_reachable_from_own_machine(&[]));
    }
}
