//! The ways out of refusals, as values. A message takes its command from one, and the simulation's user follows the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::consent::acknowledgement;
use super::damage::Damage;
use super::lost::ETCD_IS_LOST;
use super::member_state::{Cause, MemberState};
use super::quorum;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// An apply starts the members that are stopped.
    Apply,
    /// Enough members run, and they don't reach each other.
    Connect,
    /// The user repairs what keeps this member from starting.
    Repair { server: String, cause: Cause },
    /// The user brings these servers back.
    BringBack { servers: BTreeSet<String> },
    /// Members are repaired in an apply that removes none. A refused delete keeps Terraform from the changes that would repair them.
    PostponeRemoval,
    /// Voters that the configuration has no resource for get one.
    DeclareMembers,
    /// Terraform replaces the member, which then gets the data of the others.
    Replace { block: &'static str, server: String },
    /// The same for a member that no state has. Its data is moved away by hand.
    MoveDataAsideByHand {
        server: String,
        unit: String,
        folder: String,
    },
    /// The member that the alarm CORRUPT names keeps a good one from starting.
    StopSuspect {
        cluster: String,
        suspect: String,
        /// The command that stops it.
        stop: String,
        good: String,
    },
    /// The cluster goes on from the data of one member. `survivors` has those to choose from.
    Recover {
        cluster: String,
        survivors: Vec<String>,
        lost: BTreeSet<String>,
    },
    /// No member can start, and the database in this folder may be whole.
    RestoreDatabase {
        cluster: String,
        server: String,
        folder: String,
    },
    /// No server has data.
    Restore,
    /// The cluster makes new CAs, whose keys it has.
    RotateCas,
    /// All members get a quota of at least so many bytes.
    RaiseQuota { bytes: u64 },
}

impl Remedy {
    /// The way back to a quorum that risks the fewest writes. `voters` are by their servers, and `folder` is their data directory.
    pub fn for_quorum(cluster: &str, folder: &str, voters: &BTreeMap<String, MemberState>) -> Self {
        let servers = |wanted: &dyn Fn(&MemberState) -> bool| -> Vec<String> {
            let found = voters.iter().filter(|(_, standing)| wanted(standing));
            found.map(|(name, _)| name.clone()).collect()
        };
        let count = |wanted: MemberState| servers(&|standing| *standing == wanted).len();
        let (running, stopped) = (servers(&MemberState::runs).len(), count(MemberState::Stopped));
        let mut survivors = servers(&MemberState::has_vote);
        let lost: BTreeSet<String> = servers(&|one| *one == MemberState::NotReached).into_iter().collect();
        let needed = quorum(voters.len());
        // Without a member list, a server without data may be one that never had a member.
        let may_suffice = quorum(voters.len() - count(MemberState::NoData));
        if stopped > 0 && running + stopped >= may_suffice {
            return Self::Apply;
        }
        if running >= needed {
            return Self::Connect;
        }
        let repair = survivors.iter().find_map(|server| match &voters[server] {
            MemberState::CannotStart(cause) => Some((server.clone(), cause.clone())),
            _ => None,
        });
        if let Some((server, cause)) = repair.filter(|_| survivors.len() >= may_suffice || running + stopped == 0) {
            return Self::Repair { server, cause };
        }
        if survivors.len() + lost.len() >= needed {
            return Self::BringBack { servers: lost };
        }
        survivors.retain(|server| !matches!(voters[server], MemberState::CannotStart(_)));
        let cluster = cluster.to_owned();
        match servers(&MemberState::has_damaged_files).into_iter().next() {
            _ if !survivors.is_empty() => Self::Recover {
                cluster,
                survivors,
                lost,
            },
            _ if !lost.is_empty() => Self::BringBack { servers: lost },
            Some(server) => Self::RestoreDatabase {
                cluster,
                server,
                folder: folder.to_owned(),
            },
            None => Self::Restore,
        }
    }

    /// Whether it makes a new cluster of what is left. k3s does that with its own commands.
    pub fn starts_over(&self) -> bool {
        matches!(
            self,
            Self::Recover { .. } | Self::RestoreDatabase { .. } | Self::Restore
        )
    }
}

