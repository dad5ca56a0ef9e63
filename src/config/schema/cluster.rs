//! The attributes of `etcd_cluster`, and the parts of them that other blocks take as `cluster`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checks;
use super::server::ServerModel;
use crate::config::schema::durations::MEMBER_LIFETIME;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::core::membership::preflight::CHECKS;
use crate::core::topology::Address;
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::schema::{Attribute, Type};
use crate::plugin::value::Value;

attributes! {
    /// `etcd_cluster`, or the `cluster` of another block.
    #[derive(Clone, Debug, Deserialize)]
    pub struct ClusterModel as CLUSTER {
        /// Its name: lower case letters, digits and hyphens. Files, the service and the names of members contain it.
        pub name: String [required, requires_replace],
        /// Its servers by name: a map of `etcd_server` objects (or of objects with the same attributes). Maps of several modules can be merged.
        pub servers: BTreeMap<String, ServerModel> [required],
        /// How connections are secured. By default the cluster makes two certificate authorities of its own.
        pub tls: Option<TlsModel>,
        /// Sets it apart from every other cluster: etcd's `initial-cluster-token`. Default: random.
        pub token: Option<String> [or_computed, use_state],
        /// The domain of its members' names, which only its own servers know. Default: `<name>.etcd.internal`.
        domain: String [or_computed, use_state, requires_replace],
        /// etcd's heartbeat interval in ms. Default: the longest round trip between servers that the preflight measured, 100 at least.
        pub heartbeat_interval: Option<u32> [or_computed, use_state],
        /// etcd's election timeout in ms. Default: ten times the longest round trip between servers that the preflight measured, 1000 at least.
        pub election_timeout: Option<u32> [or_computed, use_state],
        /// Whether a plan that destroys the cluster is refused. Set it to false and apply before `terraform destroy`. Default: false.
        deletion_protection: bool,
        /// The checks of new servers before anything is changed. Each check can be switched off.
        pub preflight: Option<PreflightModel> [nested(preflight())],
        /// Founds the cluster from a snapshot, as a new cluster with a token of its own. It has an effect only when the cluster is created.
        pub restore: Option<RestoreModel>,
        /// Recovers a cluster whose quorum is lost for good, from one member that is left. The result is a new cluster under the old name. Refused
        /// while there may be a quorum. See the guide on disaster recovery.
        recovery: RecoveryModel,
        /// The snapshot that it was founded from. Null for a cluster that was founded empty.
        restored: Restored [computed, use_state],
        /// When it was founded without data, in RFC 3339. Snapshots from before are those of an earlier cluster, and no retention deletes them. Its
        /// members compact their history and keep 8 hours, unless their `config` has a compaction option. Null
        /// for a cluster that was restored, made by other means, or founded by an earlier build.
        pub founded_empty_at: Option<String> [computed],
        /// The name.
        id: String [computed, use_state],
        /// Each server's view, by the server's name.
        members: BTreeMap<String, View> [computed, use_state],
        /// Where clients reach the members. Known in the plan if the servers' addresses are.
        endpoints: Endpoints [computed, use_state, verbatim],
        /// The losses that it tolerates when all its members run.
        failure_domains: FailureDomains [computed, use_state, verbatim],
        /// For each server that is `outbound_only`: the servers that take its links. Null if there is no such server.
        links: BTreeMap<String, Vec<String>> [computed],
        /// The servers that found the cluster together. None for a cluster that was made by other means.
        pub founders: Option<Vec<String>> [computed, use_state],
        /// The service that ran its members before this provider took them over, such as `etcd.service`. Null for a cluster that this provider
        /// made.
        pub adopted_from: Option<String> [computed, use_state],
        /// The state of its founding. `prepared`: every server got its permit; the create ends with this, before the members start. `founded`: a
        /// refresh saw that a quorum had data, or may have had it on machines that are gone. It is never founded again. `stranded`: there never
        /// was a quorum, and the next apply issues new permits.
        founding: String [computed, use_state],
        /// Its certificate authorities. Private keys that it made itself are kept here and nowhere else.
        pub certificate_authorities: Option<Authorities> [computed, use_state, verbatim],
        /// How far the authorities have been replaced. `trusting`: members start to trust both. `trusted`: all do. `issuing`: the new ones start to
        /// issue the certificates. `issued`: they have issued all. Null if nothing is being replaced.
        rotation: String [computed],
        /// The measurements of the preflight when servers were added. Null if there are none.
        measured: Measured [computed, use_state],
        /// By server: the addresses of its connections, if a NAT changes them. Only etcd 3.4 needs them, as `egress_addresses`.
        source_addresses: BTreeMap<String, Vec<String>> [computed, use_state],
        timeouts: Timeouts [like(timeouts::attribute(&[
            (TIMEOUTS.create(), "How long to wait for servers. Default: `1m`."),
            (TIMEOUTS.update(), "How long to wait for servers. Default: `1m`."),
            (TIMEOUTS.delete(), "How long to wait for servers. Default: `20s`."),
        ]))],
    }

    /// The attribute `tls`.
    #[derive(Clone, Debug, Default, Deserialize)]
    pub struct TlsModel as TLS {
        /// Whether connections between members and of clients use TLS with client certificates. Default: true.
        pub enabled: Option<bool>,
        /// The certificate of your own authority for peers, in PEM; it must sign nothing else. Its key is given to the provider
        /// (`certificate_authorities`) or to the members (`peer_ca_private_key_wo`).
        pub peer_ca_certificate: Option<String>,
        /// The certificate of your own authority for clients, in PEM. Its key is given to the provider (`certificate_authorities`) or to the
        /// members (`client_ca_private_key_wo`).
        pub client_ca_certificate: Option<String>,
        /// Any text, such as a date. Another one replaces the authorities that the cluster made itself, in three applies: see the guide on TLS.
        pub ca_rotation: Option<String>,
        /// Certificates that no member accepts any more: each in PEM, or its serial number in hexadecimal. A change restarts the members, one at a
        /// time.
        pub revoked: Option<Vec<Option<String>>>,
        /// How long the members' certificates and `operator.crt` are valid, from `1h` to `3650d`. Only an apply renews them, so apply at least twice
        /// in that time. A change restarts no member. Default: as long as their authority.
        pub certificate_lifetime: Option<String> [check(|value| MEMBER_LIFETIME.check(value, "Invalid certificate_lifetime"))],
        /// Further DNS names and IP addresses in the certificates that members show to clients, as for a load balancer. A change restarts no member.
        pub extra_names: Option<Vec<Option<String>>> [check(extra_names)],
    }

    /// The attribute `certificate_authorities`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct Authorities as AUTHORITIES {
        /// The authority for connections between members; it signs nothing else.
        pub peer: Authority [computed],
        /// The authority for connections of clients.
        pub client: Authority [computed],
    }

    /// One certificate authority: the one that issues, and those that are trusted while another takes its place.
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Authority as AUTHORITY {
        /// Its certificate in PEM.
        pub certificate: String [computed],
        /// Its private key in PEM.
        pub private_key: Option<String> [computed, sensitive],
        /// The authorities that members and clients have to trust, in PEM. During a rotation these are the old one and the new one.
        pub trusted: Option<String> [computed],
        /// The certificate that takes its place in a rotation.
        pub next_certificate: Option<String> [computed],
        /// The private key of that one.
        pub next_private_key: Option<String> [computed, sensitive],
    }

    /// The attribute `preflight`.
    #[derive(Clone, Debug, Default, Deserialize)]
    pub struct PreflightModel as PREFLIGHT {
        /// The place for the members' data, if they have a `data_dir` of their own. Default: `/var/lib/etcd/<cluster>`.
        pub data_dir: Option<String> [check(checks::path)],
    } + {
        /// By the names of the checks.
        #[serde(flatten)]
        pub(crate) switches: BTreeMap<String, Option<bool>>,
    }

    /// The attribute `restore`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct RestoreModel {
        /// The snapshot: a file on this machine, or `s3://bucket/key`. If it is encrypted, the provider needs `age_identity`.
        pub snapshot_file: String [required, check(checks::path)],
        /// The number by which the revision is raised. Everything before it is marked as compacted. So clients that watch the cluster notice that
        /// it went back, and Kubernetes needs that. Give more than the revisions that were lost, such as `1000000000`, and `1000000000000000` at
        /// most. Needs etcd 3.6, or a later release of 3.5. Default: not at all.
        pub bump_revision: Option<u64> [check(bump_revision)],
    }

    /// The attribute `restored`.
    pub struct Restored as RESTORED {
        /// The SHA-256 of the file, in hexadecimal.
        sha256: String [computed],
        /// The revision of the newest change in it.
        revision: i64 [computed],
        /// Its size in bytes.
        size: i64 [computed],
    }

    /// The attribute `recovery`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct RecoveryModel as RECOVERY {
        /// The server whose member's data the cluster continues with. It stays in `servers`.
        pub survivor: String [required],
        /// The servers that are gone for good, and are in `servers` no longer.
        pub lost: BTreeSet<String> [required, of_type(Type::List(Box::new(Type::String)))],
        /// Confirms the loss, with the text that the error shows if it is missing: `<cluster> goes on from <survivor>, and what only <lost> had is
        /// lost`.
        pub accept_data_loss: String [required],
    }

    /// The attribute `endpoints`.
    pub struct Endpoints as ENDPOINTS {
        /// The URLs for a client outside of the cluster's networks: those of the servers with a public address that accept connections.
        public: Vec<String> [computed],
        /// By network, the URLs for a client in it: private addresses for its own servers, and public ones for the others.
        by_network: BTreeMap<String, Vec<String>> [computed],
        /// Lines for `/etc/hosts` of a client outside. With them, `etcdctl --cluster` and clients that follow the member list reach the members by
        /// their names. A server whose public address is a name has no line.
        hosts: String [computed],
        /// By network, the same lines for a client in it.
        hosts_by_network: BTreeMap<String, String> [computed],
    }

    /// An element of `members`.
    pub struct View as VIEW {
        /// The peer URL of its member, the same everywhere.
        peer_url: String [computed],
        /// The client URL of its member.
        client_url: String [computed],
        /// The address that it uses for each server, as its /etc/hosts has it, such as `a1 10.0.0.11, b1 203.0.113.21`.
        peers: String [computed],
        /// The same addresses by the name of each server.
        addresses: BTreeMap<String, String> [computed],
        /// Its own `initial-cluster`: the peer URLs with the addresses that it uses.
        initial_cluster: String [computed],
    }

    /// The attribute `failure_domains`.
    pub struct FailureDomains as FAILURE_DOMAINS {
        /// How many members vote.
        voters: i64 [computed],
        /// How many of them are needed to write.
        quorum: i64 [computed],
        /// How many servers may be lost.
        failures_tolerated: i64 [computed],
        /// The networks that may be lost, one at a time, with a quorum left.
        expendable_networks: Vec<String> [computed],
        /// The networks without which there is no quorum.
        critical_networks: Vec<String> [computed],
    }

    /// The attribute `measured`.
    pub struct Measured as MEASURED {
        /// The longest round trip between two servers, in ms.
        longest_round_trip_ms: f64 [computed],
        /// Every directed pair that was tried.
        links: Vec<MeasuredPair> [computed],
    }

    /// An element of `measured.links`.
    pub struct MeasuredPair as MEASURED_PAIR {
        /// The server that connected.
        from: String [computed],
        /// The server that it connected to.
        to: String [computed],
        /// Where: address and port.
        address: String [computed],
        /// The address that it came from, as the other one saw it. Null where that runs etcd already.
        source_address: String [computed],
        /// A round trip, in ms.
        round_trip_ms: f64 [computed],
        /// How many of a hundred packets were lost, of a few dozen.
        loss_percent: f64 [computed],
    }
}

