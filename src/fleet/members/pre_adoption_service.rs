//! Observes a member that a service from outside this provider runs: its options, and the location of its data. Changes
//! nothing.

mod data_dir;
mod etc_etcd_permissions;

use std::net::IpAddr;

pub use data_dir::PreAdoptionDataDir;
pub use etc_etcd_permissions::EtcEtcdDirPermissions;

use crate::config::model::server::ServerModel;
use crate::config::schema::server::SERVER;
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::etcd::adoptable_member::{AdoptableMember, AdoptionBlocker, ProcessInvocation};
use crate::etcd::binary_version;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::version::Version;
use crate::fleet::shell_fragments::REPORT_FILE_AS_PROCESS_USER_FUNCTION;
use crate::host::{
    ETCD_PACKAGE_CHECK_FUNCTION, Host, RunError, Script, ScriptOutput, ShellFragment, UnitProperties, manual_commands,
    server_text_sanitizing,
};

const PROCESS_ENDED_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("pre_adoption_service/process_ended.sh"), &[]);

const OBSERVE_SERVICE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("foreign.sh"),
    &[
        binary_version::BINARY_VERSION_FUNCTIONS,
        REPORT_FILE_AS_PROCESS_USER_FUNCTION,
        ETCD_PACKAGE_CHECK_FUNCTION,
        READ_CONFIG_FUNCTIONS,
        PROCESS_ENDED_FUNCTION,
    ],
);

/// The observed state of a service, not installed by this provider, whose member is to be adopted.
#[derive(Clone, Debug, Default)]
pub struct ObservedPreAdoptionService {
    /// The cluster token that this provider has written on the server, if any.
    pub cluster_token: Option<ClusterTokenBuf>,
    /// Whether systemd knows a service of that name.
    pub service_exists: bool,
    pub process_id: Option<String>,
    pub executable_path: Option<String>,
    /// The version that the executable reports; empty if it is not etcd.
    pub etcd_version: String,
    /// The process's arguments, environment and configuration file.
    pub process_invocation: ProcessInvocation,
    pub data_dir: PreAdoptionDataDir,
    /// The service's real unit name, which differs from the configured one if that is an alias.
    pub canonical_unit_name: Option<String>,
    /// Whether the adoption has begun, and has not ended.
    pub adoption_in_progress: bool,
    /// The data directory that an adoption, begun or finished, has chosen.
    pub data_dir_chosen_by_adoption: Option<String>,
    /// Whether a system package of etcd is installed.
    pub has_etcd_os_package: bool,
    pub etc_dir_permissions: Option<EtcEtcdDirPermissions>,
    /// The settings of the service that do more than run etcd, such as `ExecStopPost`.
    pub unit_settings_with_side_effects: Vec<String>,
    /// The provider's configuration directory for the cluster, if the foreign service uses files in it.
    provider_config_dir_if_in_use: Option<String>,
    /// Active units that would be stopped with the service, or would start it again.
    pub units_coupled_to_start_or_stop: Vec<String>,
    /// Whether this provider's own service already runs the member.
    pub runs_under_provider_unit: bool,
}

/// Observes the member that runs under `service`, or else under this provider's own service. `desired_data_dir` is a
/// directory that the user may want the data to move to.
///
/// # Errors
///
/// If the script can't run.
pub async fn observe_pre_adoption_service(
    host: &Host,
    cluster: &str,
    service: &str,
    desired_data_dir: Option<&str>,
) -> Result<ObservedPreAdoptionService, RunError> {
    let script = Script::new("looking at the member's previous service")
        .set("cluster", cluster)
        .set("former", service)
        .include(OBSERVE_SERVICE_SCRIPT);
    let mut observed = parse_observation(&host.run_checked(&script).await?);
    let dir = format!("/etc/etcd/{cluster}/");
    observed.provider_config_dir_if_in_use = (observed.data_dir_chosen_by_adoption.is_none()
        && observed.process_invocation.contains_text_anywhere(&dir))
    .then_some(dir);
    let (Ok(options), Some(_)) = (observed.process_invocation.effective_options(), &observed.executable_path) else {
        return Ok(observed);
    };
    let name = options.get("name").map_or("default", String::as_str);
    let data_dir = options.get("data-dir").cloned().unwrap_or_else(|| format!("{name}.etcd"));
    let script = Script::new("looking at the member's data directory")
        .set("cluster", cluster)
        .set("former", service)
        .set("data", data_dir)
        .set("wanted", desired_data_dir.unwrap_or_default().trim_end_matches('/'))
        .include(data_dir::OBSERVE_DATA_DIR_SCRIPT);
    observed.data_dir = PreAdoptionDataDir::from_output(&host.run_checked(&script).await?);
    Ok(observed)
}

