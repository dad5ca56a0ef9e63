//! Follows a member's start: how many initial members run, and whether the member responds.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::backend::etcd::member::peers::verify::HEALTH_CHECK_TIMEOUT;
use crate::core::membership::member::MemberServiceState;
use crate::etcd::api::{ApiError, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::shell_fragments::AWAIT_FIRST_START_FUNCTIONS;
use crate::host::{Host, Script, ShellFragment};

/// How long a server may take to report whether its initial member has started, including ten seconds of waiting for
/// that start. A server whose connection is lost never reports.
const MEMBER_STARTED_CHECK_TIMEOUT: Duration = Duration::from_secs(15);

const CHECK_MEMBER_STARTED_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("started.sh"),
    &[READ_CONFIG_FUNCTIONS, HAS_WAL_FUNCTION, AWAIT_FIRST_START_FUNCTIONS],
);

impl MemberApplyContext<'_> {
    /// Connects to the initial members during the seconds that they take to start. The verification then waits only for
    /// their responses.
    pub(crate) async fn preconnect_to_initial_members(&self) {
        self.bootstrap_start_notifier.notified().await;
        let Ok(etcd_client) = self.etcd_client() else { return };
        let own_api = etcd_client.preconnect_api(&self.decoded.member.server);
        let initial_members = self.decoded.member.remaining_initial_members();
        let metrics_pages = initial_members.iter().map(|name| etcd_client.preconnect_http(name));
        tokio::join!(own_api, join_all(metrics_pages));
    }

    /// Counts the initial members that have started, including this one. Members on unreachable servers are not
    /// counted, nor those on a lost address: with `-parallelism=1`, these restart only after this call has ended.
    pub(crate) async fn count_started_initial_members(&self) -> usize {
        let DecodedMember { member, layout, .. } = self.decoded;
        let initial_members = member.remaining_initial_members();
        let on_lost_address = self.peer_dialer().peers_on_lost_addresses(layout, &self.address_changes).await;
        let mut others = member.cluster.servers.clone();
        others.retain(|name, _| {
            initial_members.contains(name) && *name != member.server && !on_lost_address.contains(name)
        });
        let started = run_on_each_server(self.connections, &others, HEALTH_CHECK_TIMEOUT, |_, host| async move {
            let script = Script::new("checking whether the initial member has started")
                .set("cluster", &member.cluster.name)
                .set("unit", layout.unit_name())
                .include(CHECK_MEMBER_STARTED_SCRIPT);
            match timeout(MEMBER_STARTED_CHECK_TIMEOUT, host.run_checked(&script)).await {
                Ok(output) => Ok(output?.value("started").is_some()),
                Err(_) => Ok(false),
            }
        })
        .await;
        1 + started.values().flatten().filter(|started| **started).count()
    }

    /// Returns the member's status, or an error unless it responds and knows a leader.
    pub(crate) async fn query_status_requiring_leader(
        &self,
        etcd_client: &EtcdClient<'_>,
    ) -> Result<Status, EtcdClientError> {
        let api = etcd_client.member_api(&self.decoded.member.server, HEALTH_CHECK_TIMEOUT).await?;
        match api.status(HEALTH_CHECK_TIMEOUT).await? {
            status if status.has_leader() => Ok(status),
            _ => Err(EtcdClientError::EtcdApiFailed(ApiError::NoLeader { member: self.decoded.member.server.clone() })),
        }
    }

    /// Returns the member's status, or an error unless it responds and knows a leader. With `caught_up`, a voter must
    /// also have applied all that the cluster has committed.
    pub(crate) async fn query_status_requiring_health(
        &self,
        etcd_client: &EtcdClient<'_>,
        caught_up: bool,
    ) -> Result<Status, EtcdClientError> {
        // The check of the peer connections follows, and finds its connection open.
        let (status, _) = tokio::join!(
            self.query_status_requiring_leader(etcd_client),
            Box::pin(etcd_client.connect_http(&self.decoded.member.server, HEALTH_CHECK_TIMEOUT))
        );
        let status = status?;
        if caught_up && !status.is_learner {
            // A linearizable read waits until the member has applied what the leader has committed.
            let api = etcd_client.member_api(&self.decoded.member.server, HEALTH_CHECK_TIMEOUT).await?;
            api.confirm_quorum(HEALTH_CHECK_TIMEOUT).await?;
        }
        Ok(status)
    }

    /// Whether the member's process still runs. A lost SSH connection counts as `true`: this changes nothing, so the
    /// next check just connects again.
    pub(crate) async fn is_process_presumed_running(&self, host: &Host) -> Result<bool, MemberApplyError> {
        match observe::observe(host, &self.decoded.member, &self.decoded.layout, ObserveOptions::default()).await {
            Ok(observed) => Ok(observed.service.state == MemberServiceState::Running),
            Err(error) if error.is_connection_error() => {
                tracing::debug!(%error, "looking again");
                Ok(true)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Refuses a server whose clock is so far off that the run would wait in vain. If its member responds, it accepts
    /// this run's certificate, and the server is not refused.
    pub(crate) async fn check_clock_skew(&self, host: &Host) -> Result<(), MemberApplyError> {
        let server = &self.decoded.member.server;
        if self.decoded.member.cluster.tls_enabled()
            && let Some(skew) = SevereClockSkew::detect(host, server).await
            && self.etcd_client()?.query_status(server, QUERY_TIMEOUT).await.is_err()
        {
            return Err(MemberApplyError::ServerClockFarOff(skew));
        }
        Ok(())
    }
}
