//! Performs the steps of actions on simulated servers. The loops are those that ship: [`crate::core::reconcile::maintenance`].

use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;

use super::call::Why;
use super::etcd::{Simulation, Survey};
use super::leave::HeldLock;
use super::machine::{Server, Servers};
use super::shared::Shared;
use super::turn::{Process, name, own_server, server};
use crate::core::membership::maintenance::{SurveyedMember, VersionAndProgress};
use crate::core::membership::member_list::MemberList;
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::maintenance::{defragment, restart};
use crate::core::reconcile::ports::{Admin, Fleet};

/// One invocation of an action.
pub(super) struct Action<'a> {
    pub simulation: &'a Shared,
    pub process: &'a Process,
    pub servers: &'a Servers,
    /// The servers whose members it has paused.
    pub paused: Mutex<Vec<Server>>,
}

impl Action<'_> {
    /// A member serves no requests during a defragmentation. So the simulation restarts it for both actions.
    async fn pause(&self, server: Server, survey: &Survey) -> Result<(), Why> {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        if !world.machines[server].up {
            return Err(Why::Unreached);
        }
        world.log_event(|| format!("s{server} is paused by an action"));
        let locked = world.has_lock(survey.history, self.process.number);
        let allowed = world.may_restart(server, Some(survey), self.process.number, locked);
        world.survives(server)?;
        if let Err(violation) = allowed.and_then(|()| world.restart(server)) {
            world.violated(violation);
        }
        self.paused.lock().unwrap().push(server);
        Ok(())
    }
}

fn serves(world: &Simulation, server: Server) -> bool {
    let log = world.machines[server].running_log();
    log.is_some_and(|log| world.is_well(log.history, log.id))
}

#[async_trait]
impl Admin for Action<'_> {
    type Survey = Survey;
    type Lock = HeldLock;
    type Error = Why;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, Why> {
        self.simulation.moment().await;
        Ok(self.simulation.lock().survey(self.servers, own_server(own)))
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.to_member_list(self.servers)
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
impl Fleet for Action<'_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.simulation.close_stale_connections(self.servers).await;
    }
}

#[async_trait]
impl restart::Backend for Action<'_> {
    type Missing = ();

    fn servers(&self) -> usize {
        self.servers.len()
    }

    async fn restart(&self, name: &str, survey: &Survey) -> Result<(), Why> {
        self.pause(server(name).ok_or(Why::Unreached)?, survey).await
    }

    async fn is_back(&self, name: &str, _: &Survey) -> Result<(), ()> {
        self.simulation.moment().await;
        let back = server(name).is_some_and(|server| serves(&self.simulation.lock(), server));
        back.then_some(()).ok_or(())
    }

    fn report_back(&self, _: &str, _: Duration) {}

    fn not_back_error(&self, _: &str, (): ()) -> Why {
        Why::Late
    }
}

#[async_trait]
impl defragment::Backend for Action<'_> {
    fn members(&self, survey: &Survey) -> (Vec<SurveyedMember>, u64) {
        let members = survey.list.iter().map(|(id, one)| SurveyedMember {
            id: (*id).into(),
            name: name(one.server),
            is_voter: one.voter,
            status: survey.healthy.get(id).map(|minor| VersionAndProgress {
                version: (3, *minor, 0),
                applied_index: 0,
                committed_index: 0,
            }),
        });
        (members.collect(), survey.leader.map_or(0, u64::from))
    }

    async fn move_leader_to(&self, survey: &Survey, _: u64) {
        self.simulation.move_leader(survey, survey.leader).await;
    }

    async fn defragment(&self, survey: &Survey, id: u64) -> Result<u64, Why> {
        let server = server(&survey.names()[&id]).ok_or(Why::Unreached)?;
        self.pause(server, survey).await?;
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if serves(&self.simulation.lock(), server) {
                return Ok(0);
            }
        }
        Err(Why::Late)
    }
}
