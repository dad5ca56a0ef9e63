//! The list of certificates that a member accepts no more, and the serial numbers of its own, for the day on which its server is lost.

use super::file::WantedFile;
use super::model::MemberModel;
use crate::config::schema::member::CERTIFICATES;
use crate::etcd::certificates::{CertificateError, revocation_list};
use crate::etcd::layout::Layout;

/// The certificates of a member by their names in `certificate_serials`, and their files.
pub(crate) const FILES: [(&str, &str); 4] = [
    (CERTIFICATES.peer().as_str(), "peer"),
    (CERTIFICATES.peer_client().as_str(), "peer-client"),
    (CERTIFICATES.client().as_str(), "server"),
    (CERTIFICATES.operator().as_str(), "operator"),
];

/// Whether the member is given a list.
pub(super) fn is_wanted(member: &MemberModel) -> bool {
    member.cluster.tls_enabled() && !member.cluster.revoked().is_empty()
}

/// The list, if there is one.
///
/// # Errors
/// If it can't be made.
pub(super) fn wanted(member: &MemberModel, layout: &Layout) -> Result<Option<WantedFile>, CertificateError> {
    if !is_wanted(member) {
        return Ok(None);
    }
    Ok(Some(WantedFile {
        path: layout.revoked_file().to_string(),
        mode: 0o640,
        contents: revocation_list(member.cluster.token(), &member.cluster.revoked())?,
    }))
}

/// The lines for `tls` of the cluster that revoke every certificate that the state knows of this member's server.
pub(crate) fn listed(member: &MemberModel) -> Option<String> {
    let present = member
        .certificate_serials
        .iter()
        .flat_map(|serials| serials.values().flatten());
    let issued = member.certificates_issued.iter().flat_map(|issued| issued.keys());
    let serials: std::collections::BTreeSet<&String> = present.chain(issued).collect();
    let lines: String = serials.iter().map(|serial| format!("    \"{serial}\",\n")).collect();
    (!lines.is_empty()).then(|| format!("\n\n  revoked = [\n{lines}  ]\n\n"))
}