/// Each check declares its own switch.
fn preflight() -> Vec<Attribute> {
    let switches = CHECKS
        .iter()
        .map(|check| Attribute::bool(check.name).describe(check.description));
    switches.chain(PREFLIGHT.attributes()).collect()
}

fn extra_names(value: &Value) -> Option<Diagnostic> {
    let wrong = |name: &str| {
        name.strip_prefix("*.")
            .unwrap_or(name)
            .to_ascii_lowercase()
            .parse::<Address>()
            .err()
    };
    let why = value.as_list()?.iter().filter_map(Value::as_str).find_map(wrong)?;
    Some(Diagnostic::error("Invalid extra_names", format!("{why}.")))
}

fn bump_revision(value: &Value) -> Option<Diagnostic> {
    let text = "It has to be a whole number from 1 to 1000000000000000: etcd counts no further than 2^63. Leave it out to keep the revision as it is in the snapshot.";
    checks::whole_number(value, 1..=1_000_000_000_000_000, "Invalid bump_revision", text)
}

/// The attributes that every block takes from a cluster, and further ones.
pub fn inputs(further: impl IntoIterator<Item = Attribute>) -> Vec<Attribute> {
    let name = CLUSTER.name().as_input().required();
    [name, CLUSTER.servers().attribute(), CLUSTER.tls().attribute()]
        .into_iter()
        .chain(further)
        .collect()
}

