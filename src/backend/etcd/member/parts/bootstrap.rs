//! The configuration for the one start that bootstraps an empty cluster.

use super::Removal;
use super::configuration::configurations;
use super::{Differences, OnServer, Part};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file::DesiredFile;
use crate::backend::etcd::member::model::MemberModel;
use crate::config::schema::member::MEMBER;
use crate::etcd::layout::Layout;

pub(super) struct Bootstrap;

impl Part for Bootstrap {
    fn attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.cluster().as_str()]
    }

    fn paths(&self, _: &MemberModel, layout: &Layout) -> Vec<String> {
        vec![layout.bootstrap_config_file().to_string()]
    }

    fn compare(&self, on: OnServer<'_>) -> Result<Differences, MemberApplyError> {
        let mut found = Differences::default();
        if on.apply.is_some() && on.observed.permit.is_some() && on.observed.restore.is_none() {
            found.files.push(DesiredFile {
                path: on.decoded.layout.bootstrap_config_file().to_string(),
                mode: 0o640,
                contents: configurations(on.decoded)?.bootstrap.into(),
            });
        }
        Ok(found)
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::AfterData(r#"remove_files "$etc/founding.yaml""#))
    }
}
