//! Every option of etcd's in one table: its type, the versions that have it, and whether users or the provider set it.
//!
//! An option without `removed` is in every later version. So a new minor version needs the options that it brings and those that it removes, and
//! nothing for the others. `tests/etcd_configuration/` compares the table with real etcd.

use super::super::version::{Minor, Version};
use Minor::{V3_4, V3_5, V3_6, V3_7};
use OptionKind::{Bool, Duration, Integer, List, Section, Text};

/// A patch level of 3.4 that has the options which came to it from 3.5.
const LATE_3_4: u64 = 26;

/// The type that an option has in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionKind {
    Bool,
    /// A whole number that is not negative.
    Integer,
    Text,
    /// Go's `time.Duration`. The file has it as a number of nanoseconds.
    Duration,
    /// Texts, separated by commas.
    List,
    /// Other options.
    Section,
}

/// An option that the provider sets itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owned {
    /// The attribute to use instead, if there is one.
    pub attribute: Option<&'static str>,
    /// Why users can't set it.
    pub why: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdOption {
    /// etcd's name of it: that of the flag, or of the key in the file where there is no flag.
    pub key: &'static str,
    pub kind: OptionKind,
    /// The first minor version that has it.
    pub since: Minor,
    /// The first patch level of 3.4 that has it, although `since` is later.
    pub backported: Option<u64>,
    /// The first minor version that does not have it any more.
    pub removed: Option<Minor>,
    /// Why the provider sets it; `None` if users do.
    pub owned: Option<Owned>,
    /// Whether only a member without data reads it.
    pub read_once: bool,
    /// The feature gate that it became in 3.6. That version still reads the old key, but does not start if both are given, and the
    /// provider always writes `feature-gates`.
    pub gate: Option<&'static str>,
}

impl EtcdOption {
    #[must_use]
    pub fn is_in(&self, minor: Minor) -> bool {
        self.since <= minor && self.removed.is_none_or(|removed| minor < removed)
    }

    /// Whether users may set it in this minor version.
    #[must_use]
    pub fn is_for_users(&self, minor: Minor) -> bool {
        let is_gate = self.gate.is_some() && minor >= V3_6;
        self.is_in(minor) && self.owned.is_none() && !is_gate
    }

    /// Whether a file has it in one of the sections for TLS.
    #[must_use]
    pub fn is_in_tls_section(&self) -> bool {
        self.owned == Some(CERTIFICATES) && (self.key.ends_with("-file") || self.key.ends_with("-auth"))
    }

    /// Whether this is a late release of 3.4 that has it.
    #[must_use]
    pub fn is_backported_to(&self, version: &Version) -> bool {
        version.minor() == V3_4 && self.backported.is_some_and(|patch| version.triple().2 >= patch)
    }

    const fn backported(mut self, patch: u64) -> Self {
        self.backported = Some(patch);
        self
    }

    const fn removed(mut self, minor: Minor) -> Self {
        self.removed = Some(minor);
        self
    }

    const fn gate(mut self, gate: &'static str) -> Self {
        self.gate = Some(gate);
        self
    }

    const fn read_once(mut self) -> Self {
        self.read_once = true;
        self
    }
}

/// The option of this name, in whatever version.
#[must_use]
pub fn find(key: &str) -> Option<&'static EtcdOption> {
    OPTIONS.iter().find(|option| option.key == key)
}

const fn user(key: &'static str, kind: OptionKind, since: Minor) -> EtcdOption {
    EtcdOption {
        key,
        kind,
        since,
        backported: None,
        removed: None,
        owned: None,
        read_once: false,
        gate: None,
    }
}

const fn ours(key: &'static str, kind: OptionKind, since: Minor, owned: Owned) -> EtcdOption {
    EtcdOption {
        owned: Some(owned),
        ..user(key, kind, since)
    }
}

const fn instead(attribute: &'static str, why: &'static str) -> Owned {
    Owned {
        attribute: Some(attribute),
        why,
    }
}

const fn never(why: &'static str) -> Owned {
    Owned { attribute: None, why }
}

