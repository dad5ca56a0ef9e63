//! The schema of `etcd_cluster_status`.

use std::collections::BTreeMap;

use crate::config::model::flows::{FlowObject, flows_type};
use crate::config::schema::cluster::{AUTHORITY, CLUSTER, ClusterModel, inputs_with_authority};
use crate::config::schema::member::{Certificates, MEMBER};
use crate::config::schema::timeouts;
use crate::plugin::declare::attributes;
use crate::plugin::schema::Schema;

pub(super) fn schema() -> Schema {
    Schema {
        version: 0,
        description: "The health of an etcd cluster: every member, every directed pair of members, the quorum, and all problems.",
        attributes: STATUS.attributes(),
    }
}

attributes! {
    /// The data source.
    pub(super) struct Status as STATUS {
        /// The cluster: `etcd_cluster.<name>`. Private keys are left out, and are in no state here.
        cluster: ClusterModel [required, nested(inputs_with_authority(vec![AUTHORITY.certificate().as_input()]))],
        /// How long each server and its member may take to answer; all are asked at the same time. From `1s` to `7d`. Default: `10s`.
        timeout: String [check(timeouts::check)],
        /// Whether to show values that change with use: `raft_index`, `raft_applied_index`, `db_size`, `db_size_in_use`, and strangers in
        /// `rejected`. Default: false, so that each check of a healthy cluster gives the same.
        counters: bool,
        /// The cluster's name.
        id: String [computed],
        /// Whether there is a quorum and `problems` is empty. Null if `has_quorum` is.
        healthy: bool [computed],
        /// Whether enough voting members are healthy to write. Null if the servers that were not reached may hold a quorum, or complete it.
        has_quorum: bool [computed],
        /// Everything that is wrong, a sentence each.
        problems: Vec<String> [computed],
        /// The codes of `problems`, sorted and each once. Sentences may change between releases, and codes stay.
        problem_codes: Vec<String> [computed],
        /// The member that leads, by the name of its server; null if there is none.
        leader: String [computed],
        /// etcd's ID of the cluster, in hexadecimal.
        cluster_id: String [computed],
        /// How many members vote, by the member list. If no member answers, it is the number of servers.
        voters: i64 [computed],
        /// How many of them have to be healthy.
        quorum: i64 [computed],
        /// How many of them are.
        healthy_voters: i64 [computed],
        /// How many more of them may fail before nothing can be written any more.
        failures_tolerated: i64 [computed],
        /// The networks that may be lost now, one at a time, with a quorum left.
        expendable_networks: Vec<String> [computed, verbatim],
        /// How far the clocks of the servers are apart at least, in ms, in steps of 500.
        clock_difference_ms: i64 [computed],
        /// The connections that the members need, as the function `peer_flows` returns them.
        peer_flows: BTreeMap<String, FlowObject> [computed, of_type(flows_type())],
        /// A picture of it as a Mermaid flowchart.
        diagram_mermaid: String [computed],
        /// A picture of it as an SVG image that needs nothing else, for light and dark pages.
        diagram_svg: String [computed],
        /// Every server and its member, by the server's name.
        members: BTreeMap<String, MemberStatus> [computed],
        relays: BTreeMap<String, Vec<String>> [like(CLUSTER.links().attribute())],
        /// Every directed pair of members.
        links: Vec<PairStatus> [computed],
    }

    /// An element of `members`.
    pub(super) struct MemberStatus as MEMBER_STATUS {
        /// Whether the server was reached over SSH.
        reachable: bool [computed],
        /// The state of the member's service, as systemd names it: `active`, `failed`, `inactive`.
        service: String [computed],
        /// Whether it takes part in a quorum: a linearizable read through it succeeded. A learner: whether it answers and knows a leader. Null if
        /// its server was not reached.
        healthy: bool [computed],
        /// Why it is not healthy, or could not be asked; null if it is healthy.
        error: String [computed],
        /// etcd's ID of the member, in hexadecimal.
        member_id: String [computed],
        /// The version of etcd that runs.
        version: String [computed],
        /// Whether it leads.
        is_leader: bool [computed],
        /// Whether it has no vote.
        is_learner: bool [computed],
        /// Raft's term, which grows with each election.
        raft_term: i64 [computed],
        /// Raft's committed index. Null without `counters`.
        raft_index: i64 [computed],
        /// Raft's applied index. Null without `counters`.
        raft_applied_index: i64 [computed],
        /// How many changes of the leader it has seen since it started.
        leader_changes: i64 [computed],
        /// The size of its database file in bytes. Null without `counters`.
        db_size: i64 [computed],
        /// How many of them are in use. A defragmentation frees the rest. Null without `counters`.
        db_size_in_use: i64 [computed],
        /// How many bytes the database may have; at that size etcd refuses writes.
        quota: i64 [computed],
        /// The time that its disk takes for a synchronous write of the log, in ms. Steps: 10 (or less), 32, 100, 320 or 1000. It is the mean since
        /// the member started. If the disk is slow now, it is the current time.
        wal_fsync_ms: f64 [computed],
        /// Its alarms: `NOSPACE` or `CORRUPT`.
        alarms: Vec<String> [computed],
        /// When its certificates expire, in RFC 3339. Null without TLS.
        certificate_expiry: Certificates [computed, nested(MEMBER.certificate_expiry().attributes())],
        /// Its server's clock minus that of the machine that runs Terraform, in ms, in steps of 500.
        clock_offset_ms: i64 [computed],
        /// How much of that may be wrong, in ms: half a round trip, in steps of 500.
        clock_uncertainty_ms: i64 [computed],
        /// Connections that it rejected at its port for peers within the last 10 minutes, by its log. While all of its peers are connected, these
        /// are strangers, and shown only with `counters`.
        rejected: Vec<Rejected> [computed],
        /// Snapshots that the server takes by itself (`snapshots` of `etcd_member`). Null if it takes none.
        snapshots: SnapshotsStatus [computed],
    }

    /// An element of a member's `rejected`.
    pub(super) struct Rejected as REJECTED {
        /// The address that they came from.
        address: String [computed],
        /// How many.
        count: i64 [computed],
        /// etcd's reason.
        error: String [computed],
    }

    /// An element of `links`.
    pub(super) struct PairStatus as PAIR_STATUS {
        /// The server that connects.
        from: String [computed],
        /// The server that it connects to.
        to: String [computed],
        /// Whether a stream is active, by the metrics of `from` or by the connection itself. Null if `from` could not be asked.
        connected: bool [computed],
        /// Whether the server `from` could just open a TCP connection to the peer port of `to`. Null if it was not tried: `from` could not be
        /// asked.
        reachable: bool [computed],
        /// Why it could not; null if it could.
        error: String [computed],
        /// The address that `from` uses for `to`, as its /etc/hosts has it.
        address: String [computed],
        /// The port that it connects to.
        port: i64 [computed],
        /// The address from which the connection comes, as `to` sees it. Behind a NAT it may differ from the address at which others reach `from`.
        /// Null if it is not known.
        source_address: String [computed],
        /// The round trip in ms, in steps of a quarter, 1 at least. The kernel measures it if the server has `ss`. Otherwise etcd's probes do, and
        /// their value is too low in the first minutes. If the value is near that of the preflight, the preflight's is shown.
        rtt_ms: f64 [computed],
        /// The share of lost packets from `from` to `to` since its connections were opened, in percent, rounded down. It is 0 until `from` has sent
        /// 500. Null if it has no `ss`.
        loss_percent: f64 [computed],
        /// How often `from` has lost its stream to `to` since it started.
        lost_streams: i64 [computed],
        /// How many connections of `from` the other end rejected within the last 10 minutes, judged by their address.
        rejected: i64 [computed],
    }

    /// A member's `snapshots`.
    pub(super) struct SnapshotsStatus as SNAPSHOTS_STATUS {
        /// The folder on the server.
        directory: String [computed],
        /// How many are in it.
        count: i64 [computed],
        /// The file of the newest; null if there is none.
        newest: String [computed],
        /// When that was taken, in RFC 3339.
        taken_at: String [computed],
        /// The revision of the newest change in it.
        revision: i64 [computed],
        /// Its size in bytes.
        size: i64 [computed],
        /// When the newest one in the bucket (`s3`) was taken, in RFC 3339; null if there is none.
        copied_taken_at: String [computed],
        /// Why the last run took none or copied none, or that the timer does not run. Null if all is well.
        error: String [computed],
    }
}
