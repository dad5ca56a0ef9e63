//! The configuration for the one start that bootstraps an empty cluster.

use super::RemovalCommand;
use super::configuration::render_configs;
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;

pub(super) struct BootstrapConfigPart;

impl MemberPart for BootstrapConfigPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().attribute_name()]
    }

    fn file_paths_to_checksum(&self, _: &MemberModel, layout: &Layout) -> Vec<String> {
        vec![layout.bootstrap_config_file().to_string()]
    }

    fn compare_with_desired(&self, on: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let mut found = PartDifferences::default();
        if on.apply_only_inputs.is_some()
            && on.observed.cluster_token_in_bootstrap_permit.is_some()
            && on.observed.restore_instructions.is_none()
        {
            found.desired_files.push(DesiredFile {
                path: on.decoded_member.layout.bootstrap_config_file().to_string(),
                mode: 0o640,
                contents: render_configs(on.decoded_member)?.for_bootstrap.into(),
            });
        }
        Ok(found)
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval(r#"remove_files "$etc/founding.yaml""#))
    }
}
