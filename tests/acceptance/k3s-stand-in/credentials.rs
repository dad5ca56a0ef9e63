//! The files in k3s' folder `cred`, of which the datastore has a copy.

use std::fs;

use anyhow::{Context, Result, bail, ensure};

use crate::{Options, SERVER, etcd, password};

const PASSWORDS: &str = "passwd";
const ENCRYPTION: &str = "encryption-config.json";

fn on_disk(name: &str) -> Option<String> {
    fs::read_to_string(format!("{SERVER}/cred/{name}")).ok()
}

fn write(name: &str, text: &str) -> Result<()> {
    fs::create_dir_all(format!("{SERVER}/cred"))?;
    Ok(fs::write(format!("{SERVER}/cred/{name}"), text)?)
}

fn stored(name: &str) -> Result<Option<String>> {
    let key = format!("/stand-in/cred/{name}");
    let text = etcd::local(&["get", "--consistency=s", "--print-value-only", &key])?;
    Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty()))
}

fn store(name: &str, text: &str) -> Result<()> {
    write(name, text)?;
    etcd::local(&["put", &format!("/stand-in/cred/{name}"), text]).map(drop)
}

fn agent_token(options: &Options) -> Result<Option<String>> {
    let read = |file| fs::read_to_string(file).with_context(|| format!("level=fatal reading {file}"));
    let text = options.one("agent-token-file").map(read).transpose()?;
    Ok(text.map(|text| text.trim().to_owned()))
}

/// The password of the user `node`.
pub(crate) fn agent_password(options: &Options) -> Result<String> {
    Ok(agent_token(options)?.unwrap_or(password(&options.token()?).to_owned()))
}

/// k3s stores the passwords once. Later it writes a changed agent token only to the disk, and refuses that file at its next start.
pub(crate) fn reconcile_passwords(options: &Options) -> Result<()> {
    let wanted = format!("node:{}", agent_token(options)?.unwrap_or_default());
    let Some(stored) = stored(PASSWORDS)? else {
        return store(PASSWORDS, &wanted);
    };
    ensure!(
        on_disk(PASSWORDS).is_none_or(|own| own == stored),
        "level=fatal {SERVER}/cred/passwd newer than datastore and could cause a cluster outage"
    );
    write(PASSWORDS, &wanted)
}

fn with_key() -> Result<String> {
    let key = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    Ok(format!(
        r#"{{"providers":[{{"aescbc":{{"keys":[{{"secret":"{}"}}]}}}}]}}"#,
        key.trim()
    ))
}

/// A server takes the file from the datastore. If there is none, it makes a key, whatever the others have.
pub(crate) fn reconcile_encryption(options: &Options) -> Result<()> {
    match stored(ENCRYPTION)? {
        Some(stored) => write(ENCRYPTION, &stored),
        None if options.one("secrets-encryption") == Some("true") && on_disk(ENCRYPTION).is_none() => {
            write(ENCRYPTION, &with_key()?)
        }
        None => Ok(()),
    }
}

/// Both commands change the file on one server only.
pub(crate) fn secrets_encrypt(command: &str) -> Result<()> {
    match command {
        "enable" => store(ENCRYPTION, r#"{"providers":[{"identity":{}}]}"#),
        "rotate-keys" => store(ENCRYPTION, &with_key()?),
        _ => bail!("this only plays `enable` and `rotate-keys`"),
    }
}
