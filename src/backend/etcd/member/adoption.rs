//! Adopts a member from the service that ran it before: stops that service, starts the provider's with the same data,
//! and then changes the peer URL from addresses to the member's name. Members are adopted one at a time, and never at
//! the cost of the quorum.

mod peer_url;
pub(super) mod revert;

use super::CREATE_USER_AND_DIRS_SCRIPT;
use super::DecodedMember;
use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use super::install::plan::InstallPlan;
use super::observation::ObservedMemberServer;
use super::parts::pre_adoption_service::OldServiceBlockingDropIn;
use super::peers::member_list::own_member_list_entry;
use crate::core::membership::member::{AdoptionStage, MemberRefusal, MemberServiceState};
use crate::etcd::adoptable_member::ListenUrl;
use crate::fleet::members::pre_adoption_service;
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::fleet::shell_fragments::START_MEMBER_SCRIPT;
use crate::host::{Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ShellFragment};

/// The exit status of `start.sh` if the service did not start.
const START_FAILED_EXIT_CODE: i32 = 3;
const PREPARE_SERVICE_HANDOVER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("adoption/adopt.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const SERVICE_HANDOVER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("adoption/hand_over.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);

/// The adoption of one member on its server.
pub(super) struct Adoption<'a, 'b> {
    pub context: &'a MemberApplyContext<'b>,
    pub host: &'a Host,
}

impl Adoption<'_, '_> {
    /// Returns the stage of this member's adoption. `None` if the provider created the member, or the adoption is
    /// complete.
    pub(super) fn stage(&self, observed: &ObservedMemberServer) -> Option<AdoptionStage> {
        self.context.decoded.member.cluster.adopted_from.as_ref()?;
        if observed.adoption.is_unfinished {
            return Some(match observed.service.state {
                _ if observed.adoption.handover.is_reverting => AdoptionStage::RevertingToForeignService,
                MemberServiceState::Running => AdoptionStage::UpdatingPeerUrl,
                _ if observed.pre_adoption_service_is_running() => AdoptionStage::ForeignServiceRunning,
                _ => AdoptionStage::ServiceHandoverBegun,
            });
        }
        if observed.cluster_token.is_some() {
            return None;
        }
        // A new server may have a service of that name which runs no member of the cluster.
        if !self.context.exists_in_terraform_state {
            return (observed.pre_adoption_service_is_running() && observed.service.port_conflict.is_some())
                .then_some(AdoptionStage::ForeignMemberNotImported);
        }
        observed.adoption.old_service.map(|foreign_service| {
            if foreign_service.is_running {
                AdoptionStage::ForeignServiceRunning
            } else {
                AdoptionStage::ForeignServiceStopped
            }
        })
    }

    /// Installs the member's files, stops the foreign service, and starts the provider's service with the same data, in
    /// one script. Returns the observation after that.
    pub(super) async fn hand_over(
        &self,

        survey: Option<&Survey>,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let service = self.context.decoded.member.cluster.adopted_from.clone().unwrap_or_default();
        let observed = &self.context.ensure_binaries_installed(self.host, observed).await?;
        // Once the old service is stopped, perhaps no member can respond.
        let (hosts, old_data_dir) = if self.stage(observed) == Some(AdoptionStage::ForeignServiceRunning) {
            let survey = survey.ok_or_else(|| self.refusal_error(MemberRefusal::NoQuorumForRestart))?;
            (own_listed_peer_url_hosts(survey), Some(self.check_adoptable(survey, &service).await?))
        } else {
            self.check_version_and_data_dir_unchanged(observed, &service)?;
            (observed.adoption.handover.old_peer_hosts.clone(), None)
        };
        let mut plan = self.context.plan_install_for_hosts(observed, &hosts)?;
        // The record of an adoption may lack the hosts. The certificates have them then.
        if hosts.is_empty() && old_data_dir.is_none() {
            plan.files.retain(|file| !self.context.decoded.layout.is_pki_file(&file.path));
        }
        let script = self.handover_script(&service, &plan, observed, old_data_dir, &hosts)?;
        let started = self.context.run_install_script_and_observe(self.host, script, observed).await;
        // A service that has exited or never ran is for the loop to decide on.
        if let Err(MemberApplyError::ScriptFailed(RunError::NonzeroExitCode {
            exit_code: START_FAILED_EXIT_CODE, ..
        })) = &started
            && let Ok(reobserved) = self.context.observe(self.host).await
            && reobserved.adoption.is_unfinished
            && !reobserved.pre_adoption_service_is_running()
            && (reobserved.service.state != MemberServiceState::Running || reobserved.service.is_crash_looping)
        {
            return Ok(reobserved);
        }
        started
    }

