//! The attributes of `etcd_member`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::cluster::{CA, CLUSTER, CLUSTER_CAS, ClusterModel};
use super::{checks, cluster};
use crate::config::declare::{AttributeRustType, attributes};
use crate::config::schema::download_password::DOWNLOAD;
use crate::config::schema::durations::MEMBER_RENEW_BEFORE_RANGE;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::etcd::scheduled_snapshots::bucket::BucketSettingKind;
use crate::host::{Secret, calendar_expression, cron_schedule};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::{Attribute, AttributeKind};
use crate::plugin::value::{Value, from_value};

/// How many scheduled snapshots a server keeps by default.
pub const DEFAULT_SNAPSHOTS_KEPT: u32 = 24;
/// The `schedule` that turns snapshots off.
pub const NEVER: &str = "never";
pub const DEFAULT_S3_REGION: &str = "us-east-1";
/// The default directory (key prefix) for snapshots in a bucket.
pub const DEFAULT_BUCKET_DIRECTORY: &str = "etcd";
/// The default port of the metrics listener, which kubeadm and k3s use too.
const DEFAULT_METRICS_PORT: i64 = 2381;

attributes! {
    /// The attributes of `etcd_member`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct MemberModel as MEMBER {
        /// The cluster of the member: `etcd_cluster.<name>`.
        pub cluster: ClusterModel [required, nested(cluster_argument_attributes())],
        /// The server that the member runs on: a key of the cluster's `servers`.
        pub server: String [required, requires_replace],
        /// The version of etcd, such as `3.7.5`.
        pub version: String [required],
        /// Whether an older minor `version` may downgrade the whole cluster, from 3.6 to 3.5 or from 3.7 to 3.6.
        /// Default: false.
        pub allow_downgrade: Option<bool>,
        /// Where the etcd binaries come from. Default: the server downloads the official release of `version`.
        pub binary: Option<BinarySourceModel>,
        /// The data directory of the member. It can't be changed while the member runs. If you remove the argument, the
        /// member keeps its directory. Default: the cluster's `default_data_dir`. An adopted member keeps its existing
        /// directory.
        pub data_dir: Option<String> [optional_computed, use_state_for_unknown, check(checks::check_not_file_contents)],
        /// Further etcd options by flag name, without leading dashes, such as `{ "quota-backend-bytes" = "8589934592"
        /// }`. Default: none.
        config: Option<BTreeMap<String, String>>,
        /// What a destroy does with the member's data. `keep_data` renames the data directory. `delete_data` deletes
        /// the data directory and the scheduled snapshots on the server. Default: `keep_data`.
        pub on_destroy: Option<String> [default("keep_data"), check(|value| checks::check_on_destroy(value, "keep_data", "delete_data"))],
        /// An apply renews the member's certificates when they expire within this time, from `0s` to `182d`. A renewal
        /// needs no restart. Default: `60d`.
        pub renew_before: Option<String> [default("60d"), check(|value| MEMBER_RENEW_BEFORE_RANGE.check(value, "Invalid renew_before"))],
        /// Sets Linux's `net.ipv4.tcp_retries2` on the server, from 3 to 15. With `5`, Linux closes a dead connection
        /// after about 15 seconds instead of 15 minutes, so the member reconnects sooner. The setting affects every
        /// program on the server, so prefer `close_silent_connections` of the `etcd_cluster` if it works on your
        /// servers. Default: the provider leaves the setting alone.
        pub tcp_retries2: Option<i64> [check(check_tcp_retries2)],
        /// Makes the server take snapshots on a schedule, without Terraform. Default: one a day, of which it keeps seven
        /// in at most a quarter of the free space.
        pub snapshots: Option<ScheduledSnapshotsModel>,
        /// A separate listener that serves `/metrics` and `/health` without TLS or authentication. A change restarts
        /// the member. Default: only the client port serves these paths.
        pub metrics: Option<MetricsModel>,
        /// The member as an entry of Prometheus' `static_configs` or `file_sd_configs`. Null without `metrics`.
        scrape_target: ScrapeTarget [computed],
        /// The private key of your own peer CA, in PEM. Never stored.
        peer_ca_private_key_wo: String [sensitive, write_only],
        /// The private key of your own client CA, in PEM. Never stored.
        client_ca_private_key_wo: String [sensitive, write_only],
        /// The ID of the resource: `<cluster>/<server>`.
        id: String [computed, use_state_for_unknown],
        /// The etcd member ID, in hexadecimal.
        pub member_id: Option<String> [computed, use_state_for_unknown],
        /// The etcd cluster ID, in hexadecimal: the same for all its members.
        cluster_id: String [computed, use_state_for_unknown],
        /// The peer URL of the member, which is the same on every server.
        peer_url: String [computed, use_state_for_unknown],
        /// The client URL of the member.
        client_url: String [computed, use_state_for_unknown],
        /// The `initial-cluster` of the member: the peer URLs, with the addresses that its server uses.
        initial_cluster: String [computed, use_state_for_unknown],
        /// The options in the member's configuration file on the server, as JSON.
        pub configuration: Option<String> [computed, use_state_for_unknown, verbatim],
        /// The state of the member's service. Besides `running`, `stopped` and `failed`, it can be `restarting` (etcd
        /// crashes repeatedly), `silent` (etcd doesn't respond, although the other members have a quorum) or `learner`
        /// (the member doesn't vote yet).
        service: String [computed, use_state_for_unknown],
        /// The version of etcd that is running.
        pub running_version: Option<String> [computed, use_state_for_unknown],
        /// The SHA-256 of the `etcd` binary that the last apply left on the server.
        pub binary_sha256: Option<String> [computed, use_state_for_unknown],
        /// What was changed on the server since the last apply, by file or component. Each value begins with a
        /// [code](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/resources/member.md#drift) that
        /// says what the next apply does about it.
        pub drift: Option<BTreeMap<String, String>> [computed],
        /// When the member's certificates expire, in RFC 3339 format. Null without TLS.
        certificate_expiry: PerCertificateValues [computed, use_state_for_unknown, nested(expiry_attributes())],
        /// The serial numbers of the member's certificates in hexadecimal, for `tls.revoked` of the cluster. Null
        /// without TLS.
        pub certificate_serials: Option<BTreeMap<String, Option<String>>> [computed, use_state_for_unknown, nested(CERTIFICATES.attributes())],
        /// All unexpired certificates that were issued to this server, as a map from serial number to expiry.
        pub certificates_issued: Option<BTreeMap<String, String>> [computed, use_state_for_unknown],
        /// Internal. This server's copy of the cluster's `revoked_certificates`.
        revoked_certificates: BTreeMap<String, String> [computed],
        /// Tells you in a plan whether the member restarts. An example is `#1 restarts: configuration`. After the
        /// counter comes `no restart`, `starts`, `joins again`, or `restarts:` with the reasons. If the plan shows the
        /// value as unknown, the member might restart.
        last_change: String [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long the member may take to bootstrap or join the cluster. Default: `5m` without progress."),
            (TIMEOUTS.update(), "How long an update of the member may take. Default: `5m` without progress."),
            (TIMEOUTS.delete(), "How long the member may take to leave the cluster. Default: `2m`."),
        ]))],
    } + {
        /// The options that are set.
        #[serde(default, deserialize_with = "crate::plugin::value::without_null_elements")]
        pub config: Option<BTreeMap<String, String>>,
    }

    /// One value for each certificate of a member: its serial number, or its expiry.
    pub struct PerCertificateValues as CERTIFICATES {
        /// The serial number of the certificate that the member presents on incoming peer connections.
        peer: String [computed],
        /// The serial number of the certificate that the member presents on outgoing peer connections.
        peer_client: String [computed],
        /// The serial number of the certificate that the member presents to clients.
        client: String [computed],
        /// The serial number of the certificate of etcd's user root on the member's server.
        operator: String [computed],
    }

    /// A member's attribute `binary`: where its etcd binaries come from.
    #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
    pub struct BinarySourceModel as BINARY {
        /// The path of an `etcd` binary that is already on the server, or of its directory.
        pub host_path: Option<String> [check(checks::check_not_file_contents)],
        /// The path of an `etcd` binary on the machine that runs Terraform, or of a directory with `etcd`, `etcdctl`
        /// and `etcdutl`. The provider copies them to the server.
        pub upload: Option<String> [check(checks::check_upload_path)],
        /// The URL of an etcd archive (`.tar.gz`) that the server downloads itself.
        pub url: Option<String>,
        url_password_wo: String [with_schema_of(DOWNLOAD.url_password_wo().attribute())],
        /// The expected SHA-256, in hexadecimal. For a download, give the checksum of the archive. With `upload` or
        /// `host_path`, give the checksum of the `etcd` binary.
        pub sha256: Option<String>,
    }

    /// A member's attribute `metrics`: a separate listener for `/metrics` and `/health`.
    #[derive(Clone, Copy, Debug, Deserialize)]
    pub struct MetricsModel as METRICS {
        /// Where the metrics are served: `loopback` (the default) for a collector on the server itself, or `private`
        /// for the server's private address.
        pub listen: MetricsListenAddress [default("loopback"), check(check_metrics_listen)],
        /// The TCP port for the metrics, 1024 or higher. Default: 2381.
        pub port: u16 [default(DEFAULT_METRICS_PORT), check(check_metrics_port)],
    }

    /// A member's attribute `scrape_target`: its entry for Prometheus.
    pub struct ScrapeTarget as SCRAPE_TARGET {
        /// The address and port of `metrics`.
        targets: Vec<String> [computed],
        /// The labels of the target: `cluster`, `instance` (the server's name) and `network`.
        labels: BTreeMap<String, String> [computed],
    }

    /// A member's attribute `snapshots`: the snapshots that its server takes on a schedule.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct ScheduledSnapshotsModel as SCHEDULED {
        /// When to take snapshots, as a systemd calendar expression such as `hourly`, `*-*-* 03:30` or `*:0/15`. Times
        /// are in the server's time zone, unless the expression names one. `never` turns snapshots off.
        pub schedule: String [required, check(check_schedule)],
        /// How many snapshots the server keeps. It keeps fewer if the disk runs short of space. Default: 24.
        pub keep: Option<u32> [default(i64::from(DEFAULT_SNAPSHOTS_KEPT)), check(check_keep_on_server)],
        /// The directory for the snapshots on the server, which only root can access. Default:
        /// `/var/lib/etcd-snapshots/<cluster>`.
        pub directory: Option<String> [optional_computed, check(checks::check_not_file_contents)],
        /// A bucket in an S3-compatible store that the server copies each snapshot to. Default: none.
        pub s3: Option<SnapshotBucketModel>,
    }

    /// A member's attribute `snapshots.s3`: the bucket that its server copies scheduled snapshots to.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct SnapshotBucketModel as BUCKET {
        /// The URL of the S3 store, with `https://` and without the bucket's name.
        pub endpoint: String [required, check(|value| check_bucket_setting(value, BucketSettingKind::Endpoint))],
        /// The name of the bucket, which must exist.
        pub bucket: String [required, check(|value| check_bucket_setting(value, BucketSettingKind::BucketName))],
        /// The region of the S3 store. Default: `us-east-1`.
        pub region: Option<String> [default(DEFAULT_S3_REGION), check(|value| check_bucket_setting(value, BucketSettingKind::Region))],
        /// The directory (key prefix) in the bucket. Default: `etcd`.
        pub folder: Option<String> [default(DEFAULT_BUCKET_DIRECTORY), check(|value| check_bucket_setting(value, BucketSettingKind::Directory))],
        /// The S3 access key ID. Default: the instance profile of a server on Amazon EC2.
        pub access_key: Option<String> [check(|value| check_bucket_setting(value, BucketSettingKind::AccessKey))],
        /// The S3 secret access key. It is never in the state, and only root can read it on the server. Pass an
        /// ephemeral value to keep it out of saved plans too.
        secret_key_wo: String [sensitive, write_only],
        /// Increment this number to send a new `secret_key_wo` to the server, since Terraform can't detect that the key
        /// changed. Default: 1.
        secret_key_wo_version: i64 [default(1)],
        /// How many of this server's snapshots stay in the bucket, from 1 to 100000. If you set it, the access key
        /// needs permission to list and delete objects. Default: all.
        pub keep: Option<u32> [check(check_keep_in_bucket)],
        /// After each upload, the server deletes its snapshots from the bucket that are older than this duration, such
        /// as `30d`. Default: no limit.
        pub max_age: Option<String> [check(checks::check_max_age)],
        /// The public age keys (`age1…`) for which the server encrypts each snapshot before the upload. The server
        /// needs the `age` program. A change affects only later uploads. Required unless `plaintext` is true.
        pub age_recipients: Option<Vec<String>> [check(checks::check_age_recipients)],
        /// Whether the server compresses each snapshot with gzip for the upload. Default: false.
        pub compress: Option<bool>,
        /// Set it to true to upload snapshots unencrypted, without `age_recipients`. Default: false.
        plaintext: bool,
        /// The CA that signed the S3 store's certificate, in PEM. Default: the CAs that the server trusts.
        pub ca_certificate: Option<String> [check(checks::check_key_or_certificate)],
    } + {
        /// The key: while a change is made only, as neither plan nor state has it.
        #[serde(skip)]
        pub secret_key: Option<Secret>,
        /// Whether that key replaces one that the server has.
        #[serde(skip)]
        pub replaces_secret_key: bool,
    }
}

