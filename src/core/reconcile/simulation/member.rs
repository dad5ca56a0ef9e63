//! Performs the steps of bringing a member up on simulated servers. The loop is the one that ships: [`crate::core::reconcile::member`].

mod etcd;
mod k3s;
mod member;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;

use super::call::{Outcome, Why};
use super::etcd::{Simulation, Survey, Violation};
use super::history::{Id, List, Listed, initial_member_id, url};
use super::leave::HeldLock;
use super::machine::{Log, Machine, MemberSettings, Ports, Process as Runs, Server, Servers};
use super::shared::Shared;
use super::turn::{Process, name, own_server, servers};
use crate::core::membership::damage::{DataDamage, detect_copied_data, detect_damage_by_member_list};
use crate::core::membership::member::{
    AdoptionStage, DataDirState, DesiredMember, ListedPeerUrls, MemberRefusal, MemberServiceState, ObservedMember,
    ReportedRole, StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::member::{self, Backend, DesiredState, Pairs, ReconcileMemberError};
use crate::core::reconcile::ports::{Admin, Fleet, RemoveMember};

const DEADLINE: Duration = Duration::from_secs(300);

/// A member that is to be there, as its plan has it.
pub(super) struct MemberPlan {
    pub server: Server,
    pub servers: Servers,
    pub ports: Ports,
    pub initial_members: Servers,
    pub settings: MemberSettings,
    /// The state has it already.
    pub existed: bool,
    /// The object of Terraform's that it is.
    pub object: TerraformObjectId,
    /// Its connections are to be verified.
    pub verify: bool,
    /// The member list may have another peer URL of it.
    pub peer_url_differs: bool,
    /// Others have another address than before.
    pub peers_moved: bool,
    /// The last refresh found another member's data.
    pub suspect: bool,
    pub size: crate::core::membership::ordering::ClusterSize,
}

/// The same while it is brought up.
pub(super) struct Member<'a> {
    pub simulation: &'a Shared,
    pub process: &'a Process,
    pub plan: &'a MemberPlan,
    pub token: u32,
    pub k3s: bool,
    pub limits: Limits,
    pub last: Mutex<Option<Survey>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MemberStatus {
    id: Id,
    reported_role: ReportedRole,
}

impl MemberPlan {
    pub(super) async fn run(&self, simulation: &Shared, process: &Process, token: u32) -> Outcome {
        process.session.departures.announce_coming(&name(self.server));
        let member = Member {
            simulation,
            process,
            plan: self,
            k3s: simulation.lock().k3s,
            token,
            limits: process.limits(DEADLINE),
            last: Mutex::new(None),
        };
        let desired = DesiredState {
            server: name(self.server),
            member: DesiredMember {
                expected_ids: simulation.lock().recorded.get(&self.server).copied(),
                ..self.desired(token)
            },
        };
        let before = (!self.existed).then(|| process.note_newest(self.server, Some(self.object.clone())));
        let done = match member.k3s {
            true => member::k3s::reconcile_member(&member, &process.session, &desired, &member.limits).await,
            false => member::etcd::reconcile_member(&member, &process.session, &desired, &member.limits).await,
        };
        if let (Some(before), Err(_)) = (before, &done) {
            process.note_newest(self.server, before);
        }
        match done {
            Ok(_) => Outcome::Done,
            Err(ReconcileMemberError::Refused(refusal, _)) => Outcome::Failed(Why::Member(refusal)),
            Err(ReconcileMemberError::Halted(_)) => Outcome::Failed(Why::Halted),
            Err(ReconcileMemberError::Late(_)) => {
                simulation.lock().note("no turn in time");
                Outcome::Failed(Why::Late)
            }
            Err(ReconcileMemberError::Stopped { runs }) => Outcome::Stopped {
                runs: runs && !member.k3s,
            },
            Err(ReconcileMemberError::Step(Why::Stopped)) => Outcome::Stopped { runs: false },
            Err(ReconcileMemberError::Step(why)) => Outcome::Failed(why),
        }
    }

    fn desired(&self, token: u32) -> DesiredMember {
        DesiredMember {
            cluster_token: token.to_string(),
            initial_member_count: self.initial_members.intersection(&self.servers).count(),
            is_initial_member: self.initial_members.contains(&self.server),
            verify_peer_connections: self.verify,
            minor_version: self.settings.minor,
            allows_downgrade: true,
            peer_addresses_changed: self.peers_moved,
            listed_peer_url_may_differ: self.peer_url_differs,
            expected_ids: None,
            cluster_size: self.size,
            restoring_server: None,
        }
    }
}

#[async_trait]
impl Admin for Member<'_> {
    type Survey = Survey;
    type Lock = HeldLock;
    type Error = Why;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, Why> {
        self.simulation.moment().await;
        let survey = self.simulation.lock().survey(&self.plan.servers, own_server(own));
        self.last.lock().unwrap().clone_from(&survey);
        Ok(survey)
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.to_member_list(&self.plan.servers)
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<HeldLock, Why> {
        self.simulation.take_lock(self.process, survey, limits).await
    }

    async fn compare(&self, survey: &Survey) -> Option<crate::core::membership::consistency::DataDivergence> {
        self.simulation.lock().compare(survey)
    }

    async fn move_leader(&self, survey: &Survey) {
        self.simulation.move_leader(survey, survey.own).await;
    }
}

#[async_trait]
impl RemoveMember for Member<'_> {
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), Why> {
        let (history, id) = (survey.history, member_id(id));
        if survey.own == Some(id) {
            self.simulation.lock().stop_joining(self.plan.server);
        }
        self.until_listed(|world| {
            world.log_event(|| format!("s{} has {id} removed from {:?}", self.plan.server, survey.list.keys()));
            let locked = self.is_locked(world, survey);
            world.may_remove(history, id, survey, locked)?;
            Ok(world.remove(history, id))
        })
        .await
    }
}