fn parse_observation(output: &ScriptOutput) -> ObservedPreAdoptionService {
    let text = |key: &str| output.value(key).filter(|text| !text.is_empty()).map(str::to_owned);
    let decoded = |key: &str| output.multiline_value(key).map(str::to_owned);
    let lines = |key: &str| decoded(key).map(|text| text.lines().map(str::to_owned).collect());
    ObservedPreAdoptionService {
        cluster_token: text("token").map(Into::into),
        service_exists: UnitProperties::for_pre_adoption_service(output).is_loaded(),
        process_id: text("process"),
        executable_path: text("executable"),
        etcd_version: text("version").unwrap_or_default(),
        process_invocation: ProcessInvocation {
            arguments: lines("arguments").unwrap_or_default(),
            etcd_environment_variables: lines("environment").unwrap_or_default(),
            config_file_text: decoded("file"),
        },
        data_dir: PreAdoptionDataDir::default(),
        canonical_unit_name: text("former.Id"),
        adoption_in_progress: output.value("adopting").is_some(),
        data_dir_chosen_by_adoption: text("chosen"),
        has_etcd_os_package: output.value("package").is_some(),
        etc_dir_permissions: output.value("etc").and_then(EtcEtcdDirPermissions::parse),
        unit_settings_with_side_effects: output.values("extra").map(server_text_sanitizing::to_single_line).collect(),
        provider_config_dir_if_in_use: None,
        units_coupled_to_start_or_stop: output.values("tied").map(str::to_owned).collect(),
        runs_under_provider_unit: output.value("ours").is_some(),
    }
}

/// Why a member can't be adopted.
#[derive(Debug)]
pub struct NotAdoptableError {
    /// All reasons why the member can't be adopted, as part of a sentence.
    pub reasons: String,
    /// The code of the first [`AdoptionBlocker`], if the member's options are the reason.
    pub first_blocker_code: Option<&'static str>,
}

impl NotAdoptableError {
    fn with_reason(reasons: String) -> Self {
        Self { reasons, first_blocker_code: None }
    }

    fn from_blockers(blockers: Vec<AdoptionBlocker>) -> Self {
        let reasons: Vec<String> = blockers.iter().map(ToString::to_string).collect();
        Self { reasons: reasons.join("; "), first_blocker_code: blockers.first().map(Into::into) }
    }
}

impl ObservedPreAdoptionService {
    /// Whether the server may have data of the member that is not yet in any of the provider's directories.
    #[must_use]
    pub fn may_have_data_awaiting_adoption(&self, was_adopted: bool) -> bool {
        (self.data_dir.resolved_path_if_has_data.is_some() && !was_adopted) || self.is_adoption_unfinished(was_adopted)
    }

    /// Whether the adoption has yet to begin or to end. If the server `was_adopted` once, an old service on it came
    /// with a machine image and does not count.
    #[must_use]
    pub fn is_adoption_unfinished(&self, was_adopted: bool) -> bool {
        self.adoption_in_progress || (self.service_exists && self.cluster_token.is_none() && !was_adopted)
    }

