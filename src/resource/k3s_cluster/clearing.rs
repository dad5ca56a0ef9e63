//! Servers that leave the map: whether they may, asked before anything is written, and what is taken away there afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use async_trait::async_trait;

use super::refusals::Refusal;
use super::warnings::Warning;
use super::{Decoded, FOUNDED, K3sClusterResource, decoded};
use crate::etcd::wal::HAS_LOG;
use crate::host::{MOUNTS, Script, ServiceState};
use crate::membership::k3s::Data;
use crate::membership::vacating::VacatingRefusal;
use crate::membership::whereabouts::{Machine, Misplaced, Server};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use crate::reconcile::clear::{Clear, Cleared, Failure, Left, Members};
use crate::shared::k3s::model::K3sClusterModel;
use crate::shared::k3s::observe::{Observation, observe};
use crate::shared::k3s::{DATA, etcd_client, unit};
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::survey::{Survey, survey_as};
use crate::shared::model::cluster::ClusterModel;
use crate::shared::model::renamed;
use crate::shared::schema::k3s::K3S_CLUSTER;
use crate::shared::servers::connections::Connections;
use crate::shared::servers::each::{Each, on_each, stamp};
use crate::shared::servers::mounted;
use crate::shared::servers::whereabouts;
use crate::topology::{ClusterName, translation};

/// How long a plan waits for a machine that may hold another name's k3s.
const QUESTION: Duration = Duration::from_secs(10);

/// A cluster as its state has it.
pub(super) struct Before {
    pub(super) decoded: Decoded,
    founded: bool,
}

impl Before {
    /// Reads the state. `None` if there is none.
    pub(super) fn of(prior: &Value) -> Option<Self> {
        if prior.is_null() {
            return None;
        }
        Some(Self {
            decoded: decoded(prior, prior.get(K3S_CLUSTER.addresses()), &mut Diagnostics::new())?,
            founded: prior.known(K3S_CLUSTER.founding()) == Some(FOUNDED),
        })
    }

    /// The name of the server that a machine's member is of. Servers that were made by an earlier version have its address alone.
    fn name_of(&self, machine: &Machine) -> Option<String> {
        let said = machine.member.as_ref()?;
        let Some(address) = said.strip_prefix('@') else {
            return Some(said.clone());
        };
        let mut members = self.decoded.translation.iter().flat_map(|all| all.members());
        let found = members.find(|(_, own)| own.to_string() == address);
        found.map(|(name, _)| name.to_string())
    }

    pub(super) async fn survey(&self, connections: &Connections, etcd: &ClusterModel) -> Option<Survey> {
        let Decoded {
            cluster,
            topology,
            translation,
            ..
        } = &self.decoded;
        let tls = etcd_client::borrowed(connections, cluster, "").await?;
        let etcd_client = EtcdClient::new(connections, etcd, topology, Some(tls)).by_address(translation.as_ref()?);
        survey_as(&etcd_client, "", None, topology).await
    }
}

/// The servers of a map with the machines that answered.
pub(super) fn places(
    decoded: &Decoded,
    prior: &Value,
    before: Option<&Before>,
    observed: &Each<Observation>,
) -> BTreeMap<String, Server> {
    let moved = |name: &str| {
        let there = prior.get(K3S_CLUSTER.servers()).entry(name);
        there.is_null()
    };
    whereabouts::servers(&decoded.topology, moved, |name| {
        let seen = observed.get(name)?.as_ref().ok()?;
        let mut machine = seen.machine.clone();
        let holds = seen.holding.runs || seen.holding.data == Data::Etcd;
        let ours = seen.holding.id.as_deref() == Some(decoded.cluster.id());
        machine.member = before
            .filter(|_| holds && ours)
            .and_then(|before| before.name_of(&machine));
        Some(machine)
    })
}

