//! One invocation of an action: its cluster, its connections and its deadline.

mod common_attributes;
mod maintenance_backend;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::Instant;

use bytesize::ByteSize;

use crate::backend::k3s::etcd_client::borrow_client_certificate;
use crate::config::distribution_wording::Distribution;
use crate::config::model::any_cluster::{AnyCluster, EmbeddedEtcd};
use crate::config::model::cluster::ClusterModel;
use crate::config::schema::timeouts;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::maintenance::MaintenanceError;
use crate::core::topology::Topology;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::{CONNECT_TIMEOUT, Survey, survey_cluster_for_member};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::ProgressReporter;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) use common_attributes::{
    COMMON, check_server_exists, validate, with_common_attributes, with_timeout_described_as,
    with_timeout_for_each_member,
};
pub(super) use maintenance_backend::{MaintenanceBackend, maintenance_members_from_survey, server_name_or_id};

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// One run of an action on a cluster.
pub(super) struct ActionInvocation<'a> {
    pub connections: &'a Connections,
    pub cluster: ClusterModel,
    pub topology: Topology,
    k3s: Option<EmbeddedEtcd>,
    distribution: Distribution,
    pub deadline: Deadline,
}

impl<'a> ActionInvocation<'a> {
    /// Decodes the cluster and the timeout from an action's configuration.
    ///
    /// # Errors
    ///
    /// If the configuration is invalid.
    pub(super) fn from_config(connections: &'a Connections, config: &Value) -> Result<Self, Diagnostics> {
        let decoded = AnyCluster::decode(config, COMMON.cluster())?;
        let distribution = decoded.distribution();
        let AnyCluster { model: cluster, topology, k3s } = decoded;
        let deadline =
            (Instant::now() + timeouts::parse_timeout_or_default(config, COMMON.timeout(), DEFAULT_TIMEOUT)?).into();
        Ok(Self { connections, cluster, topology, k3s, distribution, deadline })
    }

    /// Makes a default `timeout` count from the last progress, for an action that goes through the members.
    pub(super) fn with_renewed_default(mut self, config: &Value, default: Duration) -> Self {
        let session = self.connections.cluster_session(self.cluster.token());
        self.deadline = Deadline::start(timeouts::time_limit(config, COMMON.timeout(), default), &session.progress);
        self
    }

