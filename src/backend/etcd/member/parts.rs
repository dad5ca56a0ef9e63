//! The parts that a member has on its server, one in each file. A refresh, a plan, an apply and a removal all go
//! through [`MEMBER_PARTS`], so they agree on what differs, and on what restarts the member.

mod bootstrap_config;
pub(crate) mod certificates;
pub(crate) mod configuration;
mod etcd_binary;
mod extra_client_cas;
pub(crate) mod leader_timer;
mod metrics;
pub(crate) mod pre_adoption_service;
pub(crate) mod reconnect_service;
mod replacement_watch;
mod revocations;
pub(super) mod scheduled_snapshots;
pub(super) mod service_unit;
mod sysctl;

use std::collections::BTreeSet;

use super::DecodedMember;
use super::binary::ExpectedBinary;
use super::derived_settings::MemberModel;
use super::desired_file::DesiredFile;
use super::drift_entry::{Drift, DriftKind};
use super::errors::MemberApplyError;
use super::observation::ObservedMemberServer;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::restore::snapshot_upload_dir;
use crate::fleet::shell_fragments::REMOVE_MEMBER_FUNCTIONS;
use crate::host::Script;

/// All parts of a member, in the order of their writes, which decides what a power cut leaves. An apply first writes
/// the [`PartDifferences::desired_files`] of all parts, and then runs the steps of each [`InstallStage`]. So the
/// configuration and the guard are on the disk before the certificates, and a timer starts only after those.
pub(super) const MEMBER_PARTS: [&dyn MemberPart; 14] = [
    &etcd_binary::BinaryPart,
    // The configuration names its file.
    &extra_client_cas::ExtraClientCasPart,
    &configuration::ConfigurationPart,
    &service_unit::ServiceUnitPart,
    &bootstrap_config::BootstrapConfigPart,
    &certificates::CertificatesPart,
    &revocations::RevocationsPart,
    &pre_adoption_service::OldServicePart,
    &sysctl::SysctlPart,
    &metrics::MetricsPart,
    &scheduled_snapshots::SnapshotsPart,
    &leader_timer::LeaderTimerPart,
    &reconnect_service::ReconnectServicePart,
    &replacement_watch::ReplacementWatchPart,
];

/// A piece of a member's installation on its server, such as its configuration file, certificates or service unit.
pub(super) trait MemberPart: Sync {
    /// Returns the attributes of `etcd_member` that this part depends on.
    fn terraform_attributes_used(&self) -> Vec<&'static str>;

    /// Returns the files whose checksums, owners and modes are observed, whether or not the member should have them.
    fn managed_files(&self, _: &MemberModel, _: &Layout) -> Vec<ManagedFile> {
        Vec::new()
    }

    /// Adds what this part needs to the script that observes the member. The flag says whether to look for problems
    /// that would prevent its install.
    fn add_observe_steps(&self, script: Script, _: &MemberModel, _: &Layout, _checks_blockers: bool) -> Script {
        script
    }

    /// Compares this part on the server with its desired state.
    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError>;

    /// Returns why repairing this entry of `drift` restarts the member, or `None` if it does not.
    fn restart_reason_for_drift(&self, _: &Layout, _key: &str, _: DriftKind) -> Option<RestartReason> {
        None
    }

    /// Returns why a planned change of this part restarts the member, or `None` if it does not.
    fn restart_reason_for_change(&self, _before: &DecodedMember, _after: &DecodedMember) -> Option<RestartReason> {
        None
    }

    fn install_stage(&self, _: &MemberModel) -> InstallStage {
        InstallStage::BeforeStartPermit
    }

    /// Extends a script with the steps that install this part. Called only if the part [needs
    /// them](PartDifferences::needs_install_steps).
    fn add_install_steps(&self, script: Script, _: PartContext<'_>) -> Result<Script, MemberApplyError> {
        Ok(script)
    }

    /// Returns the shell command that removes this part. `None` if `remove_member.sh` removes the part with the
    /// service, or if it stays.
    fn removal_command(&self) -> Option<RemovalCommand> {
        None
    }
}

/// What a part is compared and installed with: the decoded member, and the observation of its server.
#[derive(Clone, Copy)]
pub(super) struct PartContext<'a> {
    pub decoded: &'a DecodedMember,
    pub observed: &'a ObservedMemberServer,
    /// The inputs that only an apply has. `None` in a refresh.
    pub apply_only_inputs: Option<ApplyOnlyInputs<'a>>,
}

