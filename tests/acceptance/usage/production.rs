//! The guide "Production" is followed with its own file, and with the module `cluster`. The servers have the README's
//! firewall and SSH settings.

use anyhow::{Context as _, Result, ensure};
use etcd_lab::{Lab, LabSpec, cache_dir, private_key_file};

use crate::changes::instances::{with_fake_cloud, write_instances};
use crate::disasters::bucket::take_and_copy_snapshot;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::store::{S3Server, SECRET_ACCESS_KEY, generate_age_key};
use crate::harness::terraform::Terraform;
use crate::harness::unpacked_packages;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const GUIDE_PATH: &str = "docs/guides/production.md";
const CLIENTS_HCL: &str = r#"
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

/// Installs the README's firewall on the host, so that the servers reach each other only at the peer port, and installs
/// age.
fn prepare_host(lab: &Lab, host: &str) -> Result<()> {
    let rules = format!(
        "table inet readme {{ chain input {{ type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; \
         tcp dport 2380 accept; ip saddr {} tcp dport {{ 22, 2379 }} accept; }}; }}",
        lab.controller_address()
    );
    run_on(lab, host, &format!("nft '{rules}'"))?;
    unpacked_packages::install_package(lab, host, "age")
}

/// A working directory with the module, which is also the user's home.
pub(crate) fn module_work_dir(lab: &Lab) -> Result<Terraform<'_>> {
    let mut terraform = Terraform::new(lab, "1.15")?;
    terraform.set_environment("HOME", &terraform.work_dir().display().to_string());
    terraform.set_environment("TF_VAR_secret", SECRET_ACCESS_KEY);
    let (key, known) = (private_key_file(), lab.known_hosts_file());
    let source = env!("CARGO_MANIFEST_DIR");
    terraform
        .run_shell(&format!(
            "mkdir .ssh; cp {key:?} .ssh/id_ed25519; cp {known:?} .ssh/known_hosts; cp -r '{source}/examples/modules' ."
        ))?
        .ok()?;
    Ok(terraform)
}

/// The README's first cluster, with the lab's etcd.
pub(crate) fn first_cluster_hcl() -> Result<String> {
    let server = "server   = each.key\n";
    let binary = format!("{server}binary = {{ host_path = \"/opt/etcd/{README_ETCD_VERSION}\" }}\n");
    Ok(PageSection::of_page("README.md", "First cluster")?.next_block("hcl")?.replace(server, &binary))
}

/// Replaces the entry of `server` in the README's `servers` with one for the lab's a2.
pub(crate) fn with_a2_in_place_of(lab: &Lab, server: &str, hcl: &str) -> Result<String> {
    let private = lab.private_address("a2")?;
    let entry =
        format!(r#"a2 = {{ network = "site-a", private_address = "{private}", public_address = "203.0.113.12" }} #"#);
    Ok(hcl.replace(&format!("{server} = {{"), &entry))
}

pub(crate) fn readme_usage_hcl(more: &str) -> Result<String> {
    let text = PageSection::of_page("examples/modules/cluster/README.md", "Usage")?.next_block("hcl")?;
    Ok(text.replace(
        "  servers = {",
        &format!("etcd_binary = {{ host_path = \"/opt/etcd/{README_ETCD_VERSION}\" }}\n{more}\nservers = {{"),
    ))
}

/// The file of the guide "Production", with the lab's etcd, store and instances.
fn production_hcl(store: &S3Server) -> Result<String> {
    let server = "server   = each.key\n";
    let mut text = PageSection::of_page(GUIDE_PATH, "A complete configuration")?
        .next_block("terraform")?
        .replace(server, &format!("{server}binary = {{ host_path = \"/opt/etcd/{README_ETCD_VERSION}\" }}\n"))
        .replace("endpoint       = \"https://s3.eu-central-1.amazonaws.com\"", &store.endpoint_arguments)
        .replace("\"eu-central-1\"", "\"us-east-1\"");
    ensure!(text.contains(&store.endpoint_arguments), "the file does not use the lab's store: {text}");
    for host in THREE_HOSTS {
        text = text.replace(
            &format!("{host} = {{ instance_id = null"),
            &format!("{host} = {{ instance_id = terraform_data.instance[{host:?}].id"),
        );
    }
    Ok(text)
}

/// Checks that the client `app` can write below `/app/` and nowhere else, with the README's commands.
fn check_client_is_restricted(terraform: &Terraform<'_>) -> Result<()> {
    let connect = PageSection::of_page("README.md", "First cluster")?.last_block("shell")?;
    let connect = format!("PATH=$PATH:{}/etcd/{README_ETCD_VERSION}\n{connect}", cache_dir().display());
    // A write fails while the leader timer moves the leadership.
    eventually("the client writes its own key", || {
        terraform.run_shell(&connect.replace("put greeting", "put /app/greeting"))?.ok().map(|_| true)
    })?;
    eventually("the client is denied another key", || {
        Ok(terraform.run_shell(&connect)?.stderr.contains("permission denied"))
    })
}

#[test]
fn the_production_guide_works_as_written() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("prod-guide")).only_hosts(&THREE_HOSTS).start()?;
    THREE_HOSTS.iter().try_for_each(|host| prepare_host(&lab, host))?;
    let store = S3Server::start(&lab)?;
    let (_, recipient) = generate_age_key()?;
    let mut terraform = module_work_dir(&lab)?;
    terraform.set_environment("TF_VAR_age_public_key", &recipient);
    terraform.set_environment("TF_VAR_s3_access_key", "store-id");
    terraform.set_environment("TF_VAR_s3_secret_key", SECRET_ACCESS_KEY);
    write_instances(&lab, &terraform, "one", "")?;
    terraform.converge(&production_hcl(&store)?)?;
    assert_one_cluster(&lab, &THREE_HOSTS)?;
    check_client_is_restricted(&terraform)?;

    let commands = PageSection::of_page(GUIDE_PATH, "After the first apply")?.next_block("shell")?;
    for host in THREE_HOSTS {
        eventually("the guide's commands succeed", || {
            run_on(&lab, host, &format!("set -e\n{commands}")).map(|_| true)
        })?;
        eventually("an encrypted snapshot is in the bucket", || {
            Ok(store.snapshot_names(&format!("etcd/{host}")).iter().any(|name| name.ends_with(".db.age")))
        })?;
        let metrics_url = format!("http://{}:2381/metrics", lab.private_address(host)?);
        run_on(&lab, host, &format!("curl -s {metrics_url} | grep etcd_server_has_leader"))?;
        run_on(&lab, host, "systemctl is-enabled etcd-leader@main.timer")?;
    }

    terraform.run_with_codes("plan", &["-destroy"])?.expect_refusal("cluster-deletion-protected", &[])?;
    // A new image replaces all instances.
    write_instances(&lab, &terraform, "two", "")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("machines-protected", &[])?;
    Ok(())
}

