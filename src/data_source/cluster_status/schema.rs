//! The schema of `etcd_cluster_status`.

use super::snapshots;
use crate::plugin::schema::{Attribute, Schema, Type};
use crate::shared::linking;
use crate::shared::model::cluster;
use crate::shared::model::flows::flows_type;

/// The schema.
pub(super) fn schema() -> Schema {
    let mut cluster_attributes = cluster::shared_attributes();
    cluster_attributes.extend([
        Attribute::string("token").describe("Its token."),
        Attribute::string("domain").describe("The domain of its members' names."),
        Attribute::object("certificate_authorities", authorities())
            .describe("Its certificate authorities, without their keys."),
    ]);
    Schema {
        version: 0,
        description: "The health of an etcd cluster: every member, every directed pair of members, the quorum, and all problems.",
        attributes: vec![
            Attribute::object("cluster", cluster_attributes)
                .required()
                .describe("The cluster: `etcd_cluster.<name>`. Private keys are left out, and are in no state here."),
            Attribute::string("timeout").describe(
                "How long each server and its member may take to answer; all are asked at the same time. From `1s` to `7d`. Default: `10s`.",
            ),
            Attribute::bool("counters").describe(
                "Whether to show values that change with use: `raft_index`, `raft_applied_index`, `db_size`, `db_size_in_use`, and strangers in \
                 `rejected`. Default: false, so that each check of a healthy cluster gives the same.",
            ),
            text("id", "The cluster's name."),
            truth("healthy", "Whether there is a quorum and `problems` is empty. Null if `has_quorum` is."),
            truth("has_quorum", "Whether enough voting members are healthy to write. Null if the servers that were not reached may hold a quorum, or complete it."),
            texts("problems", "Everything that is wrong, a sentence each."),
            text("leader", "The member that leads, by the name of its server; null if there is none."),
            text("cluster_id", "etcd's ID of the cluster, in hexadecimal."),
            number(
                "voters",
                "How many members vote, by the member list. If no member answers, it is the number of servers.",
            ),
            number("quorum", "How many of them have to be healthy."),
            number("healthy_voters", "How many of them are."),
            number("failures_tolerated", "How many more of them may fail before nothing can be written any more."),
            texts("expendable_networks", "The networks that may be lost now, one at a time, with a quorum left."),
            number("clock_difference_ms", "How far the clocks of the servers are apart at least, in ms, in steps of 500."),
            Attribute::plain("peer_flows", flows_type()).computed().describe("The connections that the members need, as the function `peer_flows` returns them."),
            text("diagram_mermaid", "A picture of it as a Mermaid flowchart."),
            text("diagram_svg", "A picture of it as an SVG image that needs nothing else, for light and dark pages."),
            Attribute::map_of("members", member())
                .computed()
                .describe("Every server and its member, by the server's name."),
            linking::attribute("relays"),
Attribute::list_of("links", link())
                .computed()
                .describe("Every directed pair of members."),
        ],
    }
}

fn authorities() -> Vec<Attribute> {
    let authority = |name, description| {
        Attribute::object(
            name,
            vec![Attribute::string("certificate").describe("Its certificate in PEM.")],
        )
        .describe(description)
    };
    vec![
        authority("peer", "The authority for connections between members."),
        authority("client", "The authority for connections of clients."),
    ]
}

