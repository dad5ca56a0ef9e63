//! The advice that resolves refusals, as values. A message takes its command from a remedy, and the simulated user
//! follows the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::data::damage::DataDamage;
use super::data::loss_acknowledgement::required_recovery_acknowledgement;
use super::data::loss_advice::ETCD_DATA_LOST_ADVICE;
use super::member_state::{MemberState, StartFailure};
use super::quorum;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The user runs an apply, which starts the members that are stopped.
    ApplyToStartMembers,
    /// Enough members run but don't reach each other, so the user has to open their peer ports.
    RepairPeerConnections,
    /// The user repairs what keeps this member from starting.
    FixMemberStartFailure { server: String, cause: StartFailure },
    /// The user brings these servers back.
    BringServersBack { servers: BTreeSet<String> },
    /// The user first repairs the other members, in an apply that removes none. A refused delete keeps Terraform from
    /// making the changes that would repair them.
    RepairOthersBeforeRemoval,
    /// The user adds a resource for each voter that has none in the configuration.
    AddResourcesForUnmanagedVoters,
    /// Terraform replaces the member, which then gets the data of the others.
    ReplaceMember { resource_type: &'static str, server: String },
    /// The user moves the member's data aside by hand, so that it gets the data of the others. This is for a member
    /// that is in no state, which Terraform can't replace.
    MoveDataAsideByHand { server: String, service_unit: String, data_dir: String },
    /// The user stops the member that the alarm CORRUPT names, because it keeps a good member from starting.
    StopCorruptMember {
        cluster: String,
        corrupt_server: String,
        /// The command that stops the corrupt member.
        stop_command: String,
        intact_server: String,
    },
    /// The user recovers the cluster from the data of one member. `survivors` has the servers to choose from.
    RecoverFromSurvivor { cluster: String, survivors: Vec<String>, lost_servers: BTreeSet<String> },
    /// No member can start, so the user restores the cluster from the database in this data directory, which may be
    /// intact.
    RestoreFromDatabaseFile { cluster: String, server: String, data_dir: String },
    /// No server has data, so the user has to restore the cluster from a snapshot.
    RestoreFromSnapshot,
    /// The user has the cluster create new CAs, whose keys it then has.
    RotateCas,
    /// The user raises the quota of all members to at least this many bytes.
    RaiseQuota { bytes: u64 },
    /// The user frees this many bytes on the disk of a member that is to join.
    FreeDiskSpace { bytes: u64 },
}

impl Remedy {
    /// Chooses the remedy for a lost quorum that risks the fewest writes. `voters` has the state of each voter by its
    /// server, and `data_dir` is their data directory.
    pub fn choose_to_regain_quorum(cluster: &str, data_dir: &str, voters: &BTreeMap<String, MemberState>) -> Self {
        let servers_where = |wanted: &dyn Fn(&MemberState) -> bool| -> Vec<String> {
            let matches = voters.iter().filter(|(_, member_state)| wanted(member_state));
            matches.map(|(name, _)| name.clone()).collect()
        };
        let count = |wanted: MemberState| servers_where(&|member_state| *member_state == wanted).len();
        let running = servers_where(&MemberState::is_running).len();
        let stopped = count(MemberState::Stopped);
        let mut survivors = servers_where(&MemberState::has_data_to_vote_with);
        let lost_servers: BTreeSet<String> =
            servers_where(&|state| *state == MemberState::Unreachable).into_iter().collect();
        let quorum_size = quorum(voters.len());
        // Without a member list, a server without data may be one that never had a member.
        let smallest_quorum = quorum(voters.len() - count(MemberState::NoData));

        if stopped > 0 && running + stopped >= smallest_quorum {
            return Self::ApplyToStartMembers;
        }
        if running >= quorum_size {
            return Self::RepairPeerConnections;
        }
        let start_failure = survivors.iter().find_map(|server| match &voters[server] {
            MemberState::CannotStart(cause) => Some((server.clone(), cause.clone())),
            _ => None,
        });
        if let Some((server, cause)) = start_failure
            && (survivors.len() >= smallest_quorum || running + stopped == 0)
        {
            return Self::FixMemberStartFailure { server, cause };
        }
        if survivors.len() + lost_servers.len() >= quorum_size {
            return Self::BringServersBack { servers: lost_servers };
        }

        survivors.retain(|server| !matches!(voters[server], MemberState::CannotStart(_)));
        let cluster = cluster.to_owned();
        match servers_where(&MemberState::start_failed_on_corrupt_files).into_iter().next() {
            _ if !survivors.is_empty() => Self::RecoverFromSurvivor { cluster, survivors, lost_servers },
            _ if !lost_servers.is_empty() => Self::BringServersBack { servers: lost_servers },
            Some(server) => Self::RestoreFromDatabaseFile { cluster, server, data_dir: data_dir.to_owned() },
            None => Self::RestoreFromSnapshot,
        }
    }

