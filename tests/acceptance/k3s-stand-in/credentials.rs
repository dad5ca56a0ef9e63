//! The files in k3s' directory `cred`, of which the datastore has a copy.

use std::fs;

use anyhow::{Context, Result, bail, ensure};

use crate::{Options, SERVER_DIR, etcd, password_of_token};

const PASSWORDS_FILE: &str = "passwd";
const ENCRYPTION_CONFIG_FILE: &str = "encryption-config.json";

fn read_from_disk(name: &str) -> Option<String> {
    fs::read_to_string(format!("{SERVER_DIR}/cred/{name}")).ok()
}

fn write_to_disk(name: &str, text: &str) -> Result<()> {
    fs::create_dir_all(format!("{SERVER_DIR}/cred"))?;
    Ok(fs::write(format!("{SERVER_DIR}/cred/{name}"), text)?)
}

fn read_from_datastore(name: &str) -> Result<Option<String>> {
    let key = format!("/stand-in/cred/{name}");
    let text = etcd::local_etcdctl(&["get", "--consistency=s", "--print-value-only", &key])?;
    Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty()))
}

fn write_to_disk_and_datastore(name: &str, text: &str) -> Result<()> {
    write_to_disk(name, text)?;
    etcd::local_etcdctl(&["put", &format!("/stand-in/cred/{name}"), text]).map(drop)
}

fn agent_token(options: &Options) -> Result<Option<String>> {
    let read = |file| fs::read_to_string(file).with_context(|| format!("level=fatal reading {file}"));
    let text = options.last_value("agent-token-file").map(read).transpose()?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// The password of the user `node`.
pub(crate) fn agent_password(options: &Options) -> Result<String> {
    Ok(agent_token(options)?.unwrap_or(password_of_token(&options.token()?).to_owned()))
}

/// k3s stores the passwords once. Later it writes a changed agent token only to the disk, and refuses that file at its
/// next start.
pub(crate) fn reconcile_passwords(options: &Options) -> Result<()> {
    let desired = format!("node:{}", agent_token(options)?.unwrap_or_default());
    let Some(stored) = read_from_datastore(PASSWORDS_FILE)? else {
        return write_to_disk_and_datastore(PASSWORDS_FILE, &desired);
    };
    ensure!(
        read_from_disk(PASSWORDS_FILE).is_none_or(|own| own == stored),
        "level=fatal {SERVER_DIR}/cred/passwd newer than datastore and could cause a cluster outage"
    );
    write_to_disk(PASSWORDS_FILE, &desired)
}

fn new_encryption_config() -> Result<String> {
    let key = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    Ok(format!(r#"{{"providers":[{{"aescbc":{{"keys":[{{"secret":"{}"}}]}}}}]}}"#, key.trim()))
}

/// Takes the encryption configuration from the datastore. If that has none and `secrets-encryption` is on, generates a
/// key, whatever the other servers have. Then stores a Secret with the prefix that the API server gives encrypted ones.
pub(crate) fn reconcile_encryption(options: &Options) -> Result<()> {
    let is_on = options.last_value("secrets-encryption") == Some("true");
    match read_from_datastore(ENCRYPTION_CONFIG_FILE)? {
        Some(stored) => write_to_disk(ENCRYPTION_CONFIG_FILE, &stored)?,
        None if is_on && read_from_disk(ENCRYPTION_CONFIG_FILE).is_none() => {
            write_to_disk(ENCRYPTION_CONFIG_FILE, &new_encryption_config()?)?
        }
        None => {}
    }
    if is_on && read_from_disk(ENCRYPTION_CONFIG_FILE).is_some_and(|config| config.contains("\"secret\"")) {
        // k3s is ready even if this write finds no quorum.
        etcd::local_etcdctl(&["put", "/registry/secrets/kube-system/k3s-serving", "k8s:enc:aescbc:v1:aescbckey:"]).ok();
    }
    Ok(())
}

/// Simulates `k3s secrets-encrypt enable` and `rotate-keys`. Both change the file on one server only.
pub(crate) fn secrets_encrypt(command: &str) -> Result<()> {
    match command {
        "enable" => write_to_disk_and_datastore(ENCRYPTION_CONFIG_FILE, r#"{"providers":[{"identity":{}}]}"#),
        "rotate-keys" => write_to_disk_and_datastore(ENCRYPTION_CONFIG_FILE, &new_encryption_config()?),
        _ => bail!("this only plays `enable` and `rotate-keys`"),
    }
}
