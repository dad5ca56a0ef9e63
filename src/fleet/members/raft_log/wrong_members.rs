//! Finds the repair for members that count other voters than the member list has.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshots::{Extent, read_snapshots};
use super::warnings::{self, BadSnapshots};
use crate::core::membership::settling::{AFFECTED_MINOR, WrongMembersRepair};
use crate::etcd::raft_snapshot;
use crate::etcd::version::Version;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::survey::survey_cluster_for_member;
use crate::host::ScriptOutput;
use crate::plugin::diagnostics::Diagnostic;

async fn read_all_snapshots(etcd_client: &EtcdClient<'_>) -> BTreeMap<String, ScriptOutput> {
    let servers: Vec<String> = etcd_client.cluster.servers.keys().cloned().collect();
    read_snapshots(etcd_client, &servers, Extent::AllFiles).await
}

/// The bad snapshots of each member of 3.6 that would start from one.
fn bad_snapshots_by_server(outputs: &BTreeMap<String, ScriptOutput>) -> BTreeMap<String, BadSnapshots> {
    let bad_snapshots = |output: &ScriptOutput| {
        Version::parse(output.value("version")?).ok().filter(|version| version.major_minor().1 == AFFECTED_MINOR)?;
        let files = raft_snapshot::reported_files(output)?.into_iter().rev();
        let names: Vec<String> = files.take_while(|file| file.is_bad).map(|file| file.name).collect();
        Some(BadSnapshots { data_dir: output.value("data")?.to_owned(), names }).filter(|bad| !bad.names.is_empty())
    };
    outputs.iter().filter_map(|(server, output)| Some((server.clone(), bad_snapshots(output)?))).collect()
}

/// The warning about the members on the `wrong` servers, and all others that are wrong. `None` if this run has given it.
pub(crate) async fn warning(etcd_client: &EtcdClient<'_>, mut wrong: BTreeSet<String>) -> Option<Diagnostic> {
    let session = etcd_client.connections.cluster_session(etcd_client.cluster.token());
    if !session.once_per_run.mark_reported_if_first_in_run("wrong voters") {
        return None;
    }
    let (survey, outputs) = tokio::join!(
        survey_cluster_for_member(etcd_client, "", None, etcd_client.topology()),
        read_all_snapshots(etcd_client)
    );
    let bad_snapshots = bad_snapshots_by_server(&outputs);
    let repair = survey.map_or(WrongMembersRepair::DropBadSnapshots, |survey| {
        let observed = outputs
            .iter()
            .filter_map(|(server, output)| Some((server.clone(), raft_snapshot::reported_snapshots(output)?)));
        let has_bad_snapshot = |server: &str| bad_snapshots.contains_key(server);
        WrongMembersRepair::find(&survey.member_list, &observed.collect(), has_bad_snapshot, &mut wrong)
    });
    Some(warnings::member_wrong_voters(&etcd_client.cluster.name, wrong, repair, bad_snapshots))
}

/// For a cluster without a quorum: the repair, if members have bad snapshots.
pub(crate) async fn advice_without_quorum(etcd_client: &EtcdClient<'_>) -> Option<String> {
    let bad_snapshots = bad_snapshots_by_server(&read_all_snapshots(etcd_client).await);
    let servers: Vec<&str> = bad_snapshots.keys().map(String::as_str).collect();
    (!servers.is_empty()).then(|| {
        format!(
            "The newest raft snapshot on {} has other voters than the member list. That is a fault of etcd 3.6: a member that starts from such a \
             snapshot counts the wrong voters. {}",
            servers.join(", "),
            warnings::repair_without_loss(&etcd_client.cluster.name, &bad_snapshots)
        )
    })
}
