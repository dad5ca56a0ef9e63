//! The context of one create or update of a k3s server, and the explanations of its failures.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::binary::K3sBinary;
use super::config_files::K3sServerModel;
use super::errors::K3sApplyError;
use super::install::{self, ObservedK3sInstallation};
use crate::backend::k3s::etcd_client;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::core::membership::k3s::{K3sChangeRefusal, K3sStartRefusal};
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member::join_and_restart_order::PriorAndPlannedClusterSize;
use crate::core::membership::quorum;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::member::ReconcileMemberError;
use crate::core::topology::{K3sAddressTranslation, Topology};
use crate::fleet::members::cluster_turn::ClusterTurnError;
use crate::fleet::members::member_states::{DownMember, observe_member_states};
use crate::fleet::members::ownership_claim::OwnershipClaim;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::{Host, Secret, manual_commands};

const JOIN_TOKEN_ATTEMPTS: u32 = 30;
const JOIN_TOKEN_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs of one create or update of a k3s server.
pub(crate) struct K3sServerApplyContext<'a> {
    pub connections: &'a Connections,
    pub server: &'a K3sServerModel,
    pub topology: &'a Topology,
    /// The address translation for the members of the embedded etcd. `None` with an external datastore.
    pub member_address_translation: Option<&'a K3sAddressTranslation>,
    /// The k3s cluster as an etcd cluster's model, for the etcd client.
    pub embedded_etcd_as_cluster_model: &'a ClusterModel,
    pub rendered_k3s_config: &'a str,
    pub server_token: Option<&'a Secret>,
    pub agent_token: Option<&'a Secret>,
    pub prior_and_planned_cluster_size: PriorAndPlannedClusterSize,
    pub deadline: Deadline,
    /// The size of the leader's database, once this server begins to join.
    pub db_size_at_join: std::sync::OnceLock<Option<u64>>,
    /// Whether neither k3s nor an interface of flannel was there, once this run starts k3s.
    pub start_creates_flannel: std::sync::OnceLock<bool>,
    /// The claim of the Terraform object that is to own this k3s server.
    pub ownership_claim: &'a OwnershipClaim,
    /// The k3s version that the server has run, according to its state.
    pub prior_version: Option<&'a str>,
    /// The path of the server's k3s binary and its expected SHA-256: the configured one, or else that of the last
    /// apply.
    pub expected_binary_path_and_checksum: Option<(&'a str, &'a str)>,
    pub planned_restart: PlannedRestart,
}

/// Whether and why the plan restarts k3s even though no file changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlannedRestart {
    NoRestart,
    /// The plan shows a restart, which may be for the renewal of certificates.
    ShownInPlan,
    /// The plan restarts k3s because `restart_triggers` changes.
    ByRestartTriggers,
}

/// The result of a successful create or update of a k3s server.
pub(crate) struct K3sServerApplyOutcome {
    pub installation: ObservedK3sInstallation,
    pub binary: K3sBinary,
    /// The servers whose connections could not be verified.
    pub servers_with_unverified_connections: Vec<String>,
}

