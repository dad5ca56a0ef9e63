//! A cluster whose database is as large as its quota takes no writes. The plan compares both.

use super::refusals;
use super::{DecodedMember, ETCD_QUERY_TIMEOUT, MemberResource, REFRESH_TIMEOUT, decode_member};
use crate::blocks::snapshot::planned_restore;
use crate::config::schema::member::MEMBER;
use crate::etcd::config::{QUOTA_OPTION, effective_quota_bytes};
use crate::etcd::restore::can_bump_revision;
use crate::etcd::version::Version;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The member's effective database quota in bytes, from its `config` or etcd's default. `None` while the option is
/// unknown.
pub(super) fn quota_bytes(block: &Value) -> Option<u64> {
    let options = block.get(MEMBER.config());
    let option = options.entry(QUOTA_OPTION);
    (!options.is_unknown() && !option.is_unknown()).then(|| effective_quota_bytes(option.as_str()))
}

impl MemberResource {
    /// Refuses a quota that the data does not fit into, and a version that can't restore the snapshot.
    pub(super) async fn check_quota_and_version_fit_data(
        &self,
        prior: &Value,
        planned: &Value,
        config: &Value,
    ) -> Diagnostics {
        match prior.is_null() || prior.get(MEMBER.cluster().token()) != planned.get(MEMBER.cluster().token()) {
            true => self.refusals_for_planned_restore(planned),
            false => self.lowered_quota_refusal(prior, planned, config).await.into_iter().collect(),
        }
    }

    fn refusals_for_planned_restore(&self, block: &Value) -> Diagnostics {
        let Some(snapshot) = planned_restore::planned_restore(&self.connections, block.get(MEMBER.cluster())) else {
            return Diagnostics::new();
        };
        let version = block.known(MEMBER.version()).and_then(|text| Version::parse(text).ok());
        let cannot_bump = version
            .clone()
            .filter(|version| snapshot.needs_revision_bump && !can_bump_revision(version))
            .map(refusals::version_cannot_bump_revision);
        let too_old = version
            .zip(snapshot.min_etcd_minor_version)
            .filter(|(version, required)| version.major_minor().1 < *required)
            .map(|(version, required_minor_version)| {
                refusals::version_older_than_snapshot(version, required_minor_version)
            });
        let too_small = quota_bytes(block)
            .filter(|quota| *quota <= snapshot.size_bytes)
            .map(|quota_bytes| refusals::quota_below_size(quota_bytes, snapshot.size_bytes, true));
        too_old.into_iter().chain(cannot_bump).chain(too_small).collect()
    }

    async fn lowered_quota_refusal(&self, prior: &Value, planned: &Value, config: &Value) -> Option<Diagnostic> {
        let quota = quota_bytes(planned).filter(|after| quota_bytes(prior).is_some_and(|before| *after < before))?;
        let DecodedMember { member, topology, .. } = &decode_member(prior).ok()?;
        // Before an adoption, no server has a certificate to lend.
        let cas = member.cluster.certificate_authorities.as_ref();
        let etcd_client =
            match cas.and_then(|cas| self.ca_keys(config, member).issue_provider_client_certificate(cas).ok()) {
                Some(tls) => EtcdClient::new(&self.connections, &member.cluster, topology, Some(tls)),
                None => client_with_borrowed_certificate(&self.connections, &member.cluster, topology, REFRESH_TIMEOUT)
                    .await
                    .ok()?,
            };
        let size_bytes = match etcd_client.query_status(&member.server, ETCD_QUERY_TIMEOUT).await {
            Ok((_, status)) => status.db_size?,
            Err(_) => member.survey_cluster_members(&etcd_client, topology).await?.largest_database_size()?,
        };
        let size_is_of_snapshot_to_restore = false;
        (quota <= size_bytes).then_some(refusals::quota_below_size(quota, size_bytes, size_is_of_snapshot_to_restore))
    }
}