    /// The script of the handover. `old_data_dir` is `None` if an earlier run has begun it, and written the markers.
    fn handover_script(
        &self,
        service: &str,
        plan: &InstallPlan,
        observed: &ObservedMemberServer,
        old_data_dir: Option<String>,
        hosts: &[String],
    ) -> Result<Script, MemberApplyError> {
        let DecodedMember { member, layout, .. } = self.context.decoded;
        let mut script = self
            .new_script("adopting the member from its previous service", service)
            .with_fixed_timeout(self.context.time_remaining())
            .set("pki", layout.pki_dir().as_str())
            .set("data", layout.data_dir().as_str())
            .include(CREATE_USER_AND_DIRS_SCRIPT);
        script = self.context.add_config_check_steps(script, plan, observed)?;
        for file in &plan.files {
            script = file.add_write_steps(script, layout);
        }
        if let Some(data_dir) = old_data_dir {
            script = self.add_marker_steps(script, service, &data_dir, hosts);
        }
        script = script.include(PREPARE_SERVICE_HANDOVER_SCRIPT);
        if let Some(drop_in) = OldServiceBlockingDropIn::for_member(member) {
            script = drop_in.add_write_steps(script);
        }
        script = self
            .context
            .add_hosts_file_watcher_steps(script.include(SERVICE_HANDOVER_SCRIPT))
            .set("pending", layout.restart_pending_marker().as_str())
            .set("verb", if plan.changes_configuration() { "restart" } else { "start" })
            .include(START_MEMBER_SCRIPT);
        Ok(script)
    }

    fn new_script(&self, title: &str, service: &str) -> Script {
        let layout = &self.context.decoded.layout;
        Script::new(title)
            .set("user", layout.system_user_name())
            .set("directory", layout.etc_dir().as_str())
            .set("unit", layout.unit_name())
            .set("former", service)
            .set("note", layout.pre_adoption_service_record_file().as_str())
            .set("adopting", layout.adoption_in_progress_marker_file().as_str())
            .set("way_back", self.revert_record_path())
    }

    /// Refuses to continue a handover with a different minor version or data directory than it began with: the old
    /// service could not get its data back.
    fn check_version_and_data_dir_unchanged(
        &self,
        observed: &ObservedMemberServer,
        service: &str,
    ) -> Result<(), MemberApplyError> {
        let DecodedMember { member, layout, version, .. } = self.context.decoded;
        let (setting, value) = match (
            observed.adoption.handover.old_minor_version.or(observed.last_run_minor_version()),
            observed.configured_data_dir(),
        ) {
            (Some(minor), _) if minor != version.major_minor().1 => ("version", format!("a release of 3.{minor}")),
            (_, Some(data)) if data != layout.data_dir().as_str() => ("data_dir", format!("{data:?}")),
            _ => return Ok(()),
        };
        Err(MemberApplyError::AdoptionRefused {
            server: member.server.clone(),
            old_service: service.to_owned(),
            why: format!("the handover began with a different `{setting}`. Set it to {value}, and apply again"),
            option_refusal_code: None,
        })
    }

    fn add_marker_steps(&self, script: Script, service: &str, old_data_dir: &str, hosts: &[String]) -> Script {
        let DecodedMember { member, layout, version, .. } = self.context.decoded;
        let record = format!(
            "service={service}\ndata={old_data_dir}\nadopted-data={}\nminor={}\nhosts={}",
            layout.data_dir(),
            version.major_minor().1,
            hosts.join(" ")
        );
        let token_path = format!("{}/token", layout.etc_dir());
        script
            .write_file(&root_only_one_line_file(layout.pre_adoption_service_record_file().to_string(), &record))
            // Write the marker before the token: with the token alone the member would count as adopted.
            .write_file(&root_only_one_line_file(layout.adoption_in_progress_marker_file().to_string(), service))
            .write_file(&root_only_one_line_file(token_path, member.cluster.token()))
    }