    /// Whether the remedy creates a new cluster from what is left, by a recovery or a restore. k3s does that with its
    /// own commands.
    pub fn creates_new_cluster(&self) -> bool {
        matches!(
            self,
            Self::RecoverFromSurvivor { .. } | Self::RestoreFromDatabaseFile { .. } | Self::RestoreFromSnapshot
        )
    }
}

impl DataDamage {
    /// The message that explains how to repair this damage with `remedy`, and whether that is safe now: `healthy` of
    /// the `others` take part in the cluster. If they are too few, `quorum_advice` describes how the cluster gets a
    /// quorum.
    pub fn repair_advice(&self, remedy: &Remedy, others: usize, healthy: usize, quorum_advice: &str) -> String {
        let quorum_size = quorum(others);
        if let Self::CopyRunsOnOtherServer { copy_server } = self {
            return format!(
                "{self} Do not replace this member. Stop the etcd service on {copy_server}. On this server, move the directory `member` out of the data \
                 directory. Move the directory `member` from {copy_server} into its place, with the same owner. Start the etcd service on this server. Then \
                 apply: the member of {copy_server} joins again. A copy that was made before an upgrade to 3.7 may fail to start on this server. Only in that \
                 case, replace this member after the move."
            );
        }
        if let Remedy::StopCorruptMember { .. } = remedy {
            return format!("{self} {remedy}");
        }
        if *self == Self::InconsistentWithPeers {
            return format!(
                "{self} Take a snapshot of each running member, and keep `on_destroy` at `keep_data`. Then: {remedy} Before the join, the apply compares \
                 the data of the running members. If their data differs, the apply stops and says how to continue. See \"Members that hold different \
                 data\" in the guide \"Repair damaged members\"."
            );
        }
        if others == 0 {
            return format!("{self} This is the only member of the cluster. Do not replace it. {quorum_advice}");
        }
        if healthy < quorum_size {
            return format!(
                "{self} Do not replace this member yet: without it, {healthy} of {others} members would be healthy, and {quorum_size} are needed for a \
                 quorum. {quorum_advice}\n\nIf this member is still damaged when the others are a quorum: {remedy}"
            );
        }
        format!(
            "{self} {remedy} That is safe now: without this member, {healthy} of {others} members are healthy, and {quorum_size} are needed for a quorum."
        )
    }
}

fn start_failure_fix_instruction(server: &str, cause: &StartFailure) -> String {
    match cause {
        StartFailure::DiskFull => format!("Free space on the disk of {server}"),
        StartFailure::DataDiskUnmounted(mount_point) => format!("Mount {mount_point} on {server}"),
        StartFailure::KilledBySignal(_) => format!("Give {server} more memory, or stop whatever kills its member"),
        StartFailure::ClockSkew => format!("Correct the clock of {server}"),
        StartFailure::DataDamaged(DataDamage::InconsistentWithPeers) => {
            format!("Stop the running members whose data differs from that of {server}")
        }
        StartFailure::DataDamaged(_) | StartFailure::ExitsForUnknownReason => {
            format!("Correct the cause that the log of the member on {server} shows")
        }
    }
}

