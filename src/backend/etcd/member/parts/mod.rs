//! What a member has on its server, one part in each file. A refresh, a plan, an apply and a removal all go through [`PARTS`], so they agree on what
//! differs, and on what restarts the member.

mod bootstrap;
pub(crate) mod certificates;
pub(crate) mod configuration;
pub(crate) mod leader_timer;
mod metrics;
pub(crate) mod old_service;
mod program;
pub(crate) mod reconnect;
pub(crate) mod revocations;
pub(super) mod snapshots;
mod sysctl;
pub(super) mod unit;

use std::collections::BTreeSet;

use super::Decoded;
use super::binary::Known;
use super::difference::{Drift, Kind};
use super::errors::MemberApplyError;
use super::file::DesiredFile;
use super::model::MemberModel;
use super::observation::ObservedMemberServer;
use crate::core::membership::restart_reason::RestartReason;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::restore::snapshot_upload_dir;
use crate::fleet::scripts::REMOVE_MEMBER_FUNCTIONS;
use crate::host::Script;

/// In the order of their writes, which decides what a power cut leaves. An apply first writes the [`Differences::files`] of all parts, and then has
/// each [`Stage`] write. So the configuration and the guard are on the disk before the certificates, and a timer starts only after those.
pub(super) const PARTS: [&dyn Part; 12] = [
    &program::Program,
    &configuration::Configuration,
    &unit::Unit,
    &bootstrap::Bootstrap,
    &certificates::Certificates,
    &revocations::Revocations,
    &old_service::OldService,
    &sysctl::Sysctl,
    &metrics::Metrics,
    &snapshots::Snapshots,
    &leader_timer::LeaderTimer,
    &reconnect::ReconnectService,
];

/// One thing that a member has on its server.
pub(super) trait Part: Sync {
    /// The attributes of `etcd_member` that it follows.
    fn attributes(&self) -> Vec<&'static str>;

    /// The files whose checksums it compares, whether it is to have them or not.
    fn paths(&self, _: &MemberModel, _: &Layout) -> Vec<String> {
        Vec::new()
    }

    /// Adds what else the observing script needs. `obstacles`: whether to look for what would keep it from being written.
    fn observe(&self, script: Script, _: &MemberModel, _: &Layout, _obstacles: bool) -> Script {
        script
    }

    /// Compares what the server has with what it is to have.
    fn compare(&self, on: OnServer<'_>) -> Result<Differences, MemberApplyError>;

    /// Why the repair of this entry of `drift` restarts the member.
    fn restart_for_drift(&self, _: &Layout, _key: &str, _: Kind) -> Option<RestartReason> {
        None
    }

    /// Why a plan that changes the member restarts it.
    fn restart_for_change(&self, _before: &Decoded, _after: &Decoded) -> Option<RestartReason> {
        None
    }

    fn stage(&self) -> Stage {
        Stage::BeforePermit
    }

    /// Appends its steps, if it [needs them](Differences::needs_steps).
    fn write(&self, script: Script, _: OnServer<'_>) -> Result<Script, MemberApplyError> {
        Ok(script)
    }

    /// `None` if `remove_member.sh` removes it with the service, or if it stays.
    fn removal(&self) -> Option<Removal> {
        None
    }
}

/// A member and what its server has.
#[derive(Clone, Copy)]
pub(super) struct OnServer<'a> {
    pub decoded: &'a Decoded,
    pub observed: &'a ObservedMemberServer,
    /// `None` in a refresh.
    pub apply: Option<ApplyInputs<'a>>,
}

/// What only an apply has.
#[derive(Clone, Copy)]
pub(super) struct ApplyInputs<'a> {
    pub program: &'a Known,
    pub certificates: &'a super::file::CertificateFiles,
}

/// How a part differs from what it is to be.
#[derive(Default)]
pub(super) struct Differences {
    /// What a refresh shows in `drift`. A difference that has its own attribute is not in it.
    pub drift: Drift,
    /// An apply writes those that differ.
    pub files: Vec<DesiredFile>,
    pub needs_steps: bool,
    /// A reason for a restart that does not follow from `drift`.
    pub restart: Option<RestartReason>,
}

impl Differences {
    /// Of a part that has only these files.
    fn from_files(files: Vec<DesiredFile>, seen: &ObservedMemberServer) -> Self {
        Self {
            drift: super::file::drift(&files, seen),
            files,
            ..Self::default()
        }
    }

    /// Of a part whose steps repair all of its drift.
    fn from_drift(drift: Drift) -> Self {
        Self {
            needs_steps: !drift.is_empty(),
            drift,
            ..Self::default()
        }
    }
}

/// When a part takes its steps in the script that installs the member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Before the member gets its joining permit or its restored data.
    BeforePermit,
    BeforeStart,
    /// While etcd elects a leader.
    AfterStart,
}

/// A shell command that removes a part. It gets the arguments of `remove_member`, and may call the functions of [`REMOVE_MEMBER_FUNCTIONS`].
pub(super) enum Removal {
    /// For what would act on the member, so it goes before the member stops.
    BeforeStop(&'static str),
    /// For what goes only after the data is moved or deleted.
    AfterData(&'static str),
}

/// The reasons for which a plan restarts a member: its changes, and the drift that the state has.
pub(crate) fn planned_restarts(before: &Decoded, after: &Decoded) -> [BTreeSet<RestartReason>; 2] {
    let drift = before.member.drift.iter().flatten();
    let drift = drift.filter_map(|(key, value)| Some((key.as_str(), Kind::read(value)?)));
    let of_changes = PARTS.iter().filter_map(|part| part.restart_for_change(before, after));
    [of_changes.collect(), restarts_for_drift(&before.layout, drift)]
}

pub(super) fn restarts_for_drift<'a>(
    layout: &Layout,
    drift: impl Iterator<Item = (&'a str, Kind)>,
) -> BTreeSet<RestartReason> {
    let of_entry = |(key, kind)| {
        PARTS
            .iter()
            .filter_map(move |part| part.restart_for_drift(layout, key, kind))
    };
    drift.flat_map(of_entry).collect()
}

/// Adds the shell function `remove_member`, and the steps of the parts that it calls.
pub(crate) fn with_removal(script: Script, cluster: &ClusterName) -> Script {
    let (mut before_stop, mut after_data) = (Vec::new(), Vec::new());
    for removal in PARTS.iter().filter_map(|part| part.removal()) {
        match removal {
            Removal::BeforeStop(command) => before_stop.push(command),
            Removal::AfterData(command) => after_data.push(command),
        }
    }
    script
        .set("restore_folder", snapshot_upload_dir(cluster))
        .set("metrics_files", crate::etcd::textfile_metrics::all_files_glob(cluster))
        .include(REMOVE_MEMBER_FUNCTIONS)
        .line(format!("remove_before_stop() {{\n{}\n}}", before_stop.join("\n")))
        .line(format!("remove_after_data() {{\n{}\n}}", after_data.join("\n")))
}

/// The attributes of `etcd_member` that any part follows.
#[cfg(test)]
pub(crate) fn attributes() -> BTreeSet<&'static str> {
    PARTS.iter().flat_map(|part| part.attributes()).collect()
}
