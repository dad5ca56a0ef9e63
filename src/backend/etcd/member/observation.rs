//! The observed state of a member on its server, as `observe.sh` reports it.

pub(crate) mod access;
pub(crate) mod adoption;
pub(crate) mod binary;
pub(crate) mod claim;
pub(crate) mod data;
pub(crate) mod permit;
pub(crate) mod service;
pub(crate) mod timers;

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::drift_entry::DriftKind;
use crate::core::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::core::membership::member::{DataDirState, MemberServiceState, is_empty_or_truncated_token};
use crate::etcd::adoptable_member::ListenUrl;
use crate::etcd::reconnect::ObservedReconnectService;
use crate::etcd::version::Version;
use crate::etcd::yaml;
use crate::fleet::members::certificates;
use crate::fleet::members::etcd_client::BorrowedClientCertificate;
use crate::fleet::members::revocation::files::ObservedRevocations;
use crate::host::file_system::faults;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{ScriptOutput, UnitProperties};
use access::ObservedAccess;
use adoption::ObservedAdoption;
use binary::ObservedBinary;
use claim::ObservedClaim;
use data::ObservedData;
use permit::ObservedPermit;
use service::ObservedService;
use timers::{ObservedSnapshotSchedule, timer_drift};

/// The observed state of a member's files, data, binary and service on its server.
#[derive(Clone, Debug)]
pub(crate) struct ObservedMemberServer {
    pub permit: ObservedPermit,
    pub data: ObservedData,
    pub service: ObservedService,
    pub binary: ObservedBinary,
    pub adoption: ObservedAdoption,
    pub claim: ObservedClaim,
    pub access: ObservedAccess,
    /// The cluster token in the server's token file.
    pub cluster_token: Option<ClusterTokenBuf>,
    /// Whether the token file has a complete line, so that it is not truncated.
    pub token_file_has_complete_line: bool,
    /// The server's `net.ipv4.tcp_retries2`, if an apply has set it.
    pub tcp_retries2: Option<i64>,
    pub scheduled_snapshots: ObservedSnapshotSchedule,
    pub leader_timer_drift: Option<DriftKind>,
    pub replacement_watch_drift: Option<DriftKind>,
    pub reconnect_service_state: ObservedReconnectService,
    /// The SHA-256 of each requested file that exists, by path.
    pub file_checksums: BTreeMap<String, String>,
    /// The server's processor type, as `uname -m` prints it.
    pub uname_machine: String,
    pub has_kubeadm: bool,
    pub read_only_disk: Option<String>,
    /// Which unit of the hosts file's watcher has failed, `path` or `service`, and why.
    pub hosts_watcher_failure: Option<(&'static str, String)>,
    pub config_file_contents: Option<String>,
    /// The server's certificates in PEM, by file name without extension.
    pub certificate_pems_by_name: BTreeMap<String, String>,
    pub revocations: ObservedRevocations,
    /// The server's client certificate for connecting to etcd, if the observation requested it.
    pub borrowed_client_certificate: Option<BorrowedClientCertificate>,
}

impl ObservedMemberServer {
    /// Whether the service that the member is adopted from is still running.
    pub(crate) fn pre_adoption_service_is_running(&self) -> bool {
        self.adoption.old_service.is_some_and(|foreign_service| foreign_service.is_running)
    }

    /// Returns the peer URL in the member's configuration file, in the format that this provider writes.
    pub(super) fn configured_peer_url(&self) -> Option<&str> {
        let mut lines = self.config_file_contents.as_deref()?.lines();
        let url = lines.find_map(|line| line.strip_prefix("initial-advertise-peer-urls:"))?;
        Some(url.trim().trim_matches('"'))
    }

    /// Returns the address on which the member listens for peers, by its configuration file.
    pub(super) fn configured_listen_address(&self) -> Option<IpAddr> {
        let options = yaml::parse_options(self.config_file_contents.as_deref()?).ok()?;
        ListenUrl::parse(options.get("listen-peer-urls")?.as_str()?)?.ip_address()
    }

