//! The observed state of one server.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use crate::core::membership::bootstrap::ServerContents;
use crate::core::membership::outdated_state::ServerTokenAndCas;
use crate::core::membership::preflight::ServerMeasurements;
use crate::core::membership::server_location::MachineIdentity;
use crate::core::reconcile::cluster::ObservedClusterServer;
use crate::etcd::certificates::are_all_expired;
use crate::fleet::members::etcd_client::BorrowedCertificate;
use crate::host::ClockOffset;

/// The cluster's files on one server, and the view in its hosts file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerObservation {
    /// For the decision on founding.
    pub contents: ServerContents,
    /// Data of a previous member of a cluster of this name, which was set aside.
    pub moved_aside_data_dirs: Vec<String>,
    /// Whether a process of its member runs.
    pub member_is_running: bool,
    /// Whether the adoption of its member has begun, and not ended.
    pub adoption_is_unfinished: bool,
    /// Its clock against ours.
    pub clock_offset: Option<ClockOffset>,
    /// The kind of machine if it listens for the preflight, or why it does not. `None` if it was not asked to.
    pub preflight_listener: Option<Result<String, String>>,
    /// The facts that the scripts of the preflight's checks found.
    pub preflight_measurements: ServerMeasurements,
    pub machine: MachineIdentity,
    /// A certificate to talk to the members with, if it was asked for one.
    pub borrowed_certificate: Option<BorrowedCertificate>,
    /// The addresses that the names of the servers have on this one. Other entries of its block keep the name that they have there.
    pub peer_addresses: BTreeMap<String, String>,
    /// Services by which members find each other, and which are stopped.
    pub stopped_connectivity_units: Vec<String>,
    /// Whether its keys for links are to be replaced.
    pub link_keys_need_rotation: bool,
    /// The CAs that its member trusts for peers and for clients, unless they have expired.
    pub trusted_ca_digests: [BTreeSet<String>; 2],
}

/// The certificates in a bundle of PEM, each as its digest.
pub(crate) fn ca_digests(bundle: &str) -> BTreeSet<String> {
    let all = pem::parse_many(bundle).unwrap_or_default();
    all.iter()
        .map(|one| format!("{:x}", Sha256::digest(one.contents())))
        .collect()
}

/// The same, but none if all have expired. Such CAs are replaced in one step, so the state forgets them before the members do.
pub(super) fn unexpired_ca_digests(bundle: &str, now: OffsetDateTime) -> BTreeSet<String> {
    match are_all_expired(bundle, now) {
        true => BTreeSet::new(),
        false => ca_digests(bundle),
    }
}

impl ServerObservation {
    pub(crate) fn token_and_cas(&self) -> ServerTokenAndCas {
        ServerTokenAndCas {
            token: self.contents.cluster_token.clone(),
            trusted_cas: self.trusted_ca_digests.clone(),
        }
    }

    /// The facts that decisions need.
    pub(crate) fn to_decision_input(&self) -> ObservedClusterServer {
        ObservedClusterServer {
            contents: self.contents.clone(),
            member_is_running: self.member_is_running,
            machine: self.machine.clone(),
            moved_aside_data_dirs: self.moved_aside_data_dirs.clone(),
        }
    }
}
