//! Plans the certificates that a member refuses, and when a member that runs without a list gets one.

use super::refusals;
use super::{issued_certificates, plan, restarts};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{expiring_serials, revocation_settings, revoked_certificates_value};
use crate::config::schema::member::MEMBER;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::config::names_revocation_list;
use crate::etcd::version::Version;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Plans `revoked_certificates`: what the server has, and what the cluster has found on the others. Refuses a version
/// that may lack the list while that is not empty.
pub(super) fn plan_revoked_certificates(prior: &Value, planned: &mut Value, config: &Value) -> Option<Diagnostic> {
    let of_cluster = config.get(MEMBER.cluster().revoked_certificates());
    let tls = config.get(MEMBER.cluster().tls());
    let recorded = expiring_serials(prior.get(MEMBER.revoked_certificates())).with(&expiring_serials(of_cluster));
    let is_record_known = !config.get(MEMBER.cluster()).is_unknown() && of_cluster.is_wholly_known();
    planned.set(
        MEMBER.revoked_certificates(),
        if is_record_known { revoked_certificates_value(&recorded) } else { Value::Unknown },
    );

    let list = revocation_settings(tls).list(&recorded);
    let installed = issued_certificates::installed(prior);
    if !installed.is_empty() && (!is_record_known || !installed.is_disjoint(&list.deleted)) {
        planned.set(MEMBER.certificate_expiry(), Value::Unknown);
        planned.set(MEMBER.certificate_serials(), Value::Unknown);
    }
    let is_unrevoked_known = !tls.is_unknown() && config.get(MEMBER.cluster().tls().unrevoked()).is_wholly_known();
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    (version.is_newer_than_known() && is_unrevoked_known && !list.is_empty()).then(refusals::version_revocation_unknown)
}

/// Adds the list to the configuration of a member that lacks it, if a certificate was revoked, or if the member restarts
/// anyway.
pub(super) fn plan_list_option(prior: &Value, planned: &mut Value, config: &Value, private: &PrivateState) {
    let has_tls = planned.known(MEMBER.cluster().tls().enabled()) != Some(false);
    if !has_tls || planned.known(MEMBER.configuration()).is_none_or(names_revocation_list) {
        return;
    }
    // The update of a server that is away can wait only if it restarts nothing.
    let recorded = expiring_serials(planned.get(MEMBER.revoked_certificates()));
    let is_needed = !revocation_settings(planned.get(MEMBER.cluster().tls())).list(&recorded).deleted.is_empty()
        && !private.has_flag(PrivateFlag::RefreshCouldNotObserveServer);
    if !is_needed && restarts::plan_changes_nothing(prior, planned) {
        return;
    }
    if !is_needed && !config.is_wholly_known() {
        planned.set(MEMBER.configuration(), Value::Unknown);
    } else if is_needed || restarts::restarts_for_certain(prior, planned) {
        plan::plan_configuration_of_new_member(planned);
    }
}

/// Whether the update changes `tls.revoked`, and so restarts the member to end open connections.
pub(super) fn changes_tls_revoked(prior: &Value, planned: &Value) -> bool {
    let serials =
        |block: &Value| revocation_settings(block.get(MEMBER.cluster().tls())).list(&ExpiringSerials::default());
    serials(prior) != serials(planned)
}
