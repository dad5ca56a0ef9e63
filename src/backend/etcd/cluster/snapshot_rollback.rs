//! Performs the steps of a rollback to a snapshot. [`crate::core::reconcile::snapshot_rollback`] decides which steps
//! run, and when.

use std::collections::BTreeMap;
use std::future::ready;

use super::observation::ServerObservation;
use super::restore::{self, remote_snapshot_path};
use super::server_scripts::{add_bootstrap_permit_steps, observe};
use super::survivor_rebuild::{self, QuorumRecoveryBackend};
use crate::backend::etcd::temporary_etcd::{self, RestoredData};
use crate::config::model::server::ServerModel;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::recovery::ObservedServer;
use crate::core::membership::recovery::snapshot_rollback::{
    InstalledVersionAndQuota, ObservedServers, RollbackPlan, RollbackRecordOnServer, RollbackRequest,
    RollbackServerFacts,
};
use crate::core::reconcile::cleanup::ServerFailure;
use crate::core::reconcile::quorum_loss_recovery::StepError;
use crate::core::reconcile::snapshot_rollback::Backend;
use crate::core::topology::Topology;
use crate::etcd::binary_version;
use crate::etcd::config::{READ_CONFIG_FUNCTIONS, effective_quota_bytes};
use crate::etcd::restore::{
    DATABASE_STATUS_FUNCTION, RESTORE_DATA_FUNCTION, RestoreInstructions, database_revision, snapshot_upload_dir,
};
use crate::etcd::version::Version;
use crate::fleet::members::cuts;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::servers::machine_identity::{IDENTIFY_MACHINE_SCRIPT, parse_machine_identity};
use crate::fleet::servers::parallel::{root_only_one_line_file, run_on_each_server};
use crate::fleet::servers::route_choice::{RouteChoice, choose_routes};
use crate::host::{Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, Script, ScriptOutput, ShellFragment};
use crate::store::store_selection::VerifiedLocalSnapshot;

const INSPECT_SERVER_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("rollback_facts.sh"),
    &[
        PRIVILEGE_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        binary_version::BINARY_VERSION_FUNCTIONS,
        RESTORE_DATA_FUNCTION,
        DATABASE_STATUS_FUNCTION,
    ],
);
const RESTORE_BESIDE_DATA_DIR_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("restore_beside.sh"), &[MOUNT_FUNCTIONS, RESTORE_DATA_FUNCTION]);
const UNSTAGE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("unstage.sh"), &[PRIVILEGE_FUNCTIONS, READ_CONFIG_FUNCTIONS]);
/// The upper limit for revisions that servers report. No real cluster comes near it, and a bump of a billion above it
/// still fits into etcd's revision type.
const MAX_PLAUSIBLE_REVISION: i64 = 1 << 60;

pub(crate) struct SnapshotRollbackBackend<'a> {
    /// The recovery backend for the old cluster, with the planned servers at their planned addresses.
    pub recovery_backend: QuorumRecoveryBackend<'a>,
    /// The servers whose addresses change, as they are reached at their old addresses.
    pub servers_at_old_addresses: BTreeMap<String, ServerModel>,
    pub planned_topology: &'a Topology,
    pub snapshot: &'a VerifiedLocalSnapshot,
}

fn render_rollback_record(record: &RollbackRecordOnServer, old_token: &ClusterToken) -> String {
    format!(
        "token={}\nsha256={}\nold-revision={}\nfirst={}\nold-token={old_token}",
        record.new_cluster_token, record.snapshot_sha256, record.old_cluster_max_revision, record.restoring_server
    )
}

fn is_plausible_revision(revision: &i64) -> bool {
    (0..MAX_PLAUSIBLE_REVISION).contains(revision)
}

fn parse_server_facts(output: &ScriptOutput) -> RollbackServerFacts {
    let record_field = |key: &str| output.value(&format!("record.{key}")).map(str::to_owned);
    let record = || {
        Some(RollbackRecordOnServer {
            new_cluster_token: record_field("token")?.into(),
            snapshot_sha256: record_field("sha256")?,
            old_cluster_max_revision: record_field("old-revision")?.parse().ok().filter(is_plausible_revision)?,
            restoring_server: record_field("first")?,
        })
    };
    let version = output.value("version").and_then(|text| Version::parse(text).ok());
    let bytes = |key| Some(output.value(key)?.parse::<u64>().ok()?.saturating_mul(1024));
    RollbackServerFacts {
        installed_member: version.map(|version| version.major_minor()).map(|(_, minor_version)| {
            InstalledVersionAndQuota { minor_version, quota_bytes: effective_quota_bytes(output.value("quota")) }
        }),
        free_bytes: bytes("free"),
        staged_bytes: bytes("staged").unwrap_or(0),
        uploaded_bytes: bytes("uploaded").unwrap_or(0),
        stopped_member_revision: database_revision(output).filter(is_plausible_revision),
        record: record(),
        old_machine_has_data: false,
        old_and_new_system_ids: None,
        is_cut_from_a_peer: false,
    }
}

