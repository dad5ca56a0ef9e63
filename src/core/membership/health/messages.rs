//! The messages for health problems and warnings.

use std::fmt;

use super::{HealthProblem, HealthWarning, ObservedPeerConnection};

/// Formats the warning as the rest of a sentence that begins with the name of the member's server.
impl fmt::Display for HealthWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SlowDisk(ms) => write!(
                f,
                "takes {ms:.0} ms for a synchronous write of etcd's log, on average since the member started. Every write to the cluster waits for such a \
                 disk write, and a leader with such a disk loses its leadership. A synchronous write should take 10 ms or less. Reduce other load on that \
                 disk, or give the member a faster disk"
            ),
            Self::ClockSkew(ms) => {
                let direction = if *ms < 0 { "behind" } else { "ahead of" };
                let tenths = ms.unsigned_abs() / 100;
                write!(
                    f,
                    "has a clock that is {}.{} s {direction} the clock of the machine that runs Terraform. Leases and certificates depend on clocks. Run \
                     a time service on both machines",
                    tenths / 10,
                    tenths % 10
                )
            }
            Self::RoundTripToPeerTooLong { peer, round_trip_ms: ms, timeout_ms } => write!(
                f,
                "has a round trip of {ms:.0} ms to {peer}. That is too long for an election timeout of {timeout_ms} ms: one late packet starts an \
                 election. Set election_timeout of the cluster to ten times the round trip, and heartbeat_interval to one round trip"
            ),
        }
    }
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MemberDataDiffers(finding) => write!(f, "{finding}; `terraform plan` says how to repair that"),
            Self::NoQuorum { healthy, quorum_size, voters } => write!(
                f,
                "no quorum: {healthy} of {voters} voting members healthy, {quorum_size} needed; nothing can be written"
            ),
            Self::QuorumUnknown { healthy, unreachable, quorum_size, voters } => write!(
                f,
                "it is unknown whether there is a quorum. {healthy} of {voters} voting members are known to be healthy, and {quorum_size} are needed. The \
                 servers of {unreachable} members could not be reached. Restore SSH access to those servers, and check again"
            ),
            Self::Stranded(rescue) => rescue.fmt(f),
            Self::WritesStalled(stall) => write!(f, "{stall}"),
            Self::MembersDisagreeOnLeader => write!(
                f,
                "the members follow different leaders: an election is under way, or the network is partitioned. Check again in a minute. If the leaders \
                 still differ, check the connections between the members in `links`"
            ),
            Self::ServerUnreachable { server, reason } => write!(f, "{server}: its server can't be reached: {reason}"),
            Self::ServiceNotRunning { server, state, log } => {
                write!(f, "{server}: etcd is not running (the service is {state}); `{log}` on the server shows why")
            }
            Self::PortInUse { server, port, process } => write!(
                f,
                "{server}: etcd's port {port} is in use by {process}: stop that process, or move it to a different port"
            ),
            Self::SlowDisk(server, ms) => write!(
                f,
                "{server}: its disk takes {ms:.0} ms for a synchronous write. Heartbeats and every write to the cluster wait for the disk. A synchronous \
                 write should take 10 ms or less. Reduce other load on that disk, or give the member a faster disk"
            ),
            Self::ElectionTimeoutTooShort { pair, round_trip_ms: ms, timeout_ms } => write!(
                f,
                "a round trip between {} and {} takes {ms:.0} ms. That is too long for an election timeout of {timeout_ms} ms: one late packet starts an \
                 election. Set heartbeat_interval to one round trip and election_timeout to ten round trips ({:.0} and {:.0}, for example). The change \
                 causes a rolling restart",
                pair.from,
                pair.to,
                (ms / 10.0).ceil() * 10.0,
                (ms / 10.0).ceil() * 100.0
            ),
            Self::PacketLoss(pair, percent) => write!(
                f,
                "{percent:.1}% of the packets from {} to {} are lost, so writes wait for retransmissions. `links` shows the loss in each direction",
                pair.from, pair.to
            ),
            Self::Unhealthy { server, reason } => write!(f, "{server}: etcd is not healthy: {reason}"),
            Self::NotInMemberList(server) => write!(
                f,
                "{server}: the member is not in the cluster's member list. Before you apply, rule out a split brain: see \
                \"Split brain\" in the guide \"Troubleshooting\""
            ),
            Self::MemberOutsideConfiguration(server) => write!(
                f,
                "the member list has the member {server}, which is on none of the configured servers. Add that member's server to `servers`, or remove the \
                 member with `etcdctl member remove` if it is permanently lost"
            ),
            Self::Alarm { server, alarm } => write!(
                f,
                "{server}: the alarm {alarm} is raised; the guide \"Repair a full or corrupt database\" has the repair for NOSPACE \
                and for CORRUPT"
            ),
            Self::AlarmOfMemberOutsideConfiguration { member, alarm } => write!(
                f,
                "the alarm {alarm} of {member} is still raised, and blocks writes to the cluster; the action `etcd_disarm_alarms` disarms the alarm"
            ),
            Self::DatabaseNearlyFull(server, percent) => write!(
                f,
                "{server}: its database has reached {percent}% of the quota; at 100% etcd refuses writes. Compact and defragment the database: see the guide \
                 \"Repair a full or corrupt database\""
            ),
            Self::CertificateExpiry { server, kind, days } if *days < 0 => {
                write!(f, "{server}: its certificate for {kind} has expired; `terraform apply` issues a new one")
            }
            Self::CertificateExpiry { server, kind, days } => write!(
                f,
                "{server}: its certificate for {kind} expires in {days} days; `terraform apply` issues a new one"
            ),
            Self::ScheduledSnapshotsFail { server, reason } => {
                write!(f, "{server}: its scheduled snapshots fail: {reason}")
            }
            Self::ClockSkew { behind, ahead, skew_ms } => write!(
                f,
                "the clocks of {behind} and {ahead} differ by {}.{:01} s or more; run a time service (chrony, systemd-timesyncd) on both",
                skew_ms / 1000,
                skew_ms % 1000 / 100
            ),
            Self::WrongPeerAddressInHostsFile(pair) => write!(
                f,
                "{} has {} at {} in its /etc/hosts, and should have {}; `terraform apply` corrects the entry",
                pair.from,
                pair.to,
                pair.hosts_file_address.as_deref().unwrap_or_default(),
                pair.expected_address.as_deref().unwrap_or_default()
            ),
            Self::PeersDisconnected(ObservedPeerConnection {
                from,
                to,
                ssh_link: Some(link),
                rejections_with_source_and_reason: None,
                ..
            }) => {
                let (senders, relay) = match &link.relay {
                    Some(relay) => (link.outbound_server.clone(), relay.as_str()),
                    None => (format!("{from} and {to}"), "a relay"),
                };
                write!(
                    f,
                    "{from} does not reach {to} through the SSH link from {senders} to {relay}. Allow TCP from {senders} to port {} of {relay}. If that \
                     port is open, `terraform plan` shows whether the link's services run",
                    link.relay_port
                )
            }
            Self::PeersDisconnected(pair) => {
                let address = pair.hosts_file_address.as_deref().or(pair.expected_address.as_deref()).unwrap_or("?");
                write!(f, "{} does not reach {}, which it dials at {address} port {}", pair.from, pair.to, pair.port)?;
                match (&pair.rejections_with_source_and_reason, &pair.dial_error) {
                    (Some((count, from, reason)), _) => write!(
                        f,
                        "; {} rejected {count} connections from {from} in the last few minutes: {reason}",
                        pair.to
                    ),
                    (None, Some(reason)) => {
                        write!(f, ": {reason}. Allow TCP from {} to that address and port", pair.from)
                    }
                    (None, None) => write!(f, ", although a TCP connection can be opened: check again in a minute"),
                }
            }
        }
    }
}
