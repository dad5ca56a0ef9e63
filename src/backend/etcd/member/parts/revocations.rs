//! The list of revoked certificates that a member rejects, and the serial numbers of its own certificates, which are
//! needed to revoke them if its server is lost.

use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::{DriftEntry, DriftKind};
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::CERTIFICATES;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::certificates::build_crl_der;
use crate::etcd::layout::Layout;

/// Each certificate of a member: its key in `certificate_serials`, and its file name without extension.
pub(crate) const CERTIFICATE_FILE_STEMS: [(&str, &str); 4] = [
    (CERTIFICATES.peer().attribute_name(), "peer"),
    (CERTIFICATES.peer_client().attribute_name(), "peer-client"),
    (CERTIFICATES.client().attribute_name(), "server"),
    (CERTIFICATES.operator().attribute_name(), "operator"),
];

/// Whether the member gets a certificate revocation list: TLS is enabled, and a certificate is revoked.
pub(super) fn needs_revocation_list(member: &MemberModel) -> bool {
    member.cluster.tls_enabled() && !member.cluster.revoked_serials().is_empty()
}

pub(super) struct RevocationsPart;

impl MemberPart for RevocationsPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![file_kinds::CERTIFICATE.at(layout.crl_file())]
    }

    fn compare_with_desired(
        &self,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<PartDifferences, MemberApplyError> {
        let cluster = &decoded.member.cluster;
        let mut differences = PartDifferences::default();
        if !needs_revocation_list(&decoded.member) {
            return Ok(differences);
        }
        let list = DesiredFile {
            path: decoded.layout.crl_file().to_string(),
            mode: file_kinds::CERTIFICATE.mode,
            contents: build_crl_der(cluster.token(), &cluster.revoked_serials()).map_err(DesiredFilesError::from)?,
        };
        if let Some(kind) = list.drift_kind(observed) {
            let text = if kind == DriftKind::FileMissing { "is missing" } else { "differs" };
            differences.drift.insert(&list.path, DriftEntry::with_detail(DriftKind::RevocationListDiffers, text));
        }
        differences.desired_files.push(list);
        Ok(differences)
    }

    fn restart_reason_for_drift(&self, _: &Layout, _: &str, kind: DriftKind) -> Option<RestartReason> {
        (kind == DriftKind::RevocationListDiffers).then_some(RestartReason::RevokedCertificates)
    }

    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        (before.member.cluster.revoked_serials() != after.member.cluster.revoked_serials())
            .then_some(RestartReason::RevokedCertificates)
    }
}

/// Returns the `revoked = […]` lines for the cluster's `tls` that revoke every certificate of this member's server in
/// the state. `None` if there is none.
pub(crate) fn hcl_to_revoke_member_certificates(member: &MemberModel) -> Option<String> {
    let current = member.certificate_serials.iter().flat_map(|serials| serials.values().flatten());
    let issued = member.certificates_issued.iter().flat_map(|issued| issued.keys());
    let serials: std::collections::BTreeSet<&String> = current.chain(issued).collect();
    let lines: String = serials.iter().map(|serial| format!("    \"{serial}\",\n")).collect();
    (!lines.is_empty()).then(|| format!("\n\n  revoked = [\n{lines}  ]\n\n"))
}
