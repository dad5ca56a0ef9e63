//! Performs the steps of a k3s server's leaving: its etcd member out of the cluster first, then k3s off the server. [`crate::reconcile::leave`] says
//! which step and when.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;

use super::install::stop_joining;
use super::model::K3sServerModel;
use super::thing;
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::host::{Host, MOUNTS, RunError, Script};
use crate::membership::incarnation::Incarnation;
use crate::membership::k3s::Data;
use crate::membership::leaving::{ClusterPlan, Fate, Leaving, LeavingRefusal};
use crate::membership::member_list::MemberList;
use crate::reconcile::leave::{self, Backend, DesiredState, Obstacle, WithoutMember};
use crate::reconcile::limits::Limits;
use crate::shared::k3s::peers::delete_object;
use crate::shared::k3s::{etcd_client, observe};
use crate::shared::members::etcd_client::EtcdClient;
use crate::shared::members::leaving::{Departed, StepError, not_healthy, reach, try_to_hand_over};
use crate::shared::members::list_changes::until_listed;
use crate::shared::members::survey::{Survey, survey_as};
use crate::shared::members::turn::take_lock;
use crate::shared::model::cluster::ClusterModel;
use crate::shared::ownership::claim::InCluster;
use crate::shared::servers::connections::{ConnectionError, Connections};
use crate::shared::servers::each::stamp;
use crate::topology::{Topology, Translation};

const QUESTION: Duration = Duration::from_secs(5);

pub(crate) struct Leave<'a> {
    pub connections: &'a Connections,
    pub server: &'a K3sServerModel,
    topology: &'a Topology,
    /// None if k3s has no etcd of its own.
    translation: Option<&'a Translation>,
    /// The same cluster as those see it that talk to etcd.
    etcd: &'a ClusterModel,
    limits: Limits,
    /// The object of Terraform's that is deleted.
    object: Option<Incarnation>,
    reached: OnceLock<Result<Host, ConnectionError>>,
    etcd_client: Mutex<Option<Arc<EtcdClient<'a>>>>,
}

#[async_trait]
impl Backend for Leave<'_> {
    type Survey = Survey;
    type Lock = Lock;
    type Outcome = Departed;
    type Error = StepError;

    async fn reach(&self) -> Result<(), StepError> {
        let Some(server) = self.server.cluster.servers.get(&self.server.server) else {
            return Ok(());
        };
        let reached = reach(self.connections, server, &self.limits).await?;
        self.reached.get_or_init(|| reached);
        Ok(())
    }

    async fn survey(&self) -> Option<Survey> {
        survey_as(
            self.etcd_client().await?.as_ref(),
            &self.server.server,
            None,
            self.topology,
        )
        .await
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.list.clone()
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<Lock, StepError> {
        take_lock(survey, limits.deadline).await.map_err(StepError::Turn)
    }

    fn waits(&self, refusal: &LeavingRefusal) {
        tracing::info!(server = self.server.server, %refusal, "waiting to leave");
    }

    async fn without_member(&self, servers: &BTreeSet<String>) -> WithoutMember {
        let cluster = &self.server.cluster;
        let asked = cluster.servers.iter().filter(|(name, _)| servers.contains(*name));
        let asked = asked.map(|(name, server)| async move {
            let host = self.connections.connect(server, QUESTION, false).await.ok()?;
            let seen = observe::observe(&host, cluster).await.ok()?;
            // Without data of its own, one counts once it is ready.
            let ready = self.translation.is_some() || seen.holding.founded;
            let holds = (seen.holding.runs && ready) || (seen.holding.data != Data::Empty && !seen.resting);
            (!holds || seen.left_running).then(|| (name.clone(), seen.resting))
        });
        let (servers, rest): (_, Vec<bool>) = join_all(asked).await.into_iter().flatten().unzip();
        WithoutMember {
            servers,
            rests: rest.contains(&true),
        }
    }

    async fn has_successor(&self, survey: Option<&Survey>) -> Result<bool, StepError> {
        let own = self.object.as_ref();
        let survey = survey.filter(|_| !matches!(self.reached.get(), Some(Ok(_))));
        let thing = thing(self.server.cluster.id(), &self.server.server);
        let known = self
            .in_cluster()
            .is_superseded(self.connections, &thing, own, survey)
            .await;
        known.map_err(StepError::Owner)
    }

    /// Removal of the member deletes nothing on the server, and k3s' folders may well have volumes mounted below while it runs.
    async fn may_be_taken_off(&self) -> Result<(), StepError> {
        Ok(())
    }

    async fn hand_over(&self, survey: &Survey) {
        try_to_hand_over(self.etcd_client().await.as_deref(), survey).await;
    }

    async fn close_stale_connections(&self, survey: &Survey) {
        if survey.list.own().is_some_and(|own| !own.healthy) {
            etcd_client::end_stale_connections(self.connections, &self.server.cluster, self.translation, &survey.names)
                .await;
        }
    }

    async fn remove(&self, survey: &Survey, id: u64, limits: &Limits) -> Result<(), StepError> {
        if let Some(Ok(host)) = self.reached.get()
            && let Err(error) = host.run_checked(&stop_joining(&self.server.cluster.name)).await
        {
            // The member of a broken server has to leave all the same.
            tracing::debug!(%error, "k3s may keep its joining permit");
        }
        let gone = |members: &[Member]| members.iter().all(|one| one.id != id);
        let remove = || survey.api.member_remove(id, QUESTION);
        let mend = || {
            etcd_client::end_stale_connections(self.connections, &self.server.cluster, self.translation, &survey.names)
        };
        let removed = until_listed(self.connections, limits.deadline, survey.others(), gone, remove, mend);
        let in_cluster = self.in_cluster();
        let (outcome, ()) = tokio::join!(removed, in_cluster.forget(&survey.api, id));
        outcome.map_err(StepError::Unlisted)
    }

    async fn off_the_server(&self, how: &Leaving) -> Result<Departed, StepError> {
        let outcome = match self.reached.get() {
            Some(Ok(host)) => self.take_off(host, how).await.map_err(StepError::Run),
            Some(Err(error)) => Ok(Departed::unreached(how, error)),
            None => Ok(Departed::Gone),
        };
        if !matches!(how, Leaving::Rest | Leaving::LeaveRunning) && self.server.has_agent() {
            self.delete_node().await;
        }
        outcome
    }
}

