//! The attributes of `etcd_cluster`, and the parts of them that other blocks take as `cluster`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks;
use super::server::ServerModel;
use crate::config::declare::{AttributeRustType, attributes};
use crate::config::schema::durations::MEMBER_CERT_LIFETIME_RANGE;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::core::membership::preflight::CHECKS;
use crate::core::topology::{AdvertisedClientUrlKind, Domain, IpOrDnsName};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::{Attribute, AttributeKind, Type};
use crate::plugin::value::{Value, from_value};

attributes! {
    /// The attributes of `etcd_cluster`, or the `cluster` argument of another block.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ClusterModel as CLUSTER {
        /// The name of the cluster: lowercase letters, digits and hyphens. It is used in file, service and member
        /// names. Can't be changed after the bootstrap.
        pub name: String [required, requires_replace],
        /// The servers of the cluster, by name: a map of `etcd_server` objects (or of objects with the same
        /// attributes). Maps from several modules can be merged.
        pub servers: BTreeMap<String, ServerModel> [required],
        /// The TLS settings of the cluster. By default the cluster uses mTLS, and creates its own peer CA and client
        /// CA.
        pub tls: Option<TlsModel>,
        /// etcd's `initial-cluster-token`, which distinguishes this cluster from every other. Default: random. After
        /// the bootstrap, it changes only with a `recovery` or a replacement of the cluster. Removing it keeps the
        /// last value.
        pub token: Option<String> [optional_computed, use_state_for_unknown, check(checks::check_not_empty_or_newline)],
        /// The domain of the members' host names, which only the cluster's own servers resolve. Default:
        /// `<name>.etcd.internal`. Can't be changed after the bootstrap. Removing it keeps the last value.
        domain: String [optional_computed, use_state_for_unknown, requires_replace],
        /// What the members advertise to clients that follow the member list, such as Patroni, Vault or
        /// `etcdctl --cluster`: `names`, `private_addresses` or `public_addresses`. Public addresses need TLS, and a
        /// server without one advertises its private address. A change causes a rolling restart. Default: `names`,
        /// which only the cluster's servers resolve. An adopted cluster keeps the kind that it has.
        pub advertise_to_clients: Option<AdvertisedClientUrlKind> [optional_computed, check(check_advertise_to_clients)],
        /// etcd's heartbeat interval in ms. Default: the longest round trip between servers that the preflight
        /// measured, but at least 100. Removing it keeps the last value.
        pub heartbeat_interval: Option<u32> [optional_computed, use_state_for_unknown],
        /// etcd's election timeout in ms. Default: ten times the longest round trip between servers that the preflight
        /// measured, but at least 1000. Removing it keeps the last value. See
        /// [timing](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/latency.md#timing).
        pub election_timeout: Option<u32> [optional_computed, use_state_for_unknown],
        /// The networks in which the leader should be. While all members are healthy, a timer on each member moves the
        /// leadership back into these networks. If a route breaks, the timer moves the leadership to a member that
        /// reaches all others. To get only that second move, list all networks. The servers need `ss`, and `etcdctl`
        /// next to etcd. A change restarts no member. Default: no timer, and any member may lead.
        pub leader_networks: Option<BTreeSet<Option<String>>>,
        /// Whether a small service next to each member closes the member's silent connections to its peers, as after a
        /// NAT has forgotten them. Without it, etcd 3.5 and later need minutes to reconnect. The servers need `ss`. A
        /// change restarts no member. Default: true.
        pub close_silent_connections: Option<bool>,
        /// Whether a plan that destroys the cluster is refused. Set it to false and apply before `terraform destroy`.
        /// A plan that certainly loses the quorum by replacing machines is refused unless this is false, also if it is
        /// not set.
        deletion_protection: bool,
        /// The checks that run on new servers before anything is changed. Each check can be disabled.
        pub preflight: Option<PreflightModel> [nested(preflight_attributes())],
        /// Restores the cluster from a snapshot, as a new cluster with its own token. Takes effect only when the
        /// cluster is created.
        pub restore: Option<RestoreModel>,
        /// Makes a new cluster with the old name, CAs and endpoints, from the data of a `survivor` or from a
        /// `snapshot_file`. A `survivor` is refused while the cluster may still have a quorum. A `snapshot_file` also
        /// rolls back a healthy cluster. See
        /// [Recovery and Rollback](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/resources/cluster.md#recovery-and-rollback).
        recovery: RecoveryModel,
        /// Internal. A digest of each token that a recovery or a rollback has replaced.
        pub replaced_tokens: Option<Vec<Option<String>>> [computed],
        /// The snapshot that the cluster was restored from, or last rolled back to. Null if there was none.
        pub restored: Option<RestoredSnapshot> [computed, use_state_for_unknown],
        /// When the cluster was bootstrapped without data, in RFC 3339 format. Null if it was restored or adopted, or
        /// if the time is not known.
        pub founded_empty_at: Option<String> [computed],
        /// Eight hexadecimal digits in the name of each snapshot, which tell this cluster from others of the same name.
        /// A bootstrap or a restore draws new ones. A recovery, a rollback and a CA rotation keep them.
        pub snapshot_series: Option<String> [computed],
        /// The members' default `data_dir`, which the create chooses: `/var/lib/etcd-members/<name>`, or
        /// `/var/lib/etcd/<name>` if a server has data, a disk or a link for that place.
        pub default_data_dir: Option<String> [computed],
        /// The name of the cluster.
        id: String [computed, use_state_for_unknown],
        /// The URLs of each server's member and the peer addresses that the server uses, by server name.
        members: BTreeMap<String, MemberAddressesModel> [computed, use_state_for_unknown],
        /// The endpoints at which clients reach the members. Known in the plan if the servers' addresses are known.
        endpoints: Endpoints [computed, use_state_for_unknown, verbatim],
        /// The lists of `endpoints` without the members outside `leader_networks`. Those members are left out only if
        /// the list still has at least half of the cluster's members. A shorter list is faster, but less available:
        /// during a partial partition, a client may reach the quorum only through a member that was left out.
        near_endpoints: LeaderNetworkEndpoints [computed, use_state_for_unknown, verbatim],
        /// The server and network failures that the cluster tolerates when all its members are running.
        failure_domains: FailureDomains [computed, use_state_for_unknown, verbatim],
        /// For each `outbound_only` server, the servers that it keeps SSH links to. Null if there is no such server.
        links: BTreeMap<String, Vec<String>> [computed],
        /// The servers of the initial members, which bootstrap the cluster together. Empty for a cluster that was
        /// created by other means.
        founders: Option<Vec<String>> [computed, use_state_for_unknown],
        /// The service that ran the members before this provider adopted them, such as `etcd.service`. Null for a
        /// cluster that this provider created.
        pub adopted_from: Option<String> [computed, use_state_for_unknown],
        /// The bootstrap state of the cluster. `prepared`: every server has its one-time bootstrap permit; the create
        /// ends in this state, before the members start. `founded`: a refresh saw that a quorum had data, or may have
        /// had data on machines that are gone, and the cluster is never bootstrapped again. `stranded`: there never was
        /// a quorum, and the next apply issues new permits.
        founding: String [computed, use_state_for_unknown],
        /// The CAs of the cluster. The private keys of CAs that the cluster created are stored here and nowhere else.
        pub certificate_authorities: Option<ClusterCas> [computed, use_state_for_unknown, verbatim],
        /// The step that a CA rotation has reached. `trusting`: the members start to trust both the old and the new
        /// CAs. `trusted`: all members trust both. `issuing`: the new CAs start to issue the certificates. `issued`:
        /// the new CAs have issued all certificates. Null if no rotation is in progress.
        rotation: String [computed],
        /// The certificates that deletes have revoked, as a refresh found them on the servers: the expiry of each, by its
        /// serial number. Null if there are none.
        revoked_certificates: BTreeMap<String, String> [computed],
        /// The network measurements that the preflight took when servers were added. Null if there are none.
        pub measured: Option<NetworkMeasurements> [computed, use_state_for_unknown],
        /// The source addresses of each server's outgoing connections, if a NAT changes them. Only etcd 3.4 needs them,
        /// as `egress_addresses`.
        source_addresses: BTreeMap<String, Vec<String>> [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long the create waits for servers to respond. Default: `1m`."),
            (TIMEOUTS.update(), "How long the update waits for servers to respond, and for the first member of a \
                                 recovery. Default: `1m`, and up to `30m` while that member starts."),
            (TIMEOUTS.delete(), "How long the delete waits for servers to respond. Default: `20s`."),
        ]))],
    } + {
        /// The names that are not null.
        #[serde(default, deserialize_with = "crate::plugin::value::without_null_elements")]
        pub founders: Option<Vec<String>>,
    }

    /// The attributes by which a block recognizes an `etcd_k3s_cluster` in its `cluster`.
    pub struct K3sMarks as K3S_MARKS {
        /// The address range of a k3s cluster. Null for an etcd cluster.
        pool: String,
        /// The external datastore of a k3s cluster. Null for an etcd cluster.
        datastore: DatastoreMark,
    }

    /// A k3s cluster's `datastore` without its endpoint, which may contain a password.
    pub struct DatastoreMark {
        /// The path of the datastore's CA certificate.
        ca_file: String,
    }

    /// The cluster's attribute `tls`: its CAs, revoked certificates and certificate settings.
    #[derive(Clone, Debug, Default, Deserialize)]
    pub struct TlsModel as TLS {
        /// Whether peer and client connections use mTLS. Default: true.
        pub enabled: Option<bool>,
        /// The certificate of your own peer CA, in PEM. This CA must sign nothing else. Set its private key in the
        /// provider (`certificate_authorities`) or in the members (`peer_ca_private_key_wo`). Removing it rotates to a
        /// new CA.
        pub peer_ca_certificate: Option<String>,
        /// The certificate of your own client CA, in PEM. Set its private key in the provider
        /// (`certificate_authorities`) or in the members (`client_ca_private_key_wo`). Removing it rotates to a new
        /// CA.
        pub client_ca_certificate: Option<String>,
        /// Further CAs whose client certificates the members accept, one certificate in PEM for each entry. The provider
        /// never needs their keys. A change causes a rolling restart. Default: none.
        pub extra_client_cas: Option<Vec<Option<String>>>,
        /// Any string, such as a date. A value that the cluster has never had begins to rotate the CAs that the cluster
        /// created, or takes the next of a rotation's three steps. Null and earlier values do nothing. See the guide
        /// "TLS".
        pub ca_rotation: Option<String>,
        /// Certificates that no member accepts, besides those that deletes have revoked: each in PEM, or as its serial
        /// number in hexadecimal. A change causes a rolling restart, which ends open connections.
        pub revoked: Option<Vec<Option<String>>>,
        /// Revoked or deleted certificates that the members accept for as long as they are listed here, in the same
        /// forms.
        pub unrevoked: Option<Vec<Option<String>>>,
        /// How long the members' certificates and `operator.crt` are valid, from `1h` to `3650d`. Only an apply renews
        /// them, so apply at least twice in that time. A change restarts no member. Default: until their CA expires.
        pub certificate_lifetime: Option<String> [check(|value| MEMBER_CERT_LIFETIME_RANGE.check(value, "Invalid certificate_lifetime"))],
        /// Additional DNS names and IP addresses in the certificates that members present to clients, such as those of
        /// a load balancer. A change restarts no member.
        pub extra_names: Option<Vec<Option<String>>> [check(check_extra_names)],
    }

    /// The cluster's attribute `certificate_authorities`: the peer CA and the client CA.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ClusterCas as CLUSTER_CAS {
        /// The peer CA, for connections between members. It signs nothing else.
        pub peer: CaModel [computed],
        /// The client CA, for client connections.
        pub client: CaModel [computed],
    }

    /// One of a cluster's two CAs: the certificate and key that issue, and the certificates that are trusted during a
    /// rotation.
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(default)]
    pub struct CaModel as CA {
        /// The certificate of the CA, in PEM.
        pub certificate: String [computed],
        /// The private key of the CA, in PEM.
        pub private_key: Option<String> [computed, sensitive],
        /// The CA certificates that members and clients must trust, in PEM. During a rotation these are the old CA and
        /// the new CA.
        pub trusted: Option<String> [computed],
        /// The certificate of the new CA during a rotation.
        pub next_certificate: Option<String> [computed],
        /// The private key of the new CA during a rotation.
        pub next_private_key: Option<String> [computed, sensitive],
    }

    /// The cluster's attribute `preflight`: which checks run on new servers.
    #[derive(Clone, Debug, Default, Deserialize)]
    pub struct PreflightModel as PREFLIGHT {
        /// The data directory that the preflight checks. Set it if the members have a custom `data_dir`. Default:
        /// `default_data_dir`.
        pub data_dir: Option<String> [check(checks::check_server_path)],
    } + {
        /// By the names of the checks.
        #[serde(flatten)]
        pub(crate) switches: BTreeMap<String, Option<bool>>,
    }

    /// The cluster's attribute `restore`: the snapshot to bootstrap from.
    #[derive(Clone, Debug, Deserialize)]
    pub struct RestoreModel {
        /// The snapshot to restore: a file on the machine that runs Terraform, or `s3://bucket/key`. It may be
        /// compressed with gzip. If it is encrypted, the provider needs `age_identity`.
        pub snapshot_file: String [required, check(checks::check_not_file_contents)],
        /// The amount to add to the snapshot's revision. All earlier revisions are marked as compacted, so clients that
        /// watch the cluster notice the rollback. Kubernetes needs that. Use a number above the count of lost
        /// revisions, and at most `1000000000000000`. `0` keeps the snapshot's revision, and is the only value for etcd
        /// before 3.4.27 and 3.5.10. Default: `1000000000`.
        pub bump_revision: Option<u64> [check(check_bump_revision)],
    }

    /// The cluster's attribute `restored`: the snapshot that it was restored from.
    #[derive(Clone, Debug, Deserialize)]
    pub struct RestoredSnapshot as RESTORED {
        /// The SHA-256 of the decrypted and unpacked snapshot, in hexadecimal.
        pub sha256: Option<String> [computed],
        /// The revision of the newest change in the snapshot.
        revision: i64 [computed],
        /// The size of the decrypted and unpacked snapshot in bytes.
        size: i64 [computed],
    }

    /// The cluster's attribute `recovery`: a request to recover from a survivor, or to roll back to a snapshot.
    #[derive(Clone, Debug, Deserialize)]
    pub struct RecoveryModel as RECOVERY {
        /// The surviving server, whose member's data the recovered cluster keeps. It must stay in `servers`. Set this
        /// or `snapshot_file`.
        pub survivor: Option<String>,
        /// The snapshot to roll back to: a file on the machine that runs Terraform, or `s3://bucket/key`. It has to be
        /// known in the plan. A rollback ends the cluster even if it is healthy, and runs only while the state has the
        /// token that `accept_data_loss` names.
        pub snapshot_file: Option<String> [check(checks::check_not_file_contents)],
        /// The servers that are permanently lost. They must no longer be in `servers`. Default: none, which is right if
        /// all servers respond and members have only lost their data.
        pub lost: Option<BTreeSet<String>> [with_type(Type::List(Box::new(Type::String)))],
        /// Confirms the data loss with this sentence, which the error shows if it is missing: `Recover <cluster> from
        /// <survivor>, and lose the writes that only <lost> had`. For a rollback, the sentence is `Roll back <cluster>
        /// to the snapshot, and lose all later writes of the cluster with the token <token>`.
        pub accept_data_loss: String [required, nullable],
    }

    /// The cluster's attribute `endpoints`: the client URLs of its members, and lines for the clients' hosts files.
    pub struct Endpoints as ENDPOINTS {
        /// The URLs for a client outside the cluster's networks. They are the URLs of the servers that have a public
        /// address and accept connections.
        public: Vec<String> [computed],
        /// The URLs for a client inside each network, by network: private addresses for the servers in that network,
        /// and public addresses for all other servers.
        by_network: BTreeMap<String, Vec<String>> [computed],
        /// Lines for `/etc/hosts` of a client outside the cluster's networks. With these lines, `etcdctl --cluster` and
        /// clients that follow the member list reach the members by name. A server whose public address is a DNS name
        /// has no line.
        hosts: String [computed],
        /// Lines for `/etc/hosts` of a client inside each network, by network.
        hosts_by_network: BTreeMap<String, String> [computed],
    }

    /// The cluster's attribute `near_endpoints`: the client URLs of the members in `leader_networks`.
    pub struct LeaderNetworkEndpoints as NEAR_ENDPOINTS {
        /// The URLs for a client outside the cluster's networks.
        public: Vec<String> [computed],
        /// The URLs for a client inside each network, by network.
        by_network: BTreeMap<String, Vec<String>> [computed],
    }

    /// An element of the cluster's `members`: a member's URLs, and the addresses that its server uses for its peers.
    pub struct MemberAddressesModel as MEMBER_ADDRESSES {
        /// The peer URL of the server's member, which is the same on every server.
        peer_url: String [computed],
        /// The client URL of the server's member.
        client_url: String [computed],
        /// The address that this server uses for each server, as written in its /etc/hosts, such as
        /// `a1 10.0.0.11, b1 203.0.113.21`.
        peers: String [computed],
        /// The address that this server uses for each server, as a map by server name.
        addresses: BTreeMap<String, String> [computed],
        /// The `initial-cluster` of this server: the peer URLs, with the addresses that this server uses.
        initial_cluster: String [computed],
    }

    /// The cluster's attribute `failure_domains`: which losses of servers and networks it survives.
    pub struct FailureDomains as FAILURE_DOMAINS {
        /// The number of voting members.
        voters: i64 [computed],
        /// The number of voting members required for writes.
        quorum: i64 [computed],
        /// The number of servers that can fail without quorum loss.
        failures_tolerated: i64 [computed],
        /// The networks that can fail, one at a time, without quorum loss.
        expendable_networks: Vec<String> [computed],
        /// The networks whose failure causes quorum loss.
        critical_networks: Vec<String> [computed],
    }

    /// The cluster's attribute `measured`: the network measurements of the preflight.
    #[derive(Clone, Debug, Deserialize)]
    pub struct NetworkMeasurements as MEASURED {
        /// The longest round trip between two servers, in ms.
        longest_round_trip_ms: f64 [computed],
        /// Each server's round trip to the nearest servers that form a majority with it, in ms. Every write waits that
        /// long while its member leads.
        majority_round_trip_ms: Option<BTreeMap<String, u32>> [computed],
        /// The measurements for each tested pair of servers, with one entry per direction.
        links: Vec<ServerPairMeasurement> [computed],
    } + {
        /// The round trips that are not null.
        #[serde(default, deserialize_with = "crate::plugin::value::without_null_elements")]
        pub majority_round_trip_ms: Option<BTreeMap<String, u32>>,
    }

    /// An element of `measured.links`: the measurements of the connection from one server to another.
    pub struct ServerPairMeasurement as MEASURED_PAIR {
        /// The server that opened the connection.
        from: String [computed],
        /// The destination server.
        to: String [computed],
        /// The destination address and port.
        address: String [computed],
        /// The source address of the connection, as the server `to` saw it. Null if `to` already runs etcd.
        source_address: String [computed],
        /// The round-trip time, in ms.
        round_trip_ms: f64 [computed],
        /// The packet loss in percent, measured over a few dozen packets.
        loss_percent: f64 [computed],
    }
}

