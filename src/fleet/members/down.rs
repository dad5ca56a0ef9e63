//! Which members of a cluster take no part in it, and why, as far as that can be seen now.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::etcd_client::{EtcdClient, EtcdClientError};
use super::{observe_service, own_list};
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::damage::{DataDamage, detect_copied_data};
use crate::core::membership::member_state::{MemberState, StartFailure};
use crate::core::membership::remedy::Remedy;
use crate::core::membership::voters::{self, MembershipReport};
use crate::core::membership::{ObservedVoters, quorum};
use crate::etcd::api::{Alarm, Api, Status};
use crate::fleet::servers::clock::FarOff;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::manual_commands;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const LONGEST_ELECTION: Duration = Duration::from_secs(15);

/// A member that takes no part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Down {
    pub server: String,
    pub state: MemberState,
    /// Whether its etcd answers, without a leader.
    pub responds_without_leader: bool,
    /// What was seen, for messages.
    description: String,
    /// Its data directory, if its server has said it.
    folder: Option<String>,
}

impl Down {
    fn new(server: &str, state: MemberState, seen: impl ToString) -> Self {
        Self {
            server: server.to_owned(),
            state,
            responds_without_leader: false,
            description: seen.to_string(),
            folder: None,
        }
    }

    fn unreached(server: &str, error: impl fmt::Display) -> Self {
        let seen = format!("the server could not be reached ({error})");
        Self::new(server, MemberState::Unreachable, seen)
    }

    fn leaderless(server: &str) -> Self {
        Self {
            responds_without_leader: true,
            ..Self::new(
                server,
                MemberState::RunningWithoutLeader,
                "its etcd is running, but has no leader",
            )
        }
    }

    /// Whether a longer wait is of no use. A running member may still recover, and this run brings up the members of `coming`.
    pub fn stays_down(&self, coming: &BTreeSet<String>) -> bool {
        match &self.state {
            MemberState::Unreachable | MemberState::OtherCluster(_) => true,
            MemberState::CannotStart(
                StartFailure::DataDamaged(DataDamage::CorruptFiles | DataDamage::CopiedFromOtherServer { .. })
                | StartFailure::ClockSkew,
            ) => true,
            MemberState::CannotStart(_) | MemberState::Stopped | MemberState::NoData => !coming.contains(&self.server),
            MemberState::Serving | MemberState::RunningWithoutLeader => false,
        }
    }
}

impl fmt::Display for Down {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.description)
    }
}

/// All as lines of a message; nothing if none is down.
pub(crate) fn lines(all: &[Down]) -> String {
    all.iter().map(|one| format!("\n  {one}")).collect()
}

/// The end of a refusal that is about these members; nothing if none is down.
pub(crate) fn not_well(all: &[Down]) -> String {
    match all {
        [] => String::new(),
        _ => format!("\nThese members are not healthy:{}", lines(all)),
    }
}

/// How the members of a cluster are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStates {
    /// Those that take no part.
    pub down: Vec<Down>,
    /// The servers of those that vote. A voter that is not in the configuration has no name.
    voters: Vec<Option<String>>,
    /// Whether a member that answers knows a leader.
    led: bool,
    /// The server whose member the alarm CORRUPT names.
    suspect: Option<String>,
}

impl MemberStates {
    /// `listed` is what the member list says: the server of each member, and whether it votes. Without a list every server counts as a voter's.
    fn new(servers: Vec<String>, listed: Option<Vec<(Option<String>, bool)>>, mut down: Vec<Down>) -> Self {
        let Some(listed) = listed else {
            let voters = servers.into_iter().map(Some).collect();
            return Self {
                down,
                voters,
                ..Self::default()
            };
        };
        // A server may be in the map and have no member. A member without a name may be any of them.
        let any = listed.iter().any(|(name, _)| name.is_none());
        down.retain(|one| any || listed.iter().any(|(name, _)| name.as_ref() == Some(&one.server)));
        let voters = listed.into_iter().filter(|(_, votes)| *votes).map(|(name, _)| name);
        let voters = voters.collect();
        Self {
            down,
            voters,
            ..Self::default()
        }
    }

    /// Whether they have a quorum, if what was reached tells.
    pub fn has_quorum(&self) -> Option<bool> {
        let (total, healthy) = self.voters();
        let leaderless = self.down.iter().any(|one| one.responds_without_leader);
        let voters = ObservedVoters {
            total,
            healthy,
            unreachable: self.unreached_voters(),
            has_leader: (self.led || leaderless).then_some(self.led),
        };
        voters.have_quorum()
    }