impl<'a> Leave<'a> {
    pub(crate) fn new(
        (connections, limits, object): (&'a Connections, Limits, Option<Incarnation>),
        (server, topology): (&'a K3sServerModel, &'a Topology),
        translation: Option<&'a Translation>,
        etcd: &'a ClusterModel,
    ) -> Self {
        Self {
            connections,
            server,
            topology,
            translation,
            etcd,
            limits,
            object,
            reached: OnceLock::new(),
            etcd_client: Mutex::default(),
        }
    }

    /// Takes it out of its cluster and off its server. A server that can't be reached is left as it is.
    pub(crate) async fn run(&self, fate: Fate, plan: ClusterPlan) -> Result<Departed, Obstacle<StepError>> {
        let cluster = &self.server.cluster;
        if !cluster.servers.contains_key(&self.server.server) {
            return Ok(Departed::Gone);
        }
        let desired = DesiredState {
            server: self.server.server.clone(),
            servers: cluster.servers.keys().cloned().collect(),
            fate,
            cluster: plan,
        };
        let session = self.connections.session(cluster.id());
        match self.translation {
            Some(_) => leave::leave(self, &session, &desired, &self.limits).await,
            // Its data is not on the server, and it is in no member list.
            None => leave::off_the_server(self, &session, &desired, &self.limits).await,
        }
    }

    /// The members that are not healthy, if the obstacle waits for them.
    pub(crate) async fn not_healthy(&self, obstacle: &Obstacle<StepError>) -> String {
        not_healthy(
            obstacle,
            (self.connections, self.etcd, "k3s.service"),
            self.etcd_client(),
        )
        .await
    }

    pub(crate) fn is_reached(&self) -> bool {
        matches!(self.reached.get(), Some(Ok(_)))
    }

    /// Talks to the members with a certificate that any server lends.
    async fn etcd_client(&self) -> Option<Arc<EtcdClient<'a>>> {
        let known = || self.etcd_client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(etcd_client) = known().clone() {
            return Some(etcd_client);
        }
        let all = self.translation?;
        let tls = etcd_client::borrowed(self.connections, &self.server.cluster, &self.server.server).await?;
        let etcd_client = EtcdClient::new(self.connections, self.etcd, self.topology, Some(tls)).by_address(all);
        let etcd_client = Some(Arc::new(etcd_client));
        known().clone_from(&etcd_client);
        etcd_client
    }

    fn in_cluster(&self) -> InCluster<'_> {
        InCluster {
            cluster: &self.server.cluster.name,
            server: &self.server.server,
        }
    }

    async fn take_off(&self, host: &Host, how: &Leaving) -> Result<Departed, RunError> {
        let mode = self.server.on_destroy.as_deref().unwrap_or("keep_data");
        let script = Script::new("taking k3s off the server")
            .set("cluster", &self.server.cluster.name)
            .set("stamp", stamp())
            .set("mode", mode)
            .line(MOUNTS)
            .line(include_str!("../../shared/k3s/remove.sh"));
        let script = match how {
            Leaving::Rest => script.line("rest_k3s \"$cluster\" \"$mode\""),
            Leaving::LeaveRunning => script.line("leave_running \"$cluster\" \"$mode\""),
            // The cluster lives on, perhaps only on servers that its state does not have. It must not look as if it was never founded.
            Leaving::Remove => script
                .set("id", self.server.cluster.id())
                .line("remove_k3s \"$cluster\" \"$stamp\" \"$mode\"")
                .line("if [ -d \"$etc\" ]; then write_text \"$etc/founded\" \"$id\"; fi"),
            _ => script.line("remove_k3s \"$cluster\" \"$stamp\" \"$mode\""),
        };
        let output = host.run_checked(&script).await?;
        if output.value("runs").is_some() {
            return Ok(Departed::Runs);
        }
        Ok(Departed::of_removal(&output))
    }

    /// Deletes the node from Kubernetes, since nothing else does. If that fails, the server still leaves.
    async fn delete_node(&self) {
        let cluster = &self.server.cluster;
        let others: Vec<&String> = cluster
            .servers
            .keys()
            .filter(|name| **name != self.server.server)
            .collect();
        delete_object(
            self.connections,
            cluster,
            &others,
            self.server.node(),
            &format!("node/{}", self.server.node()),
        )
        .await;
    }
}