impl Damage {
    /// How to repair it by `remedy`, and whether that is safe now: `healthy` of the `others` take part in the cluster. If they are too few, `first`
    /// says how the cluster gets a quorum.
    pub fn advice(&self, remedy: &Remedy, (others, healthy): (usize, usize), first: &str) -> String {
        let needed = quorum(others);
        if let Self::Doubled { at } = self {
            return format!(
                "{self} Do not replace this member. Stop the etcd service on {at}. On this server, move the directory `member` out of the data \
                 directory. Move the directory `member` from {at} into its place, with the same owner. Start the etcd service on this server. Then \
                 apply: the member of {at} joins again. A copy that was made before an upgrade to 3.7 may fail to start on this server. Only in that \
                 case, replace this member after the move."
            );
        }
        if let Remedy::StopSuspect { .. } = remedy {
            return format!("{self} {remedy}");
        }
        if *self == Self::Inconsistent {
            return format!(
                "{self} Take a snapshot of each running member, and keep `on_destroy` at `keep_data`. Then: {remedy} Before the join, the apply compares \
                 the data of the running members. If their data differs, the apply stops and says how to continue. See \"Members that hold different \
                 data\" in the guide \"Disaster recovery\"."
            );
        }
        if others == 0 {
            return format!("{self} This is the only member of the cluster. Do not replace it. {first}");
        }
        if healthy < needed {
            return format!(
                "{self} Do not replace this member yet: without it, {healthy} of {others} members would be healthy, and {needed} are needed for a \
                 quorum. {first}\n\nIf this member is still damaged when the others are a quorum: {remedy}"
            );
        }
        format!(
            "{self} {remedy} That is safe now: without this member, {healthy} of {others} members are healthy, and {needed} are needed for a quorum."
        )
    }
}

fn repair(server: &str, cause: &Cause) -> String {
    match cause {
        Cause::DiskFull => format!("Free space on the disk of {server}"),
        Cause::Unmounted(point) => format!("Mount {point} on {server}"),
        Cause::Killed(_) => format!("Give {server} more memory, or stop whatever kills its member"),
        Cause::Clock => format!("Correct the clock of {server}"),
        Cause::Damaged(Damage::Inconsistent) => {
            format!("Stop the running members whose data differs from that of {server}")
        }
        Cause::Damaged(_) | Cause::Exits => format!("Correct the cause that the log of the member on {server} shows"),
    }
}

