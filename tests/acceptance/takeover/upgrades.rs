//! An upgrade of the provider: a cluster that an older one formed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, FileSystem, Lab};
use serde_json::Value;

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, etcd_configuration, eventually, leftovers, on, one_cluster, started};
use crate::harness::terraform::{PROVIDER, Terraform};
use crate::harness::writer::Writer;
use crate::prefix;
use crate::security::certificates::{LEAVES, sign_again};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

/// Blocks that have a state of their own.
const MORE: &str = r#"
resource "etcd_client_certificate" "app" {
  cluster     = etcd_cluster.main
  common_name = "app"
}
"#;

/// Blocks whose objects are in etcd's data, which is not kept. [`PUT_CONTENTS`] makes them again.
const CONTENTS: &str = r#"
resource "etcd_key" "motd" {
  cluster    = etcd_cluster.main
  key        = "/app/motd"
  value      = "gr\u00fc\u00dfe"
  depends_on = [etcd_member.this]
}
resource "etcd_role" "app" {
  cluster     = etcd_cluster.main
  name        = "app"
  permissions = [{ access = "readwrite", prefix = "/app/" }]
  depends_on  = [etcd_member.this]
}
resource "etcd_user" "app" {
  cluster = etcd_cluster.main
  name    = "app"
  roles   = [etcd_role.app.name]
}
"#;

const PUT_CONTENTS: [&str; 5] = [
    "put /app/motd gr\u{fc}\u{df}e",
    "role add app",
    "role grant-permission app --prefix readwrite /app/",
    "user add app --no-password",
    "user grant-role app app",
];

/// The begin of the provider's block, and of what follows it.
const PARTS: [&str; 2] = ["provider \"etcd\"", "resource \"etcd_server\""];

#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn an_older_provider_is_followed() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let kept = std::env::var_os("KEEP_STATE").filter(|folder| !folder.is_empty());
    let kept = kept.map(PathBuf::from);
    let lab = Builder::standard(&prefix("upgrade")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&old)?;
    let text = Configuration::new(&lab, &HOSTS, USUAL)?.render() + MORE + if kept.is_some() { CONTENTS } else { "" };
    terraform.configure(&text)?;
    if let Some(folder) = &kept {
        // The permits to found are gone as soon as members have started.
        let cluster = ["apply", "-target=etcd_cluster.main", "-auto-approve", "-input=false"];
        terraform.run(&cluster)?.ok()?;
        keep_files(&lab, folder)?;
    }
    terraform.apply()?;
    terraform.nothing_to_do()?;
    if let Some(folder) = &kept {
        keep_files(&lab, folder)?;
        keep_state(&terraform, folder)?;
    }
    terraform.use_provider(PROVIDER)?;
    terraform.configure(&text)?;
    goes_on(&lab, &terraform, &text)
}

