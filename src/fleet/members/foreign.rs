//! Observes a member that another service runs: its options, and the place of its data. Changes nothing.

mod data;
mod etc;

use std::net::IpAddr;

pub use data::Data;
pub use etc::EtcFolder;

use crate::config::model::server::ServerModel;
use crate::config::schema::server::SERVER;
use crate::etcd::config::CONFIG_VALUE;
use crate::etcd::foreign::{AdoptionBlocker, ForeignMember, StartedWith};
use crate::etcd::program;
use crate::etcd::version::Version;
use crate::fleet::scripts::PROCESS_FILE;
use crate::host::{
    ETCD_PACKAGE_CHECK_FUNCTION, Fragment, Host, Output, RunError, Script, ServiceState, manual_commands, remote_text,
};

const FOREIGN: Fragment = Fragment::commands(
    include_str!("foreign.sh"),
    &[program::SCRIPT, PROCESS_FILE, ETCD_PACKAGE_CHECK_FUNCTION, CONFIG_VALUE],
);

/// The observed state of such a member.
#[derive(Clone, Debug, Default)]
pub struct ObservedForeignService {
    /// The token that this provider has left there.
    pub token: Option<String>,
    /// Whether there is a service of that name.
    pub loaded: bool,
    pub process: Option<String>,
    pub executable: Option<String>,
    /// The version that this says it is; empty where it is no etcd.
    pub version: String,
    /// Its arguments, environment and configuration file.
    pub started_with: StartedWith,
    pub data: Data,
    /// The service's own name, which differs for an alias.
    pub id: Option<String>,
    /// Whether the hand-over has begun, and has not ended.
    pub adopting: bool,
    /// The data directory of a hand-over that has begun or ended.
    pub chosen: Option<String>,
    /// Whether a package of the system has etcd.
    pub package: bool,
    pub etc: Option<EtcFolder>,
    /// The settings of the service that do more than run etcd, such as `ExecStopPost`.
    pub extras: Vec<String>,
    /// The provider's folder for the cluster, if the service uses files in it.
    shared_folder: Option<String>,
    /// Units that are active, and would be stopped with the service or start it again.
    pub tied: Vec<String>,
    /// Whether the service of this provider's runs it.
    pub ours: bool,
}

/// Looks at what runs under `service`, or under the service that this provider would run it by. `wanted` is a directory that the data may be asked to
/// move to.
///
/// # Errors
/// If the script can't run.
pub async fn observe_foreign_service(
    host: &Host,
    cluster: &str,
    service: &str,
    wanted: Option<&str>,
) -> Result<ObservedForeignService, RunError> {
    let script = Script::new("looking at the member's previous service")
        .set("cluster", cluster)
        .set("former", service)
        .include(FOREIGN);
    let mut sight = parse_observation(&host.run_checked(&script).await?);
    let folder = format!("/etc/etcd/{cluster}/");
    sight.shared_folder = (sight.chosen.is_none() && sight.started_with.mentions(&folder)).then_some(folder);
    let (Ok(options), Some(_)) = (sight.started_with.options(), &sight.executable) else {
        return Ok(sight);
    };
    let name = options.get("name").map_or("default", String::as_str);
    let data = options
        .get("data-dir")
        .cloned()
        .unwrap_or_else(|| format!("{name}.etcd"));
    let script = Script::new("looking at the member's data directory")
        .set("cluster", cluster)
        .set("former", service)
        .set("data", data)
        .set("wanted", wanted.unwrap_or_default().trim_end_matches('/'))
        .include(data::SCRIPT);
    sight.data = Data::from_output(&host.run_checked(&script).await?);
    Ok(sight)
}

fn parse_observation(output: &Output) -> ObservedForeignService {
    let text = |key: &str| output.value(key).filter(|text| !text.is_empty()).map(str::to_owned);
    let decoded = |key: &str| output.multiline_value(key).map(str::to_owned);
    let lines = |key: &str| decoded(key).map(|text| text.lines().map(str::to_owned).collect());
    ObservedForeignService {
        token: text("token"),
        loaded: ServiceState::pre_adoption_service(output).is_loaded(),
        process: text("process"),
        executable: text("executable"),
        version: text("version").unwrap_or_default(),
        started_with: StartedWith {
            arguments: lines("arguments").unwrap_or_default(),
            environment: lines("environment").unwrap_or_default(),
            file: decoded("file"),
        },
        data: Data::default(),
        id: text("former.Id"),
        adopting: output.value("adopting").is_some(),
        chosen: text("chosen"),
        package: output.value("package").is_some(),
        etc: output.value("etc").and_then(EtcFolder::parse),
        extras: output.values("extra").map(remote_text::to_single_line).collect(),
        shared_folder: None,
        tied: output.values("tied").map(str::to_owned).collect(),
        ours: output.value("ours").is_some(),
    }
}