    pub fn unreached_voters(&self) -> usize {
        let unreached = self.down.iter().filter(|one| one.state == MemberState::Unreachable);
        unreached
            .filter(|one| self.voters.iter().any(|name| name.as_ref() == Some(&one.server)))
            .count()
    }

    /// Whether there is no leader, and enough voters answer to elect one.
    fn may_elect(&self) -> bool {
        let answering = self
            .down
            .iter()
            .filter(|one| one.responds_without_leader && self.voters.contains(&Some(one.server.clone())));
        !self.led && answering.count() >= quorum(self.voters.len())
    }

    /// The standings if no member knows a leader.
    fn leaderless(servers: BTreeSet<String>, said: &BTreeMap<String, MembershipReport>, mut down: Vec<Down>) -> Self {
        let has_data = |name: &&String| {
            down.iter()
                .all(|one| one.server != **name || one.state.has_data_to_vote_with())
        };
        let voters = voters::voters_for_quorum_check(
            servers.clone(),
            &servers.iter().filter(has_data).cloned().collect(),
            said,
        );
        down.retain(|one| voters.contains(&one.server) || one.state != MemberState::NoData);
        let strangers = voters.difference(&servers);
        down.extend(strangers.map(|name| {
            Down::new(
                name,
                MemberState::Unreachable,
                "it votes, and the state does not have its server",
            )
        }));
        Self {
            down,
            voters: voters.into_iter().map(Some).collect(),
            ..Self::default()
        }
    }

    /// How many vote, and how many of them take part.
    pub fn voters(&self) -> (usize, usize) {
        self.without("")
    }

    /// The same without the member on this server.
    pub fn without(&self, server: &str) -> (usize, usize) {
        let others = self.voters.iter().filter(|name| name.as_deref() != Some(server));
        let well = |name: &&Option<String>| {
            name.as_ref()
                .is_some_and(|name| self.down.iter().all(|one| one.server != *name))
        };
        (others.clone().count(), others.filter(well).count())
    }

    /// The way back to a quorum. `damaged` is a member whose damage the caller has seen.
    fn remedy(&self, cluster: &str, damaged: Option<(&str, &DataDamage)>) -> Remedy {
        let standing = |name: &String| {
            let down = self.down.iter().find(|one| one.server == *name);
            match damaged.filter(|(server, _)| server == name) {
                Some((_, damage)) => MemberState::CannotStart(StartFailure::DataDamaged(damage.clone())),
                None => down.map_or(MemberState::Serving, |one| one.state.clone()),
            }
        };
        let voters = self.voters.iter().flatten();
        let voters: BTreeMap<String, MemberState> = voters.map(|name| (name.clone(), standing(name))).collect();
        let mut damaged_first = self
            .down
            .iter()
            .filter(|one| one.state.has_damaged_files())
            .chain(&self.down);
        let folder = damaged_first.find_map(|one| one.folder.clone());
        let folder = folder.unwrap_or_else(|| format!("/var/lib/etcd/{cluster}"));
        Remedy::to_regain_quorum(cluster, &folder, &voters)
    }

    /// The same for a message.
    pub fn way_to_quorum(&self, kind: Distribution, cluster: &str, damaged: Option<(&str, &DataDamage)>) -> String {
        let has_unreached = self.down.iter().any(|one| one.state == MemberState::Unreachable);
        match self.remedy(cluster, damaged) {
            remedy if remedy.creates_new_cluster() && kind == Distribution::K3s => kind.lost_for_good().to_owned(),
            remedy if !remedy.creates_new_cluster() && has_unreached => format!("{remedy} {}", kind.lost_for_good()),
            remedy => remedy.to_string(),
        }
    }

    /// How to repair the data of the member on `server`, and whether that is safe now. `remedy` gives that member the data of the others.
    pub fn advice(
        &self,
        (kind, cluster): (Distribution, &str),
        (server, damage): (&str, &DataDamage),
        remedy: Remedy,
    ) -> String {
        let remedy = match &self.suspect {
            Some(suspect)
                if *damage == DataDamage::InconsistentWithPeers && suspect != server && kind == Distribution::Etcd =>
            {
                Remedy::StopCorruptMember {
                    cluster: cluster.to_owned(),
                    corrupt_server: suspect.clone(),
                    stop_command: manual_commands::stop_member(&format!("etcd-{cluster}")),
                    intact_server: server.to_owned(),
                }
            }
            _ => remedy,
        };
        let first = self.way_to_quorum(kind, cluster, Some((server, damage)));
        damage.repair_advice(&remedy, self.without(server), &first)
    }
}

