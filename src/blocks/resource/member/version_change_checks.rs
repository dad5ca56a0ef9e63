//! The plan's checks of a change to another minor version, which query the cluster.

use super::refusals::version_change_error;
use super::warnings;
use super::{DecodedMember, ETCD_QUERY_TIMEOUT, MemberResource, REFRESH_TIMEOUT, decode_member};
use crate::backend::etcd::member::versions::change::{V2ApiUsage, V2Search, VersionInspector};
use crate::config::field::Field;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::DowngradeReadiness;
use crate::etcd::version::{MinorVersion, Version, VersionChange, VersionRefusal};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The patch release of 3.5 that etcd's guide recommends before an upgrade to 3.6.
const MIN_VERSION_ADVISED_BEFORE_3_6: (u64, u64, u64) = (3, 5, 32);

impl MemberResource {
    pub(super) async fn check_minor_version_change(&self, prior: &Value, planned: &Value) -> Diagnostics {
        let version = |block: &Value, name: Field<String>| Version::parse(block.known(name)?).ok();
        let from = version(prior, MEMBER.running_version()).or_else(|| version(prior, MEMBER.version()));
        let (Some(from), Some(to)) = (from, version(planned, MEMBER.version())) else {
            return Diagnostics::new();
        };
        let is_downgrade = match from.classify_change_to(&to) {
            Ok(VersionChange::NextMinor) => false,
            Ok(VersionChange::PreviousMinor) => true,
            _ => return Diagnostics::new(),
        };
        let Ok(decoded) = decode_member(prior) else {
            return Diagnostics::new();
        };
        let allows_downgrade = planned.get(MEMBER.allow_downgrade());
        let allows_downgrade = allows_downgrade.is_unknown() || allows_downgrade.as_bool() == Some(true);
        let mut diagnostics =
            match self.check_version_change_against_cluster(&decoded, &from, &to, allows_downgrade).await {
                Some(diagnostics) => diagnostics,
                None if is_downgrade && !allows_downgrade => {
                    version_change_error(&VersionRefusal::DowngradeAfterDataConversion {
                        from: from.clone(),
                        to: to.clone(),
                    })
                    .into()
                }
                // The apply checks again.
                None => Diagnostics::new(),
            };
        let cluster = &decoded.member.cluster;
        let is_first =
            |topic| self.connections.cluster_session(cluster.token()).once_per_run.mark_reported_if_first_in_run(topic);
        if !is_downgrade
            && to.nearest_known_minor() == MinorVersion::V3_6
            && from.major_minor_patch() < MIN_VERSION_ADVISED_BEFORE_3_6
            && is_first("old patch level")
        {
            diagnostics.push(warnings::upgrade_from_old_patch(from));
        }
        if !is_downgrade && !diagnostics.has_errors() && is_first("no way back") {
            let cluster = &cluster.name;
            let takes_snapshot = [prior, planned].into_iter().all(super::snapshots::are_configured);
            diagnostics.push(warnings::upgrade_irreversible(cluster, to, takes_snapshot));
        }
        diagnostics
    }

    /// Queries the member's server and cluster, and returns the errors and warnings for a change between the two given
    /// versions, old and new. `allows_downgrade` is the member's `allow_downgrade`. `None` if the server does not respond.
    async fn check_version_change_against_cluster(
        &self,
        decoded: &DecodedMember,
        from: &Version,
        to: &Version,
        allows_downgrade: bool,
    ) -> Option<Diagnostics> {
        if to > from && to.nearest_known_minor() > MinorVersion::V3_6 {
            return Some(Diagnostics::new());
        }
        let DecodedMember { member, topology, layout, .. } = decoded;
        let host = self.connections.connect(member.server_model()?, REFRESH_TIMEOUT).await.ok()?;
        let etcd_client =
            client_with_borrowed_certificate(&self.connections, &member.cluster, topology, REFRESH_TIMEOUT).await.ok();
        let inspector = VersionInspector { etcd_client: etcd_client.as_ref(), host: &host, decoded };
        let is_first = |topic| {
            self.connections.cluster_session(member.cluster.token()).once_per_run.mark_reported_if_first_in_run(topic)
        };
        let cluster = member.cluster.name.as_str();
        let diagnostics: Option<Diagnostic> = if to < from {
            let versions = inspector.query_member_versions(Some(from.major_minor().1)).await.ok()?;
            let readiness = |allows_downgrade| versions.downgrade_readiness(to.major_minor().1, allows_downgrade);
            let (from, to) = (from.clone(), to.clone());
            match (readiness(allows_downgrade), readiness(false)) {
                (DowngradeReadiness::NotPossible, _) => {
                    Some(version_change_error(&VersionRefusal::DowngradeAfterDataConversion { from, to }))
                }
                (_, DowngradeReadiness::NotPossible) => {
                    is_first("downgrade").then(|| warnings::cluster_downgrade(cluster, to))
                }
                _ => None,
            }
        } else if to.nearest_known_minor() == MinorVersion::V3_6 {
            match inspector.detect_v2_api_usage(V2Search::LogAndSnapshot).await.ok()? {
                V2ApiUsage::HasKeys => Some(version_change_error(&member.v2_data_refusal(layout))),
                V2ApiUsage::OldRequestsOrDeletedKeys => {
                    is_first("v2").then(|| warnings::upgrade_restarts_twice(cluster))
                }
                V2ApiUsage::Unused => None,
            }
        } else {
            let api = etcd_client.as_ref()?.member_api(&member.server, ETCD_QUERY_TIMEOUT).await.ok()?;
            let warns = api.auth_enabled(ETCD_QUERY_TIMEOUT).await.ok()? && is_first("upgrade with access control");
            warns.then(|| warnings::upgrade_with_access_control(cluster))
        };
        Some(diagnostics.into_iter().collect())
    }
}