/// Why a member can't be adopted.
#[derive(Debug)]
pub struct NotAdoptable {
    /// All reasons, as part of a sentence.
    pub why: String,
    /// The code of the first [`AdoptionBlocker`], if its options are the reason.
    pub code: Option<&'static str>,
}

impl NotAdoptable {
    fn because(why: String) -> Self {
        Self { why, code: None }
    }

    fn from_blockers(obstacles: Vec<AdoptionBlocker>) -> Self {
        let all: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        Self {
            why: all.join("; "),
            code: obstacles.first().map(Into::into),
        }
    }
}

impl ObservedForeignService {
    /// Whether the server may have data of the member that is in none of the provider's directories yet.
    #[must_use]
    pub fn awaits_adoption(&self, was_adopted: bool) -> bool {
        (self.data.path.is_some() && !was_adopted) || self.is_unfinished(was_adopted)
    }

    /// Whether the hand-over is still to begin or to end. If the server `was_adopted` once, the old service on it came with an image.
    #[must_use]
    pub fn is_unfinished(&self, was_adopted: bool) -> bool {
        self.adopting || (self.loaded && self.token.is_none() && !was_adopted)
    }

    /// The member, if it can be adopted.
    ///
    /// # Errors
    /// [`NotAdoptable`].
    pub fn member(&self, service: &str, server: &ServerModel) -> Result<(ForeignMember, Version), NotAdoptable> {
        if !self.loaded && !self.ours {
            return Err(NotAdoptable::because(format!(
                "there is no service {service}. In adopted_from, name the systemd service that runs etcd"
            )));
        }
        // An alias ends when its service is disabled, and so would the drop-in that blocks it.
        if let Some(id) = self.id.as_ref().filter(|id| *id != service && !self.ours) {
            return Err(NotAdoptable::because(format!(
                "{service} is an alias. Set adopted_from to {id:?}"
            )));
        }
        let Some(executable) = &self.executable else {
            return Err(NotAdoptable::because(format!(
                "the service {service} does not run. Only a running member can be adopted, so start that service first"
            )));
        };
        if self.version.is_empty() {
            let problem = format!(
                "the service {service} runs {executable}, which does not identify itself as etcd. Only a service whose main process is \
                etcd can be adopted"
            );
            return Err(NotAdoptable::because(problem));
        }
        let version = Version::parse(&self.version).map_err(|error| NotAdoptable::because(error.to_string()))?;
        let (options, ignored) = self.started_with.options_for_version(&version).map_err(|error| {
            NotAdoptable::because(format!("the member's configuration file is not valid YAML ({error})"))
        })?;
        let mut foreign_member =
            ForeignMember::from_options(&options, &version).map_err(NotAdoptable::from_blockers)?;
        foreign_member.dropped.extend(ignored);
        let mut obstacles = misplaced(&foreign_member, server);
        if !self.ours && !self.tied.is_empty() {
            obstacles.push(format!(
                "{service} can't be stopped alone: systemd would stop {} with it, or start the service again. See RequiredBy, BoundBy, ConsistsOf and \
                 TriggeredBy in `{}`. Remove these dependencies first, for example with Wants in place of Requires",
                self.tied.join(", "),
                manual_commands::show_properties(service)
            ));
        }
        obstacles.extend(self.shared_folder.iter().map(|folder| {
            format!(
                "{service} uses files in {folder}, which the provider would overwrite and later delete. Give the cluster a different name in \
                 Terraform, both in the import and in the etcd_cluster. The running etcd needs no change"
            )
        }));
        if obstacles.is_empty() {
            Ok((foreign_member, version))
        } else {
            Err(NotAdoptable::because(obstacles.join("; ")))
        }
    }
}

