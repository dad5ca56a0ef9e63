//! The module `cluster` goes from its README's text through "Before production", behind the README's firewall and with its SSH settings.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Builder, Lab, cache_folder, private_key_file};

use crate::changes::instances::{with_cloud, write_instances};
use crate::disasters::bucket::take_and_copy;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, on, one_cluster};
use crate::harness::page::Section;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::store::{KEY, Store, age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const CLIENTS: &str = r#"
variable "secret" { ephemeral = true }
resource "etcd_key" "known" {
  cluster = module.etcd.cluster
  key     = "known"
  value   = "yes"
}
resource "etcd_client_certificate" "me" {
  cluster     = module.etcd.cluster
  common_name = "me"
}
output "endpoints" { value = join(",", module.etcd.endpoints.public) }
output "ca" { value = etcd_client_certificate.me.ca_pem }
output "crt" { value = etcd_client_certificate.me.certificate_pem }
output "key" {
  value     = etcd_client_certificate.me.private_key_pem
  sensitive = true
}
"#;

/// The servers reach each other only at the peer port.
fn prepare(lab: &Lab, host: &str) -> Result<()> {
    let rules = format!(
        "table inet readme {{ chain input {{ type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; \
         tcp dport 2380 accept; ip saddr {} tcp dport {{ 22, 2379 }} accept; }}; }}",
        lab.controller_address()
    );
    on(lab, host, &format!("nft '{rules}'"))?;
    unpacked::install(lab, host, "age")
}

/// A working directory with the module, which is also the user's home.
fn workplace(lab: &Lab) -> Result<Terraform<'_>> {
    let mut terraform = Terraform::new(lab, "1.15")?;
    terraform.set_environment("HOME", &terraform.work().display().to_string());
    terraform.set_environment("TF_VAR_secret", KEY);
    let (key, known) = (private_key_file(), lab.known_hosts_file());
    let source = env!("CARGO_MANIFEST_DIR");
    terraform
        .shell(&format!(
            "mkdir .ssh; cp {key:?} .ssh/id_ed25519; cp {known:?} .ssh/known_hosts; cp -r '{source}/examples/modules' ."
        ))?
        .ok()?;
    Ok(terraform)
}

