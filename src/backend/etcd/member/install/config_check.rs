//! Has etcd check a member's configuration before anything is stopped or started.

use super::plan::InstallPlan;
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::binary::{self, BinaryError};
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::core::membership::member::StartMode;
use crate::etcd::config::dry_run;
use crate::host::{Script, ScriptOutput, server_text_sanitizing};

impl MemberApplyContext<'_> {
    /// Whether etcd has to check the configuration. A new member whose options and CAs are all the provider's has
    /// nothing that etcd could refuse.
    pub(super) fn needs_config_check(&self, start: StartMode) -> bool {
        let has_custom_trust = self.decoded.member.cluster.tls.as_ref().is_some_and(|tls| {
            tls.peer_ca_certificate.is_some()
                || tls.client_ca_certificate.is_some()
                || tls.extra_client_cas.is_some()
                || tls.revoked.is_some()
        });
        match start {
            StartMode::KeepRunning => false,
            StartMode::Bootstrap | StartMode::Join => has_custom_trust || self.decoded.member.config.is_some(),
            _ => true,
        }
    }

    /// Extends a script so that etcd checks the desired configuration, and the script ends if etcd rejects it. Only the
    /// certificate files are written before that: the check reads them, and a running member accepts them as they are.
    pub(crate) fn add_config_check_steps(
        &self,
        mut script: Script,
        plan: &InstallPlan,
        observed: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        let DecodedMember { member, layout, version, .. } = self.decoded;
        let is_pki_file = |file: &&DesiredFile| layout.is_pki_file(&file.path);
        for file in plan.files.iter().filter(is_pki_file) {
            script = file.add_write_steps(script, layout);
        }
        let file = DesiredFile {
            path: layout.dry_run_config_file().to_string(),
            mode: 0o640,
            contents: dry_run::to_dry_run_configuration(&plan.rendered_etcd_config).into(),
        };
        let arch = binary::server_arch(&member.server, observed)?;
        let script = script
            .set("check", &file.path)
            .set("program", binary::executable_path(member, version, observed)?.as_str())
            .set("arch", arch.to_string())
            .include(dry_run::DRY_RUN_FUNCTIONS);
        let script = file.add_write_steps(script, layout);
        Ok(script.line("if ! ask_etcd; then rm -f \"$check\"; exit 0; fi\nrm -f \"$check\""))
    }

    /// Reads the result of etcd's configuration check from a script's output.
    ///
    /// # Errors
    ///
    /// If etcd could not be run, or rejected the configuration.
    pub(super) fn check_config_was_accepted(&self, output: &ScriptOutput) -> Result<(), MemberApplyError> {
        let DecodedMember { member, layout, version, .. } = self.decoded;
        if let Some(why) = dry_run::error_if_etcd_could_not_run(output) {
            return Err(MemberApplyError::BinaryInstallOrCheckFailed(BinaryError::NotExecutable {
                server: member.server.clone(),
                user: layout.system_user_name().to_owned(),
                path: binary::configured_binary_location(member, version),
                why: server_text_sanitizing::to_single_line(&why),
            }));
        }
        let refused = |cause: String| MemberApplyError::ConfigurationRejected {
            server: member.server.clone(),
            version: version.to_string(),
            cause: server_text_sanitizing::to_single_line(&cause),
        };
        dry_run::error_if_etcd_refused_config(output).map_or(Ok(()), |cause| Err(refused(cause)))
    }
}
