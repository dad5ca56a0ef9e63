//! Adopts a member from the service that ran it before: stops that service, starts the provider's with the same data,
//! and then changes the peer URL from addresses to the member's name. Members are adopted one at a time, and never at
//! the cost of the quorum.

use crate::fleet::servers::connections::ConnectMode;
use std::collections::BTreeSet;

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use super::membership_changes::own_member_list_entry;
use super::observation::ObservedMemberServer;
use super::parts::pre_adoption_service::OldServiceBlockingDropIn;
use crate::backend::etcd::member::CREATE_USER_AND_DIRS_SCRIPT;
use crate::core::membership::member::{AdoptionStage, MemberRefusal, MemberServiceState};
use crate::core::topology::{DialResult, IpOrDnsName};
use crate::etcd::adoptable_member::ListenUrl;
use crate::etcd::api::Member;
use crate::fleet::members::pre_adoption_service;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::dialing::{self, DialTarget};
use crate::fleet::servers::parallel::{ServerStepError, root_only_one_line_file, run_on_each_server};
use crate::fleet::shell_fragments::START_MEMBER_SCRIPT;
use crate::host::hosts_file::{GO_HOSTS_FILE_CACHE_TIME, REPORT_HOSTS_FILE_AGE_SCRIPT, parse_hosts_file_age};
use crate::host::{Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ShellFragment};

/// The text that error messages use for the step that changes the member's peer URL to its name.
const PEER_URL_STEP_DESCRIPTION: &str = "changing the peer URL to the member's name";
/// How long the other servers may take to dial the member by its name, in seconds.
const DIAL_TIMEOUT_SECS: u64 = 5;
/// The exit status of `start.sh` if the service did not start.
const START_FAILED_EXIT_CODE: i32 = 3;
const PREPARE_SERVICE_HANDOVER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("adopt.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);
const SERVICE_HANDOVER_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("hand_over.sh"), &[MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS]);

