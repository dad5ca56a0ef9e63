//! A k3s server is brought up: it founds, joins or goes on, one server of the cluster at a time.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use super::errors::BringUpError;
use super::install::{self, Installed, Permit, Program};
use super::model::{K3sServerModel, shared};
use super::shared_options::place;
use crate::etcd::api::{Member, TlsMaterial};
use crate::host::{Host, Secret};
use crate::membership::k3s::shared::{Entry, Shared, entry};
use crate::membership::k3s::versions::upgrades;
use crate::membership::k3s::{Join, K3sRefusal, Resume, Start, join, resume, start};
use crate::reconcile::session::{Restarting, Session};
use crate::shared::k3s::{API_PORT, directory, etcd_client, observe};
use crate::shared::members::down::who_is_down;
use crate::shared::members::survey::Survey;
use crate::shared::members::turn::{Turn, TurnError, take_lock};
use crate::shared::model::cluster::ClusterModel;
use crate::shared::ownership::claim::{Claim, InCluster};
use crate::shared::servers::connections::Connections;
use crate::shared::servers::each::on_each;
use crate::topology::{Topology, Translation};

const QUESTION: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_secs(1);

/// A server that is to run.
pub(super) struct BringUp<'a> {
    /// The connections to the servers.
    pub connections: &'a Connections,
    /// The server.
    pub server: &'a K3sServerModel,
    /// Its cluster's topology.
    pub topology: &'a Topology,
    /// None where k3s has no etcd of its own.
    pub translation: Option<&'a Translation>,
    /// The same cluster as those see it that talk to etcd.
    pub etcd: &'a ClusterModel,
    /// Its options.
    pub configuration: &'a str,
    /// The cluster's token.
    pub token: Option<&'a Secret>,
    /// It must be up by then.
    pub deadline: Instant,
    /// The object that is to have it.
    pub claim: &'a Claim,
    /// The version that it has run, as its state has it.
    pub former: Option<&'a str>,
    /// Its program and the SHA-256 that this is to have: the configuration's, or what the last apply left.
    pub left: Option<(&'a str, &'a str)>,
    /// When it was first kept from what it has to do by something that may pass.
    pub refused: OnceLock<Instant>,
    /// Whether most members did not give the same member list, though there is a quorum.
    pub in_doubt: AtomicBool,
}

/// One that runs.
pub(super) struct Up {
    /// What is on the server.
    pub installed: Installed,
    /// The program there.
    pub program: Program,
}

/// What comes next.
pub(super) enum Next {
    Done,
    Again,
    /// The turn goes to others meanwhile.
    Yield,
}