impl K3sServerApplyContext<'_> {
    pub(crate) fn cluster_session(&self) -> Arc<ClusterSession> {
        self.connections.cluster_session(self.server.cluster.id())
    }

    /// Returns the URL of a healthy server to join through, in this server's network if possible, and that server's
    /// join token. The token says which CA to trust.
    pub(super) async fn join_url_and_token(
        &self,
        survey: &Survey,
        closed_api_servers: &BTreeSet<String>,
    ) -> Result<(String, Secret), K3sApplyError> {
        let own_name = &self.server.server;
        let distance = |name: &String| {
            let (_, own) = self.topology.find_server(own_name).ok()?;
            let (_, peer) = self.topology.find_server(name).ok()?;
            Some((closed_api_servers.contains(name), peer.outbound_only, peer.network != own.network))
        };
        let mut peers = Vec::from_iter(survey.member_list.healthy_servers());
        peers.retain(|name| name != own_name);
        peers.sort_by_key(distance);
        // In a bootstrap, the first server's etcd may vote before its k3s has written the token.
        for _ in 0..JOIN_TOKEN_ATTEMPTS {
            for peer in &peers {
                let Some(address) = self.join_address(peer) else {
                    continue;
                };
                let host = self.connect_to_server(peer).await?;
                if let Some(token) = install::observe_installation(&host, self.server, "").await?.join_token {
                    return Ok((format!("https://{address}"), token));
                }
            }
            self.connections.sleep_unless_stopped(JOIN_TOKEN_INTERVAL).await?;
        }
        Err(self.server_not_changed_error(
            "none of the servers through which it could join has a token in /var/lib/rancher/k3s/server/token. Check that k3s runs on the other servers, \
             and apply again"
                .to_owned(),
        ))
    }

    /// The address at which this server reaches the API server of `peer`.
    pub(super) fn join_address(&self, peer: &str) -> Option<SocketAddr> {
        let (name, _) = self.topology.find_server(peer).ok()?;
        let endpoint = self.topology.peer_endpoint_dialed_from(&self.server.server, peer).ok()?;
        let mut ip = endpoint.socket_addr()?.ip();
        // The translation leads a member's address to the near end of its link.
        if ip.is_loopback()
            && let Some(translation) = self.member_address_translation
            && let Some(member_address) = translation.member_addresses().get(name)
        {
            ip = (*member_address).into();
        }
        Some(SocketAddr::new(ip, KUBERNETES_API_PORT))
    }

    pub(crate) async fn connect_to_server(&self, name: &str) -> Result<Host, K3sApplyError> {
        let Some(server) = self.server.cluster.servers.get(name) else {
            return Err(K3sApplyError::Refused {
                server: name.to_owned(),
                refusal: K3sStartRefusal::Unreachable("the server is not in `servers` of the cluster".to_owned()),
            });
        };
        Ok(self.connections.connect(server, self.time_remaining().min(QUERY_TIMEOUT * 6)).await?)
    }

    /// Connects to the server that is being created or updated. Steps on it may take all the time until the deadline.
    pub(super) async fn connect_to_own_server(&self) -> Result<Host, K3sApplyError> {
        match self.connect_to_server(&self.server.server).await {
            Err(K3sApplyError::ConnectionFailed(error)) => Err(K3sApplyError::OwnServerUnreachable(error)),
            reached => Ok(reached?.with_deadline(self.deadline.clone())),
        }
    }

    /// Refuses a server whose clock is so far off that the run would wait in vain, unless its k3s works. k3s issues its
    /// own certificates, and older ones may be valid there.
    pub(super) async fn check_clock_skew(
        &self,
        host: &Host,
        observed: &ObservedK3sInstallation,
    ) -> Result<(), K3sApplyError> {
        let name = &self.server.server;
        let Some(skew) = SevereClockSkew::detect(host, name).await else {
            return Ok(());
        };
        let tls = etcd_client::borrow_client_certificate(self.connections, &self.server.cluster, name).await;
        let works = match self.etcd_client(tls.as_ref()) {
            Some(etcd_client) => etcd_client.query_status(name, QUERY_TIMEOUT).await.is_ok(),
            None => !self.server.has_embedded_etcd() && observed.is_running(),
        };
        if works { Ok(()) } else { Err(K3sApplyError::ServerClockFarOff(skew)) }
    }

    pub(super) fn time_remaining(&self) -> Duration {
        self.deadline.time_remaining()
    }

    pub(super) fn server_not_changed_error(&self, why: String) -> K3sApplyError {
        K3sApplyError::ServerNotChanged {
            server: self.server.server.clone(),
            why,
            members_down: Vec::new(),
            reconcile_error_code: None,
        }
    }

    /// Observes k3s on each other server that is reachable and has it installed.
    pub(super) async fn observe_other_installations(&self) -> Vec<ObservedK3sInstallation> {
        let servers = &self.server.cluster.servers;
        let mut installations =
            run_on_each_server(self.connections, servers, QUERY_TIMEOUT * 3, |_, host| async move {
                install::observe_installation(&host, self.server, "").await
            })
            .await;
        installations.remove(&self.server.server);
        installations.into_values().flatten().filter(|observed| !observed.was_never_installed()).collect()
    }

    /// Returns the other members that are down.
    pub(super) async fn other_members_down(&self) -> Vec<DownMember> {
        let tls =
            etcd_client::borrow_client_certificate(self.connections, &self.server.cluster, &self.server.server).await;
        let etcd_client = self.etcd_client(tls.as_ref());
        let mut down = observe_member_states(
            etcd_client.as_ref(),
            self.connections,
            self.embedded_etcd_as_cluster_model,
            "k3s.service",
        )
        .await
        .down_members;
        down.retain(|member| member.server != self.server.server);
        down
    }

    pub(crate) async fn to_apply_error(&self, error: ReconcileMemberError<K3sApplyError>) -> K3sApplyError {
        let server = self.server.server.clone();
        let refusal_code = error.code();
        let not_changed = |why: String, members_down: Vec<DownMember>| K3sApplyError::ServerNotChanged {
            server: self.server.server.clone(),
            why,
            members_down,
            reconcile_error_code: Some(refusal_code),
        };
        match error {
            ReconcileMemberError::StepFailed(error) => error,
            ReconcileMemberError::Interrupted { .. } => ConnectionError::Interrupted.into(),
            ReconcileMemberError::TimedOutWaitingForTurn(_) => K3sApplyError::ClusterTurnNotAcquired {
                server,
                source: ClusterTurnError::timed_out(&self.cluster_session()),
            },
            ReconcileMemberError::OtherMembersRestartFailed(failed) => {
                let why = format!(
                    "the rolling restart stopped, because {failed} did not get its k3s binary, or did not become healthy after its restart. Fix the error that is reported for \
                        {failed}, and apply again"
                );
                not_changed(why, Vec::new())
            }
            ReconcileMemberError::Refused(_, Some(damage)) => {
                let tls = etcd_client::borrow_client_certificate(self.connections, &self.server.cluster, &server).await;
                self.damaged_data_error(tls.as_ref(), &damage).await
            }
            ReconcileMemberError::Refused(
                MemberRefusal::K3s(K3sChangeRefusal::StartRefusedBecauseOfServer(server, refusal)),
                _,
            ) => K3sApplyError::Refused { server, refusal },
            ReconcileMemberError::Refused(
                MemberRefusal::K3s(K3sChangeRefusal::ClusterWideOptionsDiffer(other_server, differences)),
                _,
            ) => K3sApplyError::ClusterWideOptionsDiffer { server, other_server, differences, refusal_code },
            // Of several servers that waited for the same members, the first one names them.
            ReconcileMemberError::Refused(refusal, _) if refusal.is_transient() => {
                match self.cluster_session().once_per_run.record_refusal_and_get_earlier_member(&server) {
                    Some(first) => not_changed(format!("the error for server {first} gives the reason"), Vec::new()),
                    None => {
                        let down = self.other_members_down().await;
                        let cause = self
                            .private_network_down_error()
                            .await
                            .map(|error| format!(". {}", error.to_string().trim_end_matches('.')));
                        not_changed(k3s_refusal_message(&refusal, &down) + &cause.unwrap_or_default(), down)
                    }
                }
            }
            ReconcileMemberError::Refused(refusal, _) => not_changed(refusal.to_string(), Vec::new()),
        }
    }
}

