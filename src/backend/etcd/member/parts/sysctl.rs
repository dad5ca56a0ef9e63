//! The server's `net.ipv4.tcp_retries2`.

use super::{Differences, OnServer, Part, Removal};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::config::schema::member::MEMBER;
use crate::fleet::scripts::TCP_RETRIES_FUNCTIONS;
use crate::host::Script;

pub(super) struct Sysctl;

impl Part for Sysctl {
    fn attributes(&self) -> Vec<&'static str> {
        vec![MEMBER.tcp_retries2().as_str()]
    }

    /// A refresh shows the value in the attribute.
    fn compare(&self, on: OnServer<'_>) -> Result<Differences, MemberApplyError> {
        Ok(Differences {
            needs_steps: on.decoded.member.tcp_retries2 != on.observed.tcp_retries2,
            ..Differences::default()
        })
    }

    fn write(&self, script: Script, on: OnServer<'_>) -> Result<Script, MemberApplyError> {
        let member = &on.decoded.member;
        let script = script
            .set("cluster", &member.cluster.name)
            .include(TCP_RETRIES_FUNCTIONS);
        Ok(script.line(match member.tcp_retries2 {
            Some(number) => format!("set_retries \"$cluster\" {number}"),
            None => "forget_retries \"$cluster\"".to_owned(),
        }))
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::AfterData(r#"forget_retries "$1""#))
    }
}