/// The nested attributes of `preflight`, with one boolean switch for each preflight check.
fn preflight_attributes() -> Vec<Attribute> {
    let switches = CHECKS.iter().map(|check| Attribute::bool(check.name).describe(check.description));
    switches.chain(PREFLIGHT.attributes()).collect()
}

impl AttributeRustType for AdvertisedClientUrlKind {
    type Holds = String;
    fn kind() -> AttributeKind {
        String::kind()
    }
}

/// Refuses the `certificate_authorities` of a `cluster` argument if a CA has no certificate.
pub(super) fn check_has_both_cas(cas: &Value) -> Option<Diagnostic> {
    let lacks_certificate = |ca: &Value| !ca.is_unknown() && ca.get(CA.certificate()).is_null();
    let ca = [CLUSTER_CAS.peer(), CLUSTER_CAS.client()].into_iter().find(|ca| lacks_certificate(cas.get(ca)))?;
    let detail = format!(
        "`certificate_authorities.{ca}.certificate` is null. Pass the whole object of the etcd_cluster: `cluster = etcd_cluster.<name>`."
    );
    Some(Diagnostic::error("Incomplete cluster", detail))
}

pub fn check_advertise_to_clients(value: &Value) -> Option<Diagnostic> {
    let detail = "`advertise_to_clients` has to be \"names\", \"private_addresses\" or \"public_addresses\".";
    from_value::<AdvertisedClientUrlKind>(value)
        .err()
        .map(|_| Diagnostic::error("Invalid advertise_to_clients", detail))
}

