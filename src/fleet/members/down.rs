//! Which members of a cluster take no part in it, and why, as far as that can be seen now.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures::future::join_all;

use super::etcd_client::{EtcdClient, EtcdClientError};
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::damage::{Damage, copied};
use crate::core::membership::{SeenVoters, quorum};
use crate::etcd::api::Api;
use crate::fleet::servers::clock::FarOff;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::{Script, ServiceState};

const QUESTION: Duration = Duration::from_secs(5);

/// A member that takes no part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Down {
    pub server: String,
    pub why: Why,
}

/// Why a member takes no part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// Its server was not reached.
    Unreached(String),
    /// Its service does not run, and has this state in systemd.
    Service(String),
    /// It runs, and does not answer.
    Unresponsive(String),
    /// It does not answer, and the clock of its server explains that.
    Clock(FarOff),
    /// It answers, and knows no leader.
    NoLeader,
    /// It answers as the member of another server, whose data it has.
    Copied(String),
}

impl Down {
    /// Whether a longer wait is of no use. A running member may still recover, and this run brings up the members of `coming`.
    pub fn stays_down(&self, coming: &BTreeSet<String>) -> bool {
        match &self.why {
            Why::Unreached(_) | Why::Copied(_) | Why::Clock(_) => true,
            Why::Service(_) => !coming.contains(&self.server),
            Why::Unresponsive(_) | Why::NoLeader => false,
        }
    }
}

