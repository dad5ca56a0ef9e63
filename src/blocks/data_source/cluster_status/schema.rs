//! The schema of `etcd_cluster_status`.

use std::collections::BTreeMap;

use crate::config::declare::attributes;
use crate::config::model::firewall_flows::{FirewallFlowModel, flow_map_terraform_type};
use crate::config::schema::cluster::{CA, CLUSTER, ClusterModel, cluster_argument_with_ca_attributes};
use crate::config::schema::k3s::embedded_etcd_attributes;
use crate::config::schema::member::{MEMBER, PerCertificateValues};
use crate::config::schema::timeouts;
use crate::plugin::schema::Schema;

pub(super) fn schema() -> Schema {
    Schema {
        version: 0,
        description: "The health of an etcd cluster: every member, the connections between members in both directions, the quorum, and all problems.",
        attributes: STATUS.attributes(),
    }
}

attributes! {
    /// The attributes of the data source `etcd_cluster_status`.
    pub(super) struct StatusAttributes as STATUS {
        /// The cluster: `etcd_cluster.<name>` or `etcd_k3s_cluster.<name>`.
        cluster: ClusterModel [required, nested([cluster_argument_with_ca_attributes(vec![CA.certificate().optional_input_schema()]), embedded_etcd_attributes()].concat())],
        /// How long each server and its member may take to respond, from `1s` to `7d`. Default: `10s`.
        timeout: String [check(timeouts::check_timeout)],
        /// Whether to report values that change all the time: `raft_index`, `raft_applied_index`, `db_size`,
        /// `db_size_in_use`, and rejected connections from non-members. Default: false, so that each read of a healthy
        /// cluster gives the same result.
        counters: bool,
        /// The cluster's name.
        id: String [computed],
        /// Whether the cluster has a quorum, a write passes, and `problems` is empty. Null if `has_quorum` is null.
        healthy: bool [computed],
        /// Whether a majority of the voting members is healthy. Null if the answer depends on servers that the provider
        /// could not reach.
        has_quorum: bool [computed],
        /// The problems of the cluster, one sentence each.
        problems: Vec<String> [computed],
        /// The [codes](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/codes.md#problems) of
        /// `problems`, sorted and without duplicates.
        problem_codes: Vec<String> [computed],
        /// The name of the leader's server. Null if there is no leader.
        leader: String [computed],
        /// The etcd cluster ID, in hexadecimal.
        cluster_id: String [computed],
        /// The number of voting members in the member list.
        voters: i64 [computed],
        /// The number of voting members that must be healthy for a quorum.
        quorum: i64 [computed],
        /// The number of healthy voting members.
        healthy_voters: i64 [computed],
        /// How many more voting members can fail without quorum loss.
        failures_tolerated: i64 [computed],
        /// The networks that can currently fail, one at a time, without quorum loss.
        expendable_networks: Vec<String> [computed, verbatim],
        /// A lower bound for the difference between the servers' clocks, in ms, in steps of 500.
        clock_difference_ms: i64 [computed],
        /// The connections that the members need, as the function `peer_flows` returns them.
        peer_flows: BTreeMap<String, FirewallFlowModel> [computed, with_type(flow_map_terraform_type())],
        /// A diagram of the cluster as a Mermaid flowchart.
        diagram_mermaid: String [computed],
        /// A diagram of the cluster as a self-contained SVG image, for light and dark pages.
        diagram_svg: String [computed],
        /// The status of each server and its member, by server name.
        members: BTreeMap<String, MemberStatus> [computed],
        relays: BTreeMap<String, Vec<String>> [with_schema_of(CLUSTER.links().attribute())],
        /// The status of the connection between each pair of members, with one entry per direction.
        links: Vec<PeerConnectionStatus> [computed],
    }

    /// The status of one server and its member: an element of the attribute `members`.
    pub(super) struct MemberStatus as MEMBER_STATUS {
        /// Whether the server was reached over SSH.
        reachable: bool [computed],
        /// The state of the member's service, as systemd names it: `active`, `failed`, `inactive`.
        service: String [computed],
        /// Whether a linearizable read through the member succeeded. Null if the server was not reached.
        healthy: bool [computed],
        /// Why the member is not healthy, or could not be queried.
        error: String [computed],
        /// The etcd member ID, in hexadecimal.
        member_id: String [computed],
        /// The version of etcd that is running.
        version: String [computed],
        /// Whether the member is the leader.
        is_leader: bool [computed],
        /// Whether the member is a learner, which has no vote.
        is_learner: bool [computed],
        /// Raft's term, which grows with each election.
        raft_term: i64 [computed],
        /// Raft's committed index. Null without `counters`.
        raft_index: i64 [computed],
        /// Raft's applied index. Null without `counters`.
        raft_applied_index: i64 [computed],
        /// How many leader changes the member has seen since it started.
        leader_changes: i64 [computed],
        /// The size of the member's database file in bytes. Null without `counters`.
        db_size: i64 [computed],
        /// How many bytes of the database file are in use. A defragmentation frees the rest. Null without `counters`.
        db_size_in_use: i64 [computed],
        /// The database quota in bytes. At that size etcd refuses writes.
        quota: i64 [computed],
        /// How long the member's disk takes to sync the write-ahead log, in ms, rounded to 10, 32, 100, 320 or 1000.
        /// Normally this is the mean since the member started. If the disk is slow during this read, it is the current
        /// duration.
        wal_fsync_ms: f64 [computed],
        /// The member's alarms: `NOSPACE` or `CORRUPT`.
        alarms: Vec<String> [computed],
        /// When the member's certificates expire, in RFC 3339 format. Null without TLS.
        certificate_expiry: PerCertificateValues [computed, nested(MEMBER.certificate_expiry().attributes())],
        /// The server's clock minus the clock of the machine that runs Terraform, in ms, in steps of 500.
        clock_offset_ms: i64 [computed],
        /// The uncertainty of `clock_offset_ms`: half a round trip, in ms, in steps of 500.
        clock_uncertainty_ms: i64 [computed],
        /// The connections that the member rejected on its peer port in the last 10 minutes.
        rejected: Vec<RejectedConnections> [computed],
        /// The scheduled snapshots that the server takes (`snapshots` of `etcd_member`). Null if it takes none.
        snapshots: SnapshotsStatus [computed],
    }

    /// The connections from one address that a member rejected on its peer port: an element of its attribute
    /// `rejected`.
    pub(super) struct RejectedConnections as REJECTED {
        /// The source address of the rejected connections.
        address: String [computed],
        /// The number of rejected connections.
        count: i64 [computed],
        /// etcd's reason for rejecting the connections.
        error: String [computed],
    }

    /// The status of the connection from one member to another: an element of the attribute `links`.
    pub(super) struct PeerConnectionStatus as PAIR_STATUS {
        /// The server that opens the connection.
        from: String [computed],
        /// The server that `from` connects to.
        to: String [computed],
        /// Whether a peer stream is active, according to the metrics of `from` or the connection itself. Null if `from`
        /// could not be queried.
        connected: bool [computed],
        /// Whether the server `from` could open a TCP connection to the peer port of `to` during this read. Null if
        /// `from` could not be queried.
        reachable: bool [computed],
        /// Why `from` could not connect to `to`. Null if it could.
        error: String [computed],
        /// The address that `from` uses for `to`, as written in its /etc/hosts.
        address: String [computed],
        /// The port that `from` connects to.
        port: i64 [computed],
        /// The source address of the connection, as `to` sees it. Null if it is not known.
        source_address: String [computed],
        /// The round-trip time in ms, at least 1, and rounded to steps about 25% apart.
        rtt_ms: f64 [computed],
        /// The packet loss since the connections were opened, in percent, rounded down. The value is 0 until the server
        /// `from` has sent 500 packets. It is null if the program `ss` is not installed on that server.
        loss_percent: f64 [computed],
        /// How many times `from` has lost its stream to `to` since it started.
        lost_streams: i64 [computed],
        /// How many connections from `from` the member `to` rejected within the last 10 minutes, based on their source
        /// address.
        rejected: i64 [computed],
    }

    /// The status of a server's scheduled snapshots: a member's attribute `snapshots`.
    pub(super) struct SnapshotsStatus as SNAPSHOTS_STATUS {
        /// The directory of the snapshots on the server.
        directory: String [computed],
        /// The number of snapshots in the directory.
        count: i64 [computed],
        /// The file of the newest snapshot. Null if there is none.
        newest: String [computed],
        /// When the newest snapshot was taken, in RFC 3339 format.
        taken_at: String [computed],
        /// The revision of the newest change in the newest snapshot.
        revision: i64 [computed],
        /// The size of the newest snapshot in bytes.
        size: i64 [computed],
        /// When the newest snapshot in the bucket (`s3`) was taken, in RFC 3339 format. Null if there is none.
        copied_taken_at: String [computed],
        /// Why the last run took or copied no snapshot, or a note that the timer is not running.
        error: String [computed],
    }
}
