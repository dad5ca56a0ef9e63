//! Performs the steps of a member's leaving. [`crate::reconcile::leave`] says which and when.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::close_stale_connections::close_stale_connections;
use super::model::MemberModel;
use super::observe::{self, Look, Seen};
use super::thing;
use crate::etcd::api::Member;
use crate::etcd::layout::Layout;
use crate::etcd::lock::Lock;
use crate::host::{Host, MOUNTS, PRIVILEGE, RunError, Script};
use crate::membership::incarnation::Incarnation;
use crate::membership::leaving::{ClusterPlan, Fate, Leaving, LeavingRefusal};
use crate::membership::member::{Data, Service};
use crate::membership::member_list::MemberList;
use crate::reconcile::leave::{self, Backend, DesiredState, Obstacle, WithoutMember};
use crate::reconcile::limits::Limits;
use crate::shared::REMOVE_MEMBER;
use crate::shared::members::etcd_client::{EtcdClient, Lent};
use crate::shared::members::leaving::{Departed, StepError, not_healthy, reach, try_to_hand_over};
use crate::shared::members::list_changes::until_listed;
use crate::shared::members::stale_connections;
use crate::shared::members::survey::Survey;
use crate::shared::members::turn::take_lock;
use crate::shared::ownership::claim::InCluster;
use crate::shared::servers::connections::{ConnectionError, Connections};
use crate::shared::servers::each::{root_file, stamp};
use crate::shared::servers::mounted;
use crate::topology::Topology;

const QUESTION: Duration = Duration::from_secs(5);