#[async_trait]
impl Fleet for Member<'_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.simulation.close_stale_connections(&self.plan.servers).await;
    }

    async fn others_stay_down(&self, refusal: &MemberRefusal, coming: &BTreeSet<String>) -> bool {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        world.log_event(|| format!("s{} waits: {refusal:?}", self.plan.server));
        let takes_part = |machine: &Machine| machine.up && machine.runs() && machine.knows_leader;
        let stays_down = |server: &Server| {
            let machine = &world.machines[*server];
            !machine.up || (!machine.runs() && !coming.contains(&name(*server)))
        };
        let mut down = self
            .plan
            .servers
            .iter()
            .filter(|one| !takes_part(&world.machines[**one]))
            .peekable();
        down.peek().is_some() && down.all(stays_down)
    }

    async fn count_started_initial_members(&self) -> usize {
        self.simulation.moment().await;
        let (world, plan) = (self.simulation.lock(), self.plan);
        let others = plan.initial_members.intersection(&plan.servers);
        let started = others
            .filter(|other| **other != plan.server)
            .map(|other| &world.machines[*other])
            .filter(|machine| machine.up && machine.permit.is_none() && machine.running_log().is_some());
        1 + started.count()
    }
}

#[async_trait]
impl Backend for Member<'_> {
    type ServerObservation = Machine;
    type Status = MemberStatus;
    type NotReadyReason = ();
    type Verified = ();
    type MissingPairs = ();

    async fn observe(&self) -> Result<Machine, Why> {
        self.script(|world| Ok(world.machines[self.plan.server].clone())).await
    }

    fn observed(&self, machine: &Machine) -> ObservedMember {
        ObservedMember {
            bootstrap_permit_token: machine.permit.map(|token| token.to_string()),
            permit_matches_peer_urls: machine.alone || machine.permit_peers == self.plan.ports,
            cluster_token: machine.token.map(|token| token.to_string()),
            token_file_is_damaged: machine.has_damaged_token(),
            ids_in_data: self.log_head(machine).map(|log| log.ids()),
            unmounted_mount_point: machine.missing_mount(),
            nested_mount_point: None,
            was_never_installed: machine.files.is_none() && machine.log.is_none() && machine.process == Runs::Stopped,
            data: match machine.log {
                Some(_) if machine.wal_deleted => DataDirState::WalDeleted,
                Some(_) if machine.tombstone => DataDirState::RemovedMemberData,
                Some(_) => DataDirState::MemberData,
                None => DataDirState::Empty,
            },
            data_is_from_snapshot: (machine.restores || machine.alone) && machine.log.is_some(),
            service: match machine.process {
                _ if machine.foreign => MemberServiceState::Stopped,
                Runs::Running(_) => MemberServiceState::Running,
                Runs::Crashed if self.k3s => MemberServiceState::Running,
                Runs::Failed => MemberServiceState::Failed,
                Runs::Stopped | Runs::Crashed => MemberServiceState::Stopped,
            },
            files_are_up_to_date: self.is_installed(machine),
            restart_needed: machine.files.is_some_and(|files| files != self.plan.settings)
                || machine.restart_pending
                || (self.k3s && !self.is_installed(machine)),
            certificate_has_expired: false,
            ca_has_expired: false,
            port_in_use: (machine.port_taken && !machine.runs()).then(|| (2380, "nginx".to_owned())),
            last_minor_version: machine.last_minor(),
            adoption: match (machine.foreign, machine.adopting, machine.runs()) {
                _ if machine.goes_back => Some(AdoptionStage::RevertingToForeignService),
                (false, false, _) => None,
                (true, _, true) => Some(AdoptionStage::ForeignServiceRunning),
                (true, false, false) => Some(AdoptionStage::ForeignServiceStopped),
                (_, true, false) => Some(AdoptionStage::HandoverBegun),
                (false, true, true) => Some(AdoptionStage::UpdatingPeerUrl),
            },
            other_data_dir: None,
            files_have_old_peer_url: machine.files.is_some_and(|files| files.port != self.plan.settings.port),
        }
    }

    fn owner(&self, machine: &Machine) -> Option<TerraformObjectId> {
        machine.object.clone()
    }

    async fn claim(&self, now: Option<&TerraformObjectId>) -> Result<bool, Why> {
        if now == Some(&self.plan.object) {
            return Ok(false);
        }
        self.script(|world| {
            world.machines[self.plan.server].give_to(Some(self.plan.object.clone()));
            Ok(true)
        })
        .await
    }

    async fn record_owner_in_cluster(&self, _: Option<&MemberStatus>) {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        if let Some(log) = world.machines[self.plan.server].log
            && world.commit(log.history, |_| {})
        {
            let objects = &mut world.histories[log.history].objects;
            objects.insert((log.id, self.plan.server), self.plan.object.clone());
        } else {
            world.unrecorded.push(self.plan.object.clone());
        }
    }

    async fn restore_owner(&self, before: Option<&TerraformObjectId>) {
        if self.plan.existed {
            return;
        }
        let given = self.script(|world| {
            world.machines[self.plan.server].give_to(before.cloned());
            Ok(())
        });
        // A server that is down keeps what it has.
        let _ = given.await;
    }

    fn still_differs_error(&self, _: &Self::ServerObservation) -> Why {
        Why::Late
    }

    fn left_running(&self, _: &Why) -> bool {
        false
    }

    fn peer_url(&self, survey: &Survey) -> ListedPeerUrls {
        let wanted = self.plan.settings.port;
        match survey.own.and_then(|own| survey.list.get(&own)) {
            Some(own) if own.urls == url(wanted) => ListedPeerUrls::OnlyDesired,
            Some(own) if own.is_dialled_at(wanted) => ListedPeerUrls::DesiredAndOld,
            Some(_) => ListedPeerUrls::OnlyOld,
            None => ListedPeerUrls::OnlyDesired,
        }
    }

    fn data_id(&self, seen: &Machine) -> Option<u64> {
        self.log_head(seen).map(|log| log.id.into())
    }

    /// `backend/etcd/member/copied.rs`.
    fn copied(&self, seen: &Machine, survey: Option<&Survey>) -> Option<DataDamage> {
        let (server, own) = (name(self.plan.server), self.log_head(seen));
        let Some(survey) = survey else {
            let world = self.simulation.lock();
            let log = own.filter(|log| !self.k3s && world.histories[log.history].token == self.token)?;
            let founders = self.plan.servers.iter();
            let founders = founders.map(|server| (initial_member_id(*server).into(), name(*server)));
            return detect_copied_data(&server, log.id.into(), &founders.collect());
        };
        let copies = survey
            .copies
            .iter()
            .map(|(server, id)| (name(*server), (*id).into()))
            .collect();
        let (id, listed) = (own.map(|log| log.id.into()), survey.own.map(Into::into));
        detect_damage_by_member_list((&server, seen.runs()), id, listed, &survey.names(), &copies)
    }

    async fn install(&self, seen: &Machine, start: StartMode, survey: Option<&Survey>) -> Result<Machine, Why> {
        let server = self.plan.server;
        self.script(|world| {
            world.log_event(|| format!("s{server}: {start:?}"));
            if !matches!(start, StartMode::KeepRunning | StartMode::Bootstrap | StartMode::Join)
                && let Err(violation) = world.may_start(server, self.last.lock().unwrap().as_ref())
            {
                world.violated(violation);
            }
            if matches!(start, StartMode::Restart | StartMode::RestartForRaftSnapshot) {
                let locked = survey.is_some_and(|survey| self.is_locked(world, survey));
                if let Err(violation) = world.may_restart(server, survey, self.process.number, locked) {
                    world.violated(violation);
                }
            }
            let waits = matches!(start, StartMode::ResumeWithData | StartMode::WithOldFiles);
            if waits && self.process.session.try_line_up().is_none() {
                world.note("started out of turn");
            }
            match self.k3s {
                true => self.start_k3s(world, start)?,
                false => self.files_and_start(world, seen, start, survey.map(|survey| &survey.list))?,
            }
            Ok(world.machines[server].clone())
        })
        .await
    }

    async fn is_any_list_old(&self, survey: &Survey) -> bool {
        self.simulation.moment().await;
        self.simulation.lock().is_any_list_old(survey)
    }

    async fn set_aside(&self) -> Result<(), Why> {
        let server = self.plan.server;
        self.script(|world| {
            if let Err(violation) = world.may_take_data(server) {
                world.violated(violation);
            }
            world.note("set aside");
            let machine = &mut world.machines[server];
            machine.end(Runs::Stopped);
            (machine.log, machine.tombstone) = (None, false);
            if self.k3s {
                (machine.permit, machine.joining) = (None, None);
            }
            Ok(())
        })
        .await
    }

    async fn promote(&self, survey: &Survey, id: u64) -> Result<(), Why> {
        let (history, id) = (survey.history, member_id(id));
        self.until_listed(|world| {
            let locked = self.is_locked(world, survey);
            world.may_add(history, survey, locked)?;
            Ok(world.promote(history, id))
        })
        .await
    }

    async fn query_status(&self, caught_up: bool) -> Result<Result<MemberStatus, ()>, Why> {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let machine = &world.machines[self.plan.server];
        let reads = machine
            .running_log()
            .is_some_and(|log| world.reaches_leader(log.history, self.plan.server));
        let answer = self.current_status(&world);
        let answer = answer.filter(|says| !caught_up || says.reported_role == ReportedRole::Learner || reads);
        Ok(answer.ok_or(()))
    }

    fn reported_role(&self, status: &MemberStatus) -> ReportedRole {
        status.reported_role
    }

    async fn detect_wrong_identity(&self, status: &MemberStatus) -> Option<DataDamage> {
        self.simulation.moment().await;
        let survey = self.simulation.lock().survey(&self.plan.servers, self.plan.server)?;
        detect_copied_data(&name(self.plan.server), status.id.into(), &survey.names())
    }

    /// A server that can't be reached may come back.
    async fn runs(&self) -> Result<bool, Why> {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let machine = &world.machines[self.plan.server];
        Ok(!machine.up || machine.runs() || (self.k3s && machine.process == Runs::Crashed))
    }

    async fn was_set_back(&self) -> bool {
        let machine = &self.simulation.lock().machines[self.plan.server];
        machine.up && machine.is_set_back() && machine.process == Runs::Failed
    }

    async fn exited_error(&self) -> Why {
        Why::EndedWhileStarting
    }

    async fn no_response_error(&self, _: Duration, (): ()) -> Why {
        Why::Late
    }

    /// Every pair of the listed members that answered before, and this one, has to be connected.
    async fn pairs(&self, scope: Option<&BTreeSet<String>>, _: Option<()>) -> Result<Pairs<(), ()>, Why> {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        let (own, scope) = (self.plan.server, scope.map(servers));
        let in_scope = |server: &Server| *server == own || scope.as_ref().is_none_or(|scope| scope.contains(server));
        if !self.plan.existed && !self.k3s {
            world.had_quorum.insert(self.token);
            for server in self.plan.servers.iter().filter(|server| in_scope(server)) {
                let machine = &mut world.machines[*server];
                machine.has_bootstrapped_marker |= machine.up && machine.token == Some(self.token);
            }
        }
        let machine = &world.machines[own];
        let all_connected = machine.running_log().is_some_and(|log| {
            let listed = world.histories[log.history].list_at(log.length).values();
            let ours = listed
                .map(|one| one.server)
                .filter(|one| self.plan.servers.contains(one));
            let mut asked = ours.filter(in_scope).filter(|server| world.machines[*server].up);
            asked.all(|server| world.is_dialled(server) && world.are_connected(own, server))
        });
        Ok(match all_connected {
            true => Pairs::Connected(()),
            false => Pairs::Missing(()),
        })
    }

    async fn not_connected_error(&self, _: Duration, (): ()) -> Why {
        Why::Pairs
    }
}

fn member_id(id: u64) -> Id {
    Id::try_from(id).unwrap_or(Id::MAX)
}
