//! The member's certificates and keys, and the certificates of the CAs that it trusts.

use time::{Duration, OffsetDateTime};

use super::RemovalCommand;
use super::{MemberPart, PartContext, PartDifferences};
use crate::ambient::clock;
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::certificates_of_apply::CertificatesOfApply;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::CertificateFiles;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::{Drift, DriftEntry, DriftKind};
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::config::model::ca_keys::CaKeys;
use crate::config::model::cluster::{CaModel, ClusterCas};
use crate::config::schema::member::CERTIFICATES;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::{FileKind, ManagedFile};
use crate::core::membership::member::restart_reason::RestartReason;
use crate::core::topology::{Domain, PeerAddressError, Topology};
use crate::etcd::certificates::{
    CertificateError, ETCD_ROOT_USER, LIFETIME_UNTIL_CA_EXPIRES, LeafRequest, RevocationList, are_all_expired,
    ca_suitability, parse, renewal_reason, share_a_certificate, was_issued_for_other_lifetime,
};
use crate::etcd::layout::Layout;
use crate::etcd::replaced_cluster::TokenDigest;
use crate::etcd::version::Version;
use crate::input::text_before_unended_block;

/// Each certificate of a member: its key in `certificate_serials`, and its file name without extension.
pub(crate) const CERTIFICATE_FILE_STEMS: [(&str, &str); 4] = [
    (CERTIFICATES.peer().attribute_name(), "peer"),
    (CERTIFICATES.peer_client().attribute_name(), "peer-client"),
    (CERTIFICATES.client().attribute_name(), "server"),
    (CERTIFICATES.operator().attribute_name(), "operator"),
];

#[derive(Clone, Copy)]
struct LeafFileKinds {
    certificate: FileKind,
    key: FileKind,
}

const MEMBER_LEAF: LeafFileKinds = LeafFileKinds { certificate: file_kinds::CERTIFICATE, key: file_kinds::MEMBER_KEY };
const OPERATOR_LEAF: LeafFileKinds =
    LeafFileKinds { certificate: file_kinds::PRIVATE_FILE, key: file_kinds::ROOT_SECRET };

pub(super) struct CertificatesPart;

impl MemberPart for CertificatesPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![
            MEMBER.cluster().attribute_name(),
            MEMBER.renew_before().attribute_name(),
            MEMBER.peer_ca_private_key_wo().attribute_name(),
            MEMBER.client_ca_private_key_wo().attribute_name(),
        ]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        let leaves =
            [("peer", MEMBER_LEAF), ("peer-client", MEMBER_LEAF), ("server", MEMBER_LEAF), ("operator", OPERATOR_LEAF)];
        let path = |stem, extension| pki_path(layout, &format!("{stem}.{extension}"));
        let certificates = leaves.map(|(stem, kinds)| kinds.certificate.at(path(stem, "crt")));
        let cas = ["peer-ca", "client-ca"].map(|stem| file_kinds::CA_CERTIFICATE.at(path(stem, "crt")));
        let keys = leaves.map(|(stem, kinds)| kinds.key.at(path(stem, "key")));
        certificates.into_iter().chain(cas).chain(keys).collect()
    }

    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        Ok(PartDifferences {
            drift: detect_certificate_drift(context.decoded, context.observed),
            desired_files: context.apply_only_inputs.map(|apply| apply.certificates.files.clone()).unwrap_or_default(),
            ..PartDifferences::default()
        })
    }

    /// Restarts the member only if a CA certificate differs: etcd reads its own certificates at each handshake, but
    /// those of the CAs only when it starts.
    fn restart_reason_for_drift(&self, _: &Layout, _: &str, kind: DriftKind) -> Option<RestartReason> {
        (kind == DriftKind::CaCertificateDiffers).then_some(RestartReason::TrustedCasChanged)
    }

    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        let [before, after] = [before, after]
            .map(|decoded| decoded.member.cluster.certificate_authorities.as_ref().map(ca_file_stems_and_pems));
        (before != after).then_some(RestartReason::TrustedCasChanged)
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        // Another resource's delete may be writing the revocation list.
        Some(RemovalCommand::AfterDataRemoval(r#"(alone_on "revoked-$1" 60; delete_trees "$etc/pki")"#))
    }
}

