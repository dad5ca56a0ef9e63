//! The operations of standalone etcd, on simulated servers.

use super::*;
use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::member::{ClusterVersions, DataOwnershipEvidence};
use crate::reconcile::simulation::numbered_token;

impl member::etcd::Backend for SimulatedMemberBackend<'_> {
    async fn fetch_binary_if_missing(&self, _: &Machine) -> Result<Option<Machine>, CallError> {
        Ok(None)
    }

    /// Whether the log has entries from etcd 3.5. This is checked only for a member that has run 3.6 and is upgraded to
    /// 3.7.
    async fn log_is_unreadable_by_desired_version(&self, observation: &Machine) -> Result<bool, CallError> {
        let current_minor = self.current_minor_version(observation).await?;
        let must_check = self.plan.settings.minor_version >= 7 && current_minor == Some(6);
        let has_old_entries = |simulation: &mut Simulation| {
            Ok(simulation.machines[self.plan.server].data.is_some_and(|data| data.has_etcd_3_5_log_entries))
        };
        Ok(must_check && self.run_script(has_old_entries).await?)
    }

    async fn current_minor_version(&self, observation: &Machine) -> Result<Option<u64>, CallError> {
        Ok(match observation.process_state {
            ProcessState::Running(settings) => Some(settings.minor_version),
            _ => observation.last_run_minor_version(),
        })
    }

    async fn query_member_versions(&self, downgrade_from: Option<u64>) -> Result<ClusterVersions, CallError> {
        self.run_script(|simulation| {
            Ok(simulation.query_member_versions(self.plan.server, &self.plan.cluster_servers, downgrade_from))
        })
        .await
    }

    async fn begin_or_cancel_downgrade(&self, begins: bool) -> Result<(), CallError> {
        let target = begins.then_some(self.plan.settings.minor_version);
        self.run_script(|simulation| simulation.begin_or_cancel_downgrade(self.plan.server, target)).await
    }

    async fn take_snapshot_before_upgrade(&self) -> Result<bool, CallError> {
        // It changes nothing in the cluster, but takes time, and its server may crash.
        self.run_script(|_| Ok(true)).await
    }

    async fn test_bucket(&self, _: &Machine) -> Result<(), CallError> {
        self.run_script(|_| Ok(())).await
    }

    async fn read_cluster_tokens(&self, servers: &BTreeSet<String>) -> Result<Vec<Option<ClusterTokenBuf>>, CallError> {
        let simulation = self.simulation.lock();
        let token = |server: ServerId| simulation.machines[server].token.map(numbered_token);
        Ok(parse_server_names(servers).into_iter().map(token).collect())
    }

    async fn read_revocations_of_peers(&self, observation: &Machine) -> Result<Machine, CallError> {
        self.simulation.simulate_latency().await;
        Ok(observation.clone())
    }

    async fn revoke_restored_leases(&self) -> Result<Result<(), ()>, CallError> {
        let revoke = |simulation: &mut Simulation| {
            let data = simulation.machines[self.plan.server].data_if_running();
            let reaches_leader =
                data.is_some_and(|data| simulation.reaches_leader(data.cluster_index, self.plan.server));
            if reaches_leader && simulation.tokens_with_restored_leases.remove(&self.cluster_token) {
                simulation.count_event("restored leases revoked");
            }
            Ok(reaches_leader)
        };
        if !self.run_script(revoke).await? {
            return Ok(Err(()));
        }
        self.run_script(|simulation| {
            for server in &self.plan.cluster_servers {
                simulation.machines[*server].lists_restored_leases &= !simulation.machines[*server].is_up;
            }
            Ok(Ok(()))
        })
        .await
    }

    async fn query_data_ownership(
        &self,
        observation: &Machine,
        survey: Option<&MemberSurvey>,
    ) -> Result<DataOwnershipEvidence, CallError> {
        self.simulation.simulate_latency().await;
        Ok(DataOwnershipEvidence {
            cluster_id: survey.map(|survey| survey.cluster_index as u64),
            member_runs_elsewhere: observation.replaced_machine_still_runs_member,
        })
    }

    async fn chown_data_and_write_cluster_token(&self, _: &Machine, has_quorum: bool) -> Result<(), CallError> {
        let server = self.plan.server;
        self.run_script(|simulation| {
            simulation.crash_if_scheduled(server)?;
            if simulation.machines[server]
                .data
                .is_some_and(|data| simulation.cluster_histories[data.cluster_index].token != self.cluster_token)
            {
                simulation.record_violation(format!("s{server} gets the token, and has the data of another cluster"));
            }
            simulation.count_event("token written again");
            let machine = &mut simulation.machines[server];
            machine.token = Some(self.cluster_token);
            machine.has_bootstrapped_marker |= has_quorum;
            Ok(())
        })
        .await
    }

    async fn renew_certificates(&self, _: &Machine) -> Result<Machine, CallError> {
        unreachable!("no certificate ends here")
    }

    async fn stop(&self) -> Result<(), CallError> {
        let server = self.plan.server;
        self.run_script(|simulation| {
            if !simulation.machines[server].listens_on_lost_address {
                simulation.record_violation(format!("s{server} is stopped, although its peers can dial it"));
            }
            simulation.count_event("stopped at a lost address");
            simulation.machines[server].set_process_state(ProcessState::Stopped);
            Ok(())
        })
        .await
    }

    async fn redial_peers_at_new_addresses(&self) -> Result<(), CallError> {
        self.run_script(|simulation| {
            simulation.count_event("connected again");
            simulation.reconnect_to_peers(self.plan.server);
            Ok(())
        })
        .await
    }

    async fn peers_refusing_connection(&self, survey: &MemberSurvey) -> Vec<String> {
        let healthy = parse_server_names(&self.member_list(survey).healthy_servers());
        let simulation = self.simulation.lock();
        healthy
            .into_iter()
            .filter(|peer| simulation.refuses_connection_from(*peer, self.plan.server))
            .map(server_name)
            .collect()
    }

    async fn peer_port_refuses_joining_servers(&self, survey: &MemberSurvey) -> bool {
        let healthy = parse_server_names(&self.member_list(survey).healthy_servers());
        let simulation = self.simulation.lock();
        let mut others = self.plan.cluster_servers.difference(&healthy);
        others.any(|server| {
            simulation.machines[*server].is_up && simulation.refuses_connection_from(self.plan.server, *server)
        })
    }

    async fn leads_by_own_status(&self) -> bool {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        simulation.machines[self.plan.server]
            .data_if_running()
            .is_some_and(|data| simulation.cluster_histories[data.cluster_index].leader == Some(data.member_id))
    }

    async fn add_learner(&self, survey: &MemberSurvey) -> Result<(), CallError> {
        let has_certificates = self.simulation.lock().machines[self.plan.server].installed_settings.is_some();
        if let Some(refusal) = self.simulation.lock().join_refusal(self.plan.settings, has_certificates) {
            return Err(CallError::JoinRefused(refusal));
        }
        self.retry_until_member_list_confirms(|simulation| {
            let holds_lock = self.holds_cluster_lock(simulation, survey);
            simulation.check_join_invariants(survey.cluster_index, survey, holds_lock)?;
            Ok(simulation.add_learner(survey.cluster_index, self.plan.server, self.plan.settings.peer_port))
        })
        .await
    }

    async fn add_peer_url(&self, survey: &MemberSurvey) -> Result<(), CallError> {
        self.update_own_peer_urls(survey, |entry| {
            entry.peer_port_bit_mask |= peer_port_bit(self.plan.settings.peer_port)
        })
        .await
    }

    async fn remove_old_peer_urls(&self, survey: &MemberSurvey) -> Result<(), CallError> {
        self.simulation.lock().count_event("another port");
        self.update_own_peer_urls(survey, |entry| {
            entry.peer_port_bit_mask = peer_port_bit(self.plan.settings.peer_port)
        })
        .await
    }

    /// Simulates `adopt.sh`. The server may go down before or after the member's original service is stopped.
    async fn adopt_from_foreign_service(
        &self,
        observation: &Machine,
        survey: Option<&MemberSurvey>,
    ) -> Result<Machine, CallError> {
        let server = self.plan.server;
        self.simulation.lock().check_no_pause_since(survey);
        self.run_script(|simulation| {
            simulation.log_event(|| format!("s{server} is adopted"));
            let holds_lock = survey.is_some_and(|survey| self.holds_cluster_lock(simulation, survey));
            if observation.is_running()
                && let Err(violation) = simulation.check_restart_invariants(server, survey, self.process.id, holds_lock)
            {
                simulation.record_violation(violation);
            }
            let machine = &mut simulation.machines[server];
            machine.has_adoption_marker = true;
            machine.token = Some(self.cluster_token);
            if machine.has_foreign_service {
                machine.pre_adoption_settings = machine.installed_settings;
            }
            machine.set_owning_terraform_object(Some(self.plan.terraform_object_id.clone()));
            if simulation.rng.one_in(2) {
                simulation.crash_if_scheduled(server)?;
            }
            simulation.machines[server].has_foreign_service = false;
            simulation.machines[server].is_service_enabled = false;
            simulation.crash_if_scheduled(server)?;
            simulation.machines[server].installed_settings = Some(self.plan.settings);
            simulation.machines[server].is_service_enabled = true;
            if let Err(violation) = simulation.restart_service(server) {
                simulation.record_violation(violation);
            }
            Ok(simulation.machines[server].clone())
        })
        .await
    }

    /// Simulates `go_back.sh`. The server may go down while neither service runs the member, or before the adoption
    /// marker is removed.
    async fn revert_adoption(&self, _: &Machine) -> Result<CallError, CallError> {
        let server = self.plan.server;
        self.run_script(|simulation| {
            let settings = simulation.machines[server].pre_adoption_settings.ok_or(CallError::ExitedWhileStarting)?;
            let listed = simulation.machines[server]
                .data
                .and_then(|data| simulation.cluster_histories[data.cluster_index].member_list().get(&data.member_id));
            if listed.is_some_and(|entry| !entry.has_pre_adoption_peer_url) {
                simulation.record_violation(format!("s{server} goes back, and is listed by its name"));
            }
            let machine = &mut simulation.machines[server];
            if !machine.has_foreign_service {
                machine.set_process_state(ProcessState::Stopped);
                machine.is_service_enabled = false;
                machine.is_reverting_adoption = true;
            }
            if simulation.rng.one_in(2) {
                simulation.crash_if_scheduled(server)?;
            }
            let machine = &mut simulation.machines[server];
            machine.has_foreign_service = true;
            machine.is_service_enabled = true;
            machine.installed_settings = Some(settings);
            if !machine.is_running()
                && let Err(violation) = simulation.start_service(server)
            {
                simulation.record_violation(violation);
            }
            simulation.crash_if_scheduled(server)?;
            simulation.count_event("gone back");
            let machine = &mut simulation.machines[server];
            machine.has_adoption_marker = false;
            machine.is_reverting_adoption = false;
            machine.token = None;
            Ok(CallError::ExitedWhileStarting)
        })
        .await
    }

    async fn set_stable_name_peer_url_if_reachable(&self, survey: &MemberSurvey) -> Result<bool, CallError> {
        let has_old_url = survey.own_id.is_some_and(|id| survey.member_list[&id].has_pre_adoption_peer_url);
        if has_old_url {
            self.simulation.lock().machines[self.plan.server].pre_adoption_settings = None;
            self.update_own_peer_urls(survey, |entry| entry.has_pre_adoption_peer_url = false).await?;
        }
        Ok(has_old_url)
    }

    async fn restore_peer_urls(&self, survey: &MemberSurvey) {
        // Without a quorum it keeps its name.
        let _ = self.update_own_peer_urls(survey, |entry| entry.has_pre_adoption_peer_url = true).await;
    }

    async fn mark_adoption_complete(&self) -> Result<(), CallError> {
        self.run_script(|simulation| {
            simulation.count_event("adopted");
            simulation.machines[self.plan.server].has_adoption_marker = false;
            Ok(())
        })
        .await
    }
}
