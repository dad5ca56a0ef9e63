//! The attributes of `etcd_member`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::cluster::{AUTHORITIES, AUTHORITY, CLUSTER, ClusterModel};
use super::{checks, cluster};
use crate::config::schema::download_password::DOWNLOAD;
use crate::config::schema::durations::MEMBER_RENEWAL;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::etcd::scheduled::bucket::Part;
use crate::host::{Secret, calendar};
use crate::plugin::declare::{Declared, attributes};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::{Attribute, Kind};
use crate::plugin::value::{Value, from_value};

/// How many snapshots stay on a server by default.
pub const KEEP: u32 = 24;
/// The default region of a bucket.
pub const REGION: &str = "us-east-1";
/// The default folder in a bucket.
pub const FOLDER: &str = "etcd";
/// As kubeadm and k3s have it.
const METRICS_PORT: i64 = 2381;

attributes! {
    /// `etcd_member`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct MemberModel as MEMBER {
        /// Its cluster: `etcd_cluster.<name>`.
        pub cluster: ClusterModel [required, nested(cluster_inputs())],
        /// The server that it runs on: a key of the cluster's `servers`.
        pub server: String [required, requires_replace],
        /// The version of etcd, such as `3.6.5`.
        pub version: String [required],
        /// Whether an older minor `version` may have etcd downgrade the whole cluster: from 3.6 to 3.5, or from 3.7 to 3.6. Going back from an upgrade
        /// that has not reached all members needs no downgrade. Default: false.
        pub allow_downgrade: Option<bool>,
        /// Where the binaries come from. Default: the official release of `version`, which the server fetches itself. The checksums of known
        /// releases come with the provider.
        pub binary: Option<BinaryModel>,
        /// Its data directory. Default: `/var/lib/etcd/<cluster>`.
        pub data_dir: Option<String> [or_computed, use_state, requires_replace, check(checks::path)],
        /// Further options of etcd by their flags' names, without dashes in front, such as `{ "quota-backend-bytes" = "8589934592" }`.
        pub config: Option<BTreeMap<String, String>>,
        /// When the member is destroyed, `keep_data` (the default) renames its data directory. `delete_data` deletes it, and the `snapshots` on the
        /// server.
        pub on_destroy: Option<String> [default("keep_data"), check(|value| checks::on_destroy(value, "keep_data", "delete_data"))],
        /// How long before their expiry the next apply replaces certificates, without a restart. A duration such as `720h`, from `0s` to `182d`.
        /// At most half of `tls.certificate_lifetime` counts. Default: `60d`.
        pub renew_before: Option<String> [default("60d"), check(|value| MEMBER_RENEWAL.check(value, "Invalid renew_before"))],
        /// `net.ipv4.tcp_retries2` of its server, 3 to 15. It is how often Linux sends unacknowledged data again before it closes the connection.
        /// With `5` that takes some 15 seconds instead of 15 minutes. After that, members with silent connections connect again. It applies to the
        /// whole server and all its connections. Default: unchanged.
        pub tcp_retries2: Option<i64> [check(tcp_retries2)],
        /// Snapshots that the server takes of its own member by a systemd timer. They don't need the machine that runs Terraform. Default: none.
        pub snapshots: Option<ScheduledModel>,
        /// Serves `/metrics` and `/health` without TLS and without a login. A change restarts the member. Default: only at the client port.
        pub metrics: Option<MetricsModel>,
        /// The member as an entry of Prometheus' `static_configs` or `file_sd_configs`. Null without `metrics`.
        scrape_target: ScrapeTarget [computed],
        /// The private key of your own authority for peers, in PEM. Never stored.
        peer_ca_private_key_wo: String [sensitive, write_only],
        /// The private key of your own authority for clients, in PEM. Never stored.
        client_ca_private_key_wo: String [sensitive, write_only],
        /// Cluster and server: `<cluster>/<server>`.
        id: String [computed, use_state],
        /// etcd's ID of the member, in hexadecimal.
        pub member_id: Option<String> [computed, use_state],
        /// etcd's ID of the cluster, in hexadecimal: the same for all its members.
        cluster_id: String [computed, use_state],
        /// Its peer URL, the same text on every server.
        peer_url: String [computed, use_state],
        /// Its client URL.
        client_url: String [computed, use_state],
        /// Its own `initial-cluster`: the peer URLs with the addresses that it uses.
        initial_cluster: String [computed, use_state],
        /// Its configuration file, as it is on the server.
        configuration: String [computed, use_state, verbatim],
        /// The state of its service: `running`, `stopped` or `failed`. `restarting`: it ends again and again. `silent`: it runs and does not
        /// answer, though the others have a quorum. `learner`: the member runs and does not vote yet.
        service: String [computed, use_state],
        /// The version that runs.
        running_version: String [computed, use_state],
        /// The SHA-256 of its program `etcd`, as the last apply left it. Another program there shows in `drift`.
        pub binary_sha256: Option<String> [computed, use_state],
        /// Differences on the server since the last apply, by file or part. Those with an attribute of their own are not here. Each value begins
        /// with a code. Empty if there are none. The next apply repairs them.
        drift: BTreeMap<String, String> [computed],
        /// When its certificates expire, in RFC 3339. Null without TLS.
        certificate_expiry: Certificates [computed, use_state, nested(CERTIFICATES.attributes_without(&[CERTIFICATES.operator().any()]))],
        /// The serial numbers of its certificates in hexadecimal, for `tls.revoked` of the cluster. Null without TLS.
        pub certificate_serials: Option<BTreeMap<String, Option<String>>> [computed, use_state, nested(CERTIFICATES.attributes())],
        /// Every certificate that was issued to its server and has not expired, also those that others have replaced: its expiry by its serial number.
        pub certificates_issued: Option<BTreeMap<String, String>> [computed, use_state],
        /// What its last change did to its process, and in a plan what this one will do: `no restart`, `restarts:` with the reasons, `starts` or
        /// `joins again`. It begins with a count of the changes. If it is unknown in a plan, the member may restart. Null until the first change.
        last_change: String [computed, use_state],
        timeouts: Timeouts [like(timeouts::attribute(&[
            (TIMEOUTS.create(), "How long founding may take. Default: `5m`."),
            (TIMEOUTS.update(), "How long a change may take. Default: `5m`."),
            (TIMEOUTS.delete(), "How long leaving may take. Default: `2m`."),
        ]))],
    }

    /// One fact about each certificate of a member.
    pub struct Certificates as CERTIFICATES {
        /// Of the certificate that it shows to peers that connect to it.
        peer: String [computed],
        /// Of the certificate that it shows to peers that it connects to.
        peer_client: String [computed],
        /// Of the certificate that it shows to clients.
        client: String [computed],
        /// Of the certificate of etcd's user root on its server.
        operator: String [computed],
    }

    /// The attribute `binary`.
    #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
    pub struct BinaryModel as BINARY {
        /// A file `etcd`, or a folder with it, that is on the server already. No other user than root may be able to change it.
        pub host_path: Option<String> [check(checks::path)],
        /// A local file `etcd`, or a folder with `etcd`, `etcdctl` and `etcdutl`, that is copied to the server.
        pub upload: Option<String> [check(checks::path)],
        /// An archive (`.tar.gz`) that the server fetches itself.
        pub url: Option<String>,
        url_password_wo: String [like(DOWNLOAD.url_password_wo().attribute())],
        /// A SHA-256 in hexadecimal: of the archive, or of the program `etcd` with `upload` and `host_path`. `url` needs it for versions that the
        /// provider carries no checksum of.
        pub sha256: Option<String>,
    }

    /// The attribute `metrics`.
    #[derive(Clone, Copy, Debug, Deserialize)]
    pub struct MetricsModel as METRICS {
        /// `loopback` (the default) for a collector on the server itself, or `private` for the server's private address.
        pub listen: Listen [default("loopback"), check(listen)],
        /// The TCP port, 1024 or higher. Default: 2381.
        pub port: u16 [default(METRICS_PORT), check(metrics_port)],
    }

    /// The attribute `scrape_target`.
    pub struct ScrapeTarget as SCRAPE_TARGET {
        /// The address and port of `metrics`.
        targets: Vec<String> [computed],
        /// `cluster`, `instance` (the server's name) and `network`.
        labels: BTreeMap<String, String> [computed],
    }

    /// The attribute `snapshots`.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct ScheduledModel as SCHEDULED {
        /// The times, as a systemd calendar expression such as `hourly`, `*-*-* 03:30` or `*:0/15`. They are in the server's time zone, unless the
        /// expression ends with one. A snapshot begins up to a minute later at random, so that the members don't all do it at once.
        pub schedule: String [required, check(schedule)],
        /// How many stay on the server. The oldest are deleted when another one is in place. Default: 24.
        pub keep: Option<u32> [default(i64::from(KEEP)), check(keep_on_server)],
        /// The folder on the server that they go to, root's alone. Default: `/var/lib/etcd-snapshots/<cluster>`.
        pub directory: Option<String> [or_computed, check(checks::path)],
        /// A bucket of an S3-compatible store that the server copies each snapshot to. Default: none.
        pub s3: Option<BucketModel>,
    }

    /// The attribute `snapshots.s3`.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    pub struct BucketModel as BUCKET {
        /// Where the store answers: `https://`, a name or an address, and a port if it is not 443. Without the bucket's name.
        pub endpoint: String [required, check(|value| part(value, Part::Endpoint))],
        /// The bucket. It has to be there.
        pub bucket: String [required, check(|value| part(value, Part::Name))],
        /// The store's region. Default: `us-east-1`.
        pub region: Option<String> [default(REGION), check(|value| part(value, Part::Region))],
        /// The folder in the bucket. Each server writes to a folder of its own name in there. Default: `etcd`.
        pub folder: Option<String> [default(FOLDER), check(|value| part(value, Part::Folder))],
        /// The ID of the key. Default: the instance profile of a server on Amazon EC2.
        pub access_key: Option<String> [check(|value| part(value, Part::AccessKey))],
        /// The key itself. Neither plan nor state has it. On the servers only root can read it.
        secret_key_wo: String [sensitive, write_only],
        /// Raise it when `secret_key_wo` is another one: Terraform does not see that by itself. Default: 1.
        secret_key_wo_version: i64 [default(1)],
        /// How many snapshots of each server stay in the bucket, 1 to 100000. The key has to be allowed to list and to delete then. Default: all.
        pub keep: Option<u32> [check(keep_in_bucket)],
        /// Older snapshots of this server are deleted in the bucket after a new one is stored. A duration such as `30d`. Default: no limit.
        pub max_age: Option<String> [check(checks::max_age)],
        /// Public keys of age (`age1…`). The server encrypts each copy for them, and needs the program `age`. Default: not encrypted.
        pub age_recipients: Option<Vec<String>> [check(checks::age_recipients)],
        /// The authority that signed the store's certificate, in PEM. Default: the authorities that the server knows.
        pub ca_certificate: Option<String> [check(checks::contents)],
    } + {
        /// The key: while a change is made only, as neither plan nor state has it.
        #[serde(skip)]
        pub secret_key: Option<Secret>,
    }
}

