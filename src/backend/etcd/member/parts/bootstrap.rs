//! The configuration for the one start that bootstraps an empty cluster.

use super::RemovalCommand;
use super::configuration::render_configs;
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file::DesiredFile;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;

pub(super) struct BootstrapConfigPart;

impl MemberPart for BootstrapConfigPart {
    fn source_attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str()]
    }

    fn compared_file_paths(&self, _: &MemberModel, layout: &Layout) -> Vec<String> {
        vec![layout.bootstrap_config_file().to_string()]
    }

    fn compare(&self, on: PartContext<'_>) -> Result<PartDifferences, MemberApplyError> {
        let mut found = PartDifferences::default();
        if on.apply_inputs.is_some()
            && on.observed.bootstrap_permit_token.is_some()
            && on.observed.restore_instructions.is_none()
        {
            found.files.push(DesiredFile {
                path: on.decoded.layout.bootstrap_config_file().to_string(),
                mode: 0o640,
                contents: render_configs(on.decoded)?.bootstrap.into(),
            });
        }
        Ok(found)
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval(r#"remove_files "$etc/founding.yaml""#))
    }
}