/// Where it listens that the provider would not look for it, or have it listen.
fn misplaced(foreign_member: &ForeignMember, server: &ServerModel) -> Vec<String> {
    let addresses: Vec<IpAddr> = server.private_address.parse().into_iter().collect();
    let mut obstacles = Vec::new();
    for (what, urls, port, attribute) in [
        (
            "peers",
            &foreign_member.listen_peer,
            server.peer_port,
            SERVER.peer_port(),
        ),
        (
            "clients",
            &foreign_member.listen_client,
            server.client_port,
            SERVER.client_port(),
        ),
    ] {
        let ports: Vec<String> = urls.iter().map(|url| url.port.to_string()).collect();
        if !urls.iter().any(|url| url.port == port) {
            obstacles.push(format!(
                "the member listens for {what} on port {}, but the server's {attribute} is {port}. Set {attribute} to the port that the member uses",
                ports.join(", ")
            ));
        } else if !urls.iter().any(|url| url.port == port && url.takes(&addresses)) {
            obstacles.push(format!(
                "the member listens for {what} neither on the server's private_address {} nor on the loopback address. So the provider can't reach the \
                 member through the server's SSH connection. Have the member listen on one of these addresses too",
                server.private_address
            ));
        }
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adoptable_observation() -> ObservedForeignService {
        let words = "etcd --name n1 --data-dir /srv/etcd --listen-peer-urls http://10.0.0.11:2380 \
                     --listen-client-urls http://10.0.0.11:2379";
        ObservedForeignService {
            loaded: true,
            executable: Some("/usr/bin/etcd".into()),
            version: "3.5.30".into(),
            started_with: StartedWith {
                arguments: words.split_whitespace().map(str::to_owned).collect(),
                ..StartedWith::default()
            },
            ..ObservedForeignService::default()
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

    fn refusal_reasons(sight: &ObservedForeignService, server: &ServerModel) -> String {
        sight.member("etcd.service", server).unwrap_err().why
    }

    #[test]
    fn an_observation_gives_a_member_or_a_reason_against_adoption() {
        let (foreign_member, version) = adoptable_observation().member("etcd.service", &server()).unwrap();
        assert!(!foreign_member.tls && version.to_string() == "3.5.30");
        let none = ObservedForeignService::default();
        assert!(refusal_reasons(&none, &server()).starts_with("there is no service etcd.service. "));
        let stopped = ObservedForeignService { loaded: true, ..none };
        assert!(refusal_reasons(&stopped, &server()).starts_with("the service etcd.service does not run. "));
        let other = ObservedForeignService {
            version: String::new(),
            ..adoptable_observation()
        };
        assert!(
            refusal_reasons(&other, &server()).contains("runs /usr/bin/etcd, which does not identify itself as etcd")
        );
        let old = ObservedForeignService {
            version: "3.3.27".into(),
            ..adoptable_observation()
        };
        assert!(refusal_reasons(&old, &server()).contains("too old"));
        let tied = ObservedForeignService {
            tied: vec!["kube-apiserver.service".into()],
            ..adoptable_observation()
        };
        assert!(refusal_reasons(&tied, &server()).contains("systemd would stop kube-apiserver.service with it"));
        let shared_folder = Some("/etc/etcd/main/".to_owned());
        assert!(
            refusal_reasons(
                &ObservedForeignService {
                    shared_folder,
                    ..adoptable_observation()
                },
                &server()
            )
            .contains("Give the cluster a different name")
        );
        let elsewhere = ServerModel {
            client_port: 4001,
            private_address: "10.0.0.12".into(),
            ..server()
        };
        let said = refusal_reasons(&adoptable_observation(), &elsewhere);
        assert!(
            said.contains("for clients on port 2379, but the server's client_port is 4001"),
            "{said}"
        );
        assert!(
            said.contains("for peers neither on the server's private_address 10.0.0.12"),
            "{said}"
        );
    }

    #[test]
    fn an_option_that_is_in_the_way_gives_its_code() {
        let mut sight = adoptable_observation();
        sight.started_with.arguments.push("--election-timeout=soon".to_owned());
        let refusal = sight.member("etcd.service", &server()).unwrap_err();
        assert_eq!(refusal.code, Some("adoption-invalid-timing"), "{}", refusal.why);
    }

    #[test]
    fn an_alias_is_refused_with_the_name_of_its_service() {
        let id = Some("etcd.service".to_owned());
        let refusal = ObservedForeignService {
            id,
            ..adoptable_observation()
        }
        .member("etcd2.service", &server())
        .unwrap_err();
        assert!(refusal.why.ends_with("to \"etcd.service\""), "{}", refusal.why);
    }

    #[test]
    fn a_server_without_the_token_awaits_its_adoption_even_if_no_data_is_found() {
        assert!(
            adoptable_observation().awaits_adoption(false) && !ObservedForeignService::default().awaits_adoption(false)
        );
        assert!(
            !adoptable_observation().awaits_adoption(true),
            "a machine from the old image"
        );
        let token = Some("adopted-1".to_owned());
        let adopted = ObservedForeignService {
            token,
            ..adoptable_observation()
        };
        assert!(!adopted.awaits_adoption(false));
        assert!(
            ObservedForeignService {
                adopting: true,
                ..adopted
            }
            .awaits_adoption(false)
        );
    }
}