/// The inputs of a part that an apply has, and a refresh lacks.
#[derive(Clone, Copy)]
pub(super) struct ApplyOnlyInputs<'a> {
    pub expected_binary: &'a ExpectedBinary,
    pub certificates: &'a super::desired_file::CertificateFiles,
    /// The numbers of deleted certificates that the server is to have.
    pub revoked: &'a crate::etcd::certificates::ExpiringSerials,
    pub plan_changes_tls_revoked: bool,
}

/// How a part on the server differs from its desired state.
#[derive(Default)]
pub(super) struct PartDifferences {
    /// The differences that a refresh shows in the attribute `drift`. A difference that has its own attribute is not
    /// included.
    pub drift: Drift,
    /// The part's desired files. An apply writes those that differ.
    pub desired_files: Vec<DesiredFile>,
    pub needs_install_steps: bool,
    /// A reason for a restart that does not follow from `drift`.
    pub restart_reason: Option<RestartReason>,
}

impl PartDifferences {
    /// Returns the differences of a part that consists only of these files.
    fn from_files(desired_files: Vec<DesiredFile>, observed: &ObservedMemberServer) -> Self {
        Self {
            drift: super::desired_file::detect_file_drift(&desired_files, observed),
            desired_files,
            ..Self::default()
        }
    }

    /// Returns the differences of a part whose install steps repair all of this drift.
    fn from_drift(drift: Drift) -> Self {
        Self { needs_install_steps: !drift.is_empty(), drift, ..Self::default() }
    }
}

/// The point in the member's install script at which a part's steps run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InstallStage {
    /// Before the member gets its joining permit or its restored data, so before anything allows it to start.
    BeforeStartPermit,
    BeforeStart,
    /// After the member has been started, while etcd elects a leader.
    AfterStart,
}

/// A shell command that removes a part. It gets the arguments of `remove_member`, and may call the functions of
/// [`REMOVE_MEMBER_FUNCTIONS`].
pub(super) enum RemovalCommand {
    /// Runs before the member stops, for parts that would otherwise act on the member.
    BeforeStop(&'static str),
    /// Runs after the member's data has been moved or deleted.
    AfterDataRemoval(&'static str),
}

/// Returns why a plan restarts a member: first the reasons from its changes, then those from the drift in its state.
pub(crate) fn restart_reasons_of_changes_and_drift(
    before: &DecodedMember,
    after: &DecodedMember,
) -> [BTreeSet<RestartReason>; 2] {
    let drift = before.member.drift.iter().flatten();
    let drift = drift.filter_map(|(key, value)| Some((key.as_str(), DriftKind::from_drift_value(value)?)));
    let change_reasons = MEMBER_PARTS.iter().filter_map(|part| part.restart_reason_for_change(before, after));
    [change_reasons.collect(), restart_reasons_for_drift(&before.layout, drift)]
}

pub(super) fn restart_reasons_for_drift<'a>(
    layout: &Layout,
    drift: impl Iterator<Item = (&'a str, DriftKind)>,
) -> BTreeSet<RestartReason> {
    let entry_reasons =
        |(key, kind)| MEMBER_PARTS.iter().filter_map(move |part| part.restart_reason_for_drift(layout, key, kind));
    drift.flat_map(entry_reasons).collect()
}

/// Adds the shell function `remove_member`, and the steps of the parts that it calls.
pub(crate) fn add_removal_shell_functions(script: Script, cluster: &ClusterName) -> Script {
    let mut before_stop = Vec::new();
    let mut after_data = Vec::new();
    for removal in MEMBER_PARTS.iter().filter_map(|part| part.removal_command()) {
        match removal {
            RemovalCommand::BeforeStop(command) => before_stop.push(command),
            RemovalCommand::AfterDataRemoval(command) => after_data.push(command),
        }
    }
    script
        .set("restore_folder", snapshot_upload_dir(cluster))
        .set("metrics_files", crate::etcd::textfile_metrics::all_files_glob(cluster))
        .include(REMOVE_MEMBER_FUNCTIONS)
        .line(format!("remove_before_stop() {{\n{}\n}}", before_stop.join("\n")))
        .line(format!("remove_after_data() {{\n{}\n}}", after_data.join("\n")))
}

/// Returns the attributes of `etcd_member` that any part depends on.
#[cfg(test)]
pub(crate) fn all_terraform_attributes_used() -> BTreeSet<&'static str> {
    MEMBER_PARTS.iter().flat_map(|part| part.terraform_attributes_used()).collect()
}
