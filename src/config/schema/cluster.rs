//! The attributes of `etcd_cluster`, and the parts of them that other blocks take as `cluster`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks;
use super::server::ServerModel;
use crate::config::declare::{AttributeRustType, attributes};
use crate::config::schema::durations::MEMBER_CERT_LIFETIME_RANGE;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::core::membership::preflight::CHECKS;
use crate::core::topology::{AdvertisedClientUrlKind, Domain, IpOrDnsName};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::{Attribute, AttributeKind, Type};
use crate::plugin::value::{Value, from_value};

attributes! {
    /// The attributes of `etcd_cluster`, or the `cluster` argument of another block.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ClusterModel as CLUSTER {
        /// The name of the cluster: lowercase letters, digits and hyphens. Can't be changed after the bootstrap.
        pub name: String [required, requires_replace],
        /// The servers of the cluster: a map of `etcd_server` objects by name.
        pub servers: BTreeMap<String, ServerModel> [required],
        /// The TLS settings of the cluster. By default the cluster uses mTLS, and creates its own peer CA and client
        /// CA.
        pub tls: Option<TlsModel>,
        /// etcd's `initial-cluster-token`, which distinguishes this cluster from every other. If you remove the
        /// argument, the cluster keeps its token. Default: random.
        pub token: Option<ClusterTokenBuf> [optional_computed, use_state_for_unknown, check(checks::check_not_empty_or_newline)],
        /// The domain of the members' host names, which only the cluster's own servers resolve. It can't be changed
        /// after the bootstrap. Default: `<name>.etcd.internal`.
        domain: String [optional_computed, use_state_for_unknown, requires_replace],
        /// Which URLs the members advertise to clients: `names`, `private_addresses` or `public_addresses`. It matters
        /// for clients that read the member list, such as Patroni or `etcdctl --cluster`. A change causes a rolling
        /// restart. Default: `names`, but an adopted cluster keeps what it already advertises.
        pub advertise_to_clients: Option<AdvertisedClientUrlKind> [optional_computed, check(check_advertise_to_clients)],
        /// etcd's heartbeat interval in ms. Default: the longest round trip that the provider measured between the
        /// servers, but at least 100. If you remove the argument, the cluster keeps its value.
        pub heartbeat_interval: Option<u32> [optional_computed, use_state_for_unknown],
        /// etcd's
        /// [election timeout](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/latency.md#timing)
        /// in ms. Default: ten times the longest round trip that the provider measured between the servers, but at
        /// least 1000. If you remove the argument, the cluster keeps its value.
        pub election_timeout: Option<u32> [optional_computed, use_state_for_unknown],
        /// The networks in which the leader should be. While all members are healthy, a timer on each server moves the
        /// leadership back into these networks. If the leader can't reach some member, the timer moves the leadership
        /// to a member that reaches all others, in any network. The timer needs `ss` and `etcdctl` on the servers.
        /// Default: any member can lead, and no timer runs.
        pub leader_networks: Option<BTreeSet<Option<String>>>,
        /// Whether a small service on each server closes peer connections that have stopped responding, for example
        /// because a NAT dropped them. Releases of etcd that close them get no service. The servers need `ss`. A change
        /// restarts no member. Default: true.
        pub close_silent_connections: Option<bool>,
        /// If true, the provider refuses to destroy the cluster. Default: unset, which allows a destroy. The provider
        /// also refuses to replace so many machines at once that the cluster loses its quorum. To allow such a
        /// replacement, set this argument to false.
        deletion_protection: bool,
        /// The checks that run on new servers before anything is changed.
        pub preflight: Option<PreflightModel> [nested(preflight_attributes())],
        /// Creates the cluster from a snapshot. It has no effect on a cluster that already exists. Default: the cluster
        /// starts empty.
        pub restore: Option<RestoreModel>,
        /// Rebuilds an existing cluster, which keeps its name, CAs and endpoints. Set `survivor` to
        /// [recover from quorum loss](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/quorum-loss.md),
        /// or `snapshot_file` to
        /// [roll back to a snapshot](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/rollback.md).
        recovery: RecoveryModel,
        /// Internal. A digest of each token that a recovery or a rollback has replaced.
        pub replaced_tokens: Option<Vec<Option<String>>> [computed],
        /// The snapshot that the cluster was restored from, or last rolled back to.
        pub restored: Option<RestoredSnapshot> [computed, use_state_for_unknown],
        /// Internal. When the cluster was bootstrapped without data, or null.
        pub founded_empty_at: Option<String> [computed],
        /// Eight hexadecimal digits in the file name of each of this cluster's snapshots. A new or restored cluster
        /// gets new digits.
        pub snapshot_series: Option<String> [computed],
        /// The members' default `data_dir`, chosen when the cluster is created. It is normally
        /// `/var/lib/etcd-members/<name>`. It is `/var/lib/etcd/<name>` if a server already had data, a mounted disk or
        /// a symbolic link for that path.
        pub default_data_dir: Option<String> [computed],
        /// The name of the cluster.
        id: String [computed, use_state_for_unknown],
        /// One entry for each server, by name. An entry has the member's URLs, and the addresses at which the server
        /// reaches its peers.
        members: BTreeMap<String, MemberAddressesModel> [computed, use_state_for_unknown],
        /// The endpoints at which clients reach the members.
        endpoints: Endpoints [computed, use_state_for_unknown, verbatim],
        /// Like `endpoints`, but only with the members in `leader_networks`, which answer faster. A client that uses
        /// only these endpoints can't fall back to the other members during an outage.
        near_endpoints: LeaderNetworkEndpoints [computed, use_state_for_unknown, verbatim],
        /// The server and network failures that the cluster tolerates when all its members are running.
        failure_domains: FailureDomains [computed, use_state_for_unknown, verbatim],
        /// For each `outbound_only` server, the servers that it keeps SSH links to.
        links: BTreeMap<String, Vec<String>> [computed],
        /// Internal. The servers whose members bootstrapped the cluster.
        founders: Option<Vec<String>> [computed, use_state_for_unknown],
        /// The service that ran the members before this provider adopted them, such as `etcd.service`. Null for a
        /// cluster that this provider created.
        pub adopted_from: Option<String> [computed, use_state_for_unknown],
        /// How far the bootstrap has come. `prepared` means that the servers are ready for the bootstrap. `founded`
        /// means that the cluster has been bootstrapped, or might have been. To protect its data, the provider never
        /// bootstraps it again. `stranded` means that the bootstrap failed, and the next apply tries again.
        founding: String [computed, use_state_for_unknown],
        /// The CAs of the cluster. The private keys of CAs that the cluster created are stored here and nowhere else.
        pub certificate_authorities: Option<ClusterCas> [computed, use_state_for_unknown, verbatim],
        /// The step that a CA rotation has reached, or null if none is in progress. The values are `trusting`,
        /// `trusted`, `issuing` and `issued`, in this order.
        rotation: String [computed],
        /// The certificates that were revoked because their resource was deleted, as a map from serial number to
        /// expiry.
        revoked_certificates: BTreeMap<String, String> [computed],
        /// The network measurements that the preflight took when servers were added.
        pub measured: Option<NetworkMeasurements> [computed, use_state_for_unknown],
        /// The addresses that each server's connections come from after passing through a NAT. With etcd 3.4, copy
        /// these addresses into the server's `egress_addresses`.
        source_addresses: BTreeMap<String, Vec<String>> [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long the create waits for servers to respond. Default: `1m`."),
            (TIMEOUTS.update(), "How long the update waits for servers to respond. Default: `1m`, but a recovery \
                                 waits up to `30m` for its first member to start."),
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
        /// The certificate of your own peer CA, in PEM. This CA must sign nothing else. Give its private key to the
        /// provider (`certificate_authorities`) or to the members (`peer_ca_private_key_wo`). Removing the certificate
        /// starts a rotation to a generated CA. Default: a generated CA.
        pub peer_ca_certificate: Option<String>,
        /// The certificate of your own client CA, in PEM. Give its private key to the provider
        /// (`certificate_authorities`) or to the members (`client_ca_private_key_wo`). Removing the certificate starts
        /// a rotation to a generated CA. Default: a generated CA.
        pub client_ca_certificate: Option<String>,
        /// Further CAs whose client certificates the members accept, one certificate in PEM for each entry. A change
        /// causes a rolling restart. Default: none.
        pub extra_client_cas: Option<Vec<Option<String>>>,
        /// Controls the
        /// [rotation of the CAs](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/tls.md#rotate-the-cas),
        /// which has three steps. To run the next step, change this argument to any string that it has never had, such
        /// as today's date, and apply.
        pub ca_rotation: Option<String>,
        /// Certificates that the members must refuse, each in PEM or as a hexadecimal serial number. A change causes a
        /// rolling restart, which ends open connections. Default: none.
        pub revoked: Option<Vec<Option<String>>>,
        /// Certificates that the members accept even if they are revoked, each in PEM or as a hexadecimal serial
        /// number. Use it to let a client keep connecting for a while after you delete its `etcd_client_certificate`.
        /// Default: none.
        pub unrevoked: Option<Vec<Option<String>>>,
        /// How long the certificates on the servers are valid, from `1h` to `3650d`. Only an apply renews the
        /// certificates, so apply at least twice per lifetime. A change restarts no member. Default: until their CA
        /// expires.
        pub certificate_lifetime: Option<String> [check(|value| MEMBER_CERT_LIFETIME_RANGE.check(value, "Invalid certificate_lifetime"))],
        /// Further DNS names and IP addresses for the certificates that members present to clients, such as a load
        /// balancer's name. A change restarts no member. Default: none.
        pub extra_names: Option<Vec<Option<String>>> [check(check_extra_names)],
    }

    /// The cluster's attribute `certificate_authorities`: the peer CA and the client CA.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ClusterCas as CLUSTER_CAS {
        /// The peer CA, for connections between members.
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
        /// The number that the restore adds to the snapshot's revision, at most `1000000000000000`. Choose more than
        /// the number of revisions written since the snapshot. The restore also marks all earlier revisions as
        /// compacted, so that watching clients such as Kubernetes read the data again. With `0`, the restore neither
        /// raises the revision nor marks any as compacted. Set `0` for etcd older than 3.4.27, and for 3.5.0 to 3.5.9.
        /// Default: `1000000000`.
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
        /// The server whose data the recovered cluster keeps. Set either `survivor` or `snapshot_file`.
        pub survivor: Option<String>,
        /// The snapshot to roll back to: a file on the machine that runs Terraform, or `s3://bucket/key`. A rollback
        /// discards all later writes, even in a healthy cluster.
        pub snapshot_file: Option<String> [check(checks::check_not_file_contents)],
        /// The servers that are permanently lost. Remove them from `servers` too. Leave the list out if all servers
        /// respond and have only lost their data. Default: none.
        pub lost: Option<BTreeSet<String>> [with_type(Type::List(Box::new(Type::String)))],
        /// A sentence that confirms the data loss. If it is missing or wrong, the error prints the sentence to copy.
        pub accept_data_loss: String [required, nullable],
    }

    /// The cluster's attribute `endpoints`: the client URLs of its members, and lines for the clients' hosts files.
    pub struct Endpoints as ENDPOINTS {
        /// The URLs for a client outside the cluster's networks. Servers that have no public address or are
        /// `outbound_only` are left out.
        public: Vec<String> [computed],
        /// The URLs for a client inside each network, by network: private addresses for the servers in that network,
        /// and public addresses for all other servers.
        by_network: BTreeMap<String, Vec<String>> [computed],
        /// Lines for `/etc/hosts` of a client outside the cluster's networks, so that clients such as `etcdctl
        /// --cluster` can resolve the members' names.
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
        /// The shortest time that a write takes while a given server's member is the leader, in ms, by server name. It
        /// is the round trip from that server to a majority of the members.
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
        /// The source address of the connection, as the server `to` saw it.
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