fn usage(more: &str) -> Result<String> {
    let text = Section::of_page("examples/modules/cluster/README.md", "Usage")?.next("hcl")?;
    Ok(text.replace(
        "  servers = {",
        &format!("etcd_binary = {{ host_path = \"/opt/etcd/{USUAL}\" }}\n{more}\nservers = {{"),
    ))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_module_takes_the_five_steps_before_production() -> Result<()> {
    let lab = Builder::standard(&prefix("production"))
        .only(&["a1", "a2", "b1", "c1"])
        .up()?;
    THREE.iter().try_for_each(|host| prepare(&lab, host))?;
    let (store, terraform) = (Store::start(&lab)?, workplace(&lab)?);
    terraform.converge(&(usage("")? + CLIENTS))?;
    let mut readme = Section::of_page("README.md", "First cluster")?;
    let (_, connect) = (readme.next("hcl")?, readme.next("shell")?);
    terraform
        .shell(&format!(
            "PATH=$PATH:{}/etcd/{USUAL}\n{connect}",
            cache_folder().display()
        ))?
        .ok()?;

    let (identity, recipient) = age_key()?;
    let snapshots = store.snapshots(&format!("access_key = \"store-id\", age_recipients = [{recipient:?}]"));
    let mut text = usage(&format!(
        "snapshots = {snapshots}\ns3_secret_key = var.secret\nmetrics = {{ listen = \"private\" }}\ndeletion_protection = true"
    ))?;
    for host in THREE {
        text = text.replace(
            &format!("{host} = {{"),
            &format!("{host} = {{ instance_id = terraform_data.instance[{host:?}].id,"),
        );
    }
    write_instances(&lab, &terraform, "one", "")?;
    terraform.converge(&(text + CLIENTS))?;
    take_and_copy(&lab)?;
    try_a_restore(&lab, &store, &identity)?;

    let health = Section::of_page("docs/guides/get-started.md", "Before production")?.next("shell")?;
    on(
        &lab,
        "b1",
        &format!("set -e\n{health}curl -s http://10.0.0.11:2381/metrics | grep 'has_leader 1'"),
    )?;
    replace_a_machine(&lab, &terraform)?;
    a_refused_reboot_stays_in_the_plan(&lab, &terraform)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_module_recovers_from_quorum_loss() -> Result<()> {
    let lab = Builder::standard(&prefix("module-recovery")).only(&THREE).up()?;
    let terraform = workplace(&lab)?;
    terraform.converge(&usage("")?)?;
    ctl(&lab, "a1", "put kept yes")?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let text = usage(
        "recovery = {\nsurvivor = \"a1\"\nlost = [\"b1\", \"c1\"]\n\
         accept_data_loss = \"Recover main from a1, and lose the writes that only b1, c1 had\"\n}",
    )?;
    let is_lost = |line: &&str| line.contains("b1 = {") || line.contains("c1 = {");
    let kept: Vec<&str> = text.lines().filter(|line| !is_lost(line)).collect();
    terraform.converge(&kept.join("\n"))?;
    ensure!(ctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    Ok(())
}

fn try_a_restore(lab: &Lab, store: &Store, identity: &str) -> Result<()> {
    let mut trial = workplace(lab)?;
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "store-id"),
        ("AWS_SECRET_ACCESS_KEY", KEY),
        ("ETCD_AGE_IDENTITY", identity),
    ] {
        trial.set_environment(name, value);
    }
    let text = usage("restore = local.restore\nsnapshots = null")?
        .replace("  ssh = {", &format!("s3 = {{ {} }}\nssh = {{", store.arguments));
    let spare = text
        .split_once("    b1 = ")
        .context("no b1")?
        .0
        .replace(".11\"", ".12\"")
        + "}\n}\n";
    trial.configure(
        &(spare.replace("a1 = ", "a2 = ")
            + include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf")),
    )?;
    trial.coded("apply", &["-var=restore=true"])?.ok()?;
    ensure!(ctl(lab, "a2", "get known --print-value-only")?.trim() == "yes");
    trial.destroy().map(drop)
}

fn replace_a_machine(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let recipe =
        Section::of_page("docs/guides/scaling-and-replacement.md", "A new image on all servers")?.next("shell")?;
    let recipe = recipe
        .replace(" b1=203.0.113.21 c1=203.0.113.30", "")
        .replace("aws_instance.etcd", "terraform_data.instance")
        .replace("|| break", "-auto-approve -no-color");
    let cluster = one_cluster(lab, &THREE)?;
    let install = |host: &str| reinstall(lab, host, HostKey::New).and_then(|()| prepare(lab, host));
    with_cloud(lab, terraform, install, || terraform.shell(&recipe)?.ok())?;
    ensure!(one_cluster(lab, &THREE)? == cluster);
    terraform.nothing_to_do()
}

fn a_refused_reboot_stays_in_the_plan(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let example = include_str!("../../../examples/actions/etcd_restart/action.tf");
    let example = example
        .replace("etcd_cluster.main", "module.etcd.cluster")
        .replace("etcd_member.this", "module.etcd");
    terraform.write("reboot.tf", &example)?;
    terraform.apply()?;
    // The provider reboots no machine that runs k3s too.
    for host in THREE {
        on(lab, host, "touch /etc/systemd/system/k3s.service")?;
    }
    terraform.write("reboot.tf", &example.replace("6.12.48", "6.12.49"))?;
    terraform.refuses(&["k3s"])?;
    ensure!(terraform.coded("plan", &["-detailed-exitcode"])?.output.code == 2);
    Ok(())
}
