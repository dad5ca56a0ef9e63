//! The certificates that a member rejects: the numbers that deletes have left on its server, and the list that etcd reads.

use super::{MemberPart, PartContext, PartDifferences};
use crate::ambient::clock;
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::{DriftEntry, DriftKind};
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::config::names_revocation_list;
use crate::etcd::layout::Layout;
use crate::fleet::members::revocation::client_connections;
use crate::fleet::members::revocation::files::{serials_file, write_unless_changed};
use crate::host::Script;

/// Whether a member whose configuration file is `configuration` is to run with a revocation list. A member that has a file
/// without the option gains it only from `tls.revoked`, or if its plan says so, since that takes a restart.
pub(super) fn needs_revocation_list(decoded: &DecodedMember, configuration: Option<&str>) -> bool {
    let cluster = &decoded.member.cluster;
    cluster.tls_enabled()
        && !decoded.version.is_newer_than_known()
        && (configuration.is_none_or(names_revocation_list) || !cluster.revoked_serials().is_empty())
}

/// What deletes have recorded: what the server has, and what an apply adds. Nothing is dropped before its expiry, so that
/// no old state revives a certificate.
fn desired_serials(PartContext { observed, apply_only_inputs, .. }: PartContext<'_>) -> ExpiringSerials {
    let added = apply_only_inputs.map(|apply| apply.revoked.clone()).unwrap_or_default();
    added.with(&observed.revocations.serials).unexpired_at(clock::now())
}

/// Whether the server's list gains a deleted certificate, as when the delete missed the server, or the number leaves
/// `tls.unrevoked`. No record tells a client's number from a member's.
fn list_gains_deleted_certificate(context: PartContext<'_>) -> bool {
    let desired = context.decoded.member.cluster.revocation_settings().list(&desired_serials(context));
    let installed = context.observed.revocations.list.as_ref();
    installed.is_some_and(|installed| !desired.deleted.iter().all(|serial| installed.contains(serial)))
}

pub(super) struct RevocationsPart;

impl MemberPart for RevocationsPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![
            file_kinds::CERTIFICATE.at(layout.crl_file()),
            file_kinds::PRIVATE_FILE.at(layout.revoked_serials_file()),
            file_kinds::PRIVATE_FILE.at(layout.revocation_settings_file()),
        ]
    }

    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let PartContext { decoded, observed, apply_only_inputs } = context;
        let serials = desired_serials(context);
        let on_server = &observed.revocations.serials;
        // A refresh shows the numbers in the attribute `revoked_certificates`.
        let changes_record = serials != on_server.clone().unexpired_at(clock::now());
        let settings = decoded.member.cluster.revocation_settings();
        let settings_file = decoded.member.cluster.tls_enabled().then(|| DesiredFile {
            path: decoded.layout.revocation_settings_file().to_string(),
            mode: file_kinds::PRIVATE_FILE.mode,
            contents: settings.to_string().into(),
        });
        let mut differences = PartDifferences::from_files(settings_file.into_iter().collect(), observed);
        differences.needs_install_steps = changes_record;
        let configuration =
            if apply_only_inputs.is_some() { &decoded.member.configuration } else { &observed.config_file_contents };
        if !needs_revocation_list(decoded, configuration.as_deref()) {
            return Ok(differences);
        }

        let desired = settings.list(&serials);
        // Expired numbers stay until the next write.
        let tolerated = settings.list(if changes_record { &serials } else { on_server }).deleted;
        let installed = observed.revocations.list.as_ref();
        let has_configured = installed.is_some_and(|list| list.configured == desired.configured);
        if has_configured
            && installed
                .is_some_and(|list| list.deleted.is_superset(&desired.deleted) && list.deleted.is_subset(&tolerated))
        {
            return Ok(differences);
        }
        let path = decoded.layout.crl_file().to_string();
        let text = if observed.file_checksums.contains_key(&path) { "differs" } else { "is missing" };
        differences.drift.insert(&path, DriftEntry::with_detail(DriftKind::RevocationListDiffers, text));
        let contents = desired.to_der().map_err(DesiredFilesError::from)?;
        differences.desired_files.push(DesiredFile { path, mode: file_kinds::CERTIFICATE.mode, contents });
        differences.needs_install_steps |= list_gains_deleted_certificate(context);
        let changes_configured =
            apply_only_inputs.is_some_and(|apply| apply.plan_changes_tls_revoked) && !has_configured;
        differences.restart_reason = changes_configured.then_some(RestartReason::RevokedCertificates);
        Ok(differences)
    }

    /// If a delete has come between, this writes nothing, and the next observation finds the difference again.
    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        let layout = &context.decoded.layout;
        let file = serials_file(layout, &desired_serials(context));
        let sum = context.observed.file_checksums.get(&file.path).map_or("", String::as_str);
        let script = write_unless_changed(script, layout, &[(layout.revoked_serials_file(), sum)], &[file]);
        Ok(match context.observed.config_file_contents.as_deref().filter(|_| list_gains_deleted_certificate(context)) {
            Some(configuration) => client_connections::add_close_steps(script, layout, configuration),
            None => script,
        })
    }

    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        (before.member.cluster.revoked_serials() != after.member.cluster.revoked_serials())
            .then_some(RestartReason::RevokedCertificates)
    }
}
