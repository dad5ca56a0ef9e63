//! Saves and restores what a release stored: its state, its configuration and the files on its servers.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use etcd_lab::Lab;
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::run_on;
use crate::harness::terraform::Terraform;

pub(super) const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// The text that starts the provider block in a configuration, and the text that starts the block after it.
const PROVIDER_BLOCK_BOUNDS: [&str; 2] = ["provider \"etcd\"", "resource \"etcd_server\""];

/// Gives Terraform the fixture's state and configuration, with the SSH settings of this lab. Returns the configuration.
pub(super) fn configure_from_fixture(lab: &Lab, terraform: &Terraform<'_>, release: &Path) -> Result<String> {
    let [begin, end] = PROVIDER_BLOCK_BOUNDS;
    let ours = Configuration::new(lab, &HOSTS, ETCD_3_6)?.render();
    let ours = &ours[ours.find(begin).context("no provider")?..ours.find(end).context("no server")?];
    let text = fs::read_to_string(release.join("main.tf"))?.replace("provider \"etcd\" {}\n", ours);
    fs::copy(release.join("terraform.tfstate"), terraform.work_dir().join("terraform.tfstate"))?;
    terraform.write_config_and_init(&text)?;
    Ok(text)
}

/// Copies the files that the provider wrote on the servers into a fixture directory, with the host keys, which the
/// state has pinned.
pub(crate) fn save_server_files(lab: &Lab, dir: &Path) -> Result<()> {
    for host in lab.hosts() {
        let paths = run_on(
            lab,
            host,
            "find /etc -type f '(' -path '*etcd*' -o -name k3s.service -o -name registries.yaml -o -name 'ssh_host_ed25519_key*' -o -path /etc/hosts ')'",
        )?;
        for path in paths.lines() {
            let kept = dir.join("servers").join(host).join(path.trim_start_matches('/'));
            fs::create_dir_all(kept.parent().context("a file in no folder")?)?;
            // To the last line end.
            fs::write(kept, lab.exec(host, &format!("cat '{path}'"))?.stdout)?;
        }
    }
    Ok(())
}

pub(crate) fn restore_server_files(lab: &Lab, host: &str, from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let from = entry?.path();
        let to = to.join(from.file_name().context("a file without a name")?);
        if from.is_dir() {
            restore_server_files(lab, host, &from, &to)?;
        } else {
            lab.write_file(host, &to.display().to_string(), &fs::read(&from)?)?;
        }
    }
    Ok(())
}

/// Writes configuration and state for `tests/protocol/upgrades.rs`. Nothing in them expires.
pub(super) fn save_state_fixture(terraform: &Terraform, dir: &Path) -> Result<()> {
    let text = fs::read_to_string(terraform.work_dir().join("main.tf"))?;
    let [begin, end] = PROVIDER_BLOCK_BOUNDS.map(|part| text.find(part).context("a part is missing"));
    // The SSH settings for the lab's servers are specific to this machine.
    let text = format!("{}provider \"etcd\" {{}}\n{}", &text[..begin?], &text[end?..]);
    fs::write(dir.join("main.tf"), text)?;
    let mut schema: Value = serde_json::from_str(&terraform.run(&["providers", "schema", "-json"])?.ok()?)?;
    strip_descriptions(&mut schema);
    fs::write(dir.join("schema.json"), schema.to_string() + "\n")?;
    let mut state: Value = serde_json::from_str(&fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?)?;
    postpone_expiry_dates(&mut state);
    Ok(fs::write(dir.join("terraform.tfstate"), serde_json::to_string_pretty(&state)? + "\n")?)
}

fn strip_descriptions(value: &mut Value) {
    match value {
        Value::Object(parts) => {
            parts.retain(|name, part| !(part.is_string() && (name.starts_with("description") || name == "summary")));
            parts.values_mut().for_each(strip_descriptions);
        }
        Value::Array(parts) => parts.iter_mut().for_each(strip_descriptions),
        _ => {}
    }
}

fn postpone_expiry_dates(value: &mut Value) {
    const FAR_FUTURE: &str = "2199-01-01T00:00:00Z";
    match value {
        Value::Object(parts) => {
            for (name, part) in parts {
                match part {
                    Value::String(end) if name == "expires_at" => *end = FAR_FUTURE.to_owned(),
                    Value::Object(ends) if name == "certificate_expiry" => {
                        ends.values_mut().for_each(|end| *end = FAR_FUTURE.into());
                    }
                    part => postpone_expiry_dates(part),
                }
            }
        }
        Value::Array(parts) => parts.iter_mut().for_each(postpone_expiry_dates),
        _ => {}
    }
}