impl fmt::Display for Down {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = &self.server;
        match &self.why {
            Why::Unreached(error) => write!(f, "{server}: the server could not be reached ({error})"),
            Why::Service(state) => write!(f, "{server}: its service is {state}"),
            Why::Unresponsive(error) => write!(f, "{server}: its etcd does not answer ({error})"),
            Why::Copied(from) => write!(
                f,
                "{server}: its etcd has a copy of the data of {from}, and runs as that member"
            ),
            Why::Clock(far_off) => write!(f, "{server}: {far_off}"),
            Why::NoLeader => write!(f, "{server}: its etcd is running, but has no leader"),
        }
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
pub struct Standing {
    /// Those that take no part.
    pub down: Vec<Down>,
    /// The servers of those that vote. A voter that is not in the configuration has no name.
    voters: Vec<Option<String>>,
    /// Whether a member that answers knows a leader.
    led: bool,
}

impl Standing {
    /// `listed` is what the member list says: the server of each member, and whether it votes. Without a list every server counts as a voter's.
    fn new(servers: Vec<String>, listed: Option<Vec<(Option<String>, bool)>>, mut down: Vec<Down>) -> Self {
        let Some(listed) = listed else {
            let voters = servers.into_iter().map(Some).collect();
            return Self {
                down,
                voters,
                led: false,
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
            led: false,
        }
    }

    /// Whether they have a quorum, if what was reached tells.
    pub fn has_quorum(&self) -> Option<bool> {
        let (all, well) = self.voters();
        let unreached = { self.down.iter() }.filter(|one| matches!(one.why, Why::Unreached(_)));
        let unreached = unreached.filter(|one| self.voters.iter().any(|name| name.as_ref() == Some(&one.server)));
        let leaderless = self.down.iter().any(|one| one.why == Why::NoLeader);
        let voters = SeenVoters {
            all,
            well,
            unreached: unreached.count(),
            leader: (self.led || leaderless).then_some(self.led),
        };
        voters.have_quorum()
    }

    /// Whether enough members answer to elect a leader.
    pub fn may_elect(&self) -> bool {
        let (all, well) = self.voters();
        well + self.down.iter().filter(|one| one.why == Why::NoLeader).count() >= quorum(all)
    }

    /// How many vote, and how many of them take part.
    pub fn voters(&self) -> (usize, usize) {
        self.without("")
    }

    /// The same without the member on this server.
    pub fn without(&self, server: &str) -> (usize, usize) {
        let others = { self.voters.iter() }.filter(|name| name.as_deref() != Some(server));
        let well = |name: &&Option<String>| {
            name.as_ref()
                .is_some_and(|name| self.down.iter().all(|one| one.server != *name))
        };
        (others.clone().count(), others.filter(well).count())
    }
}

/// Whether a member takes part.
enum Part {
    /// It answers, and with this ID.
    Yes(String, Box<Api>, u64),
    /// It runs, and could not be asked.
    Runs,
    No(Down),
}

/// Asks every server of the cluster at once. Without a way to talk to etcd, the services alone are looked at.
pub(crate) async fn who_is_down(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> Standing {
    let asked = cluster.servers.iter().map(|(name, server)| async move {
        let down = |why| {
            Part::No(Down {
                server: name.clone(),
                why,
            })
        };
        let answered = match etcd_client {
            Some(etcd_client) => Some(etcd_client.ask(name, QUESTION).await),
            None => None,
        };
        let status_error = match answered {
            Some(Ok((api, status))) if status.has_leader() => {
                return Part::Yes(name.clone(), Box::new(api), status.member_id);
            }
            Some(Ok(_)) => return down(Why::NoLeader),
            Some(Err(EtcdClientError::Connections(error @ ConnectionError::Connect(_)))) => {
                return down(Why::Unreached(error.to_string()));
            }
            Some(Err(EtcdClientError::Clock(far_off))) => return down(Why::Clock(far_off)),
            Some(Err(error)) => Some(error.to_string()),
            None => None,
        };
        let host = match connections.connect(server, QUESTION, false).await {
            Ok(host) => host,
            Err(error) => return down(Why::Unreached(error.to_string())),
        };
        let script = Script::new("looking whether the member runs")
            .timeout(QUESTION)
            .set("unit", unit)
            .line("tell unit.ActiveState \"$(service_value ActiveState \"$unit\" 2>/dev/null)\"");
        let output = host.run_checked(&script).await.ok();
        let service = output.as_ref().map_or(ServiceState::named(None), ServiceState::of);
        // A member that rejects its peers' certificates may never begin to serve.
        if status_error.is_some()
            && cluster.tls_enabled()
            && let Some(far_off) = FarOff::on(&host, name).await
        {
            return down(Why::Clock(far_off));
        }
        match (service.name(), status_error) {
            (_, None) if service.is_up() => Part::Runs,
            (_, Some(error)) if service.is_up() => down(Why::Unresponsive(error)),
            (Some(state), _) => down(Why::Service(state.to_owned())),
            (None, status_error) => down(Why::Unresponsive(status_error.unwrap_or_default())),
        }
    });
    let (mut answers, mut down) = (Vec::new(), Vec::new());
    for part in join_all(asked).await {
        match part {
            Part::Yes(name, api, id) => answers.push((name, api, id)),
            Part::No(one) => down.push(one),
            Part::Runs => {}
        }
    }
    if let Some(etcd_client) = etcd_client {
        etcd_client.know(answers.iter().map(|(name, _, id)| (*id, name)));
    }
    let led = !answers.is_empty();
    let members = match answers.first() {
        Some((_, api, _)) => api.members(QUESTION).await.ok(),
        None => None,
    };
    let names = etcd_client
        .zip(members.as_ref())
        .map(|(etcd_client, members)| etcd_client.names_of(members));
    let names = names.unwrap_or_default();
    down.extend(answers.into_iter().filter_map(|(server, _, id)| {
        let Damage::Copied { from } = copied(&server, id, &names)? else {
            return None;
        };
        let why = Why::Copied(from);
        Some(Down { server, why })
    }));
    down.sort_by(|one, other| one.server.cmp(&other.server));
    let listed = members.map(|members| {
        let listed = members.iter().map(|one| (names.get(&one.id).cloned(), !one.is_learner));
        listed.collect()
    });
    Standing {
        led,
        ..Standing::new(cluster.servers.keys().cloned().collect(), listed, down)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(server: &str) -> Down {
        Down {
            server: server.to_owned(),
            why: Why::Service("inactive".to_owned()),
        }
    }

    #[test]
    fn a_server_without_a_member_counts_as_none() {
        let servers = || ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let voter = |name: &str| (Some(name.to_owned()), true);
        let listed = vec![voter("a"), voter("b"), voter("c"), (Some("d".to_owned()), false)];
        let all = vec![down("c"), down("d"), down("e")];
        let standing = Standing::new(servers(), Some(listed.clone()), all.clone());
        assert_eq!(standing.down, [down("c"), down("d")], "e has no member");
        assert_eq!(standing.voters(), (3, 2));
        assert_eq!([standing.without("c"), standing.without("a")], [(2, 2), (2, 1)]);

        // A member that can't be told from others may be the one on any server.
        let unnamed = [listed, vec![(None, true)]].concat();
        let standing = Standing::new(servers(), Some(unnamed), all.clone());
        assert_eq!((standing.down.len(), standing.voters()), (3, (4, 2)));
        assert_eq!(Standing::new(servers(), None, all).voters(), (5, 2), "without a list");
    }

    #[test]
    fn a_server_that_was_not_reached_takes_no_quorum_away() {
        let with = |server: &str, why| Down {
            server: server.to_owned(),
            why,
        };
        let unreached = |server| with(server, Why::Unreached("no answer".to_owned()));
        let standing = |led, down: &[Down]| {
            let servers = ["a", "b", "c"].map(str::to_owned).to_vec();
            let all = Standing::new(servers, None, down.to_vec());
            Standing { led, ..all }.has_quorum()
        };
        assert_eq!(
            standing(true, &[down("a"), unreached("b")]),
            Some(true),
            "c has a leader"
        );
        assert_eq!(standing(false, &[down("a"), unreached("b"), unreached("c")]), None);
        let leaderless = with("c", Why::NoLeader);
        assert_eq!(
            standing(false, &[unreached("a"), unreached("b"), leaderless]),
            Some(false)
        );
        assert_eq!(standing(false, &[down("a"), down("b"), unreached("c")]), Some(false));
    }
}