/// Formats the remedy as advice, in whole sentences.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ApplyToStartMembers => f.write_str("`terraform apply` starts members that were stopped."),
            Self::RepairPeerConnections => f.write_str(
                "Enough members run, so they probably don't reach each other. Open their peer ports: the cluster then continues by itself, and nothing \
                 is lost.",
            ),
            Self::FixMemberStartFailure { server, cause: StartFailure::ExitsForUnknownReason } => write!(
                f,
                "{}, and apply. If its `peer_port` is to change too, put that back first: otherwise the member starts with its previous settings.",
                start_failure_fix_instruction(server, &StartFailure::ExitsForUnknownReason)
            ),
            Self::FixMemberStartFailure { server, cause } => write!(f, "{}, and apply.", start_failure_fix_instruction(server, cause)),
            Self::BringServersBack { servers } => write!(
                f,
                "Bring these servers back: {}. With a quorum, the cluster continues by itself.",
                Vec::from_iter(servers.iter().cloned()).join(", ")
            ),
            Self::RepairOthersBeforeRemoval => f.write_str(
                "If the other members need an apply to come back, postpone the removal, since Terraform attempts it first. Put the servers and their \
                 ports back as they were, give each server a member, and apply. Keep new addresses and corrected options. If the plan still deletes an old object, \
                 apply the other members with `-target`.",
            ),
            Self::AddResourcesForUnmanagedVoters => f.write_str("If an unhealthy member has no resource in the configuration, add one: the apply then repairs that member."),
            Self::ReplaceMember { resource_type, server } => write!(
                f,
                "`terraform apply -replace='{resource_type}.<name>[\"{server}\"]'` removes the member from the cluster and moves its data aside. The member then \
                 joins again and gets its data from the other members."
            ),
            Self::MoveDataAsideByHand { server, service_unit, data_dir } => write!(
                f,
                "The Terraform state does not have this member yet. On {server}, stop the service {service_unit}, and move the directory `member` out of \
                 {data_dir}. Then apply: the member joins again and gets its data from the other members."
            ),
            Self::StopCorruptMember { cluster, corrupt_server, stop_command, intact_server } => write!(
                f,
                "The alarm CORRUPT names {corrupt_server}, so don't replace {intact_server}. Take these steps. The cluster may have no quorum from the first step \
                 until {intact_server} runs.\n\n  1. On {corrupt_server}, run as root: {stop_command}\n  2. Wait until the member on {intact_server} has started \
                 by itself.\n  3. On {intact_server}, run as root: etcdctl-{cluster} alarm disarm\n  4. Run: terraform apply \
                 -replace='etcd_member.<name>[\"{corrupt_server}\"]'"
            ),
            Self::RecoverFromSurvivor { cluster, survivors, lost_servers } => {
                let survivor = if let [only] = survivors.as_slice() { only } else { "<survivor>" };
                write!(
                    f,
                    "Too few members have intact data for a quorum. If the old machines still exist, put their addresses back, and apply: nothing is \
                     lost. Otherwise recover the cluster from a member that has its data: add this to the etcd_cluster, and apply. \
                     Writes that only the other members had are lost, and their data is moved aside.\n\n  recovery = {{\n    survivor         = \
                     {survivor:?}\n    lost             = {:?}\n    accept_data_loss = {:?}\n  }}\n\n",
                    Vec::from_iter(lost_servers),
                    required_recovery_acknowledgement(cluster, survivor, lost_servers)
                )?;
                if survivors.len() > 1 {
                    write!(f, "Replace both <survivor> placeholders with one of {}. The apply names a better one if there is any. ", survivors.join(", "))?;
                }
                if !lost_servers.is_empty() {
                    f.write_str(
                        "The servers in `lost` were only not reached, and may have newer data: bring them back if you can. Otherwise remove them from \
                         `servers`. ",
                    )?;
                }
                f.write_str(
                    "If that `recovery` is still there from an earlier outage, it counts as done: remove it, run `terraform apply \
                     -target='etcd_cluster.<name>'`, and add it again. See the guide \"Recover from quorum loss\".",
                )
            }
            Self::RestoreFromDatabaseFile { cluster, server, data_dir } => write!(
                f,
                "No member has intact data, so the cluster has to be restored. If you have no recent snapshot, create one from this member's database, \
                 which may be intact. It lacks the writes that were only in the write-ahead log, usually those of the last moments. Run on the machine that \
                 runs Terraform:\n\n  umask 077; ssh {server} sudo cat {data_dir}/member/snap/db >{cluster}.raw\n  openssl dgst -sha256 -binary {cluster}.raw \
                 | cat {cluster}.raw - >{cluster}.db\n\nThen follow \"Restore the database of a damaged member\" in the guide \"Repair damaged members\"."
            ),
            Self::RestoreFromSnapshot => write!(f, "No server has member data. {ETCD_DATA_LOST_ADVICE}."),
            Self::RotateCas => f.write_str(
                "If the keys are lost, have the cluster create new CAs: apply three times, each time with a new value in \
                 `tls.ca_rotation` of the etcd_cluster. If the CAs were your own, also remove their certificates from `tls`. See \"Rotate the CAs\" in the guide \"TLS\".",
            ),
            Self::FreeDiskSpace { bytes } => write!(
                f,
                "Free at least {} MB on that disk or enlarge it, and run the command again. The data of earlier members may still be there, in \
                 directories with `removed` in their names.",
                bytes.div_ceil(1_000_000)
            ),
            Self::RaiseQuota { bytes } => write!(f, "Set `quota-backend-bytes` in the `config` of all members to at least {bytes}, and apply."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_replaced_only_while_the_others_are_a_quorum() {
        let resource_type = "etcd_member";
        let server = "b1".to_owned();
        let replace = Remedy::ReplaceMember { resource_type, server };
        let reports = |others, healthy| DataDamage::CorruptFiles.repair_advice(&replace, others, healthy, "");
        assert!(reports(2, 2).contains("-replace='etcd_member.<name>[\"b1\"]'"));
        assert!(reports(2, 2).contains("That is safe now: without this member, 2 of 2 members are healthy"));
        assert!(reports(2, 1).contains("Do not replace this member yet"));
        assert!(reports(0, 0).contains("Do not replace it."));
    }

    #[test]
    fn a_member_whose_copy_runs_elsewhere_is_not_replaced() {
        let resource_type = "etcd_member";
        let server = "a1".to_owned();
        let advice = DataDamage::CopyRunsOnOtherServer { copy_server: "b1".into() }.repair_advice(
            &Remedy::ReplaceMember { resource_type, server },
            2,
            2,
            "",
        );
        assert!(advice.contains("Do not replace this member.") && !advice.contains("safe now"), "{advice}");
    }

    #[test]
    fn a_repair_comes_first_if_empty_servers_may_never_have_voted() {
        use MemberState::{CannotStart, NoData, RunningWithoutLeader};
        let member_states = [CannotStart(StartFailure::ExitsForUnknownReason), RunningWithoutLeader, NoData, NoData];
        let voters = ["a", "b", "c", "d"].map(str::to_owned).into_iter().zip(member_states);
        let remedy = Remedy::choose_to_regain_quorum("main", "/data", &voters.collect());
        assert!(matches!(remedy, Remedy::FixMemberStartFailure { server, .. } if server == "a"));
    }

    #[test]
    fn a_recovery_is_advised_only_as_the_last_resort() {
        use MemberState::{CannotStart, NoData, RunningWithoutLeader, Stopped, Unreachable};
        let damaged = || CannotStart(StartFailure::DataDamaged(DataDamage::CorruptFiles));
        let remedy = |member_states: [MemberState; 3]| {
            let voters = ["a", "b", "c"].map(str::to_owned).into_iter().zip(member_states).collect();
            Remedy::choose_to_regain_quorum("main", "/data", &voters)
        };
        assert_eq!(remedy([RunningWithoutLeader, Stopped, damaged()]), Remedy::ApplyToStartMembers);
        assert_eq!(remedy([RunningWithoutLeader, RunningWithoutLeader, Unreachable]), Remedy::RepairPeerConnections);
        let full = remedy([RunningWithoutLeader, CannotStart(StartFailure::DiskFull), damaged()]);
        assert!(matches!(full, Remedy::FixMemberStartFailure { server, .. } if server == "b"));
        assert!(matches!(remedy([RunningWithoutLeader, Unreachable, damaged()]), Remedy::BringServersBack { .. }));
        let recovery = remedy([damaged(), Stopped, damaged()]).to_string();
        assert!(recovery.contains("Recover main from b, and lose the writes that only other members had"));
        assert!(matches!(remedy([damaged(), NoData, NoData]), Remedy::RestoreFromDatabaseFile { .. }));
        let choice = Remedy::RecoverFromSurvivor {
            cluster: "main".into(),
            survivors: vec!["a".into(), "b".into()],
            lost_servers: BTreeSet::new(),
        };
        assert!(choice.to_string().contains("Recover main from <survivor>,"));
        assert_eq!(remedy([NoData, NoData, NoData]), Remedy::RestoreFromSnapshot);
    }
}
