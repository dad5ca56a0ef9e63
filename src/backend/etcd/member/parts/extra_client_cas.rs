//! The file with which etcd also accepts the clients of `tls.extra_client_cas`.

use super::{InstallStage, MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::layout::Layout;
use crate::host::Script;

pub(super) struct ExtraClientCasPart;

impl MemberPart for ExtraClientCasPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![file_kinds::CA_CERTIFICATE.at(layout.all_client_cas_file())]
    }

    fn compare_with_desired(
        &self,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<PartDifferences, MemberApplyError> {
        let path = decoded.layout.all_client_cas_file().to_string();
        let cluster = &decoded.member.cluster;
        let extra_cas = cluster.extra_client_cas();
        let mut drift = Drift::default();
        let Some(cas) = cluster.certificate_authorities.as_ref().filter(|_| !extra_cas.is_empty()) else {
            if observed.file_checksums.contains_key(&path) {
                drift.insert(path, DriftKind::FileShouldNotExist);
            }
            return Ok(PartDifferences::from_drift(drift));
        };
        let pems = [cas.client.trusted_certificates_pem()].into_iter().chain(extra_cas.iter().map(String::as_str));
        let contents = String::from_iter(pems.map(|pem| format!("{}\n", pem.trim_end())));
        let file = DesiredFile { path, mode: file_kinds::CA_CERTIFICATE.mode, contents: contents.into() };
        // This restarts the member, also if the file is missing: nothing shows which CAs the process has read.
        if !file.is_up_to_date(observed) {
            drift.insert(&file.path, DriftKind::CaCertificateDiffers);
        }
        Ok(PartDifferences { drift, desired_files: vec![file], ..PartDifferences::default() })
    }

    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        (before.member.cluster.extra_client_cas() != after.member.cluster.extra_client_cas())
            .then_some(RestartReason::TrustedCasChanged)
    }

    /// The file goes only once the member has started without it.
    fn install_stage(&self, _: &MemberModel) -> InstallStage {
        InstallStage::AfterStart
    }

    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(script.set("path", context.decoded.layout.all_client_cas_file().as_str()).line("remove_files \"$path\""))
    }
}