/// Returns the member's desired certificate files, and issues the certificates that are missing or due. The peer
/// certificate is valid for the member's name and for `hosts`.
///
/// # Errors
///
/// If a certificate has to be issued and the CA's key is missing.
pub(crate) fn issue_certificates(
    decoded: &DecodedMember,
    keys: &CaKeys,
    of_apply: &CertificatesOfApply,
    observed: &ObservedMemberServer,
    hosts: &[String],
) -> Result<CertificateFiles, DesiredFilesError> {
    let DecodedMember { member, topology, layout, version } = decoded;
    let Some(cas) = &member.cluster.certificate_authorities else {
        return Ok(CertificateFiles::default());
    };
    let now = clock::now();
    let mut certificates = CertificateFiles::default();
    for ((file, certificate), ca) in ca_file_stems_and_pems(cas).into_iter().zip([&cas.peer, &cas.client]) {
        let before = observed.certificate_pems_by_name.get(file);
        let replaced = before.filter(|before| before.as_str() != certificate);
        // etcd drops a block whose `END` line goes on, and then trusts as little as with an expired CA.
        let is_dropped =
            |before| text_before_unended_block(before).is_some_and(|read| !share_a_certificate(read, &ca.certificate));
        certificates.replaces_expired_ca |=
            replaced.is_some_and(|before| are_all_expired(before, now) || is_dropped(before));
        certificates.files.push(pki_file(layout, &format!("{file}.crt"), file_kinds::CA_CERTIFICATE, certificate));
    }
    for leaf in desired_leaf_certificates(member, topology, version, hosts)? {
        leaf.keep_or_issue(decoded, leaf.issuing_ca(cas), keys, of_apply, observed, &mut certificates)?;
    }
    Ok(certificates)
}

/// The drift of the certificate files on the server, by path. Needs no keys, and issues nothing. A certificate
/// that can't be compared has no drift: the apply reports why.
fn detect_certificate_drift(decoded: &DecodedMember, observed: &ObservedMemberServer) -> Drift {
    let DecodedMember { member, topology, layout, version } = decoded;
    let (Some(cas), Ok(leaves)) =
        (&member.cluster.certificate_authorities, desired_leaf_certificates(member, topology, version, &[]))
    else {
        return Drift::default();
    };
    let revoked = member.cluster.revocation_settings().list(&observed.revocations.serials);
    let mut drift = Drift::default();
    for (stem, certificate) in ca_file_stems_and_pems(cas) {
        let kind = match observed.certificate_pems_by_name.get(stem) {
            None => DriftKind::CertificateMissing,
            Some(installed) if installed.as_str() != certificate => DriftKind::CaCertificateDiffers,
            Some(_) => continue,
        };
        drift.insert(pki_path(layout, &format!("{stem}.crt")), kind);
    }
    for leaf in leaves {
        let ca = leaf.issuing_ca(cas);
        if let Ok(LeafState::Drifted(path, difference)) =
            leaf.state_on_server(layout, ca, observed, &revoked, member.certificate_renewal_window())
        {
            drift.insert(path, difference);
        }
    }
    drift
}

