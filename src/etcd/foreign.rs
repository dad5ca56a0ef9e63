//! A member whose service this provider did not install: its settings, and the obstacles to adopting it.

mod started_with;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use started_with::{Options, StartedWith};

use super::config::table::find;
use super::config::{FEATURE_GATES, check_option, default_option, owned_option};
use super::version::{Minor, Version};

/// A member of a cluster that was made by other means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignMember {
    /// Its data directory, relative to its working directory if it is not absolute.
    pub data_dir: String,
    /// Whether peers and clients use TLS.
    pub tls: bool,
    pub listen_peer: Vec<Endpoint>,
    pub listen_client: Vec<Endpoint>,
    /// Milliseconds.
    pub heartbeat_interval: u32,
    /// Milliseconds.
    pub election_timeout: u32,
    /// The certificates whose keys sign those of peers and of clients, and what it shows to clients; empty without TLS.
    pub certificates: CertificateFiles,
    /// Its other options, as the attribute `config` has them.
    pub config: BTreeMap<String, String>,
    /// The options that `config` does not need: etcd ignores them, or the provider sets them in another form.
    pub dropped: Vec<String>,
    /// Whether etcd takes the common name of a client's certificate for its user.
    pub client_cert_auth: bool,
    /// The files with its lists of revoked certificates.
    pub revocation_lists: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateFiles {
    pub peer_ca_file: String,
    pub client_ca_file: String,
    /// The certificate that it shows to clients.
    pub certificate: String,
    /// The key of that.
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub tls: bool,
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Takes a URL apart as etcd writes it: with a port, and without a path.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let (scheme, place) = url.trim().split_once("://")?;
        let (host, port) = place.trim_end_matches('/').rsplit_once(':')?;
        Some(Self {
            tls: match scheme {
                "http" => false,
                "https" => true,
                _ => return None,
            },
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
        })
    }

    /// The host, if it is an address.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether who listens here is reached at one of these addresses of the machine's.
    #[must_use]
    pub fn takes(&self, addresses: &[IpAddr]) -> bool {
        match self.address() {
            Some(own) => own.is_unspecified() || own.is_loopback() || addresses.contains(&own),
            None => self.host == "localhost",
        }
    }
}

/// A reason why a member can't be adopted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(prefix = "adoption-")]
pub enum AdoptionBlocker {
    /// It is not said, or not said well, where it listens.
    #[error(
        "{option} is {value:?}, which is not a list of URLs with ports that are all http or all https. Correct that option in the member's current \
         configuration, and restart the member before you adopt it"
    )]
    #[strum(serialize = "invalid-urls")]
    Urls { option: &'static str, value: String },
    #[error(
        "the member also serves clients without TLS, at {plain}. This provider uses TLS at every address, so a client there would be locked out. Give \
         such clients a certificate and an https URL. Then replace http with https in listen-client-urls, and restart the members one at a time"
    )]
    #[strum(serialize = "plain-client-url")]
    PlainClientUrl { plain: String },
    /// One with TLS, the other one without.
    #[error(
        "{} are served with TLS and {} without. This provider uses TLS for both or for neither. First enable or disable TLS for both, one member at a time",
        .with, .without
    )]
    #[strum(serialize = "partial-tls")]
    HalfSecured {
        /// The side that has TLS.
        with: &'static str,
        /// The side that has none.
        without: &'static str,
    },
    /// TLS that is not mutual, or not by files.
    #[error(
        "{option} is not set: a cluster with TLS can only be adopted if it uses mTLS with certificates from files. That needs a certificate \
         and a trusted-ca-file for both clients and peers. Give all clients certificates of that CA first. Then configure the members that way{}",
        if .option.starts_with("peer-") { ". That needs a short outage: restart all members together, since a member with a CA rejects peers without its certificates" } else { ", one at a time" }
    )]
    #[strum(serialize = "unsupported-tls")]
    Tls { option: &'static str },
    /// A number that is none.
    #[error(
        "{option} is {value:?}, which is not a number of milliseconds. Correct that option in the member's current configuration, and restart the member \
         before you adopt it"
    )]
    #[strum(serialize = "invalid-timing")]
    Milliseconds { option: &'static str, value: String },
    /// An option of which nothing could be adopted.
    #[error("the member is started with {option}={value}, which can't be adopted: {why}{}", first(.option, .value))]
    #[strum(serialize = "unsupported-option")]
    Option { option: String, value: String, why: String },
}