fn member() -> Vec<Attribute> {
    vec![
        truth("reachable", "Whether the server was reached over SSH."),
        text(
            "service",
            "The state of the member's service, as systemd names it: `active`, `failed`, `inactive`.",
        ),
        truth(
            "healthy",
            "Whether it takes part in a quorum: a linearizable read through it succeeded. A learner: whether it answers and knows a leader. Null if its server was not reached.",
        ),
        text("error", "Why it is not healthy, or could not be asked; null if it is healthy."),
        text("member_id", "etcd's ID of the member, in hexadecimal."),
        text("version", "The version of etcd that runs."),
        truth("is_leader", "Whether it leads."),
        truth("is_learner", "Whether it has no vote."),
        number("raft_term", "Raft's term, which grows with each election."),
        number("raft_index", "Raft's committed index. Null without `counters`."),
        number("raft_applied_index", "Raft's applied index. Null without `counters`."),
        number(
            "leader_changes",
            "How many changes of the leader it has seen since it started.",
        ),
        number(
            "db_size",
            "The size of its database file in bytes. Null without `counters`.",
        ),
        number(
            "db_size_in_use",
            "How many of them are in use. A defragmentation frees the rest. Null without `counters`.",
        ),
        number(
            "quota",
            "How many bytes the database may have; at that size etcd refuses writes.",
        ),
        number(
            "wal_fsync_ms",
            "The time that its disk takes for a synchronous write of the log, in ms. Steps: 10 (or less), 32, 100, 320 or 1000. It is the mean \
             since the member started. If the disk is slow now, it is the current time.",
        ),
        texts("alarms", "Its alarms: `NOSPACE` or `CORRUPT`."),
        Attribute::object(
            "certificate_expiry",
            vec![
                text("peer", "Of the certificate that it shows to peers that connect to it."),
                text("peer_client", "Of the certificate that it shows to peers that it connects to."),
                text("client", "Of the certificate that it shows to clients."),
            ],
        )
        .computed()
        .describe("When its certificates expire, in RFC 3339. Null without TLS."),
        number(
            "clock_offset_ms",
            "Its server's clock minus that of the machine that runs Terraform, in ms, in steps of 500.",
        ),
        number(
            "clock_uncertainty_ms",
            "How much of that may be wrong, in ms: half a round trip, in steps of 500.",
        ),
        Attribute::list_of(
            "rejected",
            vec![
                text("address", "The address that they came from."),
                number("count", "How many."),
                text("error", "etcd's reason."),
            ],
        )
        .computed()
        .describe(
            "Connections that it rejected at its port for peers within the last 10 minutes, by its log. While all of its peers are connected, these \
             are strangers, and shown only with `counters`.",
        ),
        snapshots::attribute(),
    ]
}

fn link() -> Vec<Attribute> {
    vec![
        text("from", "The server that connects."),
        text("to", "The server that it connects to."),
        truth(
            "connected",
            "Whether a stream is active, by the metrics of `from` or by the connection itself. Null if `from` could not be asked.",
        ),
        truth(
            "reachable",
            "Whether the server `from` could just open a TCP connection to the peer port of `to`. Null if it was not tried: `from` could not be asked.",
        ),
        text("error", "Why it could not; null if it could."),
        text(
            "address",
            "The address that `from` uses for `to`, as its /etc/hosts has it.",
        ),
        number("port", "The port that it connects to."),
        text(
            "source_address",
            "The address from which the connection comes, as `to` sees it. Behind a NAT it may differ from the address at which others reach \
             `from`. Null if it is not known.",
        ),
        number(
            "rtt_ms",
            "The round trip in ms, in steps of a quarter, 1 at least. The kernel measures it if the server has `ss`. Otherwise etcd's probes do, \
             and their value is too low in the first minutes. If the value is near that of the preflight, the preflight's is shown.",
        ),
        number(
            "loss_percent",
            "The share of lost packets from `from` to `to` since its connections were opened, in percent, rounded down. It is 0 until `from` has \
             sent 500. Null if it has no `ss`.",
        ),
        number(
            "lost_streams",
            "How often `from` has lost its stream to `to` since it started.",
        ),
        number(
            "rejected",
            "How many connections of `from` the other end rejected within the last 10 minutes, judged by their address.",
        ),
    ]
}

fn text(name: &'static str, description: &'static str) -> Attribute {
    Attribute::string(name).computed().describe(description)
}

fn number(name: &'static str, description: &'static str) -> Attribute {
    Attribute::number(name).computed().describe(description)
}

fn truth(name: &'static str, description: &'static str) -> Attribute {
    Attribute::bool(name).computed().describe(description)
}

fn texts(name: &'static str, description: &'static str) -> Attribute {
    Attribute::list(name, Type::String).computed().describe(description)
}
