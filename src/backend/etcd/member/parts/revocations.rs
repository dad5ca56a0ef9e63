//! The list of certificates that a member accepts no more, and the serial numbers of its own, for the day on which its server is lost.

use super::{Differences, OnServer, Part};
use crate::backend::etcd::member::Decoded;
use crate::backend::etcd::member::difference::{Difference, Kind};
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file::DesiredFile;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::CERTIFICATES;
use crate::config::schema::member::MEMBER;
use crate::core::membership::restart_reason::RestartReason;
use crate::etcd::certificates::revocation_list;
use crate::etcd::layout::Layout;

/// The certificates of a member by their names in `certificate_serials`, and their files.
pub(crate) const FILES: [(&str, &str); 4] = [
    (CERTIFICATES.peer().as_str(), "peer"),
    (CERTIFICATES.peer_client().as_str(), "peer-client"),
    (CERTIFICATES.client().as_str(), "server"),
    (CERTIFICATES.operator().as_str(), "operator"),
];

/// Whether the member is given a list.
pub(super) fn needs_revocation_list(member: &MemberModel) -> bool {
    member.cluster.tls_enabled() && !member.cluster.revoked_serials().is_empty()
}

pub(super) struct Revocations;

impl Part for Revocations {
    fn attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str()]
    }

    fn paths(&self, _: &MemberModel, layout: &Layout) -> Vec<String> {
        vec![layout.crl_file().to_string()]
    }

    fn compare(&self, OnServer { decoded, observed, .. }: OnServer<'_>) -> Result<Differences, MemberApplyError> {
        let (cluster, mut found) = (&decoded.member.cluster, Differences::default());
        if !needs_revocation_list(&decoded.member) {
            return Ok(found);
        }
        let list = DesiredFile {
            path: decoded.layout.crl_file().to_string(),
            mode: 0o640,
            contents: revocation_list(cluster.token(), &cluster.revoked_serials()).map_err(DesiredFilesError::from)?,
        };
        if let Some(kind) = list.difference(observed) {
            let text = if kind == Kind::Missing { "is missing" } else { "differs" };
            found
                .drift
                .note(&list.path, Difference::with(Kind::RevocationList, text));
        }
        found.files.push(list);
        Ok(found)
    }

    fn restart_for_drift(&self, _: &Layout, _: &str, kind: Kind) -> Option<RestartReason> {
        (kind == Kind::RevocationList).then_some(RestartReason::RevokedCertificates)
    }

    fn restart_for_change(&self, before: &Decoded, after: &Decoded) -> Option<RestartReason> {
        (before.member.cluster.revoked_serials() != after.member.cluster.revoked_serials())
            .then_some(RestartReason::RevokedCertificates)
    }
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
