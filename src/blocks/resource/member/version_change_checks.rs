//! The plan's checks of a change to another minor version, which query the cluster.

use super::refusals::version_change_error;
use super::warnings::Warning;
use super::{DecodedMember, ETCD_QUERY_TIMEOUT, MemberResource, REFRESH_TIMEOUT, decode_member};
use crate::backend::etcd::member::version_change::{V2ApiUsage, VersionChangeInspector};
use crate::config::field::Field;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::DowngradeReadiness;
use crate::etcd::version::{MinorVersion, Version, VersionChange, VersionRefusal};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::servers::connections::ConnectMode;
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
        let goes_back = match from.classify_change_to(&to) {
            Ok(VersionChange::NextMinor) => false,
            Ok(VersionChange::PreviousMinor) => true,
            _ => return Diagnostics::new(),
        };
        let Ok(decoded) = decode_member(prior) else {
            return Diagnostics::new();
        };
        let allowed = planned.get(MEMBER.allow_downgrade());
        let allowed = allowed.is_unknown() || allowed.as_bool() == Some(true);
        let mut reported = match self
            .check_version_change_against_cluster(&decoded, (&from, &to), allowed)
            .await
        {
            Some(reported) => reported,
            None if goes_back && !allowed => version_change_error(&VersionRefusal::DowngradeAfterDataConversion {
                from: from.clone(),
                to: to.clone(),
            })
            .into(),
            // The apply checks again.
            None => Diagnostics::new(),
        };
        let cluster = &decoded.member.cluster;
        let is_first = |what| {
            self.connections
                .cluster_session(cluster.token())
                .once_per_run
                .mark_reported_if_first_in_run(what)
        };
        if !goes_back
            && to.nearest_known_minor() == MinorVersion::V3_6
            && from.major_minor_patch() < MIN_VERSION_ADVISED_BEFORE_3_6
            && is_first("old patch level")
        {
            reported.push(Warning::UpgradeFromOldPatchRelease { running_version: from }.into());
        }
        if !goes_back && !reported.has_errors() && is_first("no way back") {
            let cluster = &cluster.name;
            reported.push(
                Warning::IrreversibleUpgrade {
                    cluster,
                    new_version: to,
                }
                .into(),
            );
        }
        reported
    }

    /// Queries the member's server and cluster, and returns the errors and warnings for a change between the two given
    /// versions, old and new. `allowed` is the member's `allow_downgrade`. `None` if the server does not respond.
    async fn check_version_change_against_cluster(
        &self,
        decoded: &DecodedMember,
        (from, to): (&Version, &Version),
        allowed: bool,
    ) -> Option<Diagnostics> {
        if to > from && to.nearest_known_minor() > MinorVersion::V3_6 {
            return Some(Diagnostics::new());
        }
        let DecodedMember {
            member,
            topology,
            layout,
            ..
        } = decoded;
        let host = self
            .connections
            .connect(member.server_model()?, REFRESH_TIMEOUT, ConnectMode::FailFast)
            .await
            .ok()?;
        let etcd_client =
            client_with_borrowed_certificate(&self.connections, &member.cluster, topology, REFRESH_TIMEOUT)
                .await
                .ok();
        let examined = VersionChangeInspector {
            etcd_client: etcd_client.as_ref(),
            host: &host,
            server: &member.server,
            layout,
        };
        let is_first = |what| {
            self.connections
                .cluster_session(member.cluster.token())
                .once_per_run
                .mark_reported_if_first_in_run(what)
        };
        let cluster = member.cluster.name.as_str();
        let reported: Option<Diagnostic> = if to < from {
            let versions = examined
                .query_member_versions(topology, Some(from.major_minor().1))
                .await
                .ok()?;
            let way = |allowed| versions.downgrade_readiness(to.major_minor().1, allowed);
            let (from, to) = (from.clone(), to.clone());
            match (way(allowed), way(false)) {
                (DowngradeReadiness::NotPossible, _) => {
                    Some(version_change_error(&VersionRefusal::DowngradeAfterDataConversion {
                        from,
                        to,
                    }))
                }
                (_, DowngradeReadiness::NotPossible) => is_first("downgrade").then(|| {
                    Warning::DowngradePlanned {
                        cluster,
                        target_version: to,
                    }
                    .into()
                }),
                _ => None,
            }
        } else if to.nearest_known_minor() == MinorVersion::V3_6 {
            match examined.detect_v2_api_usage(false).await.ok()? {
                V2ApiUsage::HasKeys => Some(version_change_error(&member.v2_data_refusal(layout))),
                V2ApiUsage::OldRequestsOrDeletedKeys => {
                    is_first("v2").then(|| Warning::UpgradeRestartsTwice { cluster }.into())
                }
                V2ApiUsage::Unused => None,
            }
        } else {
            let api = etcd_client
                .as_ref()?
                .member_api(&member.server, ETCD_QUERY_TIMEOUT)
                .await
                .ok()?;
            let warns = api.auth_enabled(ETCD_QUERY_TIMEOUT).await.ok()? && is_first("upgrade with access control");
            warns.then(|| Warning::UpgradeWithAccessControl { cluster }.into())
        };
        Some(reported.into_iter().collect())
    }
}