impl SnapshotRollbackBackend<'_> {
    fn cluster_name(&self) -> &str {
        &self.recovery_backend.prior_cluster.name
    }

    fn revision_bump(&self, record: &RollbackRecordOnServer) -> u64 {
        record.new_cluster_start_revision().abs_diff(self.snapshot.snapshot_info.revision)
    }

    async fn run_on_server(&self, server: &str, script: &Script) -> Result<ScriptOutput, StepError> {
        let host = self.recovery_backend.connect(server).await?;
        host.run_checked(script).await.map_err(StepError::backend)
    }

    /// Returns the servers whose old machines still have data of the cluster with this token, each with the ID of that
    /// machine's system.
    async fn old_machines_with_cluster_data(&self, token: &ClusterToken) -> BTreeMap<String, Option<String>> {
        let QuorumRecoveryBackend { connections, topology, configured_servers, connect_timeout, .. } =
            self.recovery_backend;
        // A rollback needs no member's data, so a configured route may lead to a new machine. Only a machine that is
        // still on the stored route needs a proof.
        let stored = &self.servers_at_old_addresses;
        let choices =
            choose_routes(connections, stored, configured_servers, connect_timeout, |_, _| ready(Ok(()))).await;
        let mut old_machines = stored.clone();
        old_machines.retain(|name, _| matches!(choices.get(name), Some(RouteChoice::Stored)));

        let observe_server = |name, host: Host| async move { observe(&host, topology, name, None).await };
        let observed = run_on_each_server(connections, &old_machines, connect_timeout, observe_server).await;
        let with_data = observed.into_iter().filter_map(|(name, observed)| {
            let ServerObservation { cluster_files: files, machine_identity, .. } = observed.ok()?;
            let has_data = files.member_data_dir.is_some() && files.cluster_token.as_deref() == Some(token);
            has_data.then_some((name, machine_identity.system_id))
        });
        with_data.collect()
    }
}