impl MemberApplyContext<'_> {
    /// Returns the stage of this member's adoption. `None` if the provider created the member, or the adoption is
    /// complete.
    pub(super) fn adoption_stage(&self, observed: &ObservedMemberServer) -> Option<AdoptionStage> {
        self.member.cluster.adopted_from.as_ref()?;
        if observed.adoption_is_unfinished {
            return Some(match observed.service_state {
                _ if observed.unfinished_adoption.is_reverting => AdoptionStage::RevertingToForeignService,
                MemberServiceState::Running => AdoptionStage::UpdatingPeerUrl,
                _ if observed.pre_adoption_service_is_running() => AdoptionStage::ForeignServiceRunning,
                _ => AdoptionStage::ServiceHandoverBegun,
            });
        }
        if observed.cluster_token.is_some() {
            return None;
        }
        // A new server may have a service of that name which runs no member of the cluster.
        if !self.exists_in_terraform_state {
            return (observed.pre_adoption_service_is_running() && observed.conflicting_port_and_process.is_some())
                .then_some(AdoptionStage::ForeignMemberNotImported);
        }
        observed.pre_adoption_service.map(|foreign_service| {
            if foreign_service.is_running {
                AdoptionStage::ForeignServiceRunning
            } else {
                AdoptionStage::ForeignServiceStopped
            }
        })
    }

    /// Installs the member's files, stops the foreign service, and starts the provider's service with the same data, in
    /// one script. Returns the observation after that.
    pub(super) async fn adopt_from_foreign_service(
        &self,
        host: &Host,
        survey: Option<&Survey>,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let service = self.member.cluster.adopted_from.clone().unwrap_or_default();
        let observed = &self.ensure_binaries_installed(host, observed).await?;
        let mut script = self
            .new_adoption_script("adopting the member from its previous service", &service)
            .with_fixed_timeout(self.time_remaining())
            .set("pki", self.layout.pki_dir().as_str())
            .set("data", self.layout.data_dir().as_str())
            .include(CREATE_USER_AND_DIRS_SCRIPT);
        // Once the old service is stopped, perhaps no member can respond.
        let (hosts, old_data) = if self.adoption_stage(observed) == Some(AdoptionStage::ForeignServiceRunning) {
            let survey = survey.ok_or_else(|| self.refusal_error(MemberRefusal::NoQuorumForRestart))?;
            (
                own_listed_peer_url_hosts(survey),
                Some(self.check_adoptable_and_get_data_dir(host, survey, &service).await?),
            )
        } else {
            self.check_version_and_data_dir_unchanged(observed, &service)?;
            (observed.unfinished_adoption.old_peer_hosts.clone(), None)
        };
        let mut plan = self.plan_install_with_extra_peer_cert_hosts(observed, &hosts)?;
        // Earlier providers recorded no hosts. Their certificates have them.
        if hosts.is_empty() && old_data.is_none() {
            plan.files.retain(|file| !self.layout.is_pki_file(&file.path));
        }
        script = self.add_config_check_steps(script, &plan, observed)?;
        for file in &plan.files {
            script = file.add_write_steps(script, self.layout);
        }
        if let Some(data) = old_data {
            script = self.add_adoption_marker_steps(script, &service, &data, &hosts);
        }
        script = script.include(PREPARE_SERVICE_HANDOVER_SCRIPT);
        if let Some(drop_in) = OldServiceBlockingDropIn::for_member(self.member) {
            script = drop_in.add_write_steps(script);
        }
        script = self
            .add_hosts_file_watcher_steps(script.include(SERVICE_HANDOVER_SCRIPT))
            .set("pending", self.layout.restart_pending_marker().as_str())
            .set(
                "verb",
                if plan.changes_configuration() {
                    "restart"
                } else {
                    "start"
                },
            )
            .include(START_MEMBER_SCRIPT);
        let started = self.run_install_script_and_observe(host, script, observed).await;
        // A service that has exited or never ran is for the loop to decide on.
        if let Err(MemberApplyError::ScriptFailed(RunError::NonzeroExitCode {
            exit_code: START_FAILED_EXIT_CODE,
            ..
        })) = &started
            && let Ok(now) = self.observe(host).await
            && now.adoption_is_unfinished
            && !now.pre_adoption_service_is_running()
            && (now.service_state != MemberServiceState::Running || now.is_crash_looping)
        {
            return Ok(now);
        }
        started
    }

    pub(super) fn new_adoption_script(&self, title: &str, service: &str) -> Script {
        Script::new(title)
            .set("user", self.layout.system_user_name())
            .set("directory", self.layout.etc_dir().as_str())
            .set("unit", self.layout.unit_name())
            .set("former", service)
            .set("note", self.layout.pre_adoption_service_record_file().as_str())
            .set("adopting", self.layout.adoption_in_progress_marker_file().as_str())
            .set("way_back", self.revert_record_path())
    }

    /// Refuses to continue a handover with a different minor version or data directory than it began with: the old
    /// service could not get its data back.
    fn check_version_and_data_dir_unchanged(
        &self,
        observed: &ObservedMemberServer,
        service: &str,
    ) -> Result<(), MemberApplyError> {
        let (setting, value) = match (
            observed
                .unfinished_adoption
                .old_minor_version
                .or(observed.last_run_minor_version()),
            observed.configured_data_dir(),
        ) {
            (Some(minor), _) if minor != self.version.major_minor().1 => ("version", format!("a release of 3.{minor}")),
            (_, Some(data)) if data != self.layout.data_dir().as_str() => ("data_dir", format!("{data:?}")),
            _ => return Ok(()),
        };
        Err(MemberApplyError::AdoptionRefused {
            server: self.member.server.clone(),
            old_service: service.to_owned(),
            why: format!("the handover began with a different `{setting}`. Set it to {value}, and apply again"),
            option_refusal_code: None,
        })
    }

    fn add_adoption_marker_steps(&self, script: Script, service: &str, data: &str, hosts: &[String]) -> Script {
        let note = format!(
            "service={service}\ndata={data}\nadopted-data={}\nminor={}\nhosts={}",
            self.layout.data_dir(),
            self.version.major_minor().1,
            hosts.join(" ")
        );
        let token = format!("{}/token", self.layout.etc_dir());
        script
            .write_file(&root_only_one_line_file(
                self.layout.pre_adoption_service_record_file().to_string(),
                &note,
            ))
            // Write the marker before the token: with the token alone the member would count as adopted.
            .write_file(&root_only_one_line_file(
                self.layout.adoption_in_progress_marker_file().to_string(),
                service,
            ))
            .write_file(&root_only_one_line_file(token, self.member.cluster.token()))
    }

    /// Checks that the foreign service still runs the imported member and that it can be adopted. Returns that member's
    /// data directory.
    async fn check_adoptable_and_get_data_dir(
        &self,
        host: &Host,
        survey: &Survey,
        service: &str,
    ) -> Result<String, MemberApplyError> {
        let coded = |why: String, option_refusal_code: Option<&'static str>| MemberApplyError::AdoptionRefused {
            server: self.member.server.clone(),
            old_service: service.to_owned(),
            why,
            option_refusal_code,
        };
        let refuse = |why: String| coded(why, None);
        if survey.member_list.own_id != self.member.adopted_member_id() {
            let id = |id: Option<u64>| id.map_or_else(|| "none".to_owned(), |id| format!("{id:x}"));
            return Err(refuse(format!(
                "the running member has the ID {}, but the imported member has the ID {}. Import the member again",
                id(survey.member_list.own_id),
                id(self.member.adopted_member_id())
            )));
        }
        let desired = Some(self.layout.data_dir().as_str());
        let observation =
            pre_adoption_service::observe_pre_adoption_service(host, &self.member.cluster.name, service, desired)
                .await?;
        let server = self.member.cluster.server(&self.member.server)?;
        let (_, version) = observation
            .member_and_version_if_adoptable(service, server)
            .map_err(|refusal| coded(refusal.reasons, refusal.first_blocker_code))?;
        if version.nearest_known_minor() != self.version.nearest_known_minor() {
            return Err(refuse(format!(
                "the member runs etcd {version}, but `version` is {}. Adopt the member with the version that it runs, and change `version` in a later apply",
                self.version
            )));
        }
        observation
            .data_dir
            .choose_data_dir_after_adoption(self.layout.cluster(), desired)
            .map_err(refuse)?;
        Ok(observation.data_dir.resolved_path_if_has_data.unwrap_or_default())
    }

    /// Changes the member's peer URL to its stable name, after checking that every other server can connect to it by
    /// that name. Returns whether the URL changed.
    pub(super) async fn set_stable_name_peer_url_if_reachable(
        &self,
        host: &Host,
        survey: &Survey,
    ) -> Result<bool, MemberApplyError> {
        let (Some(own), url) = (own_member_list_entry(survey), self.own_peer_url()?) else {
            return Ok(false);
        };
        if own.peer_urls == [url.clone()] {
            return Ok(false);
        }
        self.check_peers_can_dial_by_name(survey, own).await?;
        self.make_adoption_irreversible(host).await?;
        self.update_peer_urls(PEER_URL_STEP_DESCRIPTION, survey, own.id, &[url])
            .await?;
        self.force_peers_to_redial(survey, own).await;
        Ok(true)
    }

    /// Restores the previous peer URLs, so peers that can't reach the member by name use its address.
    pub(super) async fn restore_previous_peer_urls(&self, survey: &Survey) {
        if let Some(own) = own_member_list_entry(survey)
            && let Err(error) = self
                .update_peer_urls(PEER_URL_STEP_DESCRIPTION, survey, own.id, &own.peer_urls)
                .await
        {
            tracing::debug!(%error, "the member keeps its name as its peer URL");
        }
    }

    /// Removes the markers of an unfinished adoption from the server, so that the member counts as adopted.
    pub(super) async fn mark_adoption_complete(&self, host: &Host) -> Result<(), MemberApplyError> {
        let script = Script::new("noting that the member was adopted")
            .set("adopting", self.layout.adoption_in_progress_marker_file().as_str())
            .set("way_back", self.revert_record_path())
            .line("remove_files \"$way_back\" \"$adopting\"");
        Ok(host.run_checked(&script).await.map(drop)?)
    }

    fn refusal_error(&self, refusal: MemberRefusal) -> MemberApplyError {
        MemberApplyError::Refused {
            server: self.member.server.clone(),
            refusal,
            members_down: Vec::new(),
        }
    }

    /// Checks that every other member's server resolves this member's name correctly and can connect to it. Then waits
    /// until etcd's cached copies of the hosts files have expired.
    async fn check_peers_can_dial_by_name(&self, survey: &Survey, own: &Member) -> Result<(), MemberApplyError> {
        let refuse = |why: Vec<String>| MemberApplyError::NameBasedPeerUrlNotSet {
            server: self.member.server.clone(),
            old_peer_url: own.peer_urls.join(","),
            why: why.join("; "),
        };
        let (name, _) = self.topology.find_server(&self.member.server)?;
        let stable = self.topology.domain().stable_dns_name_of(name);
        let members: BTreeSet<&String> = survey.servers_by_member_id.values().collect();
        let mut servers = self.member.cluster.servers.clone();
        servers.retain(|server, _| members.contains(server) && *server != self.member.server);
        let looked = run_on_each_server(self.connections, &servers, QUERY_TIMEOUT * 2, ConnectMode::FailFast, |server, host| {
            let place = self.topology.peer_endpoint_dialed_from(server, &self.member.server).ok();
            let stable = &stable;
            async move {
                let targets = place.map(|place| DialTarget {
                    server_name: server.to_owned(),
                    address: place.address,
                    port: place.port,
                });
                let script = Script::new("dialing the member by its name")
                    .set("name", stable)
                    .line(REPORT_HOSTS_FILE_AGE_SCRIPT).include(PRIVILEGE_FUNCTIONS)
                    .line("without_root 65534 65534 '' 10 getent ahosts \"$name\" | sed -n 's/^\\([^ ]*\\).*/\\1/p' | sort -u | tell_lines address");
                let script = dialing::add_dial_steps(script, targets.as_slice(), DIAL_TIMEOUT_SECS, 1);
                let output = host.run_checked(&script).await?;
                let mut wrong = Vec::new();
                let changes = targets.as_ref().is_some_and(|target| target.address.dns_name().is_some());
                let desired = targets.map(|target| target.address.to_string()).unwrap_or_default();
                let addresses: Vec<&str> = output.values("address").collect();
                if addresses.is_empty() || !changes && addresses != [desired.as_str()] {
                    wrong.push(format!(
                        "on {server} the name {stable} resolves to {addresses:?} instead of {desired} (is /etc/hosts first in /etc/nsswitch.conf?)"
                    ));
                }
                for outcome in dialing::parse_dial_results(&output, DIAL_TIMEOUT_SECS).values() {
                    if !matches!(outcome, DialResult::Open(_)) {
                        wrong.push(format!("{server} can't connect to the member at {desired} ({outcome})"));
                    }
                }
                Ok((wrong, parse_hosts_file_age(&output)))
            }
        })
        .await;
        let mut wrong = Vec::new();
        let mut age = GO_HOSTS_FILE_CACHE_TIME;
        for (server, outcome) in looked {
            match outcome {
                Ok((said, since)) => {
                    wrong.extend(said);
                    age = age.min(since);
                }
                Err(ServerStepError::SshConnectionFailed(error)) => {
                    wrong.push(format!("{server} could not be checked ({error})"))
                }
                Err(ServerStepError::ScriptFailed(error)) => {
                    wrong.push(format!("{server} could not be checked ({error})"))
                }
            }
        }
        if !wrong.is_empty() {
            return Err(refuse(wrong));
        }
        let wait = GO_HOSTS_FILE_CACHE_TIME.saturating_sub(age);
        let waited = self.connections.sleep_unless_stopped(wait).await;
        waited.map_err(|_| MemberApplyError::Interrupted {
            member_was_started: true,
        })
    }

    /// Closes the other members' connections to this member, so that it shows at once whether they can dial it by its
    /// name.
    async fn force_peers_to_redial(&self, survey: &Survey, own: &Member) {
        let members: BTreeSet<&String> = survey.servers_by_member_id.values().collect();
        let mut servers = self.member.cluster.servers.clone();
        servers.retain(|server, _| members.contains(server) && *server != self.member.server);
        let mut before = own.peer_urls.iter().filter_map(|url| ListenUrl::parse(url));
        let before = before.find_map(|url| Some((url.ip_address()?, url.port)));
        run_on_each_server(
            self.connections,
            &servers,
            QUERY_TIMEOUT,
            ConnectMode::FailFast,
            |server, host| {
                let place = self
                    .topology
                    .peer_endpoint_dialed_from(server, &self.member.server)
                    .ok();
                let before = before.map(|(address, port)| (IpOrDnsName::from(address), port));
                let places = place.map(|place| (place.address, place.port)).into_iter().chain(before);
                let places: Vec<String> = places.map(|(address, port)| format!("{address} {port}")).collect();
                async move {
                    let script = Script::new("closing connections to the member")
                        .set("places", places.join("\n"))
                        .line(include_str!("close_connections.sh"));
                    host.run_checked(&script).await.map(drop)
                }
            },
        )
        .await;
    }
}

/// Returns the hosts in this member's peer URLs in the member list, at which the other members dial it.
fn own_listed_peer_url_hosts(survey: &Survey) -> Vec<String> {
    let urls = own_member_list_entry(survey).into_iter().flat_map(|own| &own.peer_urls);
    urls.filter_map(|url| Some(ListenUrl::parse(url)?.host)).collect()
}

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
        let adopt = concat!(include_str!("adopt.sh"), include_str!("hand_over.sh"));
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
                let output = command
                    .args(["-euc", &script])
                    .env("data", data)
                    .output()
                    .expect("it runs");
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
