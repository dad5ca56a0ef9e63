//! The individual steps of a k3s server's create or update.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use super::apply_context::K3sServerApplyContext;
use super::declared_files;
use super::errors::K3sApplyError;
use super::install::{self, ObservedK3sInstallation, StartPermit, TokensToWrite};
use crate::backend::k3s::{MOVE_ASIDE_FUNCTIONS, cluster_config_dir, etcd_client, warn_of_undeleted_data};
use crate::config::k3s::warnings;
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::data::inner_mount::mount_inside_data_advice;
use crate::core::membership::k3s::exit_cause::ExitCause;
use crate::core::membership::member::start::ObservedStart;
use crate::core::reconcile::start_watch::StartWatch;
use crate::etcd::api::{ApiError, ClientTlsCredentials, Member};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::member_list_changes::{UnconfirmedMemberListChange, retry_member_change_until_confirmed};
use crate::fleet::members::start_progress;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::ConnectionError;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file, run_on_each_server};
use crate::host::file_system::access;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, Script, Secret, UnitProperties};

const READY_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl<'a> K3sServerApplyContext<'a> {
    /// Returns a client for the cluster's etcd with this certificate. `None` without a certificate, or with an external
    /// datastore.
    pub(crate) fn etcd_client(&self, tls: Option<&ClientTlsCredentials>) -> Option<EtcdClient<'a>> {
        let etcd_client =
            EtcdClient::new(self.connections, self.embedded_etcd_as_cluster_model, self.topology, Some(tls?.clone()));
        Some(etcd_client.with_address_translation(self.member_address_translation?))
    }

    /// Takes the bootstrap permit away from another server. Returns whether that server still had it.
    pub(super) async fn remove_bootstrap_permit_from(&self, holder: &str) -> Result<bool, K3sApplyError> {
        let host = self.connect_to_server(holder).await?;
        // The rename is atomic, so only one caller gets the permit. Starting k3s there removes the permit too.
        let script = Script::new("removing the bootstrap permit")
            .set("etc", cluster_config_dir(&self.server.cluster.name))
            .line("if mv -T \"$etc/founding-permit\" \"$etc/founding-permit.taken\" 2>/dev/null; then remove_files \"$etc/founding-permit.taken\"; tell taken yes; fi");
        Ok(host.run_checked(&script).await?.value("taken").is_some())
    }

    /// Repairs what needs no restart: owners and modes, the start at boot, and `files` that keep their text.
    pub(super) async fn repair_in_place(
        &self,
        host: &Host,
        observed: &ObservedK3sInstallation,
    ) -> Result<(), K3sApplyError> {
        if observed.must_be_enabled() {
            host.run_checked(&Script::new("enabling k3s").line("service_enable k3s.service")).await?;
        }
        self.repair_file_access(host, observed).await?;
        let mut changes = observed.declared_file_changes.clone();
        changes.retain(|_, change| !change.restarts());
        if observed.binary_path.is_some() && !changes.is_empty() {
            let script = declared_files::add_change_steps(Script::new("taking over files"), self.server, &changes);
            warn_of_undeleted_data(self.connections, &self.server.server, &host.run_checked(&script).await?);
        }
        Ok(())
    }

    async fn repair_file_access(&self, host: &Host, observed: &ObservedK3sInstallation) -> Result<(), K3sApplyError> {
        if observed.file_access.paths_to_repair().is_empty() {
            return Ok(());
        }
        host.run_checked(&access::repair_script(&observed.file_access.findings)).await?;
        let skipped =
            install::observe_installation(host, self.server, "").await?.file_access.paths_to_repair().join(" ");
        if skipped.is_empty() {
            return Ok(());
        }
        Err(self.server_not_changed_error(format!(
            "root can't safely repair the owner and mode of a file that has a second hard link. Check `ls -l {skipped}` on the server, remove the \
             other link, and apply again"
        )))
    }

    /// Writes k3s' files and permit on the server, and starts or restarts k3s.
    pub(super) async fn install_and_start(
        &self,
        host: &Host,
        observed: &ObservedK3sInstallation,
        binary: &str,
        token: Option<&Secret>,
        permit: &StartPermit,
    ) -> Result<(), K3sApplyError> {
        self.start_creates_flannel
            .get_or_init(|| !observed.is_running() && !observed.network_interfaces.has_flannel_interface);
        let claim_file =
            self.ownership_claim.claim_file_and_mark_written(&cluster_config_dir(&self.server.cluster.name));
        let tokens = TokensToWrite { server_token: token, agent_token: self.agent_token };
        let script = install::install_and_start_script(
            self.server,
            self.rendered_k3s_config,
            observed,
            binary,
            tokens,
            permit,
            claim_file,
        );
        warn_of_undeleted_data(self.connections, &self.server.server, &host.run_checked(&script).await?);
        Ok(())
    }

    /// Clears the pending restart of a k3s that can't become ready before other servers run, after checking that it
    /// keeps running. If k3s rejects its options, it exits at once, and again 5 s later.
    pub(super) async fn check_running_and_clear_pending_restart(&self, host: &Host) -> Result<(), K3sApplyError> {
        let script = Script::new("noting that k3s was started")
            .set("etc", cluster_config_dir(&self.server.cluster.name))
            .line("ended() { sleep \"$1\"; case $(service_value SubState k3s.service) in auto-restart* | failed) ;; *) return 1 ;; esac; }")
            .line("if ended 2 && ended 6; then tell ended yes; else remove_files \"$etc/restart-pending\"; fi");
        match host.run_checked(&script).await?.value("ended") {
            // That error has the log.
            Some(_) => self.wait_until_ready_and_mark_bootstrapped(host).await,
            None => Ok(()),
        }
    }

    pub(super) async fn observe_and_report_start(&self, host: &Host) -> Option<ObservedStart> {
        let data_dir = format!("{DEFAULT_DATA_DIR}/server/db/etcd");
        let mut start = start_progress::observe_embedded(host, &data_dir, "k3s.service").await?;
        start.leader_db_size = self.db_size_at_join.get().copied().flatten();
        tracing::info!("{}: {start}", self.server.server);
        Some(start)
    }

    /// Waits until k3s reports that it is ready, and then writes the marker that the cluster was bootstrapped.
    pub(super) async fn wait_until_ready_and_mark_bootstrapped(&self, host: &Host) -> Result<(), K3sApplyError> {
        let etc = cluster_config_dir(&self.server.cluster.name);
        // This marker records that the cluster was bootstrapped, even if the data is lost later.
        let write_marker = Script::new("noting that k3s runs")
            .set("etc", &etc)
            .line(include_str!("unknown_options.sh"))
            .line("remove_files \"$etc/restart-pending\" \"$etc/joining-permit\"")
            .include(PRIVILEGE_FUNCTIONS)
            .write_file(&root_only_one_line_file(format!("{etc}/founded"), self.server.cluster.id()));
        let mut start_watch = StartWatch::new(&self.deadline);
        loop {
            let is_last = self.time_remaining() < READY_POLL_INTERVAL;
            let check_ready = Script::new("waiting for k3s")
                .set("settle", if self.server.runs_agent() { "10" } else { "0" })
                .set("creates_flannel", if self.start_creates_flannel.get() == Some(&true) { "yes" } else { "no" })
                .set("is_last", if is_last { "yes" } else { "no" })
                .line(include_str!("ready.sh"));
            let output = host.run_checked(&check_ready).await?;
            if UnitProperties::for_main_unit(&output).is_active() {
                let options: Vec<String> =
                    host.run_checked(&write_marker).await?.values("unknown").map(to_single_line).collect();
                if !options.is_empty() {
                    self.connections.warn_after_change(warnings::k3s_unknown_options(&self.server.server, options));
                }
                return Ok(());
            }
            start_watch.observe_if_due(Box::pin(self.observe_and_report_start(host))).await;
            let failed = install::service_has_failed(&output);
            if failed || (is_last && self.time_remaining() < READY_POLL_INTERVAL) {
                let failure_description = match failed {
                    true => "keeps exiting".to_owned(),
                    false => "is running, but did not become ready in time (`timeouts.create` and `timeouts.update` set how long to wait)".to_owned(),
                };
                let mut lines: Vec<String> = output.values("log").map(str::to_owned).collect();
                let cause =
                    output.value("cause").and_then(|code| ExitCause::from_code(code, self.server.has_embedded_etcd()));
                lines.extend(cause.map(|cause| format!("\n{cause}")));
                lines.extend(self.repair_advice_from_log(host).await.map(|advice| format!("\n{advice}")));
                // A member that can't reach the leader keeps k3s from becoming ready.
                if !failed && self.server.has_embedded_etcd() {
                    lines.extend(self.private_network_down_error().await.map(|cause| format!("\n{cause}")));
                }
                return Err(K3sApplyError::ServiceNotReady {
                    server: self.server.server.clone(),
                    failure_description,
                    log_tail: lines.join("\n"),
                    cause,
                });
            }
            self.connections.sleep_unless_stopped(READY_POLL_INTERVAL / 4).await?;
        }
    }

    pub(super) async fn retry_member_change_until_confirmed<F: Future<Output = Result<(), ApiError>>>(
        &self,
        operation: &'static str,
        survey: &Survey,
        is_done: impl Fn(&[Member]) -> bool,
        request: impl Fn() -> F,
    ) -> Result<(), K3sApplyError> {
        let outcome = retry_member_change_until_confirmed(
            self.connections,
            self.deadline.at(),
            &survey.responding_voter_apis,
            is_done,
            request,
            || self.close_stale_connections(&survey.servers_by_member_id),
        )
        .await;
        outcome.map_err(|unconfirmed| match unconfirmed {
            UnconfirmedMemberListChange::Interrupted => ConnectionError::Interrupted.into(),
            UnconfirmedMemberListChange::TimedOut(last_error) => K3sApplyError::MembershipChangeFailed {
                server: self.server.server.clone(),
                operation,
                last_error: Box::new(EtcdClientError::EtcdApiFailed(
                    last_error.unwrap_or_else(|| ApiError::NoLeader { member: self.server.server.clone() }),
                )),
            },
        })
    }

    pub(super) async fn close_stale_connections(&self, names: &BTreeMap<u64, String>) {
        etcd_client::close_stale_connections(
            self.connections,
            &self.server.cluster,
            self.member_address_translation,
            names,
        )
        .await;
    }

    /// Returns an error that names the servers whose private address is on no interface that is up and has a carrier.
    /// `None` if there is no such server.
    pub(super) async fn private_network_down_error(&self) -> Option<K3sApplyError> {
        let servers = &self.server.cluster.servers;
        let checks = run_on_each_server(self.connections, servers, QUERY_TIMEOUT, |name, host| async move {
            let script = Script::new("looking at the private interface")
                .set("private", servers.get(name).map_or("", |server| server.private_address.as_str()))
                .line(r#"if ! ip address show to "$private" | grep -q LOWER_UP; then tell unplugged yes; fi"#);
            Ok(host.run_checked(&script).await?.value("unplugged").is_some())
        });
        let unplugged = checks.await.into_iter().filter(|(_, is_down)| matches!(is_down, Ok(true)));
        let servers: Vec<String> = unplugged.map(|(name, _)| name).collect();
        (!servers.is_empty()).then_some(K3sApplyError::PrivateNetworkDown(servers))
    }

    /// Stops k3s on a server whose member was removed from the cluster, and moves its data aside.
    pub(super) async fn stop_and_move_data_aside(&self, host: &Host) -> Result<(), K3sApplyError> {
        let script = Script::new("moving the removed member's data aside")
            .set("db", format!("{DEFAULT_DATA_DIR}/server/db"))
            .set("stamp", file_name_timestamp())
            .include(MOVE_ASIDE_FUNCTIONS)
            .line(r#"if [ -n "$(mounts at "$db/etcd/member/wal")" ]; then tell wal-disk yes; exit 0; fi"#)
            .set("etc", cluster_config_dir(&self.server.cluster.name))
            .line("service_do stop k3s.service 2>/dev/null || true")
            // The server gets a new permit when it is to join.
            .line("remove_files \"$etc/founding-permit\" \"$etc/joining-permit\"")
            .line(r#"move_entries_aside "$db" "$db.removed-$stamp""#);
        if host.run_checked(&script).await?.value("wal-disk").is_some() {
            let advice = mount_inside_data_advice(&format!("{DEFAULT_DATA_DIR}/server/db/etcd/member/wal"));
            return Err(self.server_not_changed_error(advice));
        }
        Ok(())
    }

    /// Moves aside the leftovers on a server that lost its data, such as the old member's name.
    pub(super) async fn move_lost_members_files_aside(&self, host: &Host) -> Result<(), K3sApplyError> {
        let script = Script::new("clearing what the old member left")
            .set("etcd", format!("{DEFAULT_DATA_DIR}/server/db/etcd"))
            .set("stamp", file_name_timestamp())
            .include(MOVE_ASIDE_FUNCTIONS)
            .include(HAS_WAL_FUNCTION)
            .line("has_log \"$etcd\" || service_do stop k3s.service 2>/dev/null || true")
            .line("if [ -d \"$etcd\" ] && ! has_log \"$etcd\"; then move_aside \"$etcd\" \"$etcd.removed-$stamp\"; fi");
        host.run_checked(&script).await?;
        Ok(())
    }
}
