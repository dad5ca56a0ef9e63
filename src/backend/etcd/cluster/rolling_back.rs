//! Performs the steps of a rollback. [`crate::core::reconcile::roll_back`] says which and when.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;

use super::restoring::{self, remote};
use super::servers::{observe, with_permit};
use super::survivor::{self, Recovering};
use crate::config::model::server::ServerModel;
use crate::core::membership::recovery::ObservedServer;
use crate::core::membership::rollback::{
    InstalledMember, ObservedServers, RollbackRecord, RollbackRequest, RollbackServerFacts, RollbackSteps,
};
use crate::core::reconcile::cleanup::ServerFailure;
use crate::core::reconcile::roll_back::Backend;
use crate::core::topology::Topology;
use crate::etcd::binary;
use crate::etcd::config::{READ_CONFIG_FUNCTIONS, effective_quota_bytes};
use crate::etcd::restore::{DATABASE_STATUS_FUNCTION, RESTORE_DATA_FUNCTION, RestoreInstructions, database_revision};
use crate::etcd::version::Version;
use crate::fleet::servers::parallel::{root_only_file, run_on_each_server};
use crate::host::{Fragment, Host, MOUNT_FUNCTIONS, Output, PRIVILEGE_FUNCTIONS, Script};
use crate::store::stores::FetchedSnapshot;

const FACTS: Fragment = Fragment::commands(
    include_str!("rollback_facts.sh"),
    &[
        PRIVILEGE_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        binary::BINARY_VERSION_FUNCTIONS,
        RESTORE_DATA_FUNCTION,
        DATABASE_STATUS_FUNCTION,
    ],
);
const RESTORE: Fragment = Fragment::commands(
    include_str!("restore_beside.sh"),
    &[MOUNT_FUNCTIONS, RESTORE_DATA_FUNCTION],
);
/// No cluster comes near this revision, and a billion more still fits into etcd's.
const HIGHEST_REVISION: i64 = 1 << 60;

pub(crate) struct RollingBack<'a> {
    /// The old cluster, with the planned servers at their planned addresses.
    pub recovering: Recovering<'a>,
    /// The servers that get new addresses, at their old ones.
    pub old_machines: BTreeMap<String, ServerModel>,
    pub planned: &'a Topology,
    pub snapshot: &'a FetchedSnapshot,
}

fn render(record: &RollbackRecord) -> String {
    format!(
        "token={}\nsha256={}\nold-revision={}\nfirst={}",
        record.token, record.snapshot_sha256, record.old_revision, record.first_server
    )
}

fn is_plausible(revision: &i64) -> bool {
    (0..HIGHEST_REVISION).contains(revision)
}

fn facts(output: &Output) -> RollbackServerFacts {
    let recorded = |key: &str| output.value(&format!("record.{key}")).map(str::to_owned);
    let record = || {
        Some(RollbackRecord {
            token: recorded("token")?,
            snapshot_sha256: recorded("sha256")?,
            old_revision: recorded("old-revision")?.parse().ok().filter(is_plausible)?,
            first_server: recorded("first")?,
        })
    };
    let version = output.value("version").and_then(|text| Version::parse(text).ok());
    let free = output.value("free").and_then(|kib| kib.parse::<u64>().ok());
    RollbackServerFacts {
        installed: version.map(|version| InstalledMember {
            minor_version: version.major_minor().1,
            quota_bytes: effective_quota_bytes(output.value("quota")),
        }),
        free_bytes: free.map(|kib| kib.saturating_mul(1024)),
        stopped_member_revision: database_revision(output).filter(is_plausible),
        record: record(),
        old_machine_has_data: false,
    }
}

impl RollingBack<'_> {
    fn cluster(&self) -> &str {
        &self.recovering.before.name
    }

    fn bump(&self, record: &RollbackRecord) -> u64 {
        record.new_revision().abs_diff(self.snapshot.snapshot_info.revision)
    }

    async fn run_on(&self, server: &str, script: &Script) -> Result<Output, String> {
        let host = self.recovering.connect(server).await?;
        host.run_checked(script).await.map_err(|error| error.to_string())
    }

    /// The servers whose old machines still have data of the cluster with this token.
    async fn old_machines_with(&self, token: &str) -> BTreeSet<String> {
        let Recovering {
            connections,
            topology,
            within,
            ..
        } = self.recovering;
        let look = |name, host: Host| async move { observe(&host, topology, name, None).await };
        let observed = run_on_each_server(connections, &self.old_machines, within, false, look).await;
        let with_data = observed.into_iter().filter_map(|(name, seen)| {
            let holding = seen.ok()?.holding;
            (holding.member_data_dir.is_some() && holding.cluster_token.as_deref() == Some(token)).then_some(name)
        });
        with_data.collect()
    }
}

