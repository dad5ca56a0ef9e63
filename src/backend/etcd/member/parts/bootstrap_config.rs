//! The configuration for the one start that bootstraps an empty cluster.

use super::RemovalCommand;
use super::configuration::render_configs;
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::etcd::layout::Layout;

pub(super) struct BootstrapConfigPart;

impl MemberPart for BootstrapConfigPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        vec![file_kinds::CONFIGURATION.at(layout.bootstrap_config_file())]
    }

    fn compare_with_desired(&self, context: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let mut differences = PartDifferences::default();
        if context.apply_only_inputs.is_some()
            && context.observed.permit.cluster_token.is_some()
            && context.observed.permit.restore.is_none()
        {
            differences.desired_files.push(DesiredFile {
                path: context.decoded.layout.bootstrap_config_file().to_string(),
                mode: file_kinds::CONFIGURATION.mode,
                contents: render_configs(context.decoded)?.for_bootstrap.into(),
            });
        }
        Ok(differences)
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval(r#"remove_files "$etc/founding.yaml""#))
    }
}