fn check_extra_names(value: &Value) -> Option<Diagnostic> {
    let find_problem = |name: &str| {
        let name = name.to_ascii_lowercase();
        let error = name.strip_prefix("*.").unwrap_or(&name).parse::<IpOrDnsName>().err();
        // Installers issue names without a domain, such as `etcd-1`.
        error.filter(|_| Domain::parse(&name).is_err())
    };
    let problem = value.as_list()?.iter().filter_map(Value::as_str).find_map(find_problem)?;
    Some(Diagnostic::error("Invalid extra_names", format!("{problem}.")))
}

fn check_bump_revision(value: &Value) -> Option<Diagnostic> {
    let detail = "`bump_revision` has to be a whole number from 0 to 1000000000000000, because etcd's revisions end at 2^63. 0 keeps the snapshot's \
        revision.";
    checks::check_whole_number(value, 0..=1_000_000_000_000_000, "Invalid bump_revision", detail)
}

/// The nested attributes of another block's `cluster` argument: `name`, `servers` and `tls`, followed by
/// `extra_attributes` and the marks of a k3s cluster.
pub fn cluster_argument_with(extra_attributes: impl IntoIterator<Item = Attribute>) -> Vec<Attribute> {
    let name = CLUSTER.name().optional_input_schema().required();
    let common = [name, CLUSTER.servers().attribute(), CLUSTER.tls().attribute()];
    common.into_iter().chain(extra_attributes).chain(K3S_MARKS.attributes()).collect()
}