fn expiry_attributes() -> Vec<Attribute> {
    vec![
        CERTIFICATES.peer().attribute().describe("The expiry of the certificate for incoming peer connections."),
        CERTIFICATES.peer_client().attribute().describe("The expiry of the certificate for outgoing peer connections."),
        CERTIFICATES
            .client()
            .attribute()
            .describe("The expiry of the certificate that the member presents to clients."),
    ]
}

/// The address at which a member serves metrics.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MetricsListenAddress {
    /// The loopback address, for a collector on the server itself.
    Loopback,
    Private,
}

impl AttributeRustType for MetricsListenAddress {
    type Holds = String;
    fn kind() -> AttributeKind {
        String::kind()
    }
}

/// The nested attributes of a member's `cluster` argument. The CA keys are write-only, so that only the cluster's state
/// has them.
fn cluster_argument_attributes() -> Vec<Attribute> {
    let ca_attributes = vec![
        CA.certificate().optional_input_schema(),
        CA.private_key().optional_input_schema().sensitive().write_only(),
        CA.trusted().optional_input_schema(),
    ];
    let cas =
        [CLUSTER_CAS.peer(), CLUSTER_CAS.client()].map(|ca| ca.optional_input_schema().nested(ca_attributes.clone()));
    cluster::cluster_argument_with([
        CLUSTER.token().described_input_schema("The token of the cluster."),
        CLUSTER.domain().described_input_schema("The domain of the members' host names."),
        CLUSTER
            .advertise_to_clients()
            .described_input_schema("What the members advertise to clients."),
        CLUSTER.heartbeat_interval().described_input_schema("etcd's heartbeat interval in ms."),
        CLUSTER.election_timeout().described_input_schema("etcd's election timeout in ms."),
        CLUSTER
            .close_silent_connections()
            .described_input_schema("Whether a service closes the members' silent connections."),
        CLUSTER
            .founded_empty_at()
            .described_input_schema("When the cluster was bootstrapped empty."),
        CLUSTER
            .founders()
            .described_input_schema("The servers of the initial members, which bootstrap the cluster."),
        CLUSTER.source_addresses().described_input_schema(
            "The source addresses of the servers' outgoing connections, if they are not the servers' own addresses.",
        ),
        CLUSTER
            .adopted_from()
            .described_input_schema("The service that ran the members before this provider adopted them."),
        CLUSTER
            .certificate_authorities()
            .described_input_schema("The CAs of the cluster. Their private keys are write-only, and never in this resource's state.")
            .nested(cas.into())
            .check(cluster::check_has_both_cas),
        CLUSTER.default_data_dir().described_input_schema("The default data directory."),
        CLUSTER.replaced_tokens().described_input_schema("Internal."),
        cluster::revoked_certificates_attribute(),
    ].into_iter().chain(cluster::leader_choice_attributes()).chain(cluster::snapshot_writer_attributes()))
}

