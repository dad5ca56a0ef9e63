//! A whole cluster is rolled back to a snapshot. The first attempt meets faults, and may be killed.

use super::*;
use crate::core::membership::rollback::RollbackRequest;
use crate::core::reconcile::roll_back::roll_back;
use crate::core::reconcile::simulation::cluster::names;
use crate::core::reconcile::simulation::recover::Recovering;
use crate::core::reconcile::simulation::roll_back::{RollingBack, first};

impl Stage {
    pub(super) async fn roll_back(&mut self, history: usize, lost: Servers, act: &Act) -> Result<(), Violation> {
        let mut planned = &self.config.servers - &lost;
        let is_moved = planned.is_empty();
        if is_moved {
            planned = (0..SERVERS).filter(|server| !lost.contains(server)).take(3).collect();
        }
        let (false, Some(before)) = (planned.is_empty(), self.state.token()) else {
            return Ok(());
        };
        self.token += 1;
        let rollback = RollbackRequest {
            old_token: before.to_string(),
            new_token: self.token.to_string(),
            lost_servers: names(&lost),
            ..RollbackRequest::default()
        };
        let world = self.simulation.clone();
        let backend = RollingBack(Recovering {
            simulation: &world,
            servers: &planned | &lost,
            lost: lost.clone(),
            survivor: 0,
            history,
            token: self.token,
        });
        let lose = || {
            for server in &lost {
                self.happen(Fault::Down(*server));
                self.simulation().machines[*server].lost = true;
            }
            self.wait()
        };
        lose()?;
        let mut act = act.clone();
        act.faults
            .retain(|(_, fault)| !matches!(fault, Fault::Up(server) if lost.contains(server)));
        let first_try = tokio::time::timeout(act.killed.map_or(LONGEST, at), roll_back(&backend, &rollback));
        let (first_try, ()) = self
            .until_done(async { tokio::join!(first_try, self.faults(&act)) })
            .await?;
        if !matches!(first_try, Ok(Ok(_)))
            && planned
                .iter()
                .any(|at| self.simulation().machines[*at].rollback.is_some())
        {
            self.simulation().note("rollback continued");
        }
        self.end_faults();
        lose()?;
        let record = self.until_done(roll_back(&backend, &rollback)).await?;
        let record = record.map_err(|obstacle| format!("the cluster is not rolled back: {obstacle:?}"))?;
        self.simulation().note(if is_moved {
            "rolled back onto new servers"
        } else {
            "rolled back"
        });
        let older = self.state.clone();
        self.state.recover(backend.0.token, first(&record), &lost);
        (self.config.servers, self.config.members) = (planned.clone(), planned);
        let end = self.converge().await?;
        self.forget_other_machines(&self.config.servers);
        match end {
            End::Converged => self.destroy_with(older).await,
            end => Err(format!("a cluster that was rolled back ends as {end:?}")),
        }
    }
}
