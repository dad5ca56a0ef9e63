//! Connects to a cluster as root. All blocks of a cluster share one connection.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::{APPLY_TIMEOUT, AccessError, CONNECT_TIMEOUT, QUERY_TIMEOUT, REFRESH_TIMEOUT, TargetCluster};
use crate::etcd::api::MemberApi;
use crate::etcd::certificates::{ETCD_ROOT_USER, parse};
use crate::fleet::members::borrow_certificate::{borrow_from_server, client_with_borrowed_certificate};
use crate::fleet::members::observe_service::exclude_servers_of_other_clusters;
use crate::fleet::servers::cluster_shared_state::{ClusterOutage, SharedEtcdConnection};
use crate::fleet::servers::connections::ConnectionError;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a refresh keeps retrying to connect, so that it outlasts a leader election.
const LEADER_ELECTION_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How long an outage is remembered, so that further refreshes fail without waiting.
const OUTAGE_CACHE_TTL: Duration = Duration::from_secs(30);

impl From<ClusterOutage> for AccessError {
    fn from(outage: ClusterOutage) -> Self {
        match outage {
            ClusterOutage::RootUserCertificatesExpired => Self::RootCertificateExpired,
            ClusterOutage::NoQuorum(reason) => Self::NoQuorum(reason),
        }
    }
}

fn fail_if_recent_outage(outage: Option<&(Instant, ClusterOutage)>) -> Result<(), ClusterOutage> {
    match outage {
        Some((found_at, outage)) if found_at.elapsed() < OUTAGE_CACHE_TTL => Err(outage.clone()),
        _ => Ok(()),
    }
}