    /// The member's settings and etcd version, if it can be adopted.
    pub fn member_and_version_if_adoptable(
        &self,
        service: &str,
        server: &ServerModel,
    ) -> Result<(AdoptableMember, Version), NotAdoptableError> {
        if !self.service_exists && !self.runs_under_provider_unit {
            return Err(NotAdoptableError::with_reason(format!(
                "there is no service {service}. In adopted_from, name the systemd service that runs etcd"
            )));
        }
        // An alias ends when its service is disabled, and so would the drop-in that blocks it.
        if let Some(id) =
            self.canonical_unit_name.as_ref().filter(|id| *id != service && !self.runs_under_provider_unit)
        {
            return Err(NotAdoptableError::with_reason(format!("{service} is an alias. Set adopted_from to {id:?}")));
        }
        let Some(executable) = &self.executable_path else {
            return Err(NotAdoptableError::with_reason(format!(
                "the service {service} does not run. Only a running member can be adopted, so start that service first"
            )));
        };
        if self.etcd_version.is_empty() {
            let problem = format!(
                "the service {service} runs {executable}, which does not identify itself as etcd. Only a service whose main process is \
                etcd can be adopted"
            );
            return Err(NotAdoptableError::with_reason(problem));
        }
        let version =
            Version::parse(&self.etcd_version).map_err(|error| NotAdoptableError::with_reason(error.to_string()))?;
        let (options, ignored) = self.process_invocation.obeyed_and_ignored_options(&version).map_err(|error| {
            NotAdoptableError::with_reason(format!("the member's configuration file is not valid YAML ({error})"))
        })?;
        let mut foreign_member =
            AdoptableMember::from_options(&options, &version).map_err(NotAdoptableError::from_blockers)?;
        foreign_member.options_not_needed_in_config.extend(ignored);
        let mut blockers = listen_url_mismatches(&foreign_member, server);
        if !self.runs_under_provider_unit && !self.units_coupled_to_start_or_stop.is_empty() {
            blockers.push(format!(
                "{service} can't be stopped alone: systemd would stop {} with it, or start the service again. See RequiredBy, BoundBy, ConsistsOf and \
                 TriggeredBy in `{}`. Remove these dependencies first, for example with Wants in place of Requires",
                self.units_coupled_to_start_or_stop.join(", "),
                manual_commands::show_properties(service)
            ));
        }
        blockers.extend(self.provider_config_dir_if_in_use.iter().map(|dir| {
            format!(
                "{service} uses files in {dir}, which the provider would overwrite and later delete. Give the cluster a different name in \
                 Terraform, both in the import and in the etcd_cluster. The running etcd needs no change"
            )
        }));
        if blockers.is_empty() {
            Ok((foreign_member, version))
        } else {
            Err(NotAdoptableError::with_reason(blockers.join("; ")))
        }
    }
}