fn ca_file_stems_and_pems(cas: &ClusterCas) -> [(&'static str, &str); 2] {
    [("peer-ca", cas.peer.trusted_certificates_pem()), ("client-ca", cas.client.trusted_certificates_pem())]
}

enum LeafState {
    ValidUntil(OffsetDateTime),
    /// The certificate has to be issued, because of the file at this path.
    Drifted(String, DriftEntry),
}

struct DesiredLeafCertificate {
    /// The certificate's key in the attribute `certificate_expiry`.
    expiry_attribute_key: &'static str,
    /// The certificate's file name, without extension.
    file_stem: &'static str,
    kinds: LeafFileKinds,
    request: LeafRequest,
    /// The names that stop the members of replaced clusters. They are no drift, since adding one needs the CA's key.
    replacement_names: Vec<String>,
}

fn desired_leaf_certificates(
    member: &MemberModel,
    topology: &Topology,
    version: &Version,
    hosts: &[String],
) -> Result<[DesiredLeafCertificate; 4], PeerAddressError> {
    let (name, server) = topology.find_server(&member.server)?;
    let domain: &Domain = topology.domain();
    let lifetime = member.cluster.certificate_lifetime().unwrap_or(LIFETIME_UNTIL_CA_EXPIRES);
    let leaf = |expiry_attribute_key, file_stem, request: LeafRequest| DesiredLeafCertificate {
        expiry_attribute_key,
        file_stem,
        kinds: MEMBER_LEAF,
        request: request.with_lifetime(lifetime),
        replacement_names: Vec::new(),
    };
    Ok([
        DesiredLeafCertificate {
            replacement_names: member.cluster.replaced_tokens().map(|digest| digest.dns_name(domain)).collect(),
            ..leaf(
                CERTIFICATES.peer().attribute_name(),
                "peer",
                LeafRequest::for_incoming_peers(server, domain, version.nearest_known_minor())
                    .with_extra_names_and_addresses(hosts),
            )
        },
        leaf(CERTIFICATES.peer_client().attribute_name(), "peer-client", LeafRequest::for_outgoing_peers(name)),
        leaf(
            CERTIFICATES.client().attribute_name(),
            "server",
            LeafRequest::for_serving_clients(server, domain)
                .with_extra_names_and_addresses(&member.cluster.extra_certificate_names()),
        ),
        // Only root on the server can read it. A refresh or a delete borrows it, since they have no CA keys.
        DesiredLeafCertificate {
            kinds: OPERATOR_LEAF,
            ..leaf(CERTIFICATES.operator().attribute_name(), "operator", LeafRequest::for_client(ETCD_ROOT_USER))
        },
    ])
}

/// Returns the desired fields and the issuer's certificate for each of a member's certificates.
///
/// # Errors
///
/// If the member's server is not in the cluster.
pub(crate) fn leaf_requests_with_issuers(
    member: &MemberModel,
    topology: &Topology,
    version: &Version,
) -> Result<Vec<(LeafRequest, Option<String>)>, PeerAddressError> {
    let cas = member.cluster.certificate_authorities.as_ref();
    let leaves = desired_leaf_certificates(member, topology, version, &[])?.into_iter();
    let issuer = |leaf: &DesiredLeafCertificate| cas.map(|cas| leaf.issuing_ca(cas).certificate.clone());
    Ok(leaves.map(|leaf| (leaf.request_with_replacement_names(), issuer(&leaf))).collect())
}

impl DesiredLeafCertificate {
    fn request_with_replacement_names(&self) -> LeafRequest {
        self.request.clone().with_extra_names_and_addresses(&self.replacement_names)
    }

    /// What to ask of this CA. Name constraints that exclude a replacement name would void the whole certificate.
    fn request_for(&self, ca: &CaModel, now: OffsetDateTime) -> LeafRequest {
        let request = self.request_with_replacement_names();
        let is_permitted = self.replacement_names.is_empty()
            || ca_suitability::find_ca_problem(&ca.certificate, std::slice::from_ref(&request), now).is_none();
        if is_permitted { request } else { self.request.clone() }
    }

    /// Adds this certificate to `certificates`: the server's if it is still good, and else a new one.
    fn keep_or_issue(
        &self,
        decoded: &DecodedMember,
        ca: &CaModel,
        keys: &CaKeys,
        of_apply: &CertificatesOfApply,
        observed: &ObservedMemberServer,
        certificates: &mut CertificateFiles,
    ) -> Result<(), DesiredFilesError> {
        let DecodedMember { member, layout, .. } = decoded;
        let now = clock::now();
        let stem = self.file_stem;
        let installed_pem = observed.certificate_pems_by_name.get(stem);
        let installed = installed_pem.and_then(|pem| parse(pem).ok());

        let signer = || match self.uses_client_ca() {
            true => keys.client_ca(&ca.certificate),
            false => keys.peer_ca(&ca.certificate),
        };

        // A different lifetime is no reason to fail if the CA's key is missing.
        let lifetime_differs = || {
            installed.as_ref().zip(parse(&ca.certificate).ok()).is_some_and(|(installed, issuer)| {
                was_issued_for_other_lifetime(installed, self.request.lifetime, &issuer)
            }) && signer().is_ok()
        };
        let request = self.request_for(ca, now);
        let lacks_names = || {
            let has_name = |name| installed.as_ref().is_some_and(|installed| installed.dns_names.contains(name));
            of_apply.plan_may_reissue() && !request.dns_names.iter().all(has_name) && signer().is_ok()
        };
        let serial = installed.as_ref().map(|installed| &installed.serial);
        let is_unrecorded = || serial.is_some_and(|serial| !of_apply.knows(serial)) && signer().is_ok();
        let revoked =
            member.cluster.revocation_settings().list(&of_apply.revoked().with(&observed.revocations.serials));
        // Without the old key, a rotation's first step leaves the renewal to its second.
        let is_rotating = ca.trusted_certificates_pem() != ca.certificate;
        let window =
            if is_rotating && signer().is_err() { Duration::ZERO } else { member.certificate_renewal_window() };
        if let LeafState::ValidUntil(expiry) = self.state_on_server(layout, ca, observed, &revoked, window)?
            && !lifetime_differs()
            && !lacks_names()
            && !is_unrecorded()
        {
            certificates.expiry_by_certificate_kind.insert(self.expiry_attribute_key, expiry);
            certificates.leaf_pems_by_file_name.extend(installed_pem.map(|pem| (stem.to_owned(), pem.clone())));
            return Ok(());
        }

        let issue = || Ok::<_, DesiredFilesError>(signer()?.issue(&request, now)?);
        let issued = of_apply.issue_once(stem, &request, issue)?;
        let has_expired = installed.is_some_and(|installed| installed.not_after <= now);
        certificates.expiry_by_certificate_kind.insert(self.expiry_attribute_key, parse(&issued.cert_pem)?.not_after);
        certificates.leaf_pems_by_file_name.insert(stem.to_owned(), issued.cert_pem.clone());
        // The key first: between the two renames etcd would show a certificate with another's key, and a handshake
        // in that moment is tried again.
        for (extension, kind, contents) in
            [("key", self.kinds.key, issued.key_pem.expose()), ("crt", self.kinds.certificate, &issued.cert_pem)]
        {
            let file = pki_file(layout, &format!("{stem}.{extension}"), kind, contents);
            certificates.files_replacing_expired_certs.extend(has_expired.then(|| file.clone()));
            certificates.files.push(file);
        }
        Ok(())
    }

    fn uses_client_ca(&self) -> bool {
        [CERTIFICATES.client().attribute_name(), CERTIFICATES.operator().attribute_name()]
            .contains(&self.expiry_attribute_key)
    }

    fn issuing_ca<'a>(&self, cas: &'a ClusterCas) -> &'a CaModel {
        if self.uses_client_ca() { &cas.client } else { &cas.peer }
    }

    /// Compares this certificate with the one on the server.
    fn state_on_server(
        &self,
        layout: &Layout,
        ca: &CaModel,
        observed: &ObservedMemberServer,
        revoked: &RevocationList,
        window: Duration,
    ) -> Result<LeafState, CertificateError> {
        let issuer = parse(&ca.certificate)?;
        let key_path = pki_path(layout, &format!("{}.key", self.file_stem));
        let certificate_path = pki_path(layout, &format!("{}.crt", self.file_stem));
        let Some(pem) = observed.certificate_pems_by_name.get(self.file_stem) else {
            return Ok(LeafState::Drifted(certificate_path, DriftKind::CertificateMissing.into()));
        };
        if !observed.file_checksums.contains_key(&key_path) {
            return Ok(LeafState::Drifted(key_path, DriftKind::CertificateMissing.into()));
        }
        let Ok(mut info) = parse(pem) else {
            let difference =
                DriftEntry::with_detail(DriftKind::CertificateNeedsRenewal, "the file is not a valid certificate");
            return Ok(LeafState::Drifted(certificate_path, difference));
        };
        if revoked.deleted.contains(&info.serial) {
            let difference = DriftEntry::with_detail(DriftKind::CertificateNeedsRenewal, "the certificate is revoked");
            return Ok(LeafState::Drifted(certificate_path, difference));
        }
        info.dns_names.retain(|name| TokenDigest::from_dns_name(name).is_none());
        Ok(match renewal_reason(&info, &self.request, &issuer, clock::now(), window) {
            None => LeafState::ValidUntil(info.not_after),
            Some(reason) => LeafState::Drifted(
                certificate_path,
                DriftEntry::with_detail(DriftKind::CertificateNeedsRenewal, reason.to_string()),
            ),
        })
    }
}

fn pki_file(layout: &Layout, name: &str, kind: FileKind, contents: &str) -> DesiredFile {
    DesiredFile { path: pki_path(layout, name), mode: kind.mode, contents: contents.into() }
}

fn pki_path(layout: &Layout, name: &str) -> String {
    format!("{}/{name}", layout.pki_dir())
}