/// Options that the provider adopts in another form, or sets itself. `strict-reconfig-check` comes on.
const TAKEN: &[&str] = &[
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

impl ForeignMember {
    /// Describes the member that runs with these options and etcd's defaults (`embed/config.go`, `NewConfig`).
    ///
    /// # Errors
    /// All obstacles to adopting it.
    pub fn from_options(options: &Options, version: &Version) -> Result<Self, Vec<AdoptionBlocker>> {
        let mut obstacles = Vec::new();
        let option = |key: &str, default: &str| options.get(key).cloned().unwrap_or_else(|| default.to_owned());
        let mut urls = |key: &'static str, default: &str| {
            let value = option(key, default);
            let urls: Option<Vec<Endpoint>> = value.split(',').map(Endpoint::parse).collect();
            match urls {
                Some(urls) if urls.iter().all(|url| url.tls == urls[0].tls) => urls,
                Some(_) if key == "listen-client-urls" => {
                    let plain: Vec<&str> = value.split(',').filter(|url| url.trim().starts_with("http:")).collect();
                    obstacles.push(AdoptionBlocker::PlainClientUrl {
                        plain: plain.join(", "),
                    });
                    Vec::new()
                }
                _ => {
                    obstacles.push(AdoptionBlocker::Urls { option: key, value });
                    Vec::new()
                }
            }
        };
        let listen_peer = urls("listen-peer-urls", "http://localhost:2380");
        let listen_client = urls("listen-client-urls", "http://localhost:2379");
        let mut milliseconds = |key: &'static str, default: &str| {
            let value = option(key, default);
            value.parse().unwrap_or_else(|_| {
                obstacles.push(AdoptionBlocker::Milliseconds { option: key, value });
                0
            })
        };
        let heartbeat_interval = milliseconds("heartbeat-interval", "100");
        let election_timeout = milliseconds("election-timeout", "1000");
        let secured = |urls: &[Endpoint]| urls.first().is_some_and(|url| url.tls);
        let tls = secured(&listen_peer);
        if !listen_peer.is_empty() && !listen_client.is_empty() && tls != secured(&listen_client) {
            let (with, without) = if tls {
                ("peers", "clients")
            } else {
                ("clients", "peers")
            };
            obstacles.push(AdoptionBlocker::HalfSecured { with, without });
        }
        let mut certificates = CertificateFiles::default();
        if tls {
            // With a trusted CA, etcd demands client certificates even if client-cert-auth is off.
            let mut file = |key: &'static str| {
                if !options.contains_key(key) {
                    obstacles.push(AdoptionBlocker::Tls { option: key });
                }
                option(key, "")
            };
            certificates = CertificateFiles {
                peer_ca_file: file("peer-trusted-ca-file"),
                client_ca_file: file("trusted-ca-file"),
                certificate: file("cert-file"),
                key: file("key-file"),
            };
            file("peer-cert-file");
        }
        let (config, dropped) = further_options(options, version, &mut obstacles);
        if !obstacles.is_empty() {
            return Err(obstacles);
        }
        Ok(Self {
            data_dir: option("data-dir", &format!("{}.etcd", option("name", "default"))),
            tls,
            listen_peer,
            listen_client,
            heartbeat_interval,
            election_timeout,
            certificates,
            config,
            dropped,
            client_cert_auth: option("client-cert-auth", "false") == "true",
            revocation_lists: ["client-crl-file", "peer-crl-file"]
                .iter()
                .filter_map(|key| options.get(*key).cloned())
                .collect(),
        })
    }
}

/// The options for the attribute `config`, and the names of those that became a feature gate which the provider sets anyway.
fn further_options(
    options: &Options,
    version: &Version,
    obstacles: &mut Vec<AdoptionBlocker>,
) -> (Options, Vec<String>) {
    let (mut config, mut dropped, mut gates) = (Options::new(), Vec::new(), Vec::new());
    let our_gates = default_option(FEATURE_GATES, version).unwrap_or_default();
    for (key, value) in options {
        if TAKEN.contains(&key.as_str()) || means_nothing(key, value) {
            continue;
        }
        if let Some(gate) = find(key)
            .and_then(|option| option.gate)
            .filter(|_| version.minor() >= Minor::V3_6)
        {
            let gate = format!("{gate}={value}");
            match our_gates
                .as_str()
                .unwrap_or_default()
                .split(',')
                .any(|ours| ours == gate)
            {
                true => dropped.push(key.clone()),
                false => gates.push(gate),
            }
            continue;
        }
        let checked = match owned_option(key) {
            Some(owned) => Err(owned.why.to_owned()),
            None => check_option(key, value, version).map_err(|error| error.to_string()),
        };
        match checked {
            Err(why) => obstacles.push(AdoptionBlocker::Option {
                option: key.clone(),
                value: value.clone(),
                why,
            }),
            Ok(typed) if default_option(key, version).as_ref() == Some(&typed) => {}
            Ok(_) => drop(config.insert(key.clone(), value.clone())),
        }
    }
    if !gates.is_empty() {
        gates.extend(config.remove(FEATURE_GATES));
        config.insert(FEATURE_GATES.to_owned(), gates.join(","));
    }
    (config, dropped)
}