/// Whether a member takes part.
enum Part {
    Responds(String, Box<(Api, Status)>),
    /// It runs, and could not be asked.
    Runs,
    No(Down),
}

/// Asks a member, and looks at its server if it does not answer.
async fn probe_member(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    (cluster, unit): (&ClusterModel, &str),
    (name, server): (&str, &ServerModel),
) -> Part {
    let of_clock = |far_off: FarOff| {
        Part::No(Down::new(
            name,
            MemberState::CannotStart(StartFailure::ClockSkew),
            far_off,
        ))
    };
    let answered = match etcd_client {
        Some(etcd_client) => Some(etcd_client.query_status(name, QUERY_TIMEOUT).await),
        None => None,
    };
    let status_error = match answered {
        Some(Ok(answer)) => return Part::Responds(name.to_owned(), Box::new(answer)),
        Some(Err(EtcdClientError::Connections(error @ ConnectionError::Connect(_)))) => {
            return Part::No(Down::unreached(name, error));
        }
        Some(Err(EtcdClientError::Clock(far_off))) => return of_clock(far_off),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let host = match connections.connect(server, QUERY_TIMEOUT, false).await {
        Ok(host) => host,
        Err(error) => return Part::No(Down::unreached(name, error)),
    };
    // A member that rejects its peers' certificates may never begin to serve.
    if status_error.is_some()
        && cluster.tls_enabled()
        && let Some(far_off) = FarOff::on(&host, name).await
    {
        return of_clock(far_off);
    }
    let seen = match observe_service::observe_member_service(&host, cluster, unit).await {
        Ok(seen) => seen,
        Err(error) => return Part::No(Down::unreached(name, error)),
    };
    let (standing, service) = (seen.member.member_state(&[cluster.token()]), &seen.service);
    let words = match (&standing, status_error) {
        (MemberState::Serving | MemberState::RunningWithoutLeader, None) => return Part::Runs,
        (MemberState::Serving | MemberState::RunningWithoutLeader, Some(error)) => {
            format!("its etcd does not answer ({error})")
        }
        (MemberState::CannotStart(cause), _) if service == "activating" => {
            format!("its process keeps exiting. {cause}")
        }
        (MemberState::CannotStart(cause), _) => format!("its service is {service}. {cause}"),
        (MemberState::NoData, _) => format!("its service is {service}, and the server has no member data"),
        (MemberState::OtherCluster(token), _) => {
            format!("the server belongs to a different cluster, with the token {token:?}")
        }
        (MemberState::Stopped | MemberState::Unreachable, _) => format!("its service is {service}"),
    };
    Part::No(Down {
        folder: seen.folder,
        ..Down::new(name, standing, words)
    })
}

/// Asks every server of the cluster at once. Without a way to talk to etcd, the services alone are looked at. A leader that has just stopped leaves
/// an election behind, which this waits for.
pub(crate) async fn who_is_down(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let election = Duration::from_millis(cluster.election_timeout.unwrap_or(5000).into());
    let until = Instant::now() + (election * 5).min(LONGEST_ELECTION);
    loop {
        let standings = Box::pin(observe_member_states_once(etcd_client, connections, cluster, unit)).await;
        if !standings.may_elect()
            || Instant::now() >= until
            || connections.pause(Duration::from_millis(300)).await.is_err()
        {
            return standings;
        }
    }
}

async fn observe_member_states_once(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let servers = cluster.servers.iter();
    let asked = servers.map(|(name, server)| probe_member(etcd_client, connections, (cluster, unit), (name, server)));
    let (mut answers, mut down) = (Vec::new(), Vec::new());
    for part in join_all(asked).await {
        match part {
            Part::Responds(name, answer) => answers.push((name, answer.0, answer.1)),
            Part::No(one) => down.push(one),
            Part::Runs => {}
        }
    }
    let (answers, leaderless): (Vec<_>, Vec<_>) = answers.into_iter().partition(|(.., status)| status.has_leader());
    down.extend(leaderless.iter().map(|(name, ..)| Down::leaderless(name)));
    down.sort_by(|one, other| one.server.cmp(&other.server));
    let Some((etcd_client, (_, api, _))) = etcd_client.zip(answers.first()) else {
        let (running, answers) = (down.iter().filter(|one| one.state.is_running()), &leaderless);
        let asked = running.map(|one| async move {
            Some((
                one.server.clone(),
                own_list::query_local_member_list(etcd_client?, &one.server, answers)
                    .await?
                    .report,
            ))
        });
        let said = join_all(asked).await.into_iter().flatten().collect();
        return MemberStates::leaderless(cluster.servers.keys().cloned().collect(), &said, down);
    };
    // A learner gives no list.
    let voter = answers.iter().find(|(.., status)| !status.is_learner);
    let members = voter.map_or(api, |(_, api, _)| api).members(QUERY_TIMEOUT).await.ok();
    let names = etcd_client.servers_by_member_id(members.as_deref().unwrap_or_default());
    let alarms = match answers.iter().find(|(_, _, status)| !status.errors.is_empty()) {
        Some((_, api, _)) => api.alarms(QUERY_TIMEOUT).await.unwrap_or_default(),
        None => BTreeSet::new(),
    };
    let corrupt = alarms.iter().find(|(_, alarm)| *alarm == Alarm::Corrupt);
    let suspect = corrupt.and_then(|(id, _)| names.get(id).cloned());
    down.extend(answers.iter().filter_map(|(server, _, status)| {
        let DataDamage::CopiedFromOtherServer { source_server } = detect_copied_data(server, status.member_id, &names)?
        else {
            return None;
        };
        let seen = format!("its etcd has a copy of the data of {source_server}, and runs as that member");
        let cause = StartFailure::DataDamaged(DataDamage::CopiedFromOtherServer { source_server });
        Some(Down::new(server, MemberState::CannotStart(cause), seen))
    }));
    down.sort_by(|one, other| one.server.cmp(&other.server));
    let listed = members.map(|members| {
        let listed = members.iter().map(|one| (names.get(&one.id).cloned(), !one.is_learner));
        listed.collect()
    });
    MemberStates {
        led: true,
        suspect,
        ..MemberStates::new(cluster.servers.keys().cloned().collect(), listed, down)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(server: &str) -> Down {
        Down::new(server, MemberState::Stopped, "its service is inactive")
    }

    #[test]
    fn a_server_without_a_member_counts_as_none() {
        let servers = || ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let voter = |name: &str| (Some(name.to_owned()), true);
        let listed = vec![voter("a"), voter("b"), voter("c"), (Some("d".to_owned()), false)];
        let all = vec![down("c"), down("d"), down("e")];
        let standing = MemberStates::new(servers(), Some(listed.clone()), all.clone());
        assert_eq!(standing.down, [down("c"), down("d")], "e has no member");
        assert_eq!(standing.voters(), (3, 2));
        assert_eq!([standing.without("c"), standing.without("a")], [(2, 2), (2, 1)]);

        // A member that can't be told from others may be the one on any server.
        let unnamed = [listed, vec![(None, true)]].concat();
        let standing = MemberStates::new(servers(), Some(unnamed), all.clone());
        assert_eq!((standing.down.len(), standing.voters()), (3, (4, 2)));
        assert_eq!(
            MemberStates::new(servers(), None, all).voters(),
            (5, 2),
            "without a list"
        );
    }

    #[test]
    fn an_unreachable_server_does_not_prove_quorum_loss() {
        let unreached = |server| Down::unreached(server, "no answer");
        let standing = |led, down: &[Down]| {
            let servers = ["a", "b", "c"].map(str::to_owned).to_vec();
            let all = MemberStates::new(servers, None, down.to_vec());
            MemberStates { led, ..all }.has_quorum()
        };
        assert_eq!(
            standing(true, &[down("a"), unreached("b")]),
            Some(true),
            "c has a leader"
        );
        assert_eq!(standing(false, &[down("a"), unreached("b"), unreached("c")]), None);
        let leaderless = Down::leaderless("c");
        assert_eq!(
            standing(false, &[unreached("a"), unreached("b"), leaderless]),
            Some(false)
        );
        assert_eq!(standing(false, &[down("a"), down("b"), unreached("c")]), Some(false));
    }
}