/// A provider that synced nothing has left empty files after a power cut, and its own guard, which starts anything.
#[test]
#[ignore = "needs an older provider: tests/upgrade runs it"]
fn a_cluster_that_an_older_provider_left_to_a_power_cut_is_repaired() -> Result<()> {
    let old = std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?;
    let lab = Builder::standard(&prefix("upgrade-cut")).only(&HOSTS);
    let lab = lab.all_on(FileSystem::Xfs).disk("a1", FileSystem::Ext4).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let founded = Configuration::new(&lab, &HOSTS, USUAL)?;
    let changed = founded.clone().member("config", r#"{ "snapshot-count" = "20000" }"#);
    for (what, configuration) in [("a founding", founded), ("a change", changed)] {
        terraform.use_provider(&old)?;
        terraform.configure(&configuration.render())?;
        terraform.apply()?;
        let cluster = one_cluster(&lab, &HOSTS)?;
        ctl(&lab, "a1", &format!("put last '{what}'"))?;
        lab.power_off_together(&HOSTS)?;
        for host in HOSTS {
            // The lab reports failed units as an error.
            lab.power_on(host).ok();
        }
        terraform.use_provider(PROVIDER)?;
        terraform.converge(&configuration.render()).context(what)?;
        ensure!(one_cluster(&lab, &HOSTS)? == cluster, "{what}: it is another cluster");
        ensure!(ctl(&lab, "b1", "get --print-value-only last")? == what);
    }
    Ok(())
}

/// The first resource of this type as the file has it. `terraform show` reads no state of an older schema.
pub(super) fn stored(terraform: &Terraform<'_>, kind: &str) -> Result<serde_json::Value> {
    let state = fs::read_to_string(terraform.work().join("terraform.tfstate"))?;
    let state: serde_json::Value = serde_json::from_str(&state)?;
    let mut resources = state["resources"].as_array().into_iter().flatten();
    let found = resources
        .find(|resource| resource["type"] == kind)
        .context("no such resource")?;
    Ok(found["instances"][0]["attributes"].clone())
}

#[test]
fn a_kept_cluster_of_an_earlier_release_is_followed() -> Result<()> {
    is_followed("schema-1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_the_cluster_in_each_state_is_followed() -> Result<()> {
    is_followed("schema-0")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_sentences_as_drift_is_followed() -> Result<()> {
    is_followed("0.1.0")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_machine_identities_is_followed() -> Result<()> {
    is_followed("machine-identities")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_a_key_a_user_and_a_role_is_followed() -> Result<()> {
    is_followed("exact-values")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_advertised_addresses_is_followed() -> Result<()> {
    is_followed("advertised-addresses")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_with_leader_networks_is_followed() -> Result<()> {
    is_followed("leader-networks")
}

pub(super) fn kept_folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/protocol/states")
        .join(name)
}

/// Gives Terraform the kept state and configuration, with the way to this lab's servers. Returns the configuration.
pub(super) fn configure_kept(lab: &Lab, terraform: &Terraform<'_>, release: &Path) -> Result<String> {
    let [begin, end] = PARTS;
    let ours = Configuration::new(lab, &HOSTS, USUAL)?.render();
    let ours = &ours[ours.find(begin).context("no provider")?..ours.find(end).context("no server")?];
    let text = fs::read_to_string(release.join("main.tf"))?.replace("provider \"etcd\" {}\n", ours);
    fs::copy(
        release.join("terraform.tfstate"),
        terraform.work().join("terraform.tfstate"),
    )?;
    terraform.configure(&text)?;
    Ok(text)
}

/// The files that an earlier release wrote on its servers are put back, and found the cluster once more, under the same IDs.
fn is_followed(name: &str) -> Result<()> {
    let release = kept_folder(name);
    let lab = Builder::standard(&prefix(&format!("kept-{:.12}", name.replace('.', ""))))
        .only(&HOSTS)
        .up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_kept(&lab, &terraform, &release)?;

    let cluster = stored(&terraform, "etcd_cluster")?;
    for host in HOSTS {
        put_back(&lab, host, &release.join("servers").join(host), Path::new("/"))?;
        on(&lab, host, PREPARE)?;
        lab.trust(host)?;
        for leaf in LEAVES {
            sign_again(&lab, host, &cluster, leaf, 300)?;
        }
    }
    for host in HOSTS {
        on(&lab, host, "systemctl start --no-block etcd-main")?;
    }
    eventually("the members are one cluster", || Ok(one_cluster(&lab, &HOSTS).is_ok()))?;
    let id = format!("{:x}", one_cluster(&lab, &HOSTS)?);
    let member = stored(&terraform, "etcd_member")?;
    ensure!(member["cluster_id"] == *id, "{id} is not {}", member["cluster_id"]);
    if text.contains("resource \"etcd_key\"") {
        for command in PUT_CONTENTS {
            ctl(&lab, "a1", command)?;
        }
        let plan = terraform.run(&["plan", "-input=false", "-no-color"])?.ok()?;
        for block in ["# etcd_key.motd ", "# etcd_role.app ", "# etcd_user.app "] {
            ensure!(!plan.contains(block), "{plan}");
        }
    }
    goes_on(&lab, &terraform, &text)
}

/// Restores the parts of a server that are not file contents: the member's user, ownership, and enabled services.
const PREPARE: &str = "set -eu
    chmod 600 /etc/ssh/ssh_host_ed25519_key; systemctl restart ssh
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin etcd-main
    install -d -m 700 -o etcd-main -g etcd-main /var/lib/etcd/main
    chown -R root:etcd-main /etc/etcd/main; chmod -R u=rwX,g=rX,o= /etc/etcd/main; chmod 755 /etc/etcd/main/guard
    systemctl daemon-reload; systemctl enable etcd-main";

/// The provider that was just built takes the cluster over: it may write its own files again, and restarts a member only if the plan says so. Then a change goes through, and
/// a destroy leaves nothing.
fn goes_on(lab: &Lab, terraform: &Terraform, text: &str) -> Result<()> {
    let cluster = one_cluster(lab, &HOSTS)?;
    let writer = Writer::start(lab, &HOSTS)?;
    let before = started(lab, &HOSTS)?;
    let said = terraform.apply()?;
    terraform.nothing_to_do()?;
    let after = started(lab, &HOSTS)?;
    let restarted = HOSTS.iter().filter(|host| after[**host] != before[**host]).count();
    ensure!(
        said.matches(" restarts: ").count() == restarted,
        "{restarted} restarted: {said}"
    );
    for host in HOSTS {
        on(lab, host, "systemctl is-active etcd-reconnect@main")?;
    }
    // Releases that note the time of an empty founding also compact by default, and issue lasting certificates.
    let is_recent = stored(terraform, "etcd_cluster")?["founded_empty_at"].is_string();
    ensure!(is_recent || said.contains("tls.certificate_lifetime"), "{said}");
    for host in HOSTS {
        ensure!(etcd_configuration(lab, host)?.0.contains("auto-compaction") == is_recent);
        on(
            lab,
            host,
            "openssl x509 -in /etc/etcd/main/pki/operator.crt -noout -checkend 63072000",
        )?;
    }
    let server = "server = each.key\n";
    let changed = text.replace(
        server,
        &format!("{server}  config = {{ \"snapshot-count\" = \"20000\" }}\n"),
    );
    terraform.write("main.tf", &changed)?;
    terraform.apply()?;
    terraform.nothing_to_do()?;
    writer.stop()?.nothing_lost()?;
    ensure!(one_cluster(lab, &HOSTS)? == cluster, "it is another cluster");
    for host in HOSTS {
        ensure!(
            etcd_configuration(lab, host)?.0.contains("20000"),
            "{host} has the old option"
        );
    }
    terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// Keeps what the provider wrote on the servers, and their host keys, which the state has.
pub(crate) fn keep_files(lab: &Lab, folder: &Path) -> Result<()> {
    for host in lab.hosts() {
        let paths = on(
            lab,
            host,
            "find /etc -type f '(' -path '*etcd*' -o -name k3s.service -o -name 'ssh_host_ed25519_key*' -o -path /etc/hosts ')'",
        )?;
        for path in paths.lines() {
            let kept = folder.join("servers").join(host).join(path.trim_start_matches('/'));
            fs::create_dir_all(kept.parent().context("a file in no folder")?)?;
            // To the last line end.
            fs::write(kept, lab.exec(host, &format!("cat '{path}'"))?.stdout)?;
        }
    }
    Ok(())
}

pub(crate) fn put_back(lab: &Lab, host: &str, from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let from = entry?.path();
        let to = to.join(from.file_name().context("a file without a name")?);
        if from.is_dir() {
            put_back(lab, host, &from, &to)?;
        } else {
            lab.write_file(host, &to.display().to_string(), &fs::read(&from)?)?;
        }
    }
    Ok(())
}

/// Writes configuration and state for `tests/protocol/upgrades.rs`. Nothing in them expires.
pub(super) fn keep_state(terraform: &Terraform, folder: &Path) -> Result<()> {
    let text = fs::read_to_string(terraform.work().join("main.tf"))?;
    let [begin, end] = PARTS.map(|part| text.find(part).context("a part is missing"));
    // The way to the lab's servers is of this machine.
    let text = format!("{}provider \"etcd\" {{}}\n{}", &text[..begin?], &text[end?..]);
    fs::write(folder.join("main.tf"), text)?;
    let mut schema: Value = serde_json::from_str(&terraform.run(&["providers", "schema", "-json"])?.ok()?)?;
    without_descriptions(&mut schema);
    fs::write(folder.join("schema.json"), schema.to_string() + "\n")?;
    let mut state: Value = serde_json::from_str(&fs::read_to_string(terraform.work().join("terraform.tfstate"))?)?;
    never_expire(&mut state);
    Ok(fs::write(
        folder.join("terraform.tfstate"),
        serde_json::to_string_pretty(&state)? + "\n",
    )?)
}

fn without_descriptions(value: &mut Value) {
    match value {
        Value::Object(parts) => {
            parts.retain(|name, part| !(part.is_string() && (name.starts_with("description") || name == "summary")));
            parts.values_mut().for_each(without_descriptions);
        }
        Value::Array(parts) => parts.iter_mut().for_each(without_descriptions),
        _ => {}
    }
}

fn never_expire(value: &mut Value) {
    const NEVER: &str = "2199-01-01T00:00:00Z";
    match value {
        Value::Object(parts) => {
            for (name, part) in parts {
                match part {
                    Value::String(end) if name == "expires_at" => *end = NEVER.to_owned(),
                    Value::Object(ends) if name == "certificate_expiry" => {
                        ends.values_mut().for_each(|end| *end = NEVER.into());
                    }
                    part => never_expire(part),
                }
            }
        }
        Value::Array(parts) => parts.iter_mut().for_each(never_expire),
        _ => {}
    }
}