#[test]
fn the_module_passes_on_its_inputs_and_is_imported_as_its_readme_says() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("module-import")).only_hosts(&["a1"]).start()?;
    prepare_host(&lab, "a1")?;
    let terraform = module_work_dir(&lab)?;
    let inputs =
        "advertise_to_clients = \"private_addresses\"\ndata_dir = \"/srv/etcd\"\nmetrics = { listen = \"private\" }";
    let usage = readme_usage_hcl(inputs)?.replace("b1 = {", "# {").replace("c1 = {", "# {");
    let own_dir = "data_dirs = { \"a1\" = \"/srv/own\" }\n";
    let usage = usage.replace("data_dir = ", &format!("{own_dir}data_dir = "));
    let a1 = usage.lines().find(|line| line.contains("a1 = {")).unwrap_or_default();
    let text = format!(
        "{usage}\nlocals {{\nservers = {{\n{a1}\n}}\n}}\noutput \"targets\" {{ value = module.etcd.scrape_targets }}\n"
    );
    terraform.converge(&text)?;
    assert_eq!(terraform.output_value("targets")?["site-a"][0]["targets"][0], "10.0.0.11:2381");
    let listed = lab.exec("a1", "ls /srv/own/member/wal && etcdctl-main member list")?.ok()?;
    ensure!(listed.contains("https://10.0.0.11:2379"), "{listed}");
    terraform.write_file("main.tf", &text.replace(own_dir, ""))?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("member-data-dir-changed", &["/srv/etcd"])?;

    let mut section = PageSection::of_page("examples/modules/cluster/README.md", "Import a cluster")?;
    terraform.run_shell("rm terraform.tfstate*")?.ok()?;
    terraform.write_file("main.tf", &(text + &section.next_block("hcl")?))?;
    let output =
        terraform.run_shell(&section.next_block("shell")?.replace("apply", "apply -auto-approve -no-color"))?.ok()?;
    ensure!(output.contains("3 imported, 0 added"), "{output}");
    Ok(())
}

