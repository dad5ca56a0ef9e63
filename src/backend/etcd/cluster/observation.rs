//! The observed state of one server.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use crate::core::membership::bootstrap::ClusterFilesOnServer;
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::core::membership::preflight::ServerMeasurements;
use crate::core::membership::servers::location::MachineIdentity;
use crate::core::membership::terraform::outdated_state::ServerTokenAndCas;
use crate::core::reconcile::cluster::ObservedClusterServer;
use crate::etcd::certificates::{ExpiringSerials, are_all_expired};
use crate::fleet::members::etcd_client::BorrowedClientCertificate;
use crate::host::ClockOffset;

/// The observed state of one server: the cluster's files on it, and the peers' addresses in its hosts file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerObservation {
    /// What the server has of the cluster: the input of the bootstrap decision.
    pub cluster_files: ClusterFilesOnServer,
    /// The data directory that the server's member has, or that the server is prepared for.
    pub data_dir: String,
    /// The directories with moved-aside data of an earlier member of a cluster with this name.
    pub moved_aside_data_dirs: Vec<String>,
    /// Whether the server's member has a running process.
    pub member_is_running: bool,
    /// Whether the adoption of the server's member has begun and is not finished.
    pub adoption_is_unfinished: bool,
    /// The token of the cluster that the server's last rollback began.
    pub rolled_back_to: Option<ClusterTokenBuf>,
    /// The token of the cluster that this rollback ended. The marker may lack it.
    pub rolled_back_from: Option<ClusterTokenBuf>,
    /// The offset of the server's clock from the provider's.
    pub clock_offset: Option<ClockOffset>,
    /// The server's processor type if its preflight listener started, or else why it did not. `None` if no listener was
    /// requested.
    pub listener_arch_or_error: Option<Result<String, String>>,
    /// What the scripts of the preflight checks measured on the server.
    pub preflight_measurements: ServerMeasurements,
    pub machine_identity: MachineIdentity,
    /// The server's client certificate for connecting to the members, if the observation requested it.
    pub borrowed_client_certificate: Option<BorrowedClientCertificate>,
    /// The addresses in the cluster's block of this server's hosts file, by server name. An entry that belongs to no
    /// server is keyed by its host name.
    pub peer_addresses_in_hosts_file: BTreeMap<String, String>,
    /// The stopped units among those that members need to find each other: SSH links and the DNS lookup timer.
    pub stopped_link_and_dns_units: Vec<String>,
    /// Whether the server's keys for SSH links are due to be replaced.
    pub ssh_link_keys_need_rotation: bool,
    /// The digests of the peer CAs and of the client CAs that the server's member trusts. Empty for a bundle that has
    /// expired.
    pub peer_and_client_ca_digests: [BTreeSet<String>; 2],
    /// What deletes have revoked on this server. Only a refresh reads it.
    pub revoked_serials: ExpiringSerials,
}

/// Returns the SHA-256 digest of each certificate in a PEM bundle.
pub(crate) fn ca_digests(bundle: &str) -> BTreeSet<String> {
    let certificates = pem::parse_many(bundle).unwrap_or_default();
    certificates
        .iter()
        .map(|certificate| data_encoding::HEXLOWER.encode(&Sha256::digest(certificate.contents())))
        .collect()
}

/// Returns the digests of the CAs in a PEM bundle, or an empty set if all have expired. Expired CAs are replaced in one
/// step, so the state forgets them before the members do.
pub(super) fn unexpired_ca_digests(bundle: &str, now: OffsetDateTime) -> BTreeSet<String> {
    if are_all_expired(bundle, now) { BTreeSet::new() } else { ca_digests(bundle) }
}

impl ServerObservation {
    pub(crate) fn token_and_cas(&self) -> ServerTokenAndCas {
        ServerTokenAndCas {
            token: self.cluster_files.cluster_token.clone(),
            trusted_peer_and_client_cas: self.peer_and_client_ca_digests.clone(),
        }
    }

    /// Returns the part of this observation that the cluster loop decides on.
    pub(crate) fn to_decision_input(&self) -> ObservedClusterServer {
        ObservedClusterServer {
            cluster_files: self.cluster_files.clone(),
            member_is_running: self.member_is_running,
            machine: self.machine_identity.clone(),
            moved_aside_data_dirs: self.moved_aside_data_dirs.clone(),
        }
    }
}
