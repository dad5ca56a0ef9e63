//! Compares a member's desired files with those on its server.

use std::collections::BTreeSet;

use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::desired_file::{CertificateFiles, DesiredFile};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::parts::{
    self, ApplyOnlyInputs, InstallStage, MEMBER_PARTS, MemberPart, PartContext, certificates, configuration,
};
use crate::backend::etcd::member::{DecodedMember, binary, permissions};
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::layout::other_default_data_dir;
use crate::host::{Script, server_text_sanitizing};

/// The server's desired state, and its differences from the observed state.
pub(crate) struct InstallPlan {
    pub(crate) files: Vec<DesiredFile>,
    pub(crate) certificates: CertificateFiles,
    revoked: ExpiringSerials,
    pub(crate) rendered_etcd_config: String,
    /// The parts whose script steps have to run.
    parts_needing_steps: Vec<&'static dyn MemberPart>,
    pub(crate) is_up_to_date: bool,
    pub(super) changes_bucket_files: bool,
    pub(crate) restart_reasons: BTreeSet<RestartReason>,
}

impl InstallPlan {
    /// Whether certificates have expired that can be renewed without a change of the trusted CAs.
    pub(crate) fn has_renewable_expired_certs(&self) -> bool {
        !self.restart_reasons.contains(&RestartReason::TrustedCasChanged)
            && !self.certificates.files_replacing_expired_certs.is_empty()
    }

    pub(crate) fn changes_configuration(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::ConfigurationChanged)
    }

    /// Whether the trusted CAs or the revoked certificates change.
    pub(super) fn changes_cas_or_revocations(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::TrustedCasChanged)
            || self.restart_reasons.contains(&RestartReason::RevokedCertificates)
    }
}

impl MemberApplyContext<'_> {
    /// Compares the server's desired state with the observed one.
    pub(crate) fn plan_install(&self, observed: &ObservedMemberServer) -> Result<InstallPlan, MemberApplyError> {
        self.plan_install_for_hosts(observed, &[])
    }

    /// Compares the server's desired state with the observed one, for a member whose peer certificate must also be
    /// valid for `hosts`.
    pub(crate) fn plan_install_for_hosts(
        &self,
        observed: &ObservedMemberServer,
        hosts: &[String],
    ) -> Result<InstallPlan, MemberApplyError> {
        let DecodedMember { member, layout, version, .. } = self.decoded;
        let planned = layout.data_dir().to_string();
        if let Some(prepared) =
            other_default_data_dir(&member.cluster.name, &planned).filter(|_| observed.data.is_prepared_for_other_dir)
        {
            return Err(MemberApplyError::DiskAtOtherPlace { server: member.server.clone(), prepared, planned });
        }
        self.check_directory_access(observed)?;
        binary::check_binary_is_safe_to_run(member, version, observed)?;
        let rendered_etcd_config = configuration::render_configs(self.decoded)?.for_normal_start;
        let certificates =
            certificates::issue_certificates(self.decoded, self.ca_keys, self.certificates_of_apply, observed, hosts)?;
        let revoked = self.certificates_of_apply.revoked();
        let mut files = Vec::new();
        let mut parts_needing_steps = Vec::new();
        // A mark that came after the plan waits for a plan that shows the restart.
        let is_marked = observed.service.restart_pending && !self.plan.promised_no_restart;
        let mut restart_reasons = BTreeSet::from_iter(is_marked.then_some(RestartReason::InterruptedBeforeRestart));
        for part in MEMBER_PARTS {
            let differences = part.compare_with_desired(self.part_context(observed, &certificates, &revoked))?;
            restart_reasons.extend(
                differences
                    .restart_reason
                    .into_iter()
                    .chain(parts::restart_reasons_for_drift(layout, differences.drift.kinds())),
            );
            files.extend(differences.desired_files);
            parts_needing_steps.extend(differences.needs_install_steps.then_some(part));
        }
        if self.plan.promised_no_restart
            && observed.service.state == MemberServiceState::Running
            && !restart_reasons.is_empty()
        {
            let reasons = restart_reasons.into_iter().collect();
            return Err(MemberApplyError::UnplannedRestartNeeded(member.server.clone(), reasons));
        }
        let is_up_to_date = parts_needing_steps.is_empty() && files.iter().all(|file| file.is_up_to_date(observed));
        // Each install sets the owners.
        if !is_up_to_date && let Some(problem_and_remedy) = permissions::outdated_process_advice(layout, observed) {
            return Err(MemberApplyError::PathInaccessible { server: member.server.clone(), problem_and_remedy });
        }
        Ok(InstallPlan {
            is_up_to_date,
            changes_bucket_files: parts::scheduled_snapshots::bucket_files_change(self.decoded, observed)?,
            files,
            certificates,
            revoked,
            rendered_etcd_config,
            parts_needing_steps,
            restart_reasons,
        })
    }

    fn check_directory_access(&self, observed: &ObservedMemberServer) -> Result<(), MemberApplyError> {
        // An installed member can still be changed. Its refresh warns.
        if let Some(tmpfiles_rule) = observed
            .access
            .lockout_rule
            .clone()
            .filter(|_| observed.config_file_contents.is_none() || observed.access.inaccessible_path.is_some())
        {
            let server = self.decoded.member.server.clone();
            return Err(MemberApplyError::PermissionsResetAtBoot {
                server,
                tmpfiles_rule,
                is_already_inaccessible: observed.access.inaccessible_path.is_some(),
            });
        }
        if let Some(problem) = &observed.access.inaccessible_path {
            return Err(MemberApplyError::PathInaccessible {
                server: self.decoded.member.server.clone(),
                problem_and_remedy: server_text_sanitizing::to_single_line(problem),
            });
        }
        Ok(())
    }

    fn part_context<'s>(
        &'s self,
        observed: &'s ObservedMemberServer,
        certificates: &'s CertificateFiles,
        revoked: &'s ExpiringSerials,
    ) -> PartContext<'s> {
        let expected_binary = &self.expected_binary;
        PartContext {
            decoded: self.decoded,
            observed,
            apply_only_inputs: Some(ApplyOnlyInputs {
                expected_binary,
                certificates,
                revoked,
                plan_changes_tls_revoked: self.plan.changes_tls_revoked,
            }),
        }
    }

    /// Extends a script with the steps that the differing parts take at this stage.
    pub(super) fn add_part_steps(
        &self,
        script: Script,
        plan: Option<&InstallPlan>,
        observed: &ObservedMemberServer,
        stage: InstallStage,
    ) -> Result<Script, MemberApplyError> {
        let Some(plan) = plan else { return Ok(script) };
        let mut parts =
            plan.parts_needing_steps.iter().filter(|part| part.install_stage(&self.decoded.member) == stage);
        parts.try_fold(script, |script, part| {
            tracing::debug!(attributes = ?part.terraform_attributes_used(), "a part of the member differs");
            part.add_install_steps(script, self.part_context(observed, &plan.certificates, &plan.revoked))
        })
    }
}
