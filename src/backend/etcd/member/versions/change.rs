//! Collects the facts that decide whether a member can change its minor version: the members' responses, and traces in
//! its data. A plan and an apply use the same queries.

use std::time::Duration;

use etcd_client::DowngradeOptions;

use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::core::membership::member::{ClusterVersions, MemberVersionReport};
use crate::etcd::api::Status;
use crate::etcd::binary_version;
use crate::etcd::version::{MinorVersion, Version};
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, RunError, Script, ShellFragment};

/// How long a script may read a member's data.
/// A scan that takes longer is an error, so unread data never counts as harmless.
const DATA_SCAN_TIMEOUT: Duration = Duration::from_secs(600);
const FIND_NEWER_VERSION_DATA_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("newer_data.sh"), &[PRIVILEGE_FUNCTIONS]);
const FIND_V2_DATA_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("old_api.sh"), &[PRIVILEGE_FUNCTIONS]);

/// Queries one member and its data on its server, to decide on a change of version.
pub(crate) struct VersionInspector<'a> {
    pub etcd_client: Option<&'a EtcdClient<'a>>,
    pub host: &'a Host,
    pub decoded: &'a DecodedMember,
}

/// What clients of etcd's v2 API have left in a member's data. etcd 3.6 exits if it finds any of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum V2ApiUsage {
    Unused,
    /// v2 requests in the log, or deleted keys in the last raft snapshot. A new raft snapshot makes both irrelevant,
    /// and shows whether any keys are left.
    OldRequestsOrDeletedKeys,
    HasKeys,
}

/// Where to look for data of the v2 API.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum V2Search {
    LogAndSnapshot,
    /// The member has just written a raft snapshot, so its log no longer counts.
    FreshSnapshot,
}

pub(crate) fn version_report_from_status(
    is_from_member_being_changed: bool,
    status: &Status,
) -> Option<MemberVersionReport> {
    Some(MemberVersionReport {
        is_from_member_being_changed,
        running_minor: Version::parse(&status.version).ok()?.major_minor().1,
        storage_minor_version: status.storage_minor,
        downgrade_target_minor: status.downgrade_target_minor,
    })
}