/// The cluster's `revoked_certificates` in a `cluster` argument. A refresh adds to them, so they are no part of its
/// revision.
pub fn revoked_certificates_attribute() -> Attribute {
    CLUSTER.revoked_certificates().described_input_schema("The certificates that deletes have revoked.").write_only()
}

/// The cluster attributes that a block needs to choose a leader. They omit `measured.links`, which grows with the
/// square of the number of servers.
pub fn leader_choice_attributes() -> Vec<Attribute> {
    let networks = CLUSTER.leader_networks().described_input_schema("The networks in which the leader should be.");
    let measured = CLUSTER.measured().described_input_schema("The network measurements of the cluster.");
    vec![networks, measured.nested(vec![MEASURED.majority_round_trip_ms().optional_input_schema()])]
}

/// The cluster attributes that a block needs to store snapshots. `recovery` only says that no refusal may be in the way.
pub fn snapshot_writer_attributes() -> Vec<Attribute> {
    let series =
        CLUSTER.snapshot_series().described_input_schema("The series in the names of the cluster's snapshots.");
    let survivor = RECOVERY.survivor().described_input_schema("The surviving server.");
    vec![
        series,
        CLUSTER.recovery().described_input_schema("The cluster's recovery or rollback.").nested(vec![survivor]),
    ]
}