/// The step that removes an option before the member is adopted, as the end of a sentence and one more.
fn first(option: &str, value: &str) -> String {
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

/// Whether it is set, and to what it is anyway.
fn means_nothing(key: &str, value: &str) -> bool {
    match key {
        "proxy" => value == "off",
        "force-new-cluster" | "auto-tls" | "peer-auto-tls" => value == "false",
        // Of the old proxy, which it is not.
        _ => key.starts_with("proxy-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Options {
        text.split_whitespace()
            .filter_map(|one| one.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    fn foreign_member_from(text: &str) -> Result<ForeignMember, Vec<String>> {
        let version = Version::parse("3.5.30").unwrap();
        ForeignMember::from_options(&options(text), &version)
            .map_err(|obstacles| obstacles.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_plain_member_is_taken_as_it_is() {
        let foreign_member = foreign_member_from("name=n1 data-dir=/var/lib/etcd/default listen-peer-urls=http://10.0.0.11:2380 proxy=off \
             listen-client-urls=http://10.0.0.11:2379,http://127.0.0.1:2379 initial-advertise-peer-urls=http://10.0.0.11:2380 \
             snapshot-count=20000 auto-compaction-retention=8h experimental-initial-corrupt-check=true heartbeat-interval=150")
        .unwrap();
        assert_eq!(
            (foreign_member.heartbeat_interval, foreign_member.election_timeout),
            (150, 1000)
        );
        assert!(!foreign_member.tls);
        let expected = [("auto-compaction-retention", "8h"), ("snapshot-count", "20000")];
        assert_eq!(
            foreign_member.config,
            expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            "what is ours by default is no option"
        );
        let own = "10.0.0.11".parse().unwrap();
        assert!(
            foreign_member.listen_peer[0].takes(&[own])
                && !foreign_member.listen_peer[0].takes(&["10.0.0.12".parse().unwrap()])
        );
        assert_eq!(foreign_member_from("").unwrap().data_dir, "default.etcd");
    }

    #[test]
    fn a_trusted_ca_is_enough() {
        let member = foreign_member_from(
            "listen-peer-urls=https://192.0.2.1:2380 listen-client-urls=https://192.0.2.1:2379 cert-file=a key-file=b \
             trusted-ca-file=c peer-cert-file=d peer-trusted-ca-file=e",
        )
        .unwrap();
        assert!(member.tls && !member.client_cert_auth);
    }

    #[test]
    fn options_that_became_feature_gates_are_dropped_or_translated() {
        let given = options("experimental-initial-corrupt-check=true experimental-enable-lease-checkpoint=true");
        let member = ForeignMember::from_options(&given, &Version::parse("3.6.16").unwrap()).unwrap();
        assert_eq!(member.dropped, ["experimental-initial-corrupt-check"]);
        assert_eq!(member.config, options("feature-gates=LeaseCheckpoint=true"));
    }

    #[test]
    fn each_adoption_blocker_is_reported() {
        let said = |text: &str| foreign_member_from(text).unwrap_err().join("\n");
        assert!(said("wal-dir=/fast/wal").contains("wal-dir=/fast/wal, which can't be adopted: the write-ahead log"));
        assert!(said("discovery=https://d/1").contains("discovery=https://d/1"));
        assert!(said("proxy=on").contains("proxy=on"));
        assert!(said("peer-auto-tls=true").contains("peer-auto-tls=true"));
        assert!(said("no-such=1").contains("no-such=1"));
        let half = said("listen-peer-urls=https://10.0.0.11:2380 peer-client-cert-auth=true");
        assert!(half.contains("peers are served with TLS and clients without"), "{half}");
        assert!(half.contains("peer-trusted-ca-file is not set"), "{half}");
        assert!(half.contains("needs a short outage"), "{half}");
        assert!(said("listen-peer-urls=unix://x:1").contains("listen-peer-urls is \"unix://x:1\""));
        assert!(said("listen-peer-urls=http://192.0.2.1:1,https://192.0.2.1:2").contains("all http or all https"));
        assert!(
            said("listen-client-urls=https://192.0.2.1:2,http://127.0.0.1:2")
                .contains("without TLS, at http://127.0.0.1:2.")
        );
        assert!(said("heartbeat-interval=1s").contains("not a number of milliseconds"));
    }

    #[test]
    fn urls_are_taken_apart() {
        let endpoint = Endpoint::parse("https://[2001:db8::1]:2380/").unwrap();
        assert_eq!((endpoint.tls, endpoint.port), (true, 2380));
        assert_eq!(endpoint.address(), Some("2001:db8::1".parse().unwrap()));
        assert!(Endpoint::parse("http://a").is_none() && Endpoint::parse("a:1").is_none());
        assert!(Endpoint::parse("http://0.0.0.0:1").unwrap().takes(&[]));
    }
}
