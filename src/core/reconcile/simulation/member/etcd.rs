//! The operations of etcd as a service of its own, on simulated servers.

use super::*;
use crate::core::membership::member::{ClusterVersions, OwnershipEvidence};

#[async_trait]
impl member::etcd::Backend for SimulatedMember<'_> {
    async fn fetch_binary(&self, _: &Machine) -> Result<Option<Machine>, CallError> {
        Ok(None)
    }

    /// Of a member that has run 3.6.
    async fn has_unreadable_log_entries(&self, seen: &Machine) -> Result<bool, CallError> {
        let runs = match seen.process_state {
            Runs::Running(wanted) => Some(wanted.minor_version),
            _ => seen.last_run_minor_version(),
        };
        let looks = self.plan.settings.minor_version >= 7 && runs == Some(6);
        let old = |world: &mut Simulation| {
            Ok(world.machines[self.plan.server]
                .data
                .is_some_and(|log| log.has_v3_5_entries))
        };
        Ok(looks && self.run_script(old).await?)
    }

    async fn current_minor_version(&self, seen: &Machine) -> Result<Option<u64>, CallError> {
        Ok(match seen.process_state {
            Runs::Running(wanted) => Some(wanted.minor_version),
            _ => seen.last_run_minor_version(),
        })
    }

    async fn query_versions(&self, from: Option<u64>) -> Result<ClusterVersions, CallError> {
        self.run_script(|world| Ok(world.query_versions(self.plan.server, &self.plan.cluster_servers, from)))
            .await
    }

    async fn set_downgrade(&self, begins: bool) -> Result<(), CallError> {
        let target = begins.then_some(self.plan.settings.minor_version);
        self.run_script(|world| world.set_downgrade(self.plan.server, target))
            .await
    }

    async fn query_data_ownership(
        &self,
        seen: &Machine,
        survey: Option<&Survey>,
    ) -> Result<OwnershipEvidence, CallError> {
        self.simulation.simulate_latency().await;
        Ok(OwnershipEvidence {
            cluster_id: survey.map(|survey| survey.history_index as u64),
            member_runs_elsewhere: seen.old_machine_runs_member,
        })
    }

    async fn write_cluster_token(&self, _: &Machine, has_quorum: bool) -> Result<(), CallError> {
        let server = self.plan.server;
        self.run_script(|world| {
            world.crash_if_scheduled(server)?;
            if world.machines[server]
                .data
                .is_some_and(|log| world.cluster_histories[log.history_index].token != self.cluster_token)
            {
                world.record_violation(format!("s{server} gets the token, and has the data of another cluster"));
            }
            world.count_event("token written again");
            let machine = &mut world.machines[server];
            (machine.token, machine.has_bootstrapped_marker) =
                (Some(self.cluster_token), machine.has_bootstrapped_marker || has_quorum);
            Ok(())
        })
        .await
    }

    async fn renew_certificates(&self, _: &Machine) -> Result<Machine, CallError> {
        unreachable!("no certificate ends here")
    }

    async fn stop(&self) -> Result<(), CallError> {
        unreachable!("no authority ends here")
    }

    async fn redial_moved_peers(&self) -> Result<(), CallError> {
        self.run_script(|world| {
            world.count_event("connected again");
            world.reconnect_to_peers(self.plan.server);
            Ok(())
        })
        .await
    }

    async fn peers_refusing_connection(&self, survey: &Survey) -> Vec<String> {
        let (healthy, world) = (
            parse_server_names(&self.member_list(survey).healthy_servers()),
            self.simulation.lock(),
        );
        healthy
            .into_iter()
            .filter(|peer| world.refuses_connection_from(*peer, self.plan.server))
            .map(server_name)
            .collect()
    }

    async fn refuses_joining_servers(&self, survey: &Survey) -> bool {
        let (healthy, world) = (
            parse_server_names(&self.member_list(survey).healthy_servers()),
            self.simulation.lock(),
        );
        let mut others = self.plan.cluster_servers.difference(&healthy);
        others.any(|from| world.machines[*from].is_up && world.refuses_connection_from(self.plan.server, *from))
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), CallError> {
        let has_certificates = self.simulation.lock().machines[self.plan.server]
            .installed_settings
            .is_some();
        if let Some(refusal) = self
            .simulation
            .lock()
            .join_refusal(self.plan.settings, has_certificates)
        {
            return Err(CallError::JoinRefused(refusal));
        }
        self.retry_until_confirmed(|world| {
            let locked = self.holds_cluster_lock(world, survey);
            world.check_join_invariants(survey.history_index, survey, locked)?;
            Ok(world.add_learner(survey.history_index, self.plan.server, self.plan.settings.peer_port))
        })
        .await
    }

    async fn add_peer_url(&self, survey: &Survey) -> Result<(), CallError> {
        self.update_own_list_entry(survey, |own| {
            own.peer_url_mask |= peer_url_bit(self.plan.settings.peer_port)
        })
        .await
    }

    async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), CallError> {
        self.simulation.lock().count_event("another port");
        self.update_own_list_entry(survey, |own| {
            own.peer_url_mask = peer_url_bit(self.plan.settings.peer_port)
        })
        .await
    }

    /// `adopt.sh`. The server may go down before its foreign service is stopped, or after.
    async fn adopt_from_foreign_service(&self, seen: &Machine, survey: Option<&Survey>) -> Result<Machine, CallError> {
        let server = self.plan.server;
        self.run_script(|world| {
            world.log_event(|| format!("s{server} is adopted"));
            let locked = survey.is_some_and(|survey| self.holds_cluster_lock(world, survey));
            if seen.is_running()
                && let Err(violation) = world.check_restart_invariants(server, survey, self.process.id, locked)
            {
                world.record_violation(violation);
            }
            let machine = &mut world.machines[server];
            (machine.has_adoption_marker, machine.token) = (true, Some(self.cluster_token));
            if machine.has_foreign_service {
                machine.pre_adoption_settings = machine.installed_settings;
            }
            machine.set_owner(Some(self.plan.object_id.clone()));
            if world.rng.one_in(2) {
                world.crash_if_scheduled(server)?;
            }
            (
                world.machines[server].has_foreign_service,
                world.machines[server].is_service_enabled,
            ) = (false, false);
            world.crash_if_scheduled(server)?;
            world.machines[server].installed_settings = Some(self.plan.settings);
            world.machines[server].is_service_enabled = true;
            if let Err(violation) = world.restart_service(server) {
                world.record_violation(violation);
            }
            Ok(world.machines[server].clone())
        })
        .await
    }

    /// `go_back.sh`. The server may go down while neither service has the member, or before the mark is removed.
    async fn revert_adoption(&self, _: &Machine) -> Result<CallError, CallError> {
        let server = self.plan.server;
        self.run_script(|world| {
            let files = world.machines[server]
                .pre_adoption_settings
                .ok_or(CallError::ExitedWhileStarting)?;
            let listed = world.machines[server].data.and_then(|log| {
                world.cluster_histories[log.history_index]
                    .member_list()
                    .get(&log.member_id)
            });
            if listed.is_some_and(|own| !own.has_pre_adoption_url) {
                world.record_violation(format!("s{server} goes back, and is listed by its name"));
            }
            let machine = &mut world.machines[server];
            if !machine.has_foreign_service {
                machine.set_process_state(Runs::Stopped);
                (machine.is_service_enabled, machine.is_reverting_adoption) = (false, true);
            }
            if world.rng.one_in(2) {
                world.crash_if_scheduled(server)?;
            }
            let machine = &mut world.machines[server];
            (
                machine.has_foreign_service,
                machine.is_service_enabled,
                machine.installed_settings,
            ) = (true, true, Some(files));
            if !machine.is_running()
                && let Err(violation) = world.start_service(server)
            {
                world.record_violation(violation);
            }
            world.crash_if_scheduled(server)?;
            world.count_event("gone back");
            let machine = &mut world.machines[server];
            (
                machine.has_adoption_marker,
                machine.is_reverting_adoption,
                machine.token,
            ) = (false, false, None);
            Ok(CallError::ExitedWhileStarting)
        })
        .await
    }

    async fn set_stable_peer_url(&self, survey: &Survey) -> Result<bool, CallError> {
        let by_address = survey
            .own_id
            .is_some_and(|own| survey.member_list[&own].has_pre_adoption_url);
        if by_address {
            self.simulation.lock().machines[self.plan.server].pre_adoption_settings = None;
            self.update_own_list_entry(survey, |own| own.has_pre_adoption_url = false)
                .await?;
        }
        Ok(by_address)
    }

    async fn restore_peer_urls(&self, survey: &Survey) {
        // Without a quorum it keeps its name.
        let _ = self
            .update_own_list_entry(survey, |own| own.has_pre_adoption_url = true)
            .await;
    }

    async fn finish_adoption(&self) -> Result<(), CallError> {
        self.run_script(|world| {
            world.count_event("adopted");
            world.machines[self.plan.server].has_adoption_marker = false;
            Ok(())
        })
        .await
    }
}