/// The nested attributes of the `cluster` argument of a block that only reads the cluster, with the given attributes
/// for each CA.
pub fn cluster_argument_with_ca_attributes(ca_attributes: Vec<Attribute>) -> Vec<Attribute> {
    let peer = CLUSTER_CAS.peer().described_input_schema("The peer CA, for connections between members.");
    let cas = [peer, CLUSTER_CAS.client().optional_input_schema()].map(|ca| ca.nested(ca_attributes.clone()));
    cluster_argument_with([
        CLUSTER.token().described_input_schema("The token of the cluster."),
        CLUSTER.domain().described_input_schema("The domain of the members' host names."),
        CLUSTER.founded_empty_at().described_input_schema("When the cluster was bootstrapped empty."),
        CLUSTER
            .certificate_authorities()
            .described_input_schema("The CAs of the cluster, without their private keys.")
            .nested(cas.into())
            .check(check_has_both_cas),
    ])
}

/// The nested attributes of a `cluster` argument with the CAs' certificates but not their keys, which would get into
/// the block's state.
pub fn cluster_argument_without_ca_keys() -> Vec<Attribute> {
    let trusted_description = "The CA certificates that members and clients must trust, in PEM.";
    cluster_argument_with_ca_attributes(vec![
        CA.certificate().optional_input_schema(),
        CA.trusted().described_input_schema(trusted_description),
    ])
}

/// [`cluster_argument_without_ca_keys`] plus `adopted_from` and `restored`, for a block that also reaches members
/// before they are adopted.
pub fn cluster_argument_for_api_access() -> Vec<Attribute> {
    let mut attributes = cluster_argument_without_ca_keys();
    attributes.push(
        CLUSTER
            .adopted_from()
            .described_input_schema("The service that ran the members before this provider adopted them."),
    );
    let snapshot = [RESTORED.sha256().optional_input_schema(), RESTORED.revision().optional_input_schema()];
    attributes.push(
        CLUSTER
            .restored()
            .described_input_schema("The snapshot that the cluster was restored from.")
            .nested(snapshot.into()),
    );
    attributes
}