/// A message for each way in which the member's listen URLs don't match the server's configured ports and addresses.
fn listen_url_mismatches(foreign_member: &AdoptableMember, server: &ServerModel) -> Vec<String> {
    let addresses: Vec<IpAddr> = server.private_address.parse().into_iter().collect();
    let mut blockers = Vec::new();
    for (audience, urls, port, attribute) in [
        ("peers", &foreign_member.listen_peer_urls, server.peer_port, SERVER.peer_port()),
        ("clients", &foreign_member.listen_client_urls, server.client_port, SERVER.client_port()),
    ] {
        let ports: Vec<String> = urls.iter().map(|url| url.port.to_string()).collect();
        if !urls.iter().any(|url| url.port == port) {
            blockers.push(format!(
                "the member listens for {audience} on port {}, but the server's {attribute} is {port}. Set {attribute} to the port that the member uses",
                ports.join(", ")
            ));
        } else if !urls.iter().any(|url| url.port == port && url.is_reachable_from_own_machine(&addresses)) {
            blockers.push(format!(
                "the member listens for {audience} neither on the server's private_address {} nor on the loopback address. So the provider can't reach the \
                 member through the server's SSH connection. Have the member listen on one of these addresses too",
                server.private_address
            ));
        }
    }
    blockers
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    fn adoptable_observation() -> ObservedPreAdoptionService {
        let words = "etcd --name n1 --data-dir /srv/etcd --listen-peer-urls http://10.0.0.11:2380 \
                     --listen-client-urls http://10.0.0.11:2379";
        ObservedPreAdoptionService {
            service_exists: true,
            executable_path: Some("/usr/bin/etcd".into()),
            etcd_version: "3.5.30".into(),
            process_invocation: ProcessInvocation {
                arguments: words.split_whitespace().map(str::to_owned).collect(),
                ..ProcessInvocation::default()
            },
            ..ObservedPreAdoptionService::default()
        }
    }

    fn server() -> ServerModel {
        ServerModel {
            name: "a1".into(),
            network: "a".into(),
            private_address: "10.0.0.11".into(),
            public_address: None,
            egress_addresses: None,
            outbound_only: None,
            ssh_link: None,
            peer_port: 2380,
            client_port: 2379,
            ssh: None,
            host_key: None,
            bastion_host_key: None,
        }
    }

    fn refusal_reasons(observed: &ObservedPreAdoptionService, server: &ServerModel) -> String {
        observed.member_and_version_if_adoptable("etcd.service", server).unwrap_err().reasons
    }

    #[test]
    fn an_observation_gives_a_member_or_a_reason_against_adoption() {
        let (foreign_member, version) =
            adoptable_observation().member_and_version_if_adoptable("etcd.service", &server()).unwrap();
        assert!(!foreign_member.uses_tls && version.to_string() == "3.5.30");
        let none = ObservedPreAdoptionService::default();
        assert!(refusal_reasons(&none, &server()).starts_with("there is no service etcd.service. "));
        let stopped = ObservedPreAdoptionService { service_exists: true, ..none };
        assert!(refusal_reasons(&stopped, &server()).starts_with("the service etcd.service does not run. "));
        let other = ObservedPreAdoptionService { etcd_version: String::new(), ..adoptable_observation() };
        assert!(
            refusal_reasons(&other, &server()).contains("runs /usr/bin/etcd, which does not identify itself as etcd")
        );
        let old = ObservedPreAdoptionService { etcd_version: "3.3.27".into(), ..adoptable_observation() };
        assert!(refusal_reasons(&old, &server()).contains("too old"));
        let tied = ObservedPreAdoptionService {
            units_coupled_to_start_or_stop: vec!["kube-apiserver.service".into()],
            ..adoptable_observation()
        };
        assert!(refusal_reasons(&tied, &server()).contains("systemd would stop kube-apiserver.service with it"));
        let provider_config_dir_if_in_use = Some("/etc/etcd/main/".to_owned());
        assert!(
            refusal_reasons(
                &ObservedPreAdoptionService { provider_config_dir_if_in_use, ..adoptable_observation() },
                &server()
            )
            .contains("Give the cluster a different name")
        );
        let elsewhere = ServerModel { client_port: 4001, private_address: "10.0.0.12".into(), ..server() };
        let reported = refusal_reasons(&adoptable_observation(), &elsewhere);
        assert!(reported.contains("for clients on port 2379, but the server's client_port is 4001"), "{reported}");
        assert!(reported.contains("for peers neither on the server's private_address 10.0.0.12"), "{reported}");
    }

    #[test]
    fn a_process_that_ends_during_the_observation_gives_a_clear_error() {
        // Linux gives no process an ID as high as this.
        let server = "cluster=of-a-test former=old.service wanted=
            service_value() { if [ $1 = MainPID ]; then echo 5000000; fi; }
            for function in tell tell_first_line tell_pairs tell_lines service_values has_package_of_etcd; do
              eval \"$function() { :; }\"
            done";
        let (service, data_dir) = (include_str!("foreign.sh"), include_str!("pre_adoption_service/data.sh"));
        for shell in crate::host::installed_shells_for_tests() {
            for (script, data) in [(service, ""), (data_dir, "default.etcd"), (data_dir, "/tmp")] {
                let script = format!("{server}\ndata={data}\n{PROCESS_ENDED_FUNCTION}\n{script}");
                let output =
                    std::process::Command::new(shell[0]).args(&shell[1..]).args(["-euc", &script]).output().unwrap();
                let error = String::from_utf8_lossy(&output.stderr);
                assert!(!output.status.success() && error.contains("has just ended"), "{shell:?}: {output:?}");
            }
        }
    }

    #[test]
    fn an_option_that_blocks_adoption_gives_its_code() {
        let mut observed = adoptable_observation();
        observed.process_invocation.arguments.push("--election-timeout=soon".to_owned());
        let refusal = observed.member_and_version_if_adoptable("etcd.service", &server()).unwrap_err();
        assert_eq!(refusal.first_blocker_code, Some("adoption-invalid-timing"), "{}", refusal.reasons);
    }

    #[test]
    fn an_alias_is_refused_with_the_name_of_its_service() {
        let canonical_unit_name = Some("etcd.service".to_owned());
        let refusal = ObservedPreAdoptionService { canonical_unit_name, ..adoptable_observation() }
            .member_and_version_if_adoptable("etcd2.service", &server())
            .unwrap_err();
        assert!(refusal.reasons.ends_with("to \"etcd.service\""), "{}", refusal.reasons);
    }

    #[test]
    fn a_server_without_the_token_awaits_its_adoption_even_if_no_data_is_found() {
        assert!(
            adoptable_observation().may_have_data_awaiting_adoption(false)
                && !ObservedPreAdoptionService::default().may_have_data_awaiting_adoption(false)
        );
        assert!(!adoptable_observation().may_have_data_awaiting_adoption(true), "a machine from the old image");
        let cluster_token = Some("adopted-1".into());
        let adopted = ObservedPreAdoptionService { cluster_token, ..adoptable_observation() };
        assert!(!adopted.may_have_data_awaiting_adoption(false));
        assert!(
            ObservedPreAdoptionService { adoption_in_progress: true, ..adopted }.may_have_data_awaiting_adoption(false)
        );
    }
}