/// The address at which a member serves metrics.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Listen {
    /// For a collector on the server itself.
    Loopback,
    Private,
}

impl Declared for Listen {
    type Holds = String;
    fn kind() -> Kind {
        String::kind()
    }
}

/// Members take the keys as write-only values, so that they are in the cluster's state and nowhere else.
fn cluster_inputs() -> Vec<Attribute> {
    let authority = vec![
        AUTHORITY.certificate().as_input(),
        AUTHORITY.private_key().as_input().sensitive().write_only(),
        AUTHORITY.trusted().as_input(),
    ];
    let both = [AUTHORITIES.peer(), AUTHORITIES.client()].map(|one| one.as_input().nested(authority.clone()));
    cluster::inputs([
        CLUSTER.token().input("Its token."),
        CLUSTER.domain().input("The domain of its members' names."),
        CLUSTER.heartbeat_interval().input("etcd's heartbeat interval in ms."),
        CLUSTER.election_timeout().input("etcd's election timeout in ms."),
        CLUSTER.founded_empty_at().input("When it was founded empty."),
        CLUSTER.founders().input("The servers that found the cluster."),
        CLUSTER
            .source_addresses()
            .input("Addresses that connections of servers came from, if they are not the servers' own."),
        CLUSTER
            .adopted_from()
            .input("The service that ran its members before this provider did."),
        CLUSTER
            .certificate_authorities()
            .input("Its certificate authorities. Private keys are write-only: never in this resource's state.")
            .nested(both.into()),
    ])
}