/// Returns the message of a refusal in the terms of k3s, since some advice for `etcd_member` does not apply to it.
fn k3s_refusal_message(refusal: &MemberRefusal, down: &[DownMember]) -> String {
    let names: Vec<&str> = down.iter().map(|member| member.server.as_str()).collect();
    let names = if names.is_empty() { "the other servers".to_owned() } else { names.join(", ") };
    match *refusal {
        MemberRefusal::NoQuorumForRestart => format!(
            "the cluster has no quorum: no server that responds has an etcd leader. Bring back {names} first. Then apply again.\n\nThe cluster may also be \
             down because of a setting that this apply corrects. In that case, run `{}` on this server before you apply: a stopped k3s keeps its data, and \
             the apply starts it with the new settings",
            manual_commands::stop("k3s")
        ),
        MemberRefusal::NoClusterToJoin => format!(
            "no server that responds has an etcd leader, so there is no cluster to join. Bring back {names} first, and apply again"
        ),
        MemberRefusal::NoQuorumToRemoveOldMember { other_voters, healthy_other_voters } => format!(
            "its old etcd member has lost its data, and can't be removed without a quorum. {} of the {other_voters} other voters have to agree, but only \
             {healthy_other_voters} are healthy. Bring back {names} first, and apply again",
            quorum(other_voters)
        ),
        MemberRefusal::TooFewHealthyToAddMember { voters, healthy_voters } => format!(
            "only {healthy_voters} of {voters} voters are healthy, so no member can be added. Bring back {names} first, or remove dead servers from the \
             configuration. Then apply again"
        ),
        MemberRefusal::RestartWouldLoseQuorum { voters, healthy_other_voters } => format!(
            "a restart would cause quorum loss. Of {voters} voting members, {} have to stay healthy during the restart, but only {healthy_other_voters} of the other \
             members are healthy. Bring back {names} first, and apply again",
            quorum(voters)
        ),
        _ => refusal.to_string(),
    }
}