    /// Returns the data directory in the member's configuration file.
    pub(crate) fn configured_data_dir(&self) -> Option<String> {
        let options = yaml::parse_options(self.config_file_contents.as_deref()?).ok()?;
        Some(options.get("data-dir")?.as_str()?.to_owned())
    }

    /// Whether the server has no trace of the member: no data, no configuration and no running service.
    pub(crate) fn was_never_installed(&self) -> bool {
        let taken_over = self.cluster_token.is_some() || !self.pre_adoption_service_is_running();
        let no_data = self.data.state == DataDirState::Empty && self.data.missing_mount.is_none();
        no_data
            && self.config_file_contents.is_none()
            && self.service.state == MemberServiceState::Stopped
            && taken_over
    }

    /// Whether the token file is empty, or has only the start of `token`.
    pub(crate) fn token_file_is_damaged(&self, token: &ClusterToken) -> bool {
        self.cluster_token
            .as_deref()
            .is_some_and(|text| is_empty_or_truncated_token(text, self.token_file_has_complete_line, token))
    }

    /// Whether the server has a stopped member's data and no token, like a new machine with the volume of an old one.
    pub(super) fn has_data_without_token(&self) -> bool {
        self.cluster_token.is_none()
            && self.data.state == DataDirState::MemberData
            && self.service.state != MemberServiceState::Running
    }

    /// Returns the minor version of etcd that a stopped member ran last.
    pub(super) fn last_run_minor_version(&self) -> Option<u64> {
        let last = Version::parse(self.binary.last_run_version.as_deref()?).ok()?;
        Some(last.major_minor().1)
    }
}

/// The drift of a service that restarts by itself. One that keeps exiting has none, since no apply could repair it.
fn service_drift(service: UnitProperties<'_>) -> Option<DriftKind> {
    match service.is_enabled() {
        true => service.is_stopped().then_some(DriftKind::UnitStopped),
        false => Some(DriftKind::UnitNotEnabled),
    }
}

/// Parses the output of the observing script.
pub(crate) fn parse_observation(output: &ScriptOutput) -> ObservedMemberServer {
    let text = |key: &str| output.value(key).map(str::to_owned);
    let service = ObservedService::from_output(output);
    ObservedMemberServer {
        permit: ObservedPermit::from_output(output),
        data: ObservedData::from_output(output, service.state),
        service,
        binary: ObservedBinary::from_output(output),
        adoption: ObservedAdoption::from_output(output),
        claim: ObservedClaim::from_output(output),
        access: ObservedAccess::from_output(output),
        cluster_token: text("token").map(Into::into),
        token_file_has_complete_line: output.value("token-incomplete").is_none(),
        tcp_retries2: output.value("tcp-retries2").and_then(|number| number.parse().ok()),
        scheduled_snapshots: ObservedSnapshotSchedule::from_output(output),
        leader_timer_drift: timer_drift(UnitProperties::for_leader_timer(output)),
        replacement_watch_drift: service_drift(UnitProperties::for_replacement_watch(output)),
        reconnect_service_state: ObservedReconnectService::from_output(output),
        file_checksums: output
            .values("file")
            .filter_map(|line| line.split_once(' '))
            .map(|(checksum, path)| (checksum, path.trim_start_matches([' ', '*'])))
            // A damaged key counts as missing, and so is issued again.
            .filter(|(_, path)| !certificates::is_damaged_key(output, path))
            .map(|(checksum, path)| (path.to_owned(), checksum.to_owned()))
            .collect(),
        read_only_disk: faults::read_only_disk(output),
        hosts_watcher_failure: ["path", "service"]
            .into_iter()
            .find_map(|kind| Some((kind, to_single_line(output.value(&format!("watcher-{kind}"))?)))),
        has_kubeadm: output.value("kubeadm").is_some(),
        uname_machine: text("machine").unwrap_or_default(),
        config_file_contents: output.multiline_value("config").map(str::to_owned),
        certificate_pems_by_name: certificates::all_reported_pems(output),
        revocations: ObservedRevocations::from_output(output),
        borrowed_client_certificate: BorrowedClientCertificate::from_output(output),
    }
}
