//! The service that stops the member if a recovery or a rollback has replaced its cluster.

use super::{InstallStage, RemovalCommand};
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::DriftKind;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::member::file_access::ManagedFile;
use crate::etcd::layout::Layout;
use crate::etcd::replaced_cluster::{script_and_unit_contents, script_and_unit_paths, unit_name};
use crate::host::Script;

pub(super) struct ReplacementWatchPart;

impl MemberPart for ReplacementWatchPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name(), MEMBER.data_dir().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        let [script, unit] = script_and_unit_paths(layout);
        vec![file_kinds::PUBLIC_FILE.at(script), file_kinds::PUBLIC_FILE.at(unit)]
    }

    fn add_observe_steps(&self, script: Script, _: &MemberModel, layout: &Layout, _: bool) -> Script {
        script.set("watch", unit_name(layout.cluster()))
    }

    fn compare_with_desired(
        &self,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<PartDifferences, MemberApplyError> {
        // Without TLS, a peer could prove nothing.
        if decoded.member.cluster.certificate_authorities.is_none() {
            return Ok(PartDifferences::default());
        }
        let mut differences = PartDifferences::from_files(desired_files(decoded), observed);
        let stops_with_member = observed.service.state != MemberServiceState::Running;
        let unit_drift =
            observed.replacement_watch_drift.filter(|kind| !(stops_with_member && *kind == DriftKind::UnitStopped));
        if let Some(kind) = unit_drift.filter(|_| differences.drift.is_empty()) {
            differences.drift.insert(unit_name(decoded.layout.cluster()), kind);
        }
        differences.needs_install_steps = !differences.drift.is_empty();
        Ok(differences)
    }

    /// systemd reads what a new member's unit wants when it first starts the member, so no reload is needed for it.
    fn install_stage(&self, _: &MemberModel) -> InstallStage {
        InstallStage::BeforeStart
    }

    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        let script = script.set("watch", unit_name(context.decoded.layout.cluster()));
        Ok(script.line(include_str!("replacement_watch.sh")))
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::BeforeStop(r#"remove_replacement_watch "$1""#))
    }
}

fn desired_files(DecodedMember { member, topology, layout, .. }: &DecodedMember) -> Vec<DesiredFile> {
    let texts = script_and_unit_contents(layout, topology, &member.server);
    let files = script_and_unit_paths(layout).into_iter().zip(texts);
    files.map(|(path, text)| DesiredFile { path, mode: file_kinds::PUBLIC_FILE.mode, contents: text.into() }).collect()
}