/// Refuses a plan that gives a name to the machine that holds another name's k3s: that one would be deleted before the update could refuse.
pub(super) async fn refuse_shifted(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let shifted = renamed::shifted(prior, planned);
    if shifted.is_empty() {
        return None;
    }
    let before = Before::of(prior).filter(|before| before.founded)?;
    let cluster = &before.decoded.cluster;
    let mut asked = cluster.servers.clone();
    asked.retain(|name, _| shifted.values().any(|other| other == name));
    let observed = on_each(connections, &asked, QUESTION, false, |_, host| async move {
        observe(&host, cluster).await
    })
    .await;
    let there = places(&before.decoded, prior, Some(&before), &observed);
    let wrong = shifted.into_iter().filter(|(_, other)| {
        let machine = there.get(other).and_then(|server| server.machine.as_ref());
        machine.is_some_and(|machine| machine.member.as_ref() == Some(other))
    });
    let wrong: BTreeMap<_, _> = wrong
        .map(|(name, other)| (name, vec![Misplaced::OtherMember(other)]))
        .collect();
    (!wrong.is_empty()).then(|| whereabouts::refusal(&cluster.name, &wrong, &renamed::models(planned)))
}

/// One error for all servers that may not leave the map.
pub(super) fn refusal(cluster: &K3sClusterModel, refused: &BTreeMap<String, VacatingRefusal>) -> Option<Diagnostic> {
    let refused: Vec<(&String, &VacatingRefusal)> = refused.iter().collect();
    let &(first, reason) = refused.first()?;
    let mut detail = String::from("Nothing was changed on any server.\n\n");
    for (name, refusal) in &refused {
        let _ = writeln!(detail, "Server {name} can't leave: {refusal}.");
    }
    let _ = write!(
        detail,
        "\nk3s leaves before its server does. If its etcd_k3s_server has `create_before_destroy`, remove that in one apply, and the server in the \
         next. If no state has the etcd_k3s_server any more, put server {first} back into `servers`. Add an etcd_k3s_server for it, and apply. That \
         takes over the k3s that runs there. Then remove both, and apply."
    );
    let listed = refused.iter().find_map(|(name, refusal)| match refusal {
        VacatingRefusal::Listed(id) => Some((name, id)),
        _ => None,
    });
    if let Some((name, id)) = listed {
        let tls = format!("{DATA}/server/tls/etcd");
        let other = cluster.servers.keys().next().map_or("another server", String::as_str);
        let _ = write!(
            detail,
            "\nOr remove the member of {name} by hand. Run as root on {other}:\n  etcdctl --endpoints=https://127.0.0.1:2379 \
             --cacert={tls}/server-ca.crt --cert={tls}/client.crt --key={tls}/client.key member remove {id:x}\nThen apply again: what is \
             left of k3s on {name} is stopped, and its data is kept there."
        );
    }
    let summary = match refused.as_slice() {
        [(name, _)] => format!("The cluster is still in use on server {name}"),
        _ => "The cluster is still in use on servers that are to go".to_owned(),
    };
    let error = Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers());
    Some(error.coded(Some(reason.into())))
}

impl K3sClusterResource {
    /// Refuses to take the translation away under another program than k3s. All servers are asked first: one that is cleared would lose its peers.
    pub(super) async fn refuse_in_use(&self, cluster: &K3sClusterModel, within: Duration) -> Option<Diagnostic> {
        let service = cluster.service();
        if service == "k3s.service" || cluster.datastore.is_some() {
            return None;
        }
        let script = &Script::new("looking for the service on the translation")
            .set("unit", service)
            .line("tell ActiveState \"$(service_value ActiveState \"$unit\")\"");
        let asked = on_each(
            &self.connections,
            &cluster.servers,
            within,
            false,
            |_, host| async move { host.run_checked(script).await },
        )
        .await;
        let running = asked
            .into_iter()
            .filter(|(_, seen)| seen.as_ref().is_ok_and(|seen| !ServiceState::of(seen, "").is_stopped()));
        let running: Vec<String> = running.map(|(name, _)| name).collect();
        (!running.is_empty()).then(|| Refusal::ServiceRunning { service, running }.into())
    }
}

