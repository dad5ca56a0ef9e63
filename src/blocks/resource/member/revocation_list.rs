//! Plans the certificates that a member refuses, and when a member that runs without a list gets one.

use super::refusals::MemberBlockRefusal;
use super::{issued_certificates, plan, restarts};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::serials::{expiring_serials, revoked_certificates_value, serials_of_list};
use crate::config::schema::member::MEMBER;
use crate::etcd::config::names_revocation_list;
use crate::etcd::version::Version;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Plans `revoked_certificates`: what the server has, and what the cluster has found on the others. Refuses a version
/// that may lack the list while that is not empty.
pub(super) fn plan_revoked_certificates(prior: &Value, planned: &mut Value, config: &Value) -> Option<Diagnostic> {
    let of_cluster = config.get(MEMBER.cluster().revoked_certificates());
    let tls = config.get(MEMBER.cluster().tls());
    let unrevoked = config.get(MEMBER.cluster().tls().unrevoked());
    let all = expiring_serials(prior.get(MEMBER.revoked_certificates())).with(&expiring_serials(of_cluster));
    let is_known = !config.get(MEMBER.cluster()).is_unknown()
        && of_cluster.is_wholly_known()
        && (all.is_empty() || (!tls.is_unknown() && unrevoked.is_wholly_known()));
    let unrevoked = serials_of_list(unrevoked);
    let revoked = all.without(&unrevoked);
    planned.set(
        MEMBER.revoked_certificates(),
        if is_known { revoked_certificates_value(&revoked) } else { Value::Unknown },
    );

    let installed = issued_certificates::installed(prior);
    if !installed.is_empty() && (!is_known || installed.iter().any(|serial| revoked.contains(serial))) {
        planned.set(MEMBER.certificate_expiry(), Value::Unknown);
        planned.set(MEMBER.certificate_serials(), Value::Unknown);
    }
    let has_configured = !serials_of_list(planned.get(MEMBER.cluster().tls().revoked())).is_subset(&unrevoked);
    let version = Version::parse(planned.known(MEMBER.version())?).ok()?;
    (version.is_newer_than_known() && (has_configured || (is_known && !revoked.is_empty())))
        .then(|| MemberBlockRefusal::RevocationUnsupportedForVersion.into())
}

/// Adds the list to the configuration of a member that lacks it, if a certificate was revoked, or if the member restarts
/// anyway.
pub(super) fn plan_list_option(prior: &Value, planned: &mut Value, config: &Value, private: &PrivateState) {
    let has_tls = planned.known(MEMBER.cluster().tls().enabled()) != Some(false);
    if !has_tls || planned.known(MEMBER.configuration()).is_none_or(names_revocation_list) {
        return;
    }
    // The update of a server that is away can wait only if it restarts nothing.
    let is_needed = planned.known(MEMBER.revoked_certificates()).is_some()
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
    let tls = MEMBER.cluster().tls();
    let serials =
        |block: &Value| &serials_of_list(block.get(tls.revoked())) - &serials_of_list(block.get(tls.unrevoked()));
    serials(prior) != serials(planned)
}