impl VersionInspector<'_> {
    fn new_data_scan_script(&self, title: &'static str) -> Script {
        Script::new(title)
            .with_fixed_timeout(DATA_SCAN_TIMEOUT)
            .set("user", self.decoded.layout.system_user_name())
            .set("data", self.decoded.layout.data_dir().as_str())
            .include(PRIVILEGE_FUNCTIONS)
    }

    /// Queries the versions of all members. For a downgrade, `current_minor` is this member's present minor version.
    pub(crate) async fn query_member_versions(&self, current_minor: Option<u64>) -> Result<ClusterVersions, RunError> {
        let servers: Vec<String> = self.decoded.topology.servers().keys().map(ToString::to_string).collect();
        let responses = match self.etcd_client {
            Some(etcd_client) => etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await,
            None => Vec::new(),
        };
        let responses: Vec<MemberVersionReport> = responses
            .iter()
            .filter_map(|(name, _, status)| version_report_from_status(*name == self.decoded.member.server, status))
            .collect();
        let stopped_member_has_newer_format =
            match current_minor.filter(|_| !responses.iter().any(|report| report.is_from_member_being_changed)) {
                Some(current_minor) => {
                    let script = self.new_data_scan_script("looking for the version of the member's data");
                    let script =
                        script.set("version", format!("3.{current_minor}")).include(FIND_NEWER_VERSION_DATA_SCRIPT);
                    self.host.run_checked(&script).await?.value("newer-data").is_some()
                }
                None => false,
            };
        Ok(ClusterVersions {
            unresponsive_count: servers.len().saturating_sub(responses.len()),
            reports: responses,
            stopped_member_has_newer_format,
        })
    }

    /// Detects data of the v2 API. `etcdutl check v2store` reads only the last raft snapshot, so this also searches the
    /// log, and queries a member that serves that API.
    pub(crate) async fn detect_v2_api_usage(&self, search: V2Search) -> Result<V2ApiUsage, RunError> {
        let script = self.new_data_scan_script("looking for data of etcd's v2 API");
        let script =
            script.set("unit", self.decoded.layout.unit_name()).include(binary_version::BINARY_VERSION_FUNCTIONS);
        let output = self.host.run_checked(&script.include(FIND_V2_DATA_SCRIPT)).await?;
        let [requests, keys] = ["v2-requests", "v2-keys"].map(|name| output.value(name).is_some());
        Ok(match (requests && search == V2Search::LogAndSnapshot, keys) {
            (false, false) => V2ApiUsage::Unused,
            (false, true) => V2ApiUsage::HasKeys,
            (true, _) if self.serves_v2_keys().await => V2ApiUsage::HasKeys,
            (true, _) => V2ApiUsage::OldRequestsOrDeletedKeys,
        })
    }

    async fn serves_v2_keys(&self) -> bool {
        let Some(etcd_client) = self.etcd_client else {
            return false;
        };
        let Ok(api) = etcd_client.member_api(&self.decoded.member.server, QUERY_TIMEOUT).await else {
            return false;
        };
        let listing = api.get_http_page("/v2/keys/", QUERY_TIMEOUT).await.unwrap_or_default();
        serde_json::from_str::<serde_json::Value>(&listing).is_ok_and(|listing| listing["node"]["nodes"].is_array())
    }

    /// Queries the version that the running member reports. `None` if it does not respond.
    pub(crate) async fn running_version(&self) -> Option<String> {
        let (_, status) = self.etcd_client?.query_status(&self.decoded.member.server, QUERY_TIMEOUT).await.ok()?;
        Some(status.version)
    }

    /// The version that a stopped member ran last, or else the one that the running member reports.
    pub(crate) async fn reported_version(&self, observed: &ObservedMemberServer) -> Option<String> {
        match &observed.binary.last_run_version {
            Some(version) => Some(version.clone()),
            None => Box::pin(self.running_version()).await,
        }
    }

    /// Returns the version that the member runs, or ran last. If the member does not respond, its binary is asked,
    /// since every check of a version change depends on this.
    pub(crate) async fn running_or_last_run_version(
        &self,
        observed: &ObservedMemberServer,
    ) -> Result<Option<Version>, RunError> {
        if let Some(reported) = self.reported_version(observed).await {
            return Ok(Version::parse(&reported).ok());
        }
        let script = Script::new("asking the member's binary for its version")
            .set("unit", self.decoded.layout.unit_name())
            .include(binary_version::BINARY_VERSION_FUNCTIONS)
            .line("main=$(service_value MainPID \"$unit\")")
            .line("if [ \"${main:-0}\" != 0 ]; then tell version \"$(version_of_process \"$main\")\"; fi");
        let output = self.host.run_checked(&script).await?;
        Ok(output.value("version").and_then(|reported| Version::parse(reported).ok()))
    }

    /// Whether a member that is upgraded from 3.5 to 3.6 has traces of the v2 API, and so has to write a raft snapshot
    /// first.
    ///
    /// # Errors
    ///
    /// If it has keys of the v2 API.
    pub(crate) async fn needs_raft_snapshot_for_v2_traces(
        &self,
        observed: &ObservedMemberServer,
        search: V2Search,
    ) -> Result<bool, MemberApplyError> {
        if self.decoded.version.nearest_known_minor() != MinorVersion::V3_6 {
            return Ok(false);
        }
        let current_minor =
            self.running_or_last_run_version(observed).await?.map(|version| version.nearest_known_minor());
        if search == V2Search::LogAndSnapshot && current_minor != Some(MinorVersion::V3_5) {
            return Ok(false);
        }
        match Box::pin(self.detect_v2_api_usage(search)).await? {
            V2ApiUsage::HasKeys => Err(MemberApplyError::VersionChangeRefused {
                server: self.decoded.member.server.clone(),
                refusal: Box::new(self.decoded.member.v2_data_refusal(&self.decoded.layout)),
            }),
            usage => Ok(usage == V2ApiUsage::OldRequestsOrDeletedKeys),
        }
    }
}

/// Starts the cluster's downgrade to this member's version if `begins`, or else cancels a downgrade. Only members
/// of 3.6 and later can do that.
pub(crate) async fn begin_or_cancel_downgrade(
    etcd_client: &EtcdClient<'_>,
    decoded: &DecodedMember,
    begins: bool,
) -> Result<(), MemberApplyError> {
    let servers: Vec<String> = decoded.topology.servers().keys().map(ToString::to_string).collect();
    let responses = etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
    let Some((_, api, _)) = responses.iter().find(|(.., status)| status.storage_minor.is_some()) else {
        return Ok(());
    };
    let target = format!("3.{}", decoded.version.major_minor().1);
    let requests = match begins {
        true => vec![DowngradeOptions::Validate(target.clone()), DowngradeOptions::Enable(target)],
        false => vec![DowngradeOptions::Cancel],
    };
    for request in requests {
        let refused = |error| MemberApplyError::MembershipChangeFailed {
            server: decoded.member.server.clone(),
            operation: if begins { "beginning the cluster's downgrade" } else { "canceling the cluster's downgrade" },
            last_error: Box::new(EtcdClientError::from(error)),
        };
        api.downgrade(request, QUERY_TIMEOUT * 3).await.map_err(refused)?;
    }
    Ok(())
}