fn tcp_retries2(value: &Value) -> Option<Diagnostic> {
    let text = "It has to be a whole number from 3 to 15. With fewer, Linux would close connections over a link that loses packets. Its default \
                is 15.";
    checks::whole_number(value, 3..=15, "Invalid tcp_retries2", text)
}

fn listen(value: &Value) -> Option<Diagnostic> {
    let wrong = from_value::<Listen>(value).is_err();
    wrong.then(|| Diagnostic::error("Invalid metrics", "It has to be \"loopback\" or \"private\"."))
}

fn metrics_port(value: &Value) -> Option<Diagnostic> {
    let text = "It has to be a whole number from 1024 to 65535.";
    checks::whole_number(value, 1024..=65535, "Invalid metrics", text)
}

fn schedule(value: &Value) -> Option<Diagnostic> {
    let schedule = value.as_str()?;
    let why = calendar::check(schedule).err()?;
    let text = format!(
        "{schedule:?} is not a systemd calendar expression: {why}. Examples: \"hourly\", \"*-*-* 03:30\" (every day), \
         \"Sun 04:00\", \"*:0/15\" (every quarter of an hour)."
    );
    Some(Diagnostic::error("Invalid schedule", text))
}

fn keep_on_server(value: &Value) -> Option<Diagnostic> {
    let text = "It has to be a whole number, 1 at least.";
    checks::whole_number(value, 1..=i64::from(u32::MAX), "Invalid keep", text)
}

/// The script reads 200 answers of the store, and each lists up to 1000 objects.
fn keep_in_bucket(value: &Value) -> Option<Diagnostic> {
    let text = "It has to be a whole number from 1 to 100000. For more, have the store delete old objects.";
    checks::whole_number(value, 1..=100_000, "Invalid bucket for snapshots", text)
}

fn part(value: &Value, part: Part) -> Option<Diagnostic> {
    let text = value.as_str()?;
    let detail = format!("{text:?} can't be used: {}.", part.check(text).err()?);
    Some(Diagnostic::error("Invalid bucket for snapshots", detail))
}