impl TargetCluster<'_> {
    /// Connects to the first member that responds as part of a quorum, retrying until the deadline.
    ///
    /// # Errors
    ///
    /// [`AccessError::NoQuorum`].
    pub async fn connect_with_retries(&self, deadline: Instant) -> Result<MemberApi, AccessError> {
        // A change waits: the same apply may be renewing the certificates.
        let mut checks_expiry_early = deadline <= Instant::now() + REFRESH_TIMEOUT;
        loop {
            let reason = match self.try_connect_until(deadline).await {
                Ok(api) => return Ok(api),
                Err(error) => error.to_string(),
            };
            if self.connections.is_stop_requested() {
                return Err(AccessError::Interrupted);
            }
            let is_last_attempt = Instant::now() + RETRY_INTERVAL >= deadline;
            if (std::mem::take(&mut checks_expiry_early) || is_last_attempt)
                && self.root_user_certs_have_expired().await
            {
                return Err(AccessError::RootCertificateExpired);
            }
            if is_last_attempt {
                return Err(AccessError::NoQuorum(reason));
            }
            self.connections.sleep_unless_stopped(RETRY_INTERVAL).await.map_err(|_| AccessError::Interrupted)?;
        }
    }

    /// Skips the servers of another cluster, as every delete has to.
    ///
    /// # Errors
    ///
    /// If no server of this cluster is left.
    async fn exclude_other_clusters(&mut self) -> Result<(), AccessError> {
        let other_servers = exclude_servers_of_other_clusters(self.connections, &mut self.model).await;
        match other_servers.no_member_of_this_cluster_is_left {
            true => Err(AccessError::ServersOfOtherCluster),
            false => Ok(()),
        }
    }

    /// Runs the first request of a delete like [`Self::begin_change`]. If one delete has waited for a quorum in vain,
    /// the next ones don't wait again.
    pub async fn begin_delete<T, F: Future<Output = Result<T, AccessError>>>(
        mut self,
        request: impl Fn(MemberApi) -> F,
    ) -> Result<(MemberApi, T), AccessError> {
        self.exclude_other_clusters().await?;
        let connection = self.shared_etcd_connection().map_err(no_quorum)?;
        fail_if_recent_outage(connection.last_outage.lock().await.as_ref())?;
        let connect = async || {
            let result = self.connect_with_retries(Instant::now() + REFRESH_TIMEOUT).await;
            if let Err(AccessError::NoQuorum(reason)) = &result {
                *connection.last_outage.lock().await = Some((Instant::now(), ClusterOutage::NoQuorum(reason.clone())));
            }
            result
        };
        self.send_or_connect(request, || connect().boxed()).await
    }

    /// Runs the first request of a create or update, and returns the member that answered it. The request has to need
    /// a quorum, and be safe to repeat.
    pub async fn begin_change<T, F: Future<Output = Result<T, AccessError>>>(
        &self,
        request: impl Fn(MemberApi) -> F,
    ) -> Result<(MemberApi, T), AccessError> {
        self.send_or_connect(request, || self.connect_with_retries(Instant::now() + APPLY_TIMEOUT).boxed()).await
    }

    /// Runs the reads of a refresh, which have to prove the quorum themselves.
    pub async fn read_for_refresh<T, F: Future<Output = Result<T, AccessError>>>(
        &self,
        read: impl Fn(MemberApi) -> F,
    ) -> Result<T, AccessError> {
        let connection = self.shared_etcd_connection().map_err(no_quorum)?;
        fail_if_recent_outage(connection.last_outage.lock().await.as_ref())?;
        Ok(self.send_or_connect(read, || self.connect_for_refresh().boxed()).await?.1)
    }

    /// Sends a request over the open connection, without a proof of the quorum. If there is none, or the request fails,
    /// it sends it over the one that `connect` finds.
    async fn send_or_connect<'c, T, F: Future<Output = Result<T, AccessError>>>(
        &self,
        request: impl Fn(MemberApi) -> F,
        connect: impl Fn() -> BoxFuture<'c, Result<MemberApi, AccessError>>,
    ) -> Result<(MemberApi, T), AccessError> {
        let connection = self.shared_etcd_connection().map_err(no_quorum)?;
        // While another block connects, this one waits with it.
        let last_attempt = connection.last_connection_attempt.try_lock().ok().and_then(|attempt| attempt.clone());
        if let Some((attempted_at, Ok(api))) = last_attempt {
            match timeout(QUERY_TIMEOUT, request(api.clone())).await {
                Ok(Ok(answer)) => return Ok((api, answer)),
                Ok(Err(error)) if !error.is_cluster_outage() => {}
                // Asking this member for a proof would take as long again.
                _ => {
                    if let Ok(mut attempt) = connection.last_connection_attempt.try_lock() {
                        attempt.take_if(|(at, _)| *at == attempted_at);
                    }
                }
            }
        }
        connect_and_send(connect, request).await
    }

    /// Connects to a member of a quorum for a refresh, which can keep the last known state. If no member responds, only
    /// one block waits, and its outcome counts for all.
    ///
    /// # Errors
    ///
    /// [`AccessError::NoQuorum`].
    pub async fn connect_for_refresh(&self) -> Result<MemberApi, AccessError> {
        if self.connections.cluster_session(self.model.token()).cluster_observations.refresh_found_no_quorum() {
            return Err(AccessError::NoQuorum(
                "the refresh of the members showed that the cluster has no quorum".to_owned(),
            ));
        }

        let connection = self.shared_etcd_connection().map_err(no_quorum)?;
        let started_at = Instant::now();
        fail_if_recent_outage(connection.last_outage.lock().await.as_ref())?;
        let reason = match self.try_connect_until(started_at + REFRESH_TIMEOUT).await {
            Ok(api) => return Ok(api),
            Err(error) => error.to_string(),
        };
        let mut outage = connection.last_outage.lock().await;
        fail_if_recent_outage(outage.as_ref())?;

        let new_outage = match self.retry_connect_during_election(started_at, reason).await? {
            Ok(api) => return Ok(api),
            Err(new_outage) => new_outage,
        };
        *outage = Some((Instant::now(), new_outage.clone()));
        Err(new_outage.into())
    }

    /// Retries the connection for as long as a leader election takes. Returns the API, or the outage if no attempt
    /// succeeds.
    async fn retry_connect_during_election(
        &self,
        started_at: Instant,
        mut reason: String,
    ) -> Result<Result<MemberApi, ClusterOutage>, AccessError> {
        let connection = self.shared_etcd_connection().map_err(no_quorum)?;
        // The block that waited before this one may have connected.
        if let Some((attempted_at, Ok(api))) = connection.last_connection_attempt.lock().await.clone()
            && attempted_at >= started_at
        {
            return Ok(Ok(api));
        }
        if self.root_user_certs_have_expired().await {
            return Ok(Err(ClusterOutage::RootUserCertificatesExpired));
        }
        while started_at.elapsed() < LEADER_ELECTION_RETRY_PERIOD {
            self.connections.sleep_unless_stopped(RETRY_INTERVAL).await.map_err(|_| AccessError::Interrupted)?;
            match self.try_connect_until(started_at + REFRESH_TIMEOUT).await {
                Ok(api) => return Ok(Ok(api)),
                Err(error) => reason = error.to_string(),
            }
        }
        Ok(Err(ClusterOutage::NoQuorum(reason)))
    }

    /// Whether the root certificate has expired on every reachable server. Such a server returns its member's own
    /// certificate instead.
    async fn root_user_certs_have_expired(&self) -> bool {
        let reachable_servers =
            self.model.servers.iter().filter(|(_, server)| !self.connections.was_recently_unreachable(server));
        let queries = reachable_servers.map(|(name, _)| async move {
            let certificate =
                parse(&borrow_from_server(self.connections, &self.model, name, QUERY_TIMEOUT).await.ok()?.certificate)
                    .ok()?;
            Some(certificate.common_name != ETCD_ROOT_USER || certificate.not_after <= crate::ambient::clock::now())
        });
        let responses: Vec<bool> = futures::future::join_all(queries).await.into_iter().flatten().collect();
        !responses.is_empty() && responses.into_iter().all(|expired| expired)
    }

    pub(super) fn shared_etcd_connection(&self) -> Result<Arc<SharedEtcdConnection>, ConnectionError> {
        let cas = self.model.certificate_authorities.as_ref();
        let trusted_pem = cas.map(|cas| cas.client.trusted_certificates_pem().to_owned());
        self.connections.shared_etcd_connection(self.model.token(), trusted_pem)
    }

    async fn try_connect_until(&self, deadline: Instant) -> anyhow::Result<MemberApi> {
        let result = timeout_at(deadline, self.reuse_shared_connection_or_connect()).await;
        result.unwrap_or_else(|_| Err(anyhow!("no response in time")))
    }

    /// Returns the connection that another block has made if its member still responds, or else connects once. An
    /// attempt of another block that ends in the meantime counts for this block too.
    async fn reuse_shared_connection_or_connect(&self) -> anyhow::Result<MemberApi> {
        let connection = self.shared_etcd_connection()?;
        let requested_at = Instant::now();
        // Without the lock, so that the blocks don't wait for each other's round trips.
        let last_attempt = connection.last_connection_attempt.lock().await.clone();
        if let Some((attempted_at, Ok(api))) = last_attempt
            && (attempted_at >= requested_at || api.confirm_quorum(QUERY_TIMEOUT).await.is_ok())
        {
            return Ok(api);
        }
        let mut attempt = connection.last_connection_attempt.lock().await;
        if let Some((_, outcome)) = attempt.as_ref().filter(|(attempted_at, _)| *attempted_at >= requested_at) {
            return outcome.clone().map_err(anyhow::Error::msg);
        }
        let result = self.connect_to_any_voter().await;
        *attempt = Some((Instant::now(), result.as_ref().cloned().map_err(ToString::to_string)));
        result
    }

    async fn connect_to_any_voter(&self) -> anyhow::Result<MemberApi> {
        let etcd_client =
            &client_with_borrowed_certificate(self.connections, &self.model, &self.topology, CONNECT_TIMEOUT).await?;
        let mut attempts: FuturesUnordered<_> = self
            .model
            .servers
            .keys()
            .map(|name| async move {
                let api = etcd_client.member_api(name, QUERY_TIMEOUT).await?;
                // A learner refuses this.
                api.confirm_quorum(QUERY_TIMEOUT).await?;
                anyhow::Ok(api)
            })
            .collect();
        let mut last_error = anyhow!("the cluster has no server");
        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok(api) => return Ok(api),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Sends a request to the member that `connect` finds. That member may fail right after its proof of the quorum, so an
/// outage gets one more connection.
async fn connect_and_send<A: Clone, T, C, F>(
    connect: impl Fn() -> C,
    request: impl Fn(A) -> F,
) -> Result<(A, T), AccessError>
where
    C: Future<Output = Result<A, AccessError>>,
    F: Future<Output = Result<T, AccessError>>,
{
    let api = connect().await?;
    match request(api.clone()).await {
        Err(error) if error.is_cluster_outage() => {}
        answer => return Ok((api, answer?)),
    }
    let api = connect().await?;
    Ok((api.clone(), request(api).await?))
}

fn no_quorum(cause: impl ToString) -> AccessError {
    AccessError::NoQuorum(cause.to_string())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::etcd::api::ApiError;

    /// The member that answered and the number of connections, if the first `failing` members give `error`.
    async fn send(failing: usize, error: fn() -> AccessError) -> (Option<usize>, usize) {
        let connections = Cell::new(0);
        let connect = async || Ok(connections.replace(connections.get() + 1));
        let request = async |member| if member < failing { Err(error()) } else { Ok(()) };
        let answer = connect_and_send(connect, request).await;
        (answer.ok().map(|(member, ())| member), connections.get())
    }

    #[tokio::test]
    async fn a_request_outlasts_a_member_that_fails_after_its_proof() {
        let outage = || ApiError::NoLeader { member: "a1".to_owned() }.into();
        assert_eq!(send(0, outage).await, (Some(0), 1));
        assert_eq!(send(1, outage).await, (Some(1), 2));
        assert_eq!(send(2, outage).await, (None, 2));
        assert_eq!(send(1, || AccessError::Interrupted).await, (None, 1));
    }
}
