//! The member's text file for the Prometheus node exporter. It exists if the member has `metrics`.

use super::RemovalCommand;
use super::revocations::CERTIFICATE_FILE_STEMS;
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file::DesiredFile;
use crate::backend::etcd::member::model::MemberModel;
use crate::backend::etcd::member::{DecodedMember, file};
use crate::config::schema::member::MEMBER;
use crate::etcd::certificates::parse;
use crate::etcd::layout::Layout;
use crate::etcd::textfile_metrics::{METRICS_DIR, member_file, render_member_metrics};
use crate::host::{PRIVILEGE_FUNCTIONS, Script};

pub(super) struct MetricsPart;

impl MemberPart for MetricsPart {
    fn source_attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.metrics().as_str(), MEMBER.snapshots().as_str()]
    }

    fn compared_file_paths(&self, _: &MemberModel, layout: &Layout) -> Vec<String> {
        vec![member_file(layout.cluster())]
    }

    fn compare(&self, on: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let desired = desired_metrics_file(on);
        let mut found = PartDifferences::from_drift(file::detect_file_drift(desired.as_slice(), on.observed));
        found.needs_install_steps |= desired.is_none()
            && on
                .observed
                .file_checksums
                .contains_key(&member_file(on.decoded.layout.cluster()));
        Ok(found)
    }

    /// Writes the member's metrics file, or without `metrics` removes all of the cluster's files from that directory.
    fn add_install_steps(&self, script: Script, on: PartContext<'_>) -> Result<Script, MemberApplyError> {
        let layout = &on.decoded.layout;
        let script = script
            .set("metrics", METRICS_DIR)
            .include(PRIVILEGE_FUNCTIONS)
            .line("only_roots \"$metrics\"");
        Ok(match desired_metrics_file(on) {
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
fn desired_metrics_file(on: PartContext<'_>) -> Option<DesiredFile> {
    let DecodedMember { member, layout, .. } = on.decoded;
    let certificates = on
        .apply_inputs
        .map_or(&on.observed.certificates, |apply| &apply.certificates.leaf_pems);
    member.metrics?;
    let ends = CERTIFICATE_FILE_STEMS
        .into_iter()
        .filter_map(|(kind, file)| Some((kind, parse(certificates.get(file)?).ok()?.not_after)));
    let places: &[&str] = match &member.snapshots {
        None => &[],
        Some(snapshots) if snapshots.s3.is_some() => &["server", "bucket"],
        Some(_) => &["server"],
    };
    Some(DesiredFile {
        path: member_file(layout.cluster()),
        mode: 0o644,
        contents: render_member_metrics(layout.cluster(), &ends.collect::<Vec<_>>(), places).into(),
    })
}