impl Backend for SnapshotRollbackBackend<'_> {
    async fn observe(&self, rollback: &RollbackRequest) -> ObservedServers {
        let QuorumRecoveryBackend { connections, prior_cluster, connect_timeout, .. } = self.recovery_backend;
        let mut planned_servers = prior_cluster.servers.clone();
        planned_servers.retain(|name, _| !rollback.servers_declared_lost.contains(name));
        let inspect = |name, host: Host| async move {
            let script = Script::new("checking whether the server can take the snapshot")
                .set("cluster", &prior_cluster.name)
                .set("uploads", snapshot_upload_dir(self.planned_topology.cluster_name()))
                .set("name", name);
            let script = script.include(INSPECT_SERVER_SCRIPT).set("member_name", "").line(IDENTIFY_MACHINE_SCRIPT);
            let output = host.run_checked(&script).await?;
            Ok((parse_server_facts(&output), parse_machine_identity(&output, |_| None).system_id))
        };
        let (mut servers, inspections, old_machines) = tokio::join!(
            self.recovery_backend.observe_servers(&rollback.new_token, None),
            run_on_each_server(connections, &planned_servers, connect_timeout, inspect),
            self.old_machines_with_cluster_data(&rollback.old_token)
        );

        let dialer = EtcdClient::new(connections, prior_cluster, self.planned_topology, None);
        let listens =
            |name: &str| matches!(servers.get(name), Some(ObservedServer::Reachable(state)) if state.member.is_running);
        let cuts = cuts::dial(&dialer, |name| inspections.get(name).is_some_and(Result::is_ok), listens).await;
        let mut rollback_facts_by_server = BTreeMap::new();
        for (name, outcome) in inspections {
            match outcome {
                Ok((mut observed, system_id)) => {
                    observed.old_machine_has_data = old_machines.contains_key(&name);
                    let old_system_id = old_machines.get(&name).cloned().flatten();
                    observed.old_and_new_system_ids = old_system_id.zip(system_id).map(Into::into);
                    observed.is_cut_from_a_peer = !cuts.reaches_all(&name);
                    rollback_facts_by_server.insert(name, observed);
                }
                Err(error) => {
                    servers.insert(name, ObservedServer::Unreachable(error.to_string()));
                }
            }
        }
        for observed in servers.values_mut() {
            if let ObservedServer::Reachable(state) = observed {
                state.revision = state.revision.filter(is_plausible_revision);
            }
        }
        ObservedServers { servers, rollback_facts_by_server }
    }

    async fn upload_snapshot(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let host = self.recovery_backend.connect(&record.restoring_server).await?;
        let unstage = restore::make_room_script().set("cluster", self.cluster_name()).include(UNSTAGE_SCRIPT);
        restore::upload_snapshot(&host, unstage, self.planned_topology.cluster_name(), self.snapshot)
            .await
            .map_err(StepError::backend)
    }

    async fn restore_snapshot(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let script = self.recovery_backend.new_data_rebuild_script("restoring the snapshot", &record.new_cluster_token);
        let script = self.recovery_backend.set_single_member_restore_variables(
            script,
            &record.restoring_server,
            self.revision_bump(record),
        )?;
        let script = script
            .set("snapshot", remote_snapshot_path(self.planned_topology.cluster_name()))
            .include(RESTORE_BESIDE_DATA_DIR_SCRIPT);
        let output = self.run_on_server(&record.restoring_server, &script).await?;
        self.recovery_backend.record_skipped_revision_bump(&output);

        let host = self.recovery_backend.connect(&record.restoring_server).await?;
        let variables =
            self.recovery_backend.new_data_rebuild_script(temporary_etcd::START_TITLE, &record.new_cluster_token);
        let variables = variables.include(RESTORE_DATA_FUNCTION).line("find_tool \"$unit\"");
        let restored_data = RestoredData {
            host: &host,
            cluster: self.planned_topology.cluster_name(),
            server: &record.restoring_server,
        };
        Box::pin(restored_data.revoke_leases(variables, &self.snapshot.short_leases)).await.map_err(StepError::backend)
    }

    async fn stop_members_and_rename_data(&self, plan: &RollbackPlan) -> BTreeMap<String, ServerFailure> {
        let path = format!("/etc/etcd/{}/rollback", self.cluster_name());
        let record = root_only_one_line_file(
            path,
            &render_rollback_record(&plan.record, self.recovery_backend.prior_cluster.token()),
        );
        self.recovery_backend
            .stop_members_and_move_data_aside(&plan.servers_to_stop, &plan.record.new_cluster_token, Some(&record))
            .await
    }

    async fn start_restored_member(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let script = self
            .recovery_backend
            .new_data_rebuild_script("starting the member with the snapshot's data", &record.new_cluster_token);
        let script = self
            .recovery_backend
            .add_steps_for_new_address(script, &record.restoring_server)
            .await?
            .include(RESTORE_DATA_FUNCTION)
            .line("if [ ! -e \"$data/member\" ] && ! to_make; then put_restored; fi")
            .line("if to_make; then echo \"the restored data is no longer in $data\" >&2; exit 3; fi")
            .line(include_str!("go_on.sh"));
        self.run_on_server(&record.restoring_server, &script).await?;
        survivor_rebuild::wait_for_leader(&self.recovery_backend, &record.restoring_server).await
    }

    async fn issue_bootstrap_permit(&self, record: &RollbackRecordOnServer) -> Result<(), StepError> {
        let instructions = RestoreInstructions {
            new_cluster_token: record.new_cluster_token.clone(),
            snapshot_path: remote_snapshot_path(self.planned_topology.cluster_name()),
            bump_revision: Some(self.revision_bump(record)),
            min_etcd_minor_version: self.snapshot.snapshot_info.min_etcd_minor_version(),
            starts_as_only_member: true,
        };
        let script = Script::new("permitting the member to start with the snapshot")
            .set("directory", format!("/etc/etcd/{}", self.cluster_name()));
        let restore = Some((&instructions, &*self.snapshot.short_leases));
        let script = add_bootstrap_permit_steps(script, self.planned_topology, &record.new_cluster_token, restore);
        self.run_on_server(&record.restoring_server, &script).await.map(drop)
    }
}
