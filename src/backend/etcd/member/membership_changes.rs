//! The changes of the member list that a member's create or update may need, made through any other member that
//! responds. [`crate::core::membership::member`] decides which, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use super::join_preconditions;
use crate::core::membership::join_checks;
use crate::core::membership::member::ListedPeerUrls;
use crate::etcd::api::{ApiError, Member, MemberApi};
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::member_list_changes::{UnconfirmedMemberListChange, retry_member_change_until_confirmed};
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::connections::{ConnectMode, ConnectionError};
use crate::fleet::servers::parallel::{file_name_timestamp, run_on_each_server};
use crate::fleet::shell_fragments::MOVE_DATA_ASIDE_FUNCTION;
use crate::host::hosts_file::{GO_HOSTS_FILE_CACHE_TIME, REPORT_HOSTS_FILE_AGE_SCRIPT, parse_hosts_file_age};
use crate::host::{Host, RunError, Script};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl MemberApplyContext<'_> {
    /// Compares this member's peer URLs in the member list with the desired one.
    pub(super) fn compare_listed_peer_urls(&self, survey: &Survey) -> ListedPeerUrls {
        match (own_member_list_entry(survey), self.own_peer_url()) {
            // A member keeps its previous peer URLs until its adoption is complete.
            (Some(own), Ok(desired))
                if self.member.cluster.adopted_from.is_none() || self.address_changes.listed_peer_url_may_differ =>
            {
                ListedPeerUrls::compare(&own.peer_urls, &desired)
            }
            _ => ListedPeerUrls::OnlyDesired,
        }
    }

    /// Adds the desired peer URL to this member's entry in the member list.
    pub(super) async fn add_peer_url(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        let Some(own) = own_member_list_entry(survey) else {
            return Ok(());
        };
        let urls = [own.peer_urls.as_slice(), &[self.own_peer_url()?]].concat();
        self.update_peer_urls("adding the new peer URL", survey, own.id, &urls)
            .await
    }

    /// Makes the desired peer URL this member's only one in the member list.
    pub(super) async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        let Some(own) = own_member_list_entry(survey) else {
            return Ok(());
        };
        let urls = [self.own_peer_url()?];
        self.update_peer_urls("removing the previous peer URL", survey, own.id, &urls)
            .await
    }

    pub(super) async fn update_peer_urls(
        &self,
        what: &'static str,
        survey: &Survey,
        id: u64,
        urls: &[String],
    ) -> Result<(), MemberApplyError> {
        let desired: BTreeSet<&String> = urls.iter().collect();
        let changed = |members: &[Member]| {
            let own = members.iter().find(|one| one.id == id);
            own.is_some_and(|one| one.peer_urls.iter().collect::<BTreeSet<_>>() == desired)
        };
        let update = || survey.responding_voter_api.member_update(id, urls, QUERY_TIMEOUT);
        self.retry_member_change_until_confirmed(what, &survey.responding_voter_apis, changed, update)
            .await
    }

    /// Stops the member. systemd starts it again after a reboot.
    pub(crate) async fn stop_service(&self, host: &Host) -> Result<(), RunError> {
        tracing::info!(
            server = self.member.server,
            "stopping the member: the certificate authority that it trusts has expired"
        );
        let script = Script::new("stopping the member")
            .set("unit", self.layout.unit_name())
            .line("service_do stop \"$unit\"");
        host.run_checked(&script).await.map(drop)
    }

    /// Stops a member that was removed from the cluster, and moves its data aside.
    pub(super) async fn stop_and_move_data_aside(&self, host: &Host) -> Result<(), RunError> {
        let script = Script::new("moving the removed member's data aside")
            .set("unit", self.layout.unit_name())
            .set("cluster", self.layout.cluster().as_str())
            .set("data", self.layout.data_dir().as_str())
            .set("user", self.layout.system_user_name())
            .set("stamp", file_name_timestamp())
            .line("service_do stop \"$unit\" 2>/dev/null || true")
            .include(MOVE_DATA_ASIDE_FUNCTION)
            .line("put_data_aside \"$cluster\" \"$data\" \"$user\" \"$stamp\"");
        host.run_checked(&script).await.map(drop)
    }

    /// Removes a member from the member list: this member's old entry after it lost its data, or a learner that never
    /// became a voter.
    pub(crate) async fn remove_from_member_list(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        let what = match Some(id) == survey.member_list.own_id {
            true => "removing the old member from the cluster",
            false => "removing a member that never became a voter",
        };
        tracing::debug!(id, what);
        let gone = |members: &[Member]| members.iter().all(|one| one.id != id);
        let remove = || survey.responding_voter_api.member_remove(id, QUERY_TIMEOUT);
        self.retry_member_change_until_confirmed(what, &survey.responding_voter_apis, gone, remove)
            .await
    }

    /// Adds the member as a learner, and waits until the others can resolve its name.
    pub(super) async fn add_learner(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        let quota = Some(self.member.quota_bytes());
        let facts =
            join_preconditions::query_database_size_and_quotas(self.etcd_client()?, quota, &survey.healthy_members)
                .await;
        if let Some(refusal) = join_checks::join_refusal(&facts) {
            let server = self.member.server.clone();
            return Err(MemberApplyError::JoinRefused { server, refusal });
        }
        let urls = [self.own_peer_url()?];
        self.retry_member_change_until_confirmed(
            "adding the member to the cluster as a learner",
            &survey.responding_voter_apis,
            |members| members.iter().any(|one| one.peer_urls == urls),
            || async {
                survey
                    .responding_voter_api
                    .member_add_learner(&urls, QUERY_TIMEOUT)
                    .await
                    .map(drop)
            },
        )
        .await?;
        self.wait_for_hosts_cache_expiry()
            .await
            .map_err(|_| MemberApplyError::Interrupted {
                member_was_started: false,
            })
    }

    /// Waits until the other members have read their hosts files again. If a server does not report its file's age,
    /// this waits the full time.
    async fn wait_for_hosts_cache_expiry(&self) -> Result<(), ConnectionError> {
        let mut others = self.member.cluster.servers.clone();
        others.retain(|name, _| *name != self.member.server);
        let ages = run_on_each_server(
            self.connections,
            &others,
            QUERY_TIMEOUT,
            ConnectMode::FailFast,
            |_, host| async move {
                let script = Script::new("checking the age of the hosts file").line(REPORT_HOSTS_FILE_AGE_SCRIPT);
                match timeout(QUERY_TIMEOUT, host.run_checked(&script)).await {
                    Ok(output) => Ok(parse_hosts_file_age(&output?)),
                    Err(_) => Ok(Duration::ZERO),
                }
            },
        );
        let youngest = ages.await.into_values().map(Result::unwrap_or_default).min();
        let wait = GO_HOSTS_FILE_CACHE_TIME.saturating_sub(youngest.unwrap_or_default());
        self.connections.sleep_unless_stopped(wait).await
    }

    /// Whether another listed member reports a member list that differs from the survey's. Each member returns its own
    /// copy, even without a leader.
    pub(super) async fn any_peer_has_stale_member_list(&self, survey: &Survey) -> bool {
        let ids = |members: &[Member]| -> BTreeSet<u64> { members.iter().map(|one| one.id).collect() };
        let others = survey
            .servers_by_member_id
            .values()
            .filter(|name| **name != self.member.server);
        let asked = others.map(|name| async move {
            let api = self.etcd_client().ok()?.member_api(name, QUERY_TIMEOUT).await.ok()?;
            Some(ids(&api.members(QUERY_TIMEOUT).await.ok()?))
        });
        let lists = join_all(asked).await;
        lists.into_iter().flatten().any(|list| list != ids(&survey.members))
    }

    /// Promotes a learner to a voter once it has caught up. Only the leader knows whether it has. A follower forwards
    /// the request without credentials, which fails with access control (before 3.5.28 and 3.6.6).
    pub(super) async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        let what = match Some(id) == survey.member_list.own_id {
            true => "promoting the learner to a voter",
            false => "promoting a learner that an earlier apply left",
        };
        let leader = survey.leader_api.as_ref().unwrap_or(&survey.responding_voter_api);
        self.retry_member_change_until_confirmed(
            what,
            &survey.responding_voter_apis,
            |members| members.iter().any(|one| one.id == id && !one.is_learner),
            || leader.member_promote(id, QUERY_TIMEOUT),
        )
        .await
    }

    pub(super) async fn retry_member_change_until_confirmed<F: Future<Output = Result<(), ApiError>>>(
        &self,
        what: &'static str,
        voters: &[MemberApi],
        done: impl Fn(&[Member]) -> bool,
        ask: impl Fn() -> F,
    ) -> Result<(), MemberApplyError> {
        let outcome = retry_member_change_until_confirmed(self.connections, self.deadline, voters, done, ask, || {
            self.close_stale_connections()
        })
        .await;
        outcome.map_err(|unlisted| match unlisted {
            UnconfirmedMemberListChange::Interrupted => MemberApplyError::Interrupted {
                member_was_started: false,
            },
            UnconfirmedMemberListChange::TimedOut(last) => MemberApplyError::MembershipChangeFailed {
                server: self.member.server.clone(),
                operation: what,
                last_error: Box::new(EtcdClientError::EtcdApiFailed(last.unwrap_or_else(|| {
                    ApiError::NoLeader {
                        member: self.member.server.clone(),
                    }
                }))),
            },
        })
    }
}

/// The member's own entry in the member list.
pub(super) fn own_member_list_entry(survey: &Survey) -> Option<&Member> {
    survey
        .members
        .iter()
        .find(|one| Some(one.id) == survey.member_list.own_id)
}