    /// Returns a client for the cluster's members, with a certificate that is borrowed from one of its servers.
    ///
    /// # Errors
    ///
    /// If no server was reached.
    pub(super) async fn connect_etcd_client(&self) -> Result<EtcdClient<'_>, Diagnostic> {
        let client = match &self.k3s {
            None => client_with_borrowed_certificate(self.connections, &self.cluster, &self.topology, CONNECT_TIMEOUT).await,
            Some(k3s) => borrow_client_certificate(self.connections, &k3s.cluster, "")
                .await
                .map(|tls| EtcdClient::new(self.connections, &self.cluster, &self.topology, Some(tls)))
                .map(|client| client.with_address_translation(&k3s.translation))
                .context("no server that was reached has a valid client certificate of k3s. `terraform plan` shows the state of each server"),
        };
        client
            .map_err(|reason| {
                self.error_at_cluster_attribute(
                    "can't be queried",
                    format!("The action could not connect to etcd through any server of the cluster: {reason}."),
                )
            })
            .map_err(|error| error.with_default_code(Some("action-unreached")))
    }

    /// Queries all members at once.
    ///
    /// # Errors
    ///
    /// If there is no quorum.
    pub(super) async fn survey(&self, etcd_client: &EtcdClient<'_>) -> Result<Survey, Diagnostic> {
        let survey = survey_cluster_for_member(etcd_client, "", None, &self.topology).await;
        survey.ok_or_else(|| self.maintenance_error(MaintenanceError::NoQuorum))
    }

    /// Connects to the members, and returns the backend for the loops of [`crate::core::reconcile::maintenance`].
    ///
    /// # Errors
    ///
    /// If no server was reached.
    pub(super) async fn connect_maintenance_backend<'s>(
        &'s self,
        progress: &'s ProgressReporter,
    ) -> Result<MaintenanceBackend<'s>, Diagnostic> {
        Ok(MaintenanceBackend {
            invocation: self,
            etcd_client: self.connect_etcd_client().await?,
            cluster_session: self.connections.cluster_session(self.cluster.token()),
            deadline_and_cancellation: self
                .connections
                .deadline_and_cancellation(self.deadline.clone())
                .map_err(|_| self.interrupted_error())?,
            progress,
        })
    }

    /// Renders the error that ended a maintenance loop as a diagnostic with its code.
    pub(super) fn maintenance_error(&self, loop_error: MaintenanceError<Diagnostic>) -> Diagnostic {
        let code = loop_error.code();
        let error = match loop_error {
            MaintenanceError::NoQuorum => self.error_at_cluster_attribute(
                "has no quorum",
                "No member of a quorum answers, so this step changed nothing. `data \"etcd_cluster_status\"` shows the state of each member. Bring a majority \
                 of the members back, and invoke the action again.",
            ),
            MaintenanceError::TimedOutWaitingForTurn(error) => self.cluster_busy_error(&error),
            MaintenanceError::Timeout => self.timeout_error("The action was asking the members"),
            MaintenanceError::Interrupted => self.interrupted_error(),
            MaintenanceError::RestartRefused { server, refusal, unhealthy_servers } => {
                let mut detail = format!("The member on {server} was not restarted: {refusal}.");
                if !unhealthy_servers.is_empty() {
                    detail += &format!("\n\nThe members on these servers are down: {}. Bring these members back, and invoke the action \
                        again.", unhealthy_servers.join(", "));
                }
                self.error_at_cluster_attribute("was not restarted completely", detail)
            }
            MaintenanceError::MembershipChangePending(name) => {
                let detail = format!(
                    "An earlier change of the cluster was interrupted, and has to be finished before {name} is restarted. Run `terraform apply`, and \
                     then this action."
                );
                self.error_at_cluster_attribute("was not restarted completely", detail)
            }
            MaintenanceError::DefragmentRefused(reason) => self.error_at_cluster_attribute("was not defragmented completely", format!("{reason}.")),
            MaintenanceError::NotEnoughFreeSpace { server, free_bytes, needed_bytes } => {
                let detail = format!(
                    "The member on {server} was not defragmented: its disk has {} free, but needs {}, for a new copy of the database and a \
                     reserve of 61 MiB for the next WAL file. etcd would exit \
                     on a full disk. Free space on that disk or enlarge it, and run this action again. To defragment only the other members, name \
                     them in `servers`.",
                    ByteSize(free_bytes),
                    ByteSize(needed_bytes)
                );
                self.error_at_cluster_attribute("was not defragmented completely", detail)
            }
            MaintenanceError::StepFailed(error) => error,
        };
        error.with_default_code(Some(code))
    }

    fn cluster_busy_error(&self, error: &dyn std::fmt::Display) -> Diagnostic {
        self.error_at_cluster_attribute("is being changed", format!("Nothing was done: {error}."))
    }

    /// The servers that the action's `servers` argument names, or all servers of the cluster if it is not set.
    pub(super) fn selected_servers(&self, config: &Value) -> BTreeSet<String> {
        match config.known(COMMON.servers()) {
            Some(names) => names.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            None => self.cluster.servers.keys().cloned().collect(),
        }
    }

    pub(super) fn remaining_time(&self) -> Duration {
        self.deadline.time_remaining()
    }

    /// An error at the attribute `cluster`, with the summary "Cluster `<name>` `<predicate>`".
    pub(super) fn error_at_cluster_attribute(&self, predicate: &str, detail: impl Into<String>) -> Diagnostic {
        Diagnostic::error(format!("Cluster {} {predicate}", self.topology.cluster_name()), detail).at(COMMON.cluster())
    }

    /// The error for an action whose `timeout` has expired. The given sentence describes how far the action got.
    pub(super) fn timeout_error(&self, progress: &str) -> Diagnostic {
        let detail = format!(
            "The action's `timeout` expired. {progress}. Completed steps are not undone. If `terraform plan` reports a member that is down, repair that \
             member. Otherwise raise `timeout`. Then invoke the action again."
        );
        self.error_at_cluster_attribute("has an unfinished action", detail)
            .with_default_code(Some(MaintenanceError::<Diagnostic>::Timeout.code()))
    }

    pub(super) fn interrupted_error(&self) -> Diagnostic {
        self.error_at_cluster_attribute(
            "has an unfinished action",
            "The action was stopped on request. Completed steps are not undone. Invoke the action again.",
        )
        .with_default_code(Some(MaintenanceError::<Diagnostic>::Interrupted.code()))
    }
}
