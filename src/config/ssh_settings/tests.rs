use std::path::PathBuf;

use super::*;
use crate::host::{Credential, LoginIdentity};
use crate::plugin::value::{Value, from_value};

fn ssh_config_from(entries: &[(&str, &str)]) -> SshConfig {
    let entries = entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
    from_value(&Value::Map(entries)).unwrap()
}

#[test]
fn environment_variables_fill_in_unset_attributes() {
    let environment = |name: &str| match name {
        "ETCD_SSH_USER" => Some("admin".to_owned()),
        "ETCD_SSH_PORT" => Some("2222".to_owned()),
        "ETCD_SSH_PASSWORD" => Some("secret".to_owned()),
        _ => None,
    };
    let ssh = ssh_config_from(&[("user", "root")]).complete_from_env_and_validate(environment).unwrap();
    let target = ssh.resolve_target(&SshOverrides::default(), "192.0.2.1", HostKeysPinnedInState::default()).unwrap();
    assert_eq!((target.user.as_str(), target.port), ("root", 2222));
    assert_eq!(target.credentials, [Credential::Password(Secret::new("secret"))]);
}

#[test]
fn an_invalid_value_is_reported_by_name() {
    let error =
        ssh_config_from(&[("host_key_checking", "maybe")]).complete_from_env_and_validate(|_| None).err().unwrap();
    assert_eq!(error.to_string(), "ssh.host_key_checking is \"maybe\", which is neither \"strict\" nor \"accept_new\"");
    let port = |name: &str| (name == "ETCD_SSH_PORT").then(|| "ssh".to_owned());
    assert!(
        ssh_config_from(&[])
            .complete_from_env_and_validate(port)
            .err()
            .unwrap()
            .to_string()
            .contains("not a port number")
    );
}

const HOST_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";
const OTHER_HOST_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBJTmMXnHmZJ4TxRjFmUpGmCbQn0zH6UqOTUvu1yTZ4V";

fn pinned_host_keys(server: &'static str, bastion: &'static str) -> HostKeysPinnedInState<'static> {
    HostKeysPinnedInState {
        server_key: Some(server).filter(|line| !line.is_empty()),
        bastion_key: Some(bastion).filter(|line| !line.is_empty()),
    }
}

fn config_with_bastion(servers: &[(&str, &str)], bastion: &[(&str, &str)]) -> SshConfig {
    let mut ssh = ssh_config_from(servers);
    ssh.bastion = Some(Box::new(ssh_config_from(bastion)));
    ssh
}

#[test]
fn a_server_overrides_settings_and_the_bastion_inherits_them() {
    let mut ssh = config_with_bastion(&[("user", "admin"), ("private_key", "a key")], &[("host", "198.51.100.1")]);
    ssh.known_hosts_file = Some("/known".to_owned());
    let own = SshOverrides { port: Some(2200), ..SshOverrides::default() };
    let target = ssh.resolve_target(&own, "10.0.0.11", pinned_host_keys(HOST_KEY, "")).unwrap();
    assert_eq!((target.host.as_str(), target.port), ("10.0.0.11", 2200));
    assert_eq!(target.host_key_policy.pinned_key(), Some(HOST_KEY));
    let bastion = target.bastion.unwrap();
    assert_eq!((bastion.host.as_str(), bastion.user.as_str(), bastion.port), ("198.51.100.1", "admin", 22));
    assert_eq!(bastion.credentials, target.credentials);
    assert_eq!(bastion.host_key_policy.known_hosts(), [PathBuf::from("/known")]);
}

/// A description of each credential that is offered to the bastion of a server.
fn bastion_credentials(ssh: &SshConfig) -> Vec<String> {
    let target = ssh.resolve_target(&SshOverrides::default(), "10.0.0.11", HostKeysPinnedInState::default()).unwrap();
    let bastion = target.bastion.unwrap();
    assert_eq!(bastion.sudo, Sudo::Disabled, "the provider does not become root there");
    let shown = |credential: Credential| match credential {
        Credential::Password(secret) => format!("password {}", secret.expose()),
        Credential::PrivateKey { key, passphrase, .. } => {
            format!("key {} {}", key.expose(), passphrase.map(|one| one.expose().to_owned()).unwrap_or_default())
        }
        Credential::Agent { .. } => "agent".to_owned(),
        Credential::UnreadableFile(why) => why.clone(),
    };
    bastion.credentials.into_iter().map(shown).collect()
}

#[test]
fn a_bastion_inherits_no_password_and_no_key_if_it_has_its_own() {
    let servers = [("private_key", "k"), ("private_key_passphrase", "pp"), ("password", "secret")];
    let host = ("host", "198.51.100.1");
    assert_eq!(bastion_credentials(&config_with_bastion(&servers, &[host])), ["key k pp"]);
    assert_eq!(bastion_credentials(&config_with_bastion(&servers, &[host, ("private_key", "own")])), ["key own "]);
    assert_eq!(bastion_credentials(&config_with_bastion(&servers, &[host, ("password", "own")])), ["password own"]);
    let mut agent = config_with_bastion(&servers, &[host]);
    agent.bastion.as_mut().unwrap().agent = Some(true);
    assert_eq!(bastion_credentials(&agent), ["agent"]);
    let mut agent = config_with_bastion(&[("password", "secret")], &[host]);
    agent.agent = Some(true);
    assert_eq!(bastion_credentials(&agent), ["agent"]);
    agent.bastion.as_mut().unwrap().password = Some("own".to_owned());
    assert_eq!(bastion_credentials(&agent), ["password own"]);
    let mut none = config_with_bastion(&[("password", "secret")], &[host]);
    none.agent = Some(false);
    assert!(bastion_credentials(&none).is_empty());
    // A server's own bastion, where the provider has none.
    let own = SshOverrides {
        bastion: Some(BastionOverrides { host: Some("192.0.2.1".to_owned()), ..BastionOverrides::default() }),
        ..SshOverrides::default()
    };
    let target = ssh_config_from(&servers).resolve_target(&own, "10.0.0.11", HostKeysPinnedInState::default()).unwrap();
    assert_eq!(target.credentials.len(), 2);
    let bastion = target.bastion.unwrap();
    assert!(matches!(bastion.credentials[..], [Credential::PrivateKey { .. }]), "{:?}", bastion.credentials);
}

