//! The warnings about a cluster in every plan: no quorum, alarms, a process that keeps exiting. The same for etcd as a service of its own and for the
//! etcd in k3s.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::down::{Standing, lines, who_is_down};
use super::etcd_client::EtcdClient;
use super::log;
use crate::etcd::api::{Api, Member, Status};
use crate::host::{Host, by_hand};
use crate::membership::damage::{Damage, Remedy};
use crate::membership::quorum;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::shared::k3s::DATA;
use crate::shared::model::cluster::ClusterModel;
use crate::shared::schema::member::MEMBER;
use crate::shared::servers::connections::Connections;

const QUESTION: Duration = Duration::from_secs(5);

/// The program that runs the members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A service for each member.
    Etcd,
    /// k3s, with etcd in it.
    K3s,
}

impl Kind {
    fn cluster(self) -> &'static str {
        match self {
            Self::Etcd => "cluster",
            Self::K3s => "k3s cluster",
        }
    }

    /// The process on a server.
    fn process(self) -> &'static str {
        match self {
            Self::Etcd => "The member",
            Self::K3s => "k3s",
        }
    }

    /// The block of the cluster.
    pub fn cluster_block(self) -> &'static str {
        match self {
            Self::Etcd => "etcd_cluster",
            Self::K3s => "etcd_k3s_cluster",
        }
    }

    /// The guide that says how data comes back.
    pub fn recovery_guide(self) -> &'static str {
        match self {
            Self::Etcd => "the guide on disaster recovery",
            Self::K3s => "the guide on k3s",
        }
    }

    /// The resource type of such a member.
    pub fn block(self) -> &'static str {
        match self {
            Self::Etcd => "etcd_member",
            Self::K3s => "etcd_k3s_server",
        }
    }

    fn renews(self) -> &'static str {
        match self {
            Self::Etcd => {
                "`terraform apply` renews them first, which needs no restart, and then makes all other changes."
            }
            Self::K3s => "k3s renews them when it starts. `terraform apply` restarts it on each server with such.",
        }
    }

    fn lost_for_good(self) -> &'static str {
        match self {
            Self::Etcd => "If servers are gone for good, see the guide on disaster recovery.",
            Self::K3s => "If servers are gone for good, see \"Go on from one server\" in the guide on k3s.",
        }
    }

    fn full_database(self) -> String {
        match self {
            Self::Etcd => "see the guide on a full database.".to_owned(),
            Self::K3s => format!(
                "k3s makes room and disarms the alarm when it starts. Run `{}` on one server after the other.",
                by_hand::restart("k3s")
            ),
        }
    }
}

/// The cluster to check for warnings.
pub struct ClusterComplaints<'a> {
    /// The connections to the servers.
    pub connections: &'a Connections,
    /// The cluster, as those see it that talk to etcd.
    pub cluster: &'a ClusterModel,
    /// Its name, as its user wrote it.
    pub name: &'a str,
    /// The client for the members.
    pub etcd_client: &'a EtcdClient<'a>,
    /// The service that runs the member on each server.
    pub unit: String,
    /// The program that runs the members.
    pub kind: Kind,
}

