//! What one apply knows of a member's certificates, beyond those on its server.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::etcd::certificates::{ExpiringSerials, LeafCertificate, LeafRequest, Serial};

#[derive(Default)]
pub(crate) struct CertificatesOfApply {
    /// The server's certificates that may stay. `None` if any may.
    recorded: Option<BTreeSet<Serial>>,
    /// The planned `revoked_certificates`, and for a joiner those of its peers.
    revoked: Mutex<ExpiringSerials>,
    /// By file name and request, so that each observation plans the same files.
    issued: Mutex<Vec<(&'static str, LeafRequest, LeafCertificate)>>,
}

impl CertificatesOfApply {
    pub(crate) fn new(recorded: Option<BTreeSet<Serial>>, revoked: ExpiringSerials) -> Self {
        Self { recorded, revoked: Mutex::new(revoked), issued: Mutex::default() }
    }

    /// The certificates that this apply has issued, and may have installed.
    pub(crate) fn issued(&self) -> ExpiringSerials {
        ExpiringSerials::of_certificates(self.issued.lock().iter().map(|(.., leaf)| leaf.cert_pem.as_str()))
    }

    pub(super) fn revoked(&self) -> ExpiringSerials {
        self.revoked.lock().clone()
    }

    pub(super) fn add_revoked(&self, serials: &ExpiringSerials) {
        let mut revoked = self.revoked.lock();
        *revoked = std::mem::take(&mut *revoked).with(serials);
    }

    /// Whether the plan shows that the certificates of an existing member may change.
    pub(super) fn plan_may_reissue(&self) -> bool {
        self.recorded.is_some()
    }

    /// Whether the member's delete would revoke this certificate.
    pub(super) fn knows(&self, serial: &Serial) -> bool {
        self.recorded.as_ref().is_none_or(|recorded| recorded.contains(serial)) || self.issued().contains(serial)
    }

    pub(super) fn issue_once<E>(
        &self,
        file_stem: &'static str,
        request: &LeafRequest,
        issue: impl FnOnce() -> Result<LeafCertificate, E>,
    ) -> Result<LeafCertificate, E> {
        let mut issued = self.issued.lock();
        if let Some((.., leaf)) = issued.iter().find(|(stem, earlier, _)| (*stem, earlier) == (file_stem, request)) {
            return Ok(leaf.clone());
        }
        let leaf = issue()?;
        issued.push((file_stem, request.clone(), leaf.clone()));
        Ok(leaf)
    }
}