    /// Checks that the foreign service still runs the imported member and that it can be adopted. Returns that member's
    /// data directory.
    async fn check_adoptable(&self, survey: &Survey, service: &str) -> Result<String, MemberApplyError> {
        let refuse_with_code =
            |why: String, option_refusal_code: Option<&'static str>| MemberApplyError::AdoptionRefused {
                server: self.context.decoded.member.server.clone(),
                old_service: service.to_owned(),
                why,
                option_refusal_code,
            };
        let refuse = |why: String| refuse_with_code(why, None);
        if survey.member_list.own_id != self.context.decoded.member.adopted_member_id() {
            let id = |id: Option<u64>| id.map_or_else(|| "none".to_owned(), |id| format!("{id:x}"));
            return Err(refuse(format!(
                "the running member has the ID {}, but the imported member has the ID {}. Import the member again",
                id(survey.member_list.own_id),
                id(self.context.decoded.member.adopted_member_id())
            )));
        }
        let desired_data_dir = Some(self.context.decoded.layout.data_dir().as_str());
        let observation = pre_adoption_service::observe_pre_adoption_service(
            self.host,
            &self.context.decoded.member.cluster.name,
            service,
            desired_data_dir,
        )
        .await?;
        let server = self.context.decoded.member.cluster.server(&self.context.decoded.member.server)?;
        let (_, version) = observation
            .member_and_version_if_adoptable(service, server)
            .map_err(|refusal| refuse_with_code(refusal.reasons, refusal.first_blocker_code))?;
        if version.nearest_known_minor() != self.context.decoded.version.nearest_known_minor() {
            return Err(refuse(format!(
                "the member runs etcd {version}, but `version` is {}. Adopt the member with the version that it runs, and change `version` in a later apply",
                &self.context.decoded.version
            )));
        }
        observation
            .data_dir
            .choose_data_dir_after_adoption(self.context.decoded.layout.cluster(), desired_data_dir)
            .map_err(refuse)?;
        Ok(observation.data_dir.resolved_path_if_has_data.unwrap_or_default())
    }

    /// Removes the markers of an unfinished adoption from the server, so that the member counts as adopted.
    pub(super) async fn mark_complete(&self) -> Result<(), MemberApplyError> {
        let script = Script::new("noting that the member was adopted")
            .set("adopting", self.context.decoded.layout.adoption_in_progress_marker_file().as_str())
            .set("way_back", self.revert_record_path())
            .line("remove_files \"$way_back\" \"$adopting\"");
        Ok(self.host.run_checked(&script).await.map(drop)?)
    }

    fn refusal_error(&self, refusal: MemberRefusal) -> MemberApplyError {
        MemberApplyError::Refused {
            server: self.context.decoded.member.server.clone(),
            refusal,
            members_down: Vec::new(),
        }
    }
}

/// Returns the hosts in this member's peer URLs in the member list, at which the other members dial it.
fn own_listed_peer_url_hosts(survey: &Survey) -> Vec<String> {
    let urls = own_member_list_entry(survey).into_iter().flat_map(|entry| &entry.peer_urls);
    urls.filter_map(|url| Some(ListenUrl::parse(url)?.host)).collect()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::host::{
        DISK_SYNC_FUNCTIONS, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, VALUE_REPORTING_SHELL_FUNCTIONS,
        installed_shells_for_tests,
    };

    /// Sets up a server whose previous etcd user has the ID 65534. Just before the recursive `chown`, that user tries
    /// to swap an entry of each directory for a symlink.
    const SYMLINK_SWAP_SCRIPT: &str = r#"
        mount -t tmpfs -o mode=755 tmpfs /var/lib
        cd /var/lib
        mkdir -p tools old/member/wal old/member/open
        for tool in rm chown chmod find; do ln -s "$(command -v busybox)" "tools/$tool"; done
        PATH=/var/lib/tools:$PATH
        touch old/member/wal/log old/member/open/file
        chmod 777 old/member/open
        chown -R nobody old
        echo data=/var/lib/old >note
        former=etcd.service unit=etcd-main.service user=daemon note=/var/lib/note adopting=/var/lib/note
        service_value() { echo nobody; }
        way_back=/var/lib/way-back
        write_text() { :; }
        service_disable() { :; }
        service_enable() { :; }
        service_do() { :; }
        attack() {
          for entry in ./member member/wal member/wal/log member/open/file; do
            # Root enters for it: a process that was there before needs no way through the folders above.
            if (cd "${entry%/*}"; as_user nobody 60 sh -c 'mv "$0" gone && ln -s /etc "$0" && rm "$0" && mv gone "$0"' "${entry##*/}")
            then printf 'swapped '; else printf 'refused '; fi
          done
          echo
        }
        (cd old; attack)
        chown() { case $1 in -*R*) attack ;; esac; command chown "$@"; }
    "#;

    #[test]
    fn the_old_etcd_user_can_not_swap_in_a_symlink_during_the_chown() {
        if !etcd_lab::needs::root_privileges() || !etcd_lab::needs::program("busybox") {
            return;
        }
        let adopt = concat!(include_str!("adoption/adopt.sh"), include_str!("adoption/hand_over.sh"));
        let not_adopted = "find \"$data\" ! -user daemon";
        let script = [
            VALUE_REPORTING_SHELL_FUNCTIONS,
            DISK_SYNC_FUNCTIONS,
            PRIVILEGE_FUNCTIONS.text(),
            MOUNT_FUNCTIONS.text(),
            SYMLINK_SWAP_SCRIPT,
            adopt,
            not_adopted,
        ]
        .concat();
        for shell in installed_shells_for_tests() {
            // The data stays, moves into a directory below, or moves elsewhere.
            for data in ["/var/lib/old", "/var/lib/old/main", "/var/lib/etcd/main"] {
                let mut command = Command::new("unshare");
                command.args(["--mount", "--propagation", "private"]).args(shell);
                let output = command.args(["-euc", &script]).env("data", data).output().expect("it runs");
                assert!(output.status.success(), "{shell:?}, {data}: {output:?}");
                assert_eq!(
                    String::from_utf8_lossy(&output.stdout),
                    "swapped swapped swapped swapped \nrefused refused refused refused \n",
                    "{shell:?}, {data}: {output:?}"
                );
            }
        }
    }
}