impl BringUp<'_> {
    /// Brings it up.
    ///
    /// # Errors
    /// If that did not succeed, or is not allowed.
    pub(super) async fn run(&self) -> Result<Up, BringUpError> {
        self.session().announce_coming(&self.server.server);
        let host = match self.host(&self.server.server).await {
            Err(BringUpError::Connections(error)) => return Err(BringUpError::Unreached(error)),
            reached => reached?,
        };
        let (binary, sum) = self.left.unzip();
        let binary = binary.unwrap_or_default();
        let mut before = install::look(&host, self.server, binary).await?;
        // The delete of another object may be at work on it: it began before this one was known.
        if self.session().until_not_removing(&self.server.server).await {
            before = install::look(&host, self.server, binary).await?;
        }
        let folder = directory(&self.server.cluster.name);
        let claimed = !before.is_nothing() && self.claim.take(&host, &folder, before.object.as_ref()).await?;
        if before.runs() && before.has_another_program(sum) {
            host.run_checked(&install::to_be_restarted(&self.server.cluster.name))
                .await?;
        }
        let outcome = self.bring_up(&host).await;
        match outcome {
            Ok(_) if claimed => self.tell_cluster(&host).await,
            Ok(_) => {}
            Err(_) => self.claim.give_back(&host, &folder, before.object.as_ref()).await,
        }
        outcome
    }

    /// Has the cluster know to which object the server belongs, for a time when it can't be asked.
    async fn tell_cluster(&self, host: &Host) {
        let tls = etcd_client::certificate(host).await;
        let Some(survey) = self.survey(tls.as_ref()).await else {
            return;
        };
        if let Some(id) = survey.list.own {
            InCluster {
                cluster: &self.server.cluster.name,
                server: &self.server.server,
            }
            .tell(&survey.api, id, self.claim.object())
            .await;
        }
    }

    pub(super) fn session(&self) -> Arc<Session> {
        self.connections.session(self.server.cluster.id())
    }

    async fn bring_up(&self, host: &Host) -> Result<Up, BringUpError> {
        let program = install::provide(host, self.server, self.remaining()).await?;
        let (binary, version) = (&program.path, &program.version);
        if let Some(from) = self.former {
            upgrades(from, version, self.server.has_etcd()).map_err(|misstep| BringUpError::Version {
                server: self.server.server.clone(),
                from: from.to_owned(),
                to: version.clone(),
                misstep,
            })?;
        }
        self.fit_token(host).await?;
        let seen = install::look(host, self.server, "").await?;
        let mut waiting = match seen.is_to_be_restarted(self.server, self.configuration, binary) {
            true => Some(self.session().restarting(&self.server.server)),
            false => None,
        };
        let mut moved = false;
        loop {
            let mut turn = Turn::take(&self.session(), self.deadline)
                .await
                .map_err(|late| self.not_its_turn(late.into()))?;
            let next = self
                .with_turn(host, &program, &mut turn, &mut waiting, &mut moved)
                .await;
            turn.end().await;
            match next? {
                Next::Done => break,
                Next::Again => {}
                Next::Yield => self.connections.pause(AGAIN).await?,
            }
        }
        let installed = install::look(host, self.server, "").await?;
        Ok(Up { installed, program })
    }

    async fn with_turn(
        &self,
        host: &Host,
        program: &Program,
        turn: &mut Turn,
        waiting: &mut Option<Restarting>,
        moved: &mut bool,
    ) -> Result<Next, BringUpError> {
        let (name, binary) = (&self.server.server, program.path.as_str());
        let seen = install::look(host, self.server, "").await?;
        self.fit_in(&seen, &program.version).await?;
        if seen.runs() && seen.has_old_guard(&self.server.cluster.name) {
            host.run_checked(&install::guard(&self.server.cluster.name)).await?;
        }
        if seen.is_to_be_restarted(self.server, self.configuration, binary) {
            return self.restart(host, (binary, &seen), turn, waiting.as_ref(), moved).await;
        }
        // It is no restart any more that the leader waits for: to join it may have to wait for the leader's.
        *waiting = None;
        if self.translation.is_none() {
            if !seen.runs() {
                self.begin(host, binary, self.token, &Permit::None).await?;
            }
            self.until_ready(host).await?;
            return Ok(Next::Done);
        }
        let cluster = &self.server.cluster;
        let within = QUESTION * 3;
        let observed = on_each(
            self.connections,
            &cluster.servers,
            within,
            false,
            |_, host| async move { observe::observe(&host, cluster).await },
        )
        .await;
        let servers = observe::seen(&observed);
        match start(cluster.id(), name, &servers) {
            Start::Refuse(server, refusal) => Err(BringUpError::Refused { server, refusal }),
            Start::Await(_) if self.remaining() > AGAIN * 2 => Ok(Next::Yield),
            Start::Await(server) => Err(self.not_now(format!("server {server} founds the cluster, and is not ready"))),
            Start::Found => {
                self.begin(host, binary, self.token, &Permit::Found).await?;
                self.until_ready(host).await?;
                Ok(Next::Done)
            }
            Start::TakePermit(other) => {
                if !self.take_permit(&other).await? {
                    return Ok(Next::Again);
                }
                self.begin(host, binary, self.token, &Permit::Found).await?;
                self.until_ready(host).await?;
                Ok(Next::Done)
            }
            Start::SetAside => {
                self.set_aside(host).await?;
                Ok(Next::Again)
            }
            Start::Resume => {
                let tls = etcd_client::borrowed(self.connections, cluster, "").await;
                let survey = self.survey(tls.as_ref()).await;
                if let Some(survey) = &survey
                    && let Some(next) = self.unlisted((host, &seen), survey, tls.as_ref(), turn).await?
                {
                    return Ok(next);
                }
                if seen.runs() {
                    return self.until_voter(host, None).await;
                }
                if survey.is_none() {
                    return self.begin_without_quorum(host, binary).await;
                }
                self.begin(host, binary, None, &Permit::None).await?;
                self.until_ready(host).await?;
                self.until_voter(host, None).await
            }
            Start::Join(through) => {
                let options = observed.iter().filter_map(|(name, outcome)| {
                    let options = outcome.as_ref().ok()?.options.as_deref().unwrap_or_default();
                    through.contains(name).then(|| (name.clone(), shared(options)))
                });
                self.join(host, binary, turn, &options.collect()).await
            }
        }
    }

    /// Sees to a server whose member is not in the list, before anything waits for it. A member that was removed can't come
    /// back with its data. Refuses one with another server's data: two processes would have one ID.
    pub(super) async fn unlisted(
        &self,
        (host, seen): (&Host, &Installed),
        survey: &Survey,
        tls: Option<&TlsMaterial>,
        turn: &mut Turn,
    ) -> Result<Option<Next>, BringUpError> {
        let server = self.server.server.as_str();
        if let Some(damage) = survey.damage((server, seen.runs()), seen.data_id) {
            return Err(self.not_itself(tls, &damage).await);
        }
        match self.resumes(survey) {
            Resume::GoOn => Ok(None),
            Resume::Refuse(why) => self.yield_or(&why.to_string()).await.map(Some),
            Resume::SetAside => {
                let locked = turn.lock(take_lock(survey, self.deadline)).await;
                if locked.map_err(|source| self.not_its_turn(source))? {
                    // Another run was at work: it may have been added again.
                    let now = self.survey(tls).await;
                    if now.is_none_or(|now| self.resumes(&now) != Resume::SetAside) {
                        return Ok(Some(Next::Yield));
                    }
                }
                self.set_aside(host).await?;
                Ok(Some(Next::Again))
            }
        }
    }

    fn resumes(&self, survey: &Survey) -> Resume {
        match self.is_named(survey) {
            true => Resume::GoOn,
            false => resume(Some(self.standing(survey).0), self.is_apart(survey)),
        }
    }

    /// Starts it, and has it become a voter, through one of these servers with these options.
    async fn join(
        &self,
        host: &Host,
        binary: &str,
        turn: &mut Turn,
        through: &BTreeMap<String, Shared>,
    ) -> Result<Next, BringUpError> {
        let name = &self.server.server;
        let tls = etcd_client::borrowed(
            self.connections,
            &self.server.cluster,
            through.keys().next().map_or("", String::as_str),
        )
        .await;
        let Some(survey) = self.survey(tls.as_ref()).await else {
            return self.yield_or("no server of the cluster answers as one whose etcd has a leader, so there is nothing to join. Bring the others back first").await;
        };
        let Some(survey) = self.locked(survey, tls.as_ref(), turn).await? else {
            return Ok(Next::Yield);
        };
        let (listed, others) = self.standing(&survey);
        match join(listed, others) {
            Join::Start => {}
            Join::RemoveOld => {
                let Some(id) = survey.list.own else {
                    return Ok(Next::Again);
                };
                let gone = |members: &[Member]| members.iter().all(|one| one.id != id);
                self.listed("taking its old member out of the cluster", &survey, gone, || {
                    survey.api.member_remove(id, QUESTION)
                })
                .await?;
                self.forget(host).await?;
                return Ok(Next::Again);
            }
            Join::PromoteOther => {
                let learner = survey
                    .members
                    .iter()
                    .find(|one| one.is_learner && Some(one.id) != survey.list.own);
                let Some(id) = learner.map(|one| one.id) else {
                    return Ok(Next::Again);
                };
                self.vote(&survey, id).await?;
                return Ok(Next::Again);
            }
            Join::Refuse(why) => return self.yield_or(&why.to_string()).await,
        }
        if !self.fits_in(&survey, through)? {
            return Ok(Next::Yield);
        }
        let (url, token) = self.way_in(&survey, through).await?;
        self.begin(host, binary, Some(&token), &Permit::Join(url)).await?;
        tracing::debug!(server = name, "joining");
        let outcome = self.until_voter(host, tls.as_ref()).await?;
        self.until_ready(host).await?;
        Ok(outcome)
    }

    /// Whether the servers that run have the options that it is to have, or have it wait.
    fn fits_in(&self, survey: &Survey, through: &BTreeMap<String, Shared>) -> Result<bool, BringUpError> {
        let mut running = through.clone();
        let answering = survey.list.answering();
        running.retain(|name, _| answering.contains(name));
        let restarts_wait = self.session().restarts_wait();
        let (patience, (other, differences)) = match entry(&shared(self.configuration), &running, restarts_wait) {
            Entry::Open => return Ok(true),
            Entry::Await(other, differences) => (self.remaining().saturating_sub(AGAIN * 2), (other, differences)),
            Entry::Differs(other, differences) => (self.patience(), (other, differences)),
        };
        if !patience.is_zero() {
            return Ok(false);
        }
        let at = differences.first().map_or("", |one| one.option);
        Err(BringUpError::Differs {
            server: self.server.server.clone(),
            at: place(self.server.config.as_ref(), at),
            other,
            differences,
        })
    }

    /// Through whom it joins, one of its own network by preference, and the token that says whose authority to trust.
    async fn way_in(
        &self,
        survey: &Survey,
        through: &BTreeMap<String, Shared>,
    ) -> Result<(String, Secret), BringUpError> {
        let own = self.topology.find(&self.server.server).ok();
        let near = |name: &String| {
            let other = self.topology.find(name).ok();
            other
                .zip(own)
                .map(|((_, other), (_, own))| (other.outbound_only, other.network != own.network))
        };
        let mut ways: Vec<String> = { survey.list.answering().into_iter() }
            .filter(|name| through.contains_key(name))
            .collect();
        ways.sort_by_key(near);
        for name in ways {
            let Some(address) =
                { self.topology.dials(&self.server.server, &name).ok() }.and_then(|place| place.socket())
            else {
                continue;
            };
            let host = self.host(&name).await?;
            if let Some(token) = install::look(&host, self.server, "").await?.join_token {
                // The translation leads a member's address to the near end of its link.
                let linked = self.translation.filter(|_| address.ip().is_loopback());
                let member = linked.and_then(|all| all.members().get(self.topology.find(&name).ok()?.0));
                let url = std::net::SocketAddr::new(member.map_or(address.ip(), |member| (*member).into()), API_PORT);
                return Ok((format!("https://{url}"), token));
            }
        }
        Err(self.not_now(
            "no server that it could join through has a token in /var/lib/rancher/k3s/server/token".to_owned(),
        ))
    }

    pub(super) async fn host(&self, name: &str) -> Result<Host, BringUpError> {
        let Some(server) = self.server.cluster.servers.get(name) else {
            return Err(BringUpError::Refused {
                server: name.to_owned(),
                refusal: K3sRefusal::Unreached("it is not in `servers` of the cluster".to_owned()),
            });
        };
        Ok(self
            .connections
            .connect(server, self.remaining().min(QUESTION * 6), false)
            .await?)
    }

    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(super) fn not_now(&self, why: String) -> BringUpError {
        BringUpError::NotNow {
            server: self.server.server.clone(),
            why,
            down: Vec::new(),
        }
    }

    pub(super) fn not_its_turn(&self, source: TurnError) -> BringUpError {
        BringUpError::Turn {
            server: self.server.server.clone(),
            source,
        }
    }

    /// Waits half a minute for other members. Then the error names those that are down, and why. Of several servers of one cluster, the first one's
    /// does.
    pub(super) async fn yield_or(&self, why: &str) -> Result<Next, BringUpError> {
        if !self.patience().is_zero() {
            return Ok(Next::Yield);
        }
        let session = self.connections.session(self.server.cluster.id());
        if let Some(first) = session.refused_before(&self.server.server) {
            return Err(self.not_now(format!("the error about server {first} says why")));
        }
        let tls = etcd_client::borrowed(self.connections, &self.server.cluster, &self.server.server).await;
        let etcd_client = self.etcd_client(tls.as_ref());
        let mut down = who_is_down(etcd_client.as_ref(), self.connections, self.etcd, "k3s.service")
            .await
            .down;
        down.retain(|one| one.server != self.server.server);
        Err(BringUpError::NotNow {
            server: self.server.server.clone(),
            why: why.to_owned(),
            down,
        })
    }

    /// What is left of that time; it begins with the first question.
    fn patience(&self) -> Duration {
        let whole = Duration::from_secs(30).min(self.remaining());
        whole.saturating_sub(self.refused.get_or_init(Instant::now).elapsed())
    }
}