#[test]
fn a_pinned_bastion_key_applies_only_to_its_host_name() {
    let ssh = config_with_bastion(&[("host_key_checking", "accept_new")], &[("host", "bastion.example.com")]);
    let pinned = |ssh: &SshConfig, own: &SshOverrides, line: &'static str| {
        let target = ssh.resolve_target(own, "10.0.0.11", pinned_host_keys("", line))?;
        let bastion = target.bastion.unwrap();
        Ok::<_, SshConfigError>(bastion.host_key_policy.pinned_key().map(str::to_owned))
    };
    let none = SshOverrides::default();
    let line = "bastion.example.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl";
    assert_eq!(pinned(&ssh, &none, line).unwrap().as_deref(), Some(HOST_KEY));
    assert_eq!(pinned(&ssh, &none, "").unwrap(), None);
    // A configured key wins over the pin.
    let mut written = ssh.clone();
    written.bastion.as_mut().unwrap().host_key = Some(OTHER_HOST_KEY.to_owned());
    assert_eq!(pinned(&written, &none, line).unwrap().as_deref(), Some(OTHER_HOST_KEY));
    // Another bastion: neither the pin nor the key of the provider's bastion is right for it.
    let own = |port| SshOverrides {
        bastion: Some(BastionOverrides {
            host: Some(if port == 22 { "192.0.2.1" } else { "bastion.example.com" }.to_owned()),
            port: Some(port),
            ..BastionOverrides::default()
        }),
        ..SshOverrides::default()
    };
    for port in [22, 2222] {
        assert_eq!(pinned(&written, &own(port), line).unwrap(), None);
    }
    for wrong in [HOST_KEY, "bastion.example.com", "bastion.example.com ssh-ed25519", "192.0.2.1 nonsense"] {
        let error = pinned(&ssh, &none, wrong).unwrap_err().to_string();
        assert!(error.contains("bastion_host_key is"), "{error}");
    }
}

#[test]
fn an_agent_offers_only_the_configured_key() {
    let agent = |ssh: &SshConfig| {
        let target = ssh.resolve_target(&SshOverrides::default(), "10.0.0.11", HostKeysPinnedInState::default())?;
        let found = target.credentials.into_iter().find_map(|one| match one {
            Credential::Agent { allowed_keys, .. } => Some(allowed_keys),
            _ => None,
        });
        Ok::<_, SshConfigError>(found)
    };
    let named = LoginIdentity::from_public_key(HOST_KEY);
    // A public key is the agent's, and no other is offered unless that is asked for.
    let mut public = ssh_config_from(&[("private_key", HOST_KEY)]);
    assert_eq!(agent(&public).unwrap(), Some(named.clone().map(|one| vec![one])));
    public.identities_only = Some(false);
    assert_eq!(agent(&public).unwrap(), Some(None));
    public.agent = Some(false);
    assert!(agent(&public).unwrap_err().to_string().contains("ssh.agent is \"false\""));
    // A private key in a form without its public part needs a file next to it.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key");
    std::fs::write(&file, "-----BEGIN RSA PRIVATE KEY-----").unwrap();
    let mut private = ssh_config_from(&[("private_key_file", file.to_str().unwrap())]);
    assert_eq!(agent(&private).unwrap(), None, "a key is given, so no agent is asked");
    private.agent = Some(true);
    assert_eq!(agent(&private).unwrap(), Some(None));
    private.identities_only = Some(true);
    assert!(agent(&private).unwrap_err().to_string().contains("ssh.identities_only is \"true\""));
    std::fs::write(dir.path().join("key.pub"), format!("{HOST_KEY} me@here\n")).unwrap();
    assert_eq!(agent(&private).unwrap(), Some(named.map(|one| vec![one])));
    // Without a named key nothing could be offered.
    let mut nothing = ssh_config_from(&[]);
    nothing.agent = Some(true);
    nothing.identities_only = Some(true);
    assert!(agent(&nothing).is_err());
    // The environment has it too.
    let environment = |name: &str| match name {
        "ETCD_SSH_PRIVATE_KEY" => Some(HOST_KEY.to_owned()),
        "ETCD_SSH_IDENTITIES_ONLY" => Some("false".to_owned()),
        _ => None,
    };
    assert_eq!(agent(&ssh_config_from(&[]).complete_from_env_and_validate(environment).unwrap()).unwrap(), Some(None));
}

#[cfg(unix)]
#[test]
fn only_a_lack_of_files_is_blamed_on_the_limit() {
    let message = |errno: rustix::io::Errno| {
        SshConfigError::KeyFileUnreadable { path: "key".into(), source: errno.into() }.to_string()
    };
    assert!(message(rustix::io::Errno::MFILE).contains("ulimit"));
    assert!(!message(rustix::io::Errno::ACCESS).contains("ulimit"));
}