/// The `cluster` of a block that only looks at it, with these attributes of each authority.
pub fn inputs_with_authority(authority: Vec<Attribute>) -> Vec<Attribute> {
    let peer = AUTHORITIES
        .peer()
        .input("The authority for connections between members.");
    let both = [peer, AUTHORITIES.client().as_input()].map(|one| one.nested(authority.clone()));
    inputs([
        CLUSTER.token().input("Its token."),
        CLUSTER.domain().input("The domain of its members' names."),
        CLUSTER.founded_empty_at().input("When it was founded empty."),
        CLUSTER
            .certificate_authorities()
            .input("Its certificate authorities, without their keys.")
            .nested(both.into()),
    ])
}

/// The same with certificates. Keys would get into the block's state.
pub fn inputs_without_keys() -> Vec<Attribute> {
    let trusted = "The authorities that members and clients must trust, in PEM.";
    inputs_with_authority(vec![
        AUTHORITY.certificate().as_input(),
        AUTHORITY.trusted().input(trusted),
    ])
}

/// The same for a block that also reaches members before they are adopted.
pub fn inputs_of_clients() -> Vec<Attribute> {
    let mut all = inputs_without_keys();
    all.push(CLUSTER.adopted_from().input("The service that ran its members before."));
    let snapshot = [RESTORED.sha256().as_input(), RESTORED.revision().as_input()];
    all.push(
        CLUSTER
            .restored()
            .input("The snapshot that the cluster was restored from.")
            .nested(snapshot.into()),
    );
    all
}