#[test]
fn the_module_takes_the_five_steps_before_production() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("production")).only_hosts(&["a1", "a2", "b1", "c1"]).start()?;
    THREE_HOSTS.iter().try_for_each(|host| prepare_host(&lab, host))?;
    let (store, terraform) = (S3Server::start(&lab)?, module_work_dir(&lab)?);
    terraform.converge(&(readme_usage_hcl("")? + CLIENTS_HCL))?;
    let mut readme = PageSection::of_page("README.md", "First cluster")?;
    let (_, connect) = (readme.next_block("hcl")?, readme.next_block("shell")?);
    terraform
        .run_shell(&format!("PATH=$PATH:{}/etcd/{README_ETCD_VERSION}\n{connect}", cache_dir().display()))?
        .ok()?;

    let (identity, recipient) = generate_age_key()?;
    let snapshots = store.snapshots_hcl(&format!("access_key = \"store-id\", age_recipients = [{recipient:?}]"));
    let mut text = readme_usage_hcl(&format!(
        "snapshots = {snapshots}\ns3_secret_key = var.secret\nmetrics = {{ listen = \"private\" }}\ndeletion_protection = true"
    ))?;
    for host in THREE_HOSTS {
        text = text.replace(
            &format!("{host} = {{"),
            &format!("{host} = {{ instance_id = terraform_data.instance[{host:?}].id,"),
        );
    }
    write_instances(&lab, &terraform, "one", "")?;
    terraform.converge(&(text + CLIENTS_HCL))?;
    take_and_copy_snapshot(&lab)?;
    check_trial_restore(&lab, &store, &identity)?;

    let health = PageSection::of_page(GUIDE_PATH, "After the first apply")?.next_block("shell")?;
    run_on(&lab, "b1", &format!("set -e\n{health}curl -s http://10.0.0.11:2381/metrics | grep 'has_leader 1'"))?;
    replace_a_machine(&lab, &terraform)?;
    check_refused_reboot_stays_planned(&lab, &terraform)
}

#[test]
fn the_module_recovers_from_quorum_loss() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("module-recovery")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = module_work_dir(&lab)?;
    terraform.converge(&readme_usage_hcl("")?)?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    lab.power_off("b1")?;
    lab.power_off("c1")?;
    let text = readme_usage_hcl(
        "recovery = {\nsurvivor = \"a1\"\nlost = [\"b1\", \"c1\"]\n\
         accept_data_loss = \"Recover main from a1, and lose the writes that only b1, c1 had\"\n}",
    )?;
    let is_lost = |line: &&str| line.contains("b1 = {") || line.contains("c1 = {");
    let kept: Vec<&str> = text.lines().filter(|line| !is_lost(line)).collect();
    terraform.converge(&kept.join("\n"))?;
    ensure!(run_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    Ok(())
}

fn check_trial_restore(lab: &Lab, store: &S3Server, identity: &str) -> Result<()> {
    let mut trial = module_work_dir(lab)?;
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", "store-id"),
        ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY),
        ("ETCD_AGE_IDENTITY", identity),
    ] {
        trial.set_environment(name, value);
    }
    let text = readme_usage_hcl("restore = local.restore\nsnapshots = null")?
        .replace("  ssh = {", &format!("s3 = {{ {} }}\nssh = {{", store.endpoint_arguments));
    let spare = text.split_once("    b1 = ").context("no b1")?.0.replace(".11\"", ".12\"") + "}\n}\n";
    trial.write_config_and_init(
        &(spare.replace("a1 = ", "a2 = ")
            + include_str!("../../../examples/data-sources/etcd_snapshots/data-source.tf")),
    )?;
    trial.run_with_codes("apply", &["-var=restore=true"])?.expect_success()?;
    ensure!(run_etcdctl(lab, "a2", "get known --print-value-only")?.trim() == "yes");
    trial.destroy().map(drop)
}

fn replace_a_machine(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let recipe = PageSection::of_page("docs/guides/scaling-and-replacement.md", "A new image on all servers")?
        .next_block("shell")?;
    let recipe = recipe
        .replace(" b1=203.0.113.21 c1=203.0.113.30", "")
        .replace("aws_instance.etcd", "terraform_data.instance")
        .replace("|| break", "-auto-approve -no-color");
    let cluster = assert_one_cluster(lab, &THREE_HOSTS)?;
    let install = |host: &str| reinstall(lab, host, HostKey::New).and_then(|()| prepare_host(lab, host));
    with_fake_cloud(lab, terraform, install, || terraform.run_shell(&recipe)?.ok())?;
    ensure!(assert_one_cluster(lab, &THREE_HOSTS)? == cluster);
    terraform.assert_empty_plan()
}

fn check_refused_reboot_stays_planned(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let example = include_str!("../../../examples/actions/etcd_restart/action.tf");
    let example =
        example.replace("etcd_cluster.main", "module.etcd.cluster").replace("etcd_member.this", "module.etcd");
    terraform.write_file("reboot.tf", &example)?;
    terraform.apply()?;
    // The provider reboots no machine that runs k3s too.
    for host in THREE_HOSTS {
        run_on(lab, host, "touch /etc/systemd/system/k3s.service")?;
    }
    terraform.write_file("reboot.tf", &example.replace("6.12.48", "6.12.49"))?;
    terraform.assert_apply_fails_with(&["k3s"])?;
    ensure!(terraform.run_with_codes("plan", &["-detailed-exitcode"])?.output.code == 2);
    Ok(())
}