impl ClusterComplaints<'_> {
    /// How the members are.
    pub async fn standing(&self) -> Standing {
        who_is_down(Some(self.etcd_client), self.connections, self.cluster, &self.unit).await
    }

    /// A warning if the cluster has no quorum.
    pub async fn quorum(&self) -> Option<Diagnostic> {
        self.lack(&self.standing().await)
    }

    /// A warning if the cluster is known to have no quorum. Once for a cluster and run.
    pub fn lack(&self, standing: &Standing) -> Option<Diagnostic> {
        if standing.has_quorum() != Some(false) || !self.says_first("quorum") {
            return None;
        }
        let (voters, well) = standing.voters();
        let needed = quorum(voters);
        let detail = format!(
            "{well} of its {voters} members are healthy, and {needed} are needed. Nothing can be written. Bring these back:{}\n\n\
             `terraform apply` starts members that were stopped. {}",
            lines(&standing.down),
            self.kind.lost_for_good()
        );
        let summary = format!("The {} {} has no quorum", self.kind.cluster(), self.name);
        Some(Diagnostic::warning(summary, detail).at(MEMBER.cluster()))
    }

    /// Of a member that answers: whether it knows no leader, or an alarm.
    pub async fn of_status(&self, api: &Api, status: &Status) -> Diagnostics {
        if !status.has_leader() {
            return self.quorum().await.into_iter().collect();
        }
        if status.errors.is_empty() {
            return Diagnostics::new();
        }
        self.alarms(api).await.into_iter().collect()
    }

    /// A warning if this member and another one each have a quorum of their own, as after `--force-new-cluster`. Once for a cluster and run.
    /// Only the servers that `members` lacks are asked, so a healthy cluster costs nothing.
    pub async fn of_split(&self, api: &Api, members: &[Member]) -> Option<Diagnostic> {
        if members.is_empty() {
            return None;
        }
        let listed: BTreeSet<String> = self.etcd_client.names_of(members).into_values().collect();
        let unlisted = self.cluster.servers.keys().filter(|name| !listed.contains(*name));
        let asked = unlisted.map(|name| async move {
            let answer = self.etcd_client.ask(name, QUESTION).await.ok();
            let (other, status) = answer.filter(|(_, status)| status.has_leader())?;
            other.confirm_quorum(QUESTION).await.ok()?;
            // Asked again: the other one may have joined a moment ago.
            api.confirm_quorum(QUESTION).await.ok()?;
            let members = api.members(QUESTION).await.ok()?;
            members
                .iter()
                .all(|one| one.id != status.leader)
                .then_some(name.as_str())
        });
        let apart: Vec<&str> = join_all(asked).await.into_iter().flatten().collect();
        if apart.is_empty() || !self.says_first("split") {
            return None;
        }
        let detail = format!(
            "One part has {}, and the other part has {}. Each has a leader and accepts writes, so their data differs. That happens after \
             `--force-new-cluster` or a restore on one server. No apply joins them: you have to choose whose data stays. Follow \"A cluster that is \
             split\" in the guide on troubleshooting.",
            Vec::from_iter(listed).join(", "),
            apart.join(", "),
        );
        let summary = format!("The {} {} is split", self.kind.cluster(), self.name);
        Some(Diagnostic::warning(summary, detail).at(MEMBER.cluster()))
    }

    /// A warning for the alarms that are raised. Once for a cluster and run.
    async fn alarms(&self, api: &Api) -> Option<Diagnostic> {
        let (alarms, members) = tokio::join!(api.alarms(QUESTION), api.members(QUESTION));
        let alarms = alarms.ok().filter(|alarms| !alarms.is_empty())?;
        if !self.says_first("alarms") {
            return None;
        }
        let names: BTreeMap<u64, String> = self.etcd_client.names_of(&members.unwrap_or_default());
        let raised: Vec<String> = alarms
            .iter()
            .map(|(id, alarm)| {
                let who = names
                    .get(id)
                    .cloned()
                    .unwrap_or_else(|| format!("the member with the ID {id:x}"));
                format!("\n  {who}: {alarm}")
            })
            .collect();
        let detail = format!(
            "etcd has raised:{}\n\nWith NOSPACE the cluster refuses writes: {} With CORRUPT the data of members \
             differ: see the guide on troubleshooting.",
            raised.concat(),
            self.kind.full_database()
        );
        let summary = format!("The {} {} has an alarm", self.kind.cluster(), self.name);
        Some(Diagnostic::warning(summary, detail).at(MEMBER.cluster()))
    }

    /// A warning if certificates of the member on this server have ended. Once for a cluster and run.
    pub fn of_ended(&self, server: &str, ended: &BTreeMap<&'static str, OffsetDateTime>) -> Option<Diagnostic> {
        if ended.is_empty() || !self.says_first("expired") {
            return None;
        }
        let lines = ended.iter().map(|(purpose, end)| {
            let end = end.format(&Rfc3339).unwrap_or_default();
            format!("\n  its certificate for {purpose}: {end}")
        });
        let detail = format!(
            "The member on server {server} has expired certificates, and others of the cluster may have them too:{}\n\nNew connections fail \
             until they are renewed, also those of this provider. {}",
            lines.collect::<String>(),
            self.kind.renews()
        );
        let summary = format!("Certificates of the {} {} have expired", self.kind.cluster(), self.name);
        Some(Diagnostic::warning(summary, detail).at(MEMBER.cluster()))
    }

    /// Of a server whose process ends again and again.
    pub async fn of_end(&self, host: &Host, server: &str) -> Diagnostic {
        let found = log::read(host, &self.unit).await;
        let advice = match found.damage {
            Some(damage) => format!("\n{}", self.replacing(server, &damage).await),
            None => String::new(),
        };
        let detail = format!(
            "systemd starts it again and again. The last lines of its log:\n{}{advice}",
            found.lines
        );
        let summary = format!("{} on server {server} ends again and again", self.kind.process());
        Diagnostic::warning(summary, detail).at(MEMBER.server())
    }

    /// How to repair the data of the member on this server, and whether that is safe now.
    pub async fn replacing(&self, server: &str, damage: &Damage) -> String {
        let (others, well) = self.standing().await.without(server);
        let block = self.kind.block();
        let advice = damage.advice(&Remedy::Replace { block, server }, others, well);
        match (self.kind, damage) {
            (Kind::K3s, Damage::Doubled { .. }) => format!("{advice} The data directory is {DATA}/server/db/etcd."),
            _ => advice,
        }
    }

    fn says_first(&self, what: &'static str) -> bool {
        self.connections.session(self.cluster.token()).says_first(what)
    }
}