const NAME: Owned = instead("the server's name", "a member is named after its server");
const DATA_DIR: Owned = instead(
    "data_dir",
    "the data directory is also the path that the service unit may write to",
);
const WAL_DIR: Owned = never(
    "the write-ahead log belongs in the data directory. The service can write nowhere else, and the provider uses the log to detect a lost data directory",
);
const PEER_URLS: Owned = instead(
    "private_address, public_address and peer_port of the server",
    "peer URLs are made from the server's addresses",
);
const CLIENT_URLS: Owned = instead(
    "private_address, public_address and client_port of the server",
    "client URLs are made from the server's addresses",
);
const INITIAL_CLUSTER: Owned = instead(
    "servers of the cluster",
    "the provider computes this option for each server",
);
const TOKEN: Owned = instead("token of the cluster", "the token is the same on all members");
const HEARTBEAT: Owned = instead(
    "heartbeat_interval of the cluster",
    "the heartbeat interval must be the same on all members",
);
const ELECTION: Owned = instead(
    "election_timeout of the cluster",
    "the election timeout must be the same on all members",
);
const CERTIFICATES: Owned = instead(
    "tls of the cluster",
    "certificates are issued and placed by the provider",
);
const ALLOWED: Owned = never("the provider issues peer certificates that pass etcd's default checks, also behind NAT");
const STRICT: Owned = never("this check keeps membership changes from causing quorum loss, so it stays enabled");
const NEW_CLUSTER: Owned =
    never("the option makes a member forget the other members, and the provider never bootstraps a second cluster");
const CONFIG_FILE: Owned = never("the provider writes etcd's configuration file itself");
const DISCOVERY: Owned = instead(
    "servers of the cluster",
    "members find each other through the cluster's `servers`",
);
const PROXY: Owned = never("the server runs a member, not etcd's old proxy");

