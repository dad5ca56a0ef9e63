//! The checks of a plan that compare the state with the configuration and with the servers.

use super::{Config, PlanRefused, State};
use crate::core::membership::member::can_join_without_restart;
use crate::core::membership::ordering::joins_and_restarts_deadlock;
use crate::core::reconcile::simulation::cluster::names;
use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::machine::Servers;

impl State {
    /// Also tells the rules what the run is to keep. `config` is `None` for a destroy.
    pub(super) fn check_plan(
        &self,
        world: &mut Simulation,
        config: Option<&Config>,
        replace: &Servers,
    ) -> Result<(), PlanRefused> {
        (world.ca_generation, world.lacks_keys) = (self.ca_generation, self.lacks_keys);
        world.keeps_three = config.is_some_and(|config| config.members.len() >= 3)
            && world.damaged().1 >= 3
            && self.members.values().all(|member| member.servers.len() >= 3);
        let Some((config, cluster)) = config.zip(self.cluster.as_ref()).filter(|_| self.is_bootstrapped()) else {
            return Ok(());
        };
        if !world.k3s && !cluster.recovers && world.is_newer_than(cluster.token, self.ca_generation, &cluster.servers) {
            return Err(PlanRefused::OlderState);
        }
        let is_created = |server: &&usize| replace.contains(server) || !self.members.contains_key(server);
        for server in config.members.iter().filter(is_created) {
            let keeps_files = !replace.contains(server) && world.machines[*server].files.is_some();
            if let Some(refusal) = world.join_refusal(config.member_settings, keeps_files) {
                return Err(PlanRefused::Join(refusal));
            }
        }
        let planned = names(&config.servers);
        let mut upgraded = self.members.iter().filter(|(server, member)| {
            config.members.contains(server) && member.running_minor != config.member_settings.minor
        });
        match upgraded.find(|(server, member)| {
            let staying = world.versions_for(**server, &(&member.servers & &config.servers), None);
            joins_and_restarts_deadlock(&names(&member.servers).iter().collect(), &planned.iter().collect())
                && !can_join_without_restart(config.member_settings.minor, &staying.reports)
        }) {
            Some((_, member)) => Err(PlanRefused::TwoApplies {
                running_minor: member.running_minor,
            }),
            None => Ok(()),
        }
    }
}