/// A cluster as its state has it.
pub(super) struct Clearing<'a> {
    pub resource: &'a K3sClusterResource,
    pub prior: &'a Value,
    pub cluster: &'a K3sClusterModel,
    pub within: Duration,
}

#[async_trait]
impl Clear for Clearing<'_> {
    async fn founded(&self) -> Option<bool> {
        self.resource.founded(self.prior).await
    }

    async fn clear(&self, names: &BTreeSet<String>, members: Members) -> BTreeMap<String, Result<Cleared, Failure>> {
        let table = ClusterName::parse(&self.cluster.name).map(|name| translation::table_name(&name));
        let data = match members {
            Members::Refuse => "refuse",
            Members::RefuseRunning => "aside",
            Members::Take => "take",
        };
        let script = &Script::new("taking the cluster off the server")
            .set("cluster", &self.cluster.name)
            .set("id", self.cluster.id())
            .set("table", table.unwrap_or_default())
            .set("stamp", stamp())
            .set("data", data)
            .line(MOUNTS)
            .line(HAS_LOG)
            .line(include_str!("../../shared/k3s/remove.sh"))
            .line(include_str!("clear.sh"));
        let mut servers = self.cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let cleared = on_each(
            &self.resource.connections,
            &servers,
            self.within,
            false,
            |_, host| async move {
                let output = host.run_checked(script).await?;
                Ok(Cleared {
                    runs: output.value("runs").is_some(),
                    holds: output.value("holds").map(|_| DATA.to_owned()),
                    other: output.value("other").map(str::to_owned),
                    anothers: None,
                    data_left_at: output.value("kept").map(str::to_owned),
                    mounted: mounted::read(&output),
                })
            },
        );
        cleared
            .await
            .into_iter()
            .map(|(name, outcome)| (name, outcome.map_err(Failure::from)))
            .collect()
    }
}

/// The errors and warnings about servers that were to be cleared.
pub(super) fn explain(cluster: &K3sClusterModel, left: &[(String, Left)]) -> Diagnostics {
    let all = left.iter().flat_map(|(name, left)| match left {
        Left::Cleared(cleared) => of_cleared(name, cleared),
        Left::Behind(why) => vec![not_cleared(cluster, name, why)],
        Left::Failed(why) => vec![error(name, format!("Server {name} could not be cleared"), why.clone())],
        Left::Untouched(why) => vec![remains_of(name, &why.to_string())],
    });
    all.collect()
}

fn of_cleared(name: &str, cleared: &Cleared) -> Vec<Diagnostic> {
    let mut all = Vec::new();
    if cleared.runs {
        all.push(Refusal::ServerStillInUse { name }.into());
    }
    if let Some(detail) = mounted::refusal(name, &cleared.mounted, "k3s is stopped there.") {
        all.push(error(name, format!("Server {name} could not be cleared"), detail));
    }
    if cleared.holds.is_some() {
        all.push(Refusal::ServerStillHoldsData { name }.into());
    }
    if let Some(path) = &cleared.data_left_at {
        all.push(Warning::DataKept { name, path }.into());
    }
    if let Some(other) = &cleared.other {
        all.push(Warning::ServerOfAnotherCluster { name, other }.into());
    }
    all
}

fn error(server: &str, summary: String, detail: String) -> Diagnostic {
    Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry(server))
}

fn remains_of(name: &str, why: &str) -> Diagnostic {
    let detail =
        format!("The rest of k3s there was not touched: {why}. Server {name} stays in the state. Apply again.");
    Diagnostic::error(format!("Server {name} could not be cleared"), detail).at(K3S_CLUSTER.servers())
}

fn not_cleared(cluster: &K3sClusterModel, name: &str, why: &str) -> Diagnostic {
    let command = unit::put_away(&cluster.name);
    Warning::ServerNotCleared { name, command, why }.into()
}