/// As whole sentences.
impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Apply => f.write_str("`terraform apply` starts members that were stopped."),
            Self::Connect => f.write_str(
                "Enough members run, so they probably don't reach each other. Open their peer ports: the cluster then continues by itself, and nothing \
                 is lost.",
            ),
            Self::Repair { server, cause: Cause::Exits } => write!(
                f,
                "{}, and apply. If its `peer_port` is to change too, put that back first: otherwise the member starts with its previous settings.",
                repair(server, &Cause::Exits)
            ),
            Self::Repair { server, cause } => write!(f, "{}, and apply.", repair(server, cause)),
            Self::BringBack { servers } => write!(
                f,
                "Bring these servers back: {}. With a quorum, the cluster continues by itself.",
                Vec::from_iter(servers.iter().cloned()).join(", ")
            ),
            Self::PostponeRemoval => f.write_str(
                "If the other members need an apply to come back, postpone the removal, since Terraform attempts it first. Put the servers and their \
                 ports back as they were, give each server a member, and apply. Keep new addresses and corrected options. If the plan still deletes an old object, \
                 apply the other members with `-target`.",
            ),
            Self::DeclareMembers => f.write_str("If an unhealthy member has no resource in the configuration, add one: the apply then repairs that member."),
            Self::Replace { block, server } => write!(
                f,
                "`terraform apply -replace='{block}.<name>[\"{server}\"]'` removes the member from the cluster and moves its data aside. The member then \
                 joins again and gets its data from the other members."
            ),
            Self::MoveDataAsideByHand { server, unit, folder } => write!(
                f,
                "The Terraform state does not have this member yet. On {server}, stop the service {unit}, and move the directory `member` out of \
                 {folder}. Then apply: the member joins again and gets its data from the other members."
            ),
            Self::StopSuspect { cluster, suspect, stop, good } => write!(
                f,
                "The alarm CORRUPT names {suspect}, so don't replace {good}. Take these steps. The cluster may have no quorum from the first step \
                 until {good} runs.\n\n  1. On {suspect}, run as root: {stop}\n  2. Wait until the member on {good} has started \
                 by itself.\n  3. On {good}, run as root: etcdctl-{cluster} alarm disarm\n  4. Run: terraform apply \
                 -replace='etcd_member.<name>[\"{suspect}\"]'"
            ),
            Self::Recover { cluster, survivors, lost } => {
                let survivor = if let [only] = survivors.as_slice() { only } else { "<survivor>" };
                write!(
                    f,
                    "Too few members have intact data for a quorum. If the old machines still exist, put their addresses back, and apply: nothing is \
                     lost. Otherwise recover the cluster from a member that has its data: add this to the etcd_cluster, and apply. \
                     Writes that only the other members had are lost, and their data is moved aside.\n\n  recovery = {{\n    survivor         = \
                     {survivor:?}\n    lost             = {:?}\n    accept_data_loss = {:?}\n  }}\n\n",
                    Vec::from_iter(lost),
                    acknowledgement(cluster, survivor, lost)
                )?;
                if survivors.len() > 1 {
                    write!(f, "Replace both <survivor> placeholders with the server that has the newest data among {}. ", survivors.join(", "))?;
                }
                if !lost.is_empty() {
                    f.write_str("Remove the lost servers from `servers`. ")?;
                }
                f.write_str(
                    "If that `recovery` is still there from an earlier outage, it counts as done: remove it, run `terraform apply \
                     -target='etcd_cluster.<name>'`, and add it again. See \"Recover from quorum loss\" in the guide \"Disaster recovery\".",
                )
            }
            Self::RestoreDatabase { cluster, server, folder } => write!(
                f,
                "No member has intact data, so the cluster has to be restored. If you have no recent snapshot, create one from this member's database, \
                 which may be intact. It lacks the writes that were only in the write-ahead log, usually those of the last moments. Run on the machine that \
                 runs Terraform:\n\n  umask 077; ssh {server} sudo cat {folder}/member/snap/db >{cluster}.raw\n  openssl dgst -sha256 -binary {cluster}.raw \
                 | cat {cluster}.raw - >{cluster}.db\n\nThen follow \"Restore the database of a damaged member\" in the guide \"Disaster recovery\"."
            ),
            Self::Restore => write!(f, "No server has member data. {ETCD_IS_LOST}."),
            Self::RotateCas => f.write_str(
                "If the keys are lost, have the cluster create new CAs: set `tls.ca_rotation` of the etcd_cluster to a new value, and \
                 apply three times. If the CAs were your own, also remove their certificates from `tls`. See \"Rotate the CAs\" in the guide \"TLS\".",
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
        let (block, server) = ("etcd_member", "b1".to_owned());
        let replace = Remedy::Replace { block, server };
        let said = |others, healthy| Damage::Files.advice(&replace, (others, healthy), "");
        assert!(said(2, 2).contains("-replace='etcd_member.<name>[\"b1\"]'"));
        assert!(said(2, 2).contains("That is safe now: without this member, 2 of 2 members are healthy"));
        assert!(said(2, 1).contains("Do not replace this member yet"));
        assert!(said(0, 0).contains("Do not replace it."));
    }

    #[test]
    fn a_doubled_member_is_not_replaced() {
        let (block, server) = ("etcd_member", "a1".to_owned());
        let advice = Damage::Doubled { at: "b1".into() }.advice(&Remedy::Replace { block, server }, (2, 2), "");
        assert!(
            advice.contains("Do not replace this member.") && !advice.contains("safe now"),
            "{advice}"
        );
    }

    #[test]
    fn a_repair_comes_first_if_empty_servers_may_never_have_voted() {
        use MemberState::{CannotStart, NoData, NoQuorum};
        let standings = [CannotStart(Cause::Exits), NoQuorum, NoData, NoData];
        let voters = ["a", "b", "c", "d"].map(str::to_owned).into_iter().zip(standings);
        let remedy = Remedy::for_quorum("main", "/data", &voters.collect());
        assert!(matches!(remedy, Remedy::Repair { server, .. } if server == "a"));
    }

    #[test]
    fn a_recovery_is_the_last_way_to_a_quorum() {
        use MemberState::{CannotStart, NoData, NoQuorum, NotReached, Stopped};
        let damaged = || CannotStart(Cause::Damaged(Damage::Files));
        let remedy = |standings: [MemberState; 3]| {
            let voters = ["a", "b", "c"].map(str::to_owned).into_iter().zip(standings).collect();
            Remedy::for_quorum("main", "/data", &voters)
        };
        assert_eq!(remedy([NoQuorum, Stopped, damaged()]), Remedy::Apply);
        assert_eq!(remedy([NoQuorum, NoQuorum, NotReached]), Remedy::Connect);
        let full = remedy([NoQuorum, CannotStart(Cause::DiskFull), damaged()]);
        assert!(matches!(full, Remedy::Repair { server, .. } if server == "b"));
        assert!(matches!(
            remedy([NoQuorum, NotReached, damaged()]),
            Remedy::BringBack { .. }
        ));
        let recovery = remedy([damaged(), Stopped, damaged()]).to_string();
        assert!(recovery.contains("Recover main from b, and lose the writes that only other members had"));
        assert!(matches!(
            remedy([damaged(), NoData, NoData]),
            Remedy::RestoreDatabase { .. }
        ));
        let choice = Remedy::Recover {
            cluster: "main".into(),
            survivors: vec!["a".into(), "b".into()],
            lost: BTreeSet::new(),
        };
        assert!(choice.to_string().contains("Recover main from <survivor>,"));
        assert_eq!(remedy([NoData, NoData, NoData]), Remedy::Restore);
    }
}