/// Sorted by name. Sources: `embed/config.go` (`json:` tags) and `etcdmain/config.go` (flags) of 3.4.23, 3.5.33, 3.6.14 and 3.7.1.
#[rustfmt::skip]
pub const OPTIONS: &[EtcdOption] = &[
    ours("advertise-client-urls", Text, V3_4, CLIENT_URLS),
    ours("allowed-cn", List, V3_5, ALLOWED),
    ours("allowed-hostname", List, V3_5, ALLOWED),
    user("auth-token", Text, V3_4),
    user("auth-token-ttl", Integer, V3_4),
    user("auto-compaction-mode", Text, V3_4),
    user("auto-compaction-retention", Text, V3_4),
    ours("auto-tls", Bool, V3_4, CERTIFICATES),
    user("backend-batch-interval", Duration, V3_4),
    user("backend-batch-limit", Integer, V3_4),
    user("backend-bbolt-freelist-type", Text, V3_5),
    user("bcrypt-cost", Integer, V3_4),
    user("bootstrap-defrag-threshold-megabytes", Integer, V3_6),
    ours("cert-file", Text, V3_4, CERTIFICATES),
    user("cipher-suites", List, V3_4),
    ours("client-cert-allowed-hostname", Text, V3_4, ALLOWED),
    ours("client-cert-auth", Bool, V3_4, CERTIFICATES),
    ours("client-cert-file", Text, V3_5, CERTIFICATES),
    ours("client-crl-file", Text, V3_4, CERTIFICATES),
    ours("client-key-file", Text, V3_5, CERTIFICATES),
    ours("client-transport-security", Section, V3_4, CERTIFICATES),
    user("compact-hash-check-time", Duration, V3_6),
    user("compaction-batch-limit", Integer, V3_6),
    user("compaction-sleep-interval", Duration, V3_6),
    ours("config-file", Text, V3_4, CONFIG_FILE),
    user("corrupt-check-time", Duration, V3_6),
    user("cors", Text, V3_4),
    ours("data-dir", Text, V3_4, DATA_DIR),
    user("debug", Bool, V3_4).removed(V3_5),
    ours("discovery", Text, V3_4, DISCOVERY).removed(V3_7),
    ours("discovery-cacert", Text, V3_6, DISCOVERY),
    ours("discovery-cert", Text, V3_6, DISCOVERY),
    ours("discovery-config", Section, V3_6, DISCOVERY),
    ours("discovery-dial-timeout", Duration, V3_6, DISCOVERY),
    ours("discovery-endpoints", Text, V3_6, DISCOVERY),
    ours("discovery-fallback", Text, V3_4, DISCOVERY),
    ours("discovery-insecure-skip-tls-verify", Bool, V3_6, DISCOVERY),
    ours("discovery-insecure-transport", Bool, V3_6, DISCOVERY),
    ours("discovery-keepalive-time", Duration, V3_6, DISCOVERY),
    ours("discovery-keepalive-timeout", Duration, V3_6, DISCOVERY),
    ours("discovery-key", Text, V3_6, DISCOVERY),
    ours("discovery-password", Text, V3_6, DISCOVERY),
    ours("discovery-proxy", Text, V3_4, DISCOVERY).removed(V3_7),
    ours("discovery-request-timeout", Duration, V3_6, DISCOVERY),
    ours("discovery-srv", Text, V3_4, DISCOVERY),
    ours("discovery-srv-name", Text, V3_4, DISCOVERY),
    ours("discovery-token", Text, V3_6, DISCOVERY),
    ours("discovery-user", Text, V3_6, DISCOVERY),
    user("distributed-tracing-address", Text, V3_6),
    user("distributed-tracing-instance-id", Text, V3_6),
    user("distributed-tracing-sampling-rate", Integer, V3_6),
    user("distributed-tracing-service-name", Text, V3_6),
    user("downgrade-check-time", Duration, V3_6),
    ours("election-timeout", Integer, V3_4, ELECTION),
    user("enable-distributed-tracing", Bool, V3_6),
    user("enable-grpc-gateway", Bool, V3_4),
    user("enable-log-rotation", Bool, V3_5),
    user("enable-pprof", Bool, V3_4),
    user("enable-v2", Bool, V3_4).removed(V3_6),
    user("experimental-backend-bbolt-freelist-type", Text, V3_4).removed(V3_5),
    user("experimental-bootstrap-defrag-threshold-megabytes", Integer, V3_5).removed(V3_7),
    user("experimental-compact-hash-check-enabled", Bool, V3_5).removed(V3_7).gate("CompactHashCheck"),
    user("experimental-compact-hash-check-time", Duration, V3_5).removed(V3_7),
    user("experimental-compaction-batch-limit", Integer, V3_4).removed(V3_7),
    user("experimental-compaction-sleep-interval", Duration, V3_5).removed(V3_7),
    user("experimental-corrupt-check-time", Duration, V3_4).removed(V3_7),
    user("experimental-distributed-tracing-address", Text, V3_5).removed(V3_7),
    user("experimental-distributed-tracing-instance-id", Text, V3_5).removed(V3_7),
    user("experimental-distributed-tracing-sampling-rate", Integer, V3_5).removed(V3_7),
    user("experimental-distributed-tracing-service-name", Text, V3_5).removed(V3_7),
    user("experimental-downgrade-check-time", Duration, V3_5).removed(V3_7),
    user("experimental-enable-distributed-tracing", Bool, V3_5).removed(V3_7),
    user("experimental-enable-lease-checkpoint", Bool, V3_4).removed(V3_7).gate("LeaseCheckpoint"),
    user("experimental-enable-lease-checkpoint-persist", Bool, V3_4).removed(V3_7).gate("LeaseCheckpointPersist"),
    user("experimental-enable-v2v3", Text, V3_4).removed(V3_6),
    user("experimental-initial-corrupt-check", Bool, V3_4).removed(V3_7).gate("InitialCorruptCheck"),
    user("experimental-memory-mlock", Bool, V3_5).removed(V3_7),
    ours("experimental-peer-skip-client-san-verification", Bool, V3_4, ALLOWED).removed(V3_7),
    user("experimental-snapshot-catch-up-entries", Integer, V3_5).removed(V3_7),
    user("experimental-stop-grpc-service-on-defrag", Bool, V3_5).removed(V3_7).gate("StopGRPCServiceOnDefrag"),
    user("experimental-txn-mode-write-with-shared-buffer", Bool, V3_5).removed(V3_7).gate("TxnModeWriteWithSharedBuffer"),
    user("experimental-warning-apply-duration", Duration, V3_4).removed(V3_7),
    user("experimental-warning-unary-request-duration", Duration, V3_6).removed(V3_7),
    user("experimental-watch-progress-notify-interval", Duration, V3_4).removed(V3_7),
    user("feature-gates", Text, V3_6),
    ours("force-new-cluster", Bool, V3_4, NEW_CLUSTER),
    user("grpc-keepalive-interval", Duration, V3_4),
    user("grpc-keepalive-min-time", Duration, V3_4),
    user("grpc-keepalive-timeout", Duration, V3_4),
    ours("heartbeat-interval", Integer, V3_4, HEARTBEAT),
    user("host-whitelist", Text, V3_4),
    ours("initial-advertise-peer-urls", Text, V3_4, PEER_URLS),
    ours("initial-cluster", Text, V3_4, INITIAL_CLUSTER).read_once(),
    ours("initial-cluster-state", Text, V3_4, INITIAL_CLUSTER).read_once(),
    ours("initial-cluster-token", Text, V3_4, TOKEN).read_once(),
    user("initial-election-tick-advance", Bool, V3_4),
    ours("key-file", Text, V3_4, CERTIFICATES),
    user("listen-client-http-urls", Text, V3_5).backported(LATE_3_4),
    ours("listen-client-urls", Text, V3_4, CLIENT_URLS),
    user("listen-metrics-urls", Text, V3_4),
    ours("listen-peer-urls", Text, V3_4, PEER_URLS),
    user("log-format", Text, V3_6),
    user("log-level", Text, V3_4),
    user("log-outputs", List, V3_4),
    user("log-package-levels", Text, V3_4).removed(V3_5),
    user("log-rotation-config-json", Text, V3_5),
    user("logger", Text, V3_4),
    user("max-concurrent-streams", Integer, V3_4),
    user("max-learners", Integer, V3_6),
    user("max-request-bytes", Integer, V3_4),
    user("max-snapshots", Integer, V3_4),
    user("max-txn-ops", Integer, V3_4),
    user("max-wals", Integer, V3_4),
    user("memory-mlock", Bool, V3_6),
    user("metrics", Text, V3_4),
    ours("name", Text, V3_4, NAME),
    ours("peer-auto-tls", Bool, V3_4, CERTIFICATES),
    ours("peer-cert-allowed-cn", Text, V3_4, ALLOWED),
    ours("peer-cert-allowed-hostname", Text, V3_4, ALLOWED),
    ours("peer-cert-file", Text, V3_4, CERTIFICATES),
    ours("peer-client-cert-auth", Bool, V3_4, CERTIFICATES),
    ours("peer-client-cert-file", Text, V3_5, CERTIFICATES),
    ours("peer-client-key-file", Text, V3_5, CERTIFICATES),
    ours("peer-crl-file", Text, V3_4, CERTIFICATES),
    ours("peer-key-file", Text, V3_4, CERTIFICATES),
    ours("peer-skip-client-san-verification", Bool, V3_6, ALLOWED),
    ours("peer-transport-security", Section, V3_4, CERTIFICATES),
    ours("peer-trusted-ca-file", Text, V3_4, CERTIFICATES),
    user("pre-vote", Bool, V3_4),
    ours("proxy", Text, V3_4, PROXY).removed(V3_6),
    ours("proxy-dial-timeout", Integer, V3_4, PROXY).removed(V3_6),
    ours("proxy-failure-wait", Integer, V3_4, PROXY).removed(V3_6),
    ours("proxy-read-timeout", Integer, V3_4, PROXY).removed(V3_6),
    ours("proxy-refresh-interval", Integer, V3_4, PROXY).removed(V3_6),
    ours("proxy-write-timeout", Integer, V3_4, PROXY).removed(V3_6),
    user("quota-backend-bytes", Integer, V3_4),
    ours("self-signed-cert-validity", Integer, V3_5, CERTIFICATES),
    ours("skip-client-san-verification", Bool, V3_6, ALLOWED),
    user("snapshot-catchup-entries", Integer, V3_6),
    user("snapshot-count", Integer, V3_4),
    ours("strict-reconfig-check", Bool, V3_4, STRICT),
    user("tls-max-version", Text, V3_5).backported(LATE_3_4),
    user("tls-min-version", Text, V3_5).backported(LATE_3_4),
    ours("trusted-ca-file", Text, V3_4, CERTIFICATES),
    user("unsafe-no-fsync", Bool, V3_4),
    user("v2-deprecation", Text, V3_5),
    ours("wal-dir", Text, V3_4, WAL_DIR),
    user("warning-apply-duration", Duration, V3_6),
    user("warning-unary-request-duration", Duration, V3_6),
    user("watch-progress-notify-interval", Duration, V3_6),
];