fn check_tcp_retries2(value: &Value) -> Option<Diagnostic> {
    let detail = "`tcp_retries2` has to be a whole number from 3 to 15. With fewer retries, Linux would close connections on a network that loses \
        packets. The default of Linux is 15.";
    checks::check_whole_number(value, 3..=15, "Invalid tcp_retries2", detail)
}

fn check_metrics_listen(value: &Value) -> Option<Diagnostic> {
    let is_invalid = from_value::<MetricsListenAddress>(value).is_err();
    is_invalid.then(|| Diagnostic::error("Invalid metrics", "`listen` has to be \"loopback\" or \"private\"."))
}

fn check_metrics_port(value: &Value) -> Option<Diagnostic> {
    let detail = "`port` has to be a whole number from 1024 to 65535.";
    checks::check_whole_number(value, 1024..=65535, "Invalid metrics", detail)
}

fn check_schedule(value: &Value) -> Option<Diagnostic> {
    let schedule = value.as_str().filter(|schedule| *schedule != NEVER)?;
    let problem = calendar_expression::check(schedule).err()?;
    let detail = match cron_schedule::to_calendar_expression(schedule) {
        Some(expression) => format!("{schedule:?} is a cron schedule. Write it in systemd's form: {expression:?}."),
        None => format!(
            "{schedule:?} is not a systemd calendar expression: {problem}. Examples: \"hourly\", \"*-*-* 03:30\" (every day), \
             \"Sun 04:00\", \"*:0/15\" (every quarter of an hour)."
        ),
    };
    Some(Diagnostic::error("Invalid schedule", detail))
}

fn check_keep_on_server(value: &Value) -> Option<Diagnostic> {
    let detail = "`keep` has to be a whole number, at least 1.";
    checks::check_whole_number(value, 1..=i64::from(u32::MAX), "Invalid keep", detail)
}

/// Checks `snapshots.s3.keep`. It has an upper limit because the script reads 200 pages of the bucket's listing, each
/// with up to 1000 objects.
fn check_keep_in_bucket(value: &Value) -> Option<Diagnostic> {
    let detail =
        "`keep` has to be a whole number from 1 to 100000. To keep more, let the store itself delete old objects.";
    checks::check_whole_number(value, 1..=100_000, "Invalid bucket for snapshots", detail)
}

fn check_bucket_setting(value: &Value, kind: BucketSettingKind) -> Option<Diagnostic> {
    let setting = value.as_str()?;
    let detail = format!("{setting:?} can't be used: {}.", kind.check(setting).err()?);
    Some(Diagnostic::error("Invalid bucket for snapshots", detail))
}
