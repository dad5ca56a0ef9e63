//! The member's text file for the Prometheus node exporter. It exists if the member has `metrics`.

use super::RemovalCommand;
use super::certificates::CERTIFICATE_FILE_STEMS;
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::backend::etcd::member::{DecodedMember, desired_file};
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::etcd::certificates::parse;
use crate::etcd::layout::Layout;
use crate::etcd::textfile_metrics::{METRICS_DIR, member_metrics_file, render_member_metrics};
use crate::host::{PRIVILEGE_FUNCTIONS, Script};

pub(super) struct MetricsPart;

impl MemberPart for MetricsPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.metrics().attribute_name(), MEMBER.snapshots().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![file_kinds::METRICS.at(member_metrics_file(layout.cluster()))]
    }

    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let desired = desired_metrics_file(context);
        let mut differences =
            PartDifferences::from_drift(desired_file::detect_file_drift(desired.as_slice(), context.observed));
        differences.needs_install_steps |= desired.is_none()
            && context.observed.file_checksums.contains_key(&member_metrics_file(context.decoded.layout.cluster()));
        Ok(differences)
    }

    /// Writes the member's metrics file, or without `metrics` removes all of the cluster's files from that directory.
    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        let layout = &context.decoded.layout;
        let script = script.set("metrics", METRICS_DIR).include(PRIVILEGE_FUNCTIONS).line("only_roots \"$metrics\"");
        Ok(match desired_metrics_file(context) {
            Some(file) => {
                file.add_write_steps(script.line("[ -d \"$metrics\" ] || mkdir -m 0755 \"$metrics\""), layout)
            }
            None => script
                .set("cluster", layout.cluster().as_str())
                .line("remove_files \"$metrics/$cluster\".*.prom; rmdir \"$metrics\" 2>/dev/null || true"),
        })
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval("rm -f $metrics_files"))
    }
}

/// Returns the member's file for the node exporter, or `None` without `metrics`. In an apply, its expiry times are
/// those of the certificates that are about to be written.
fn desired_metrics_file(context: PartContext<'_>) -> Option<DesiredFile> {
    let DecodedMember { member, layout, .. } = context.decoded;
    let certificates = context
        .apply_only_inputs
        .map_or(&context.observed.certificate_pems_by_name, |apply| &apply.certificates.leaf_pems_by_file_name);
    member.metrics?;
    let expiries = CERTIFICATE_FILE_STEMS
        .into_iter()
        .filter_map(|(kind, file)| Some((kind, parse(certificates.get(file)?).ok()?.not_after)));
    let snapshot_locations: &[&str] = match member.configured_snapshots() {
        None => &[],
        Some(snapshots) if snapshots.s3.is_some() => &["server", "bucket"],
        Some(_) => &["server"],
    };
    Some(DesiredFile {
        path: member_metrics_file(layout.cluster()),
        mode: file_kinds::METRICS.mode,
        contents: render_member_metrics(layout.cluster(), &expiries.collect::<Vec<_>>(), snapshot_locations).into(),
    })
}