pub(crate) struct Leave<'a> {
    pub connections: &'a Connections,
    pub member: &'a MemberModel,
    /// Its cluster's topology, as its state has it.
    pub topology: &'a Topology,
    pub layout: &'a Layout,
    /// Whether another one is to come in its place.
    pub fate: Fate,
    pub plan: ClusterPlan,
    /// The object of Terraform's that is deleted.
    pub object: Option<Incarnation>,
    /// Until when, and whether Terraform asked to stop.
    pub limits: Limits,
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
        let Some(server) = self.member.server() else {
            return Ok(());
        };
        let reached = reach(self.connections, server, &self.limits).await?;
        self.reached.get_or_init(|| reached);
        Ok(())
    }

    async fn survey(&self) -> Option<Survey> {
        self.member
            .survey(self.etcd_client().await?.as_ref(), self.topology)
            .await
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.list.clone()
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<Lock, StepError> {
        take_lock(survey, limits.deadline).await.map_err(StepError::Turn)
    }

    fn waits(&self, refusal: &LeavingRefusal) {
        tracing::info!(server = self.member.server, %refusal, "waiting to leave");
    }

    async fn without_member(&self, servers: &BTreeSet<String>) -> WithoutMember {
        let asked = self
            .member
            .cluster
            .servers
            .iter()
            .filter(|(name, _)| servers.contains(*name));
        let asked = asked.map(|(name, server)| async move {
            let host = self.connections.connect(server, QUESTION, false).await.ok()?;
            let seen = self.observe(&host, false).await.ok()?;
            // One that is stopped has its vote still.
            let holds = seen.service == Service::Running || (seen.data == Data::Member && !seen.resting);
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
        let survey = survey.filter(|_| self.host().is_none());
        let thing = thing(self.member.cluster.token(), &self.member.server);
        let known = self
            .in_cluster()
            .is_superseded(self.connections, &thing, own, survey)
            .await;
        known.map_err(StepError::Owner)
    }

    async fn may_be_taken_off(&self) -> Result<(), StepError> {
        let Some(host) = self.host() else { return Ok(()) };
        let script = self.removing().line("nothing_mounted_in \"$cluster\" \"$mode\" || :");
        let mounted = mounted::read(&host.run_checked(&script).await?);
        let state = "Nothing was changed. The member is still in its cluster.";
        mounted::refusal(&self.member.server, &mounted, state).map_or(Ok(()), |detail| Err(StepError::Mounted(detail)))
    }

    async fn hand_over(&self, survey: &Survey) {
        try_to_hand_over(self.etcd_client().await.as_deref(), survey).await;
    }

    async fn close_stale_connections(&self, survey: &Survey) {
        close_stale_connections(self.connections, self.member, self.topology, self.layout, survey).await;
    }

    async fn remove(&self, survey: &Survey, id: u64, limits: &Limits) -> Result<(), StepError> {
        let etcd_client = self.etcd_client().await;
        let gone = |members: &[Member]| members.iter().all(|member| member.id != id);
        let remove = || survey.api.member_remove(id, QUESTION);
        let mend = || {
            stale_connections::end(
                self.connections,
                &self.member.cluster,
                self.topology,
                etcd_client.as_deref(),
            )
        };
        let removed = until_listed(self.connections, limits.deadline, survey.others(), gone, remove, mend);
        let in_cluster = self.in_cluster();
        let (outcome, ()) = tokio::join!(removed, in_cluster.forget(&survey.api, id));
        outcome.map_err(StepError::Unlisted)
    }

    async fn off_the_server(&self, how: &Leaving) -> Result<Departed, StepError> {
        match self.reached.get() {
            Some(Ok(host)) => Ok(self.take_off(host, how).await?),
            Some(Err(error)) => Ok(Departed::unreached(how, error)),
            None => Ok(Departed::Gone),
        }
    }
}

impl<'a> Leave<'a> {
    pub(crate) fn new(
        (connections, limits): (&'a Connections, Limits),
        (member, topology, layout): (&'a MemberModel, &'a Topology, &'a Layout),
        fate: Fate,
        plan: ClusterPlan,
        object: Option<Incarnation>,
    ) -> Self {
        Self {
            connections,
            member,
            topology,
            layout,
            fate,
            plan,
            object,
            limits,
            reached: OnceLock::new(),
            etcd_client: Mutex::default(),
        }
    }

    /// Takes the member out of its cluster and off its server. A server that can't be reached is left as it is.
    pub(crate) async fn run(&self) -> Result<Departed, Obstacle<StepError>> {
        if self.member.server().is_none() {
            return Ok(Departed::Gone);
        }
        let desired = DesiredState {
            server: self.member.server.clone(),
            servers: self.member.cluster.servers.keys().cloned().collect(),
            fate: self.fate,
            cluster: self.plan,
        };
        let session = self.connections.session(self.member.cluster.token());
        leave::leave(self, &session, &desired, &self.limits).await
    }

    /// The members that are not healthy, if the obstacle waits for them.
    pub(crate) async fn not_healthy(&self, obstacle: &Obstacle<StepError>) -> String {
        let unit = self.layout.unit_name();
        let asked = (self.connections, &self.member.cluster, unit.as_str());
        not_healthy(obstacle, asked, self.etcd_client()).await
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.host().is_some()
    }

    fn host(&self) -> Option<&Host> {
        self.reached.get()?.as_ref().ok()
    }

    /// Talks to the members, with a certificate of the member's own server, or else of any other.
    async fn etcd_client(&self) -> Option<Arc<EtcdClient<'a>>> {
        let known = || self.etcd_client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(etcd_client) = known().clone() {
            return Some(etcd_client);
        }
        let own = match self.host() {
            Some(host) => self.observe(host, true).await.ok().and_then(|seen| seen.lent),
            None => None,
        };
        let etcd_client = match self.client_with(own) {
            Some(etcd_client) => Some(etcd_client),
            None => self.borrowed().await,
        };
        let etcd_client = etcd_client.map(Arc::new);
        known().clone_from(&etcd_client);
        etcd_client
    }

    fn in_cluster(&self) -> InCluster<'_> {
        InCluster {
            cluster: &self.member.cluster.name,
            server: &self.member.server,
        }
    }

    async fn observe(&self, host: &Host, key: bool) -> Result<Seen, RunError> {
        let look = Look { key, ..Look::default() };
        observe::observe(host, self.member, self.layout, look).await
    }

    fn client_with(&self, lent: Option<Lent>) -> Option<EtcdClient<'a>> {
        EtcdClient::borrow(self.connections, &self.member.cluster, self.topology, lent)
    }

    /// Another member's certificate to talk with, where this one's server has none or can't be reached.
    async fn borrowed(&self) -> Option<EtcdClient<'a>> {
        let others = self
            .member
            .cluster
            .servers
            .iter()
            .filter(|(name, _)| **name != self.member.server);
        let mut asked: FuturesUnordered<_> = others
            .map(|(_, server)| async move {
                let host = self.connections.connect(server, QUESTION * 3, false).await.ok()?;
                self.observe(&host, true).await.ok()?.lent
            })
            .collect();
        while let Some(found) = asked.next().await {
            if let Some(etcd_client) = self.client_with(found) {
                return Some(etcd_client);
            }
        }
        None
    }

    /// With what a script needs that takes the member off its server.
    fn removing(&self) -> Script {
        Script::new("taking the member off the server")
            .set("cluster", &self.member.cluster.name)
            .set("stamp", stamp())
            .set("mode", self.member.on_destroy.as_deref().unwrap_or("keep_data"))
            .set("server", &self.member.server)
            .line(PRIVILEGE)
            .line(MOUNTS)
            .line(REMOVE_MEMBER)
    }

    /// Does the part of leaving that happens on the member's server.
    async fn take_off(&self, host: &Host, how: &Leaving) -> Result<Departed, RunError> {
        let script = self
            .removing()
            .line("if is_anothers \"$cluster\" \"$server\"; then exit 0; fi");
        if !matches!(how, Leaving::Rest | Leaving::LeaveRunning) {
            let mut script = script.line("remove_member \"$cluster\" \"$stamp\" \"$mode\"");
            if *how == Leaving::Remove {
                // A quorum agreed to that. The members that remain may be too few to tell that the cluster was founded.
                let token = self.member.cluster.token();
                script = script.write_file(&root_file(self.layout.founded().to_string(), token));
            }
            return Ok(Departed::of_removal(&host.run_checked(&script).await?));
        }
        let step = match how {
            Leaving::LeaveRunning => "leave_running",
            _ => "rest_member",
        };
        let script = script.line(format!("{step} \"$cluster\" \"$mode\""));
        let output = host.run_checked(&script).await?;
        let session = self.connections.session(self.member.cluster.token());
        if output.value("runs").is_some() {
            return Ok(Departed::Runs);
        }
        let leaving = session.leaving();
        if output.value("rests").is_none() || self.member.cluster.servers.keys().all(|name| leaving.contains(name)) {
            return Ok(Departed::Gone);
        }
        Ok(Departed::Rests)
    }
}