#[async_trait]
impl Backend for RollingBack<'_> {
    async fn observe(&self, rollback: &RollbackRequest) -> ObservedServers {
        let Recovering {
            connections,
            before,
            within,
            ..
        } = self.recovering;
        let mut planned = before.servers.clone();
        planned.retain(|name, _| !rollback.lost_servers.contains(name));
        let look = |name, host: Host| async move {
            let script = Script::new("checking whether the server can take the snapshot")
                .set("cluster", &before.name)
                .set("name", name);
            Ok(facts(&host.run_checked(&script.include(FACTS)).await?))
        };
        let (mut servers, looked, old_machines) = tokio::join!(
            self.recovering.observe_servers(&rollback.new_token, None),
            run_on_each_server(connections, &planned, within, false, look),
            self.old_machines_with(&rollback.old_token)
        );
        let mut facts = BTreeMap::new();
        for (name, outcome) in looked {
            match outcome {
                Ok(mut seen) => {
                    seen.old_machine_has_data = old_machines.contains(&name);
                    facts.insert(name, seen);
                }
                Err(error) => drop(servers.insert(name, ObservedServer::Unreachable(error.to_string()))),
            }
        }
        for seen in servers.values_mut() {
            if let ObservedServer::Reachable(holding) = seen {
                holding.revision = holding.revision.filter(is_plausible);
            }
        }
        ObservedServers { servers, facts }
    }

    async fn upload_snapshot(&self, record: &RollbackRecord) -> Result<(), String> {
        let host = self.recovering.connect(&record.first_server).await?;
        restoring::upload(&host, self.planned.cluster_name(), self.snapshot).await
    }

    async fn restore_snapshot(&self, record: &RollbackRecord) -> Result<(), String> {
        let script = self.recovering.on_data("restoring the snapshot", &record.token);
        let script = self.recovering.alone(script, &record.first_server, self.bump(record))?;
        let script = script
            .set("snapshot", remote(self.planned.cluster_name()))
            .include(RESTORE);
        let output = self.run_on(&record.first_server, &script).await?;
        self.recovering.note_bump(&output);
        Ok(())
    }

    async fn fence(&self, steps: &RollbackSteps) -> BTreeMap<String, ServerFailure> {
        let path = format!("/etc/etcd/{}/rollback", self.cluster());
        let record = root_only_file(path, &render(&steps.record));
        self.recovering
            .stop_members(&steps.servers_to_stop, &steps.record.token, Some(&record))
            .await
    }

    async fn start_first_member(&self, record: &RollbackRecord) -> Result<(), String> {
        let script = self
            .recovering
            .on_data("starting the member with the snapshot's data", &record.token)
            .include(RESTORE_DATA_FUNCTION)
            .line("if [ ! -e \"$data/member\" ] && ! to_make; then put_restored; fi")
            .line("if to_make; then echo \"the restored data is no longer in $data\" >&2; exit 3; fi")
            .line(include_str!("go_on.sh"));
        self.run_on(&record.first_server, &script).await?;
        survivor::has_leader(&self.recovering, &record.first_server).await
    }

    async fn issue_bootstrap_permit(&self, record: &RollbackRecord) -> Result<(), String> {
        let order = RestoreInstructions {
            token: record.token.clone(),
            snapshot_path: remote(self.planned.cluster_name()),
            bump_revision: Some(self.bump(record)),
            min_minor_version: self.snapshot.snapshot_info.min_minor_version(),
            starts_as_only_member: true,
        };
        let script = Script::new("permitting the member to start with the snapshot")
            .set("directory", format!("/etc/etcd/{}", self.cluster()));
        let script = with_permit(script, self.planned, &record.token, Some(&order));
        self.run_on(&record.first_server, &script).await.map(drop)
    }
}
