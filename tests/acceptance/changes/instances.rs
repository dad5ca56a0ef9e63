//! Terraform replaces the instances under a cluster. An instance is a `terraform_data` whose replacement installs the
//! lab's host again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::codes::CommandResult;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::doc_page::PageSection;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
/// The resources that simulate cloud instances. Each create after the first one writes a request, and waits until
/// [`with_fake_cloud`] has served it.
const INSTANCES_HCL: &str = r#"
resource "terraform_data" "instance" {
  for_each         = local.addresses
  input            = each.value
  triggers_replace = local.image
  provisioner "local-exec" {
    command = "if [ -e made-${each.key} ]; then touch new-${each.key}; while [ -e new-${each.key} ]; do sleep 0.1; done; fi; touch made-${each.key}"
  }
}
"#;

/// The configuration with servers that take their private addresses from instances.
pub(crate) fn with_instance_addresses(lab: &Lab, mut configuration: Configuration) -> Configuration {
    for host in lab.hosts() {
        configuration = configuration.with_server(host, "private_address", instance_address(host) + ".output");
    }
    configuration
}

fn with_instance_ids(lab: &Lab, configuration: Configuration) -> Configuration {
    with_instance_ids_of(&lab.hosts(), configuration)
}

fn with_instance_ids_of(hosts: &[&str], configuration: Configuration) -> Configuration {
    let with_id = |configuration: Configuration, host: &&str| {
        configuration.with_server(host, "instance_id", instance_address(host) + ".id")
    };
    hosts.iter().fold(configuration, with_id)
}

fn instance_address(host: &str) -> String {
    format!("terraform_data.instance[\"{host}\"]")
}

pub(crate) fn replace_option(host: &str) -> String {
    format!("-replace={}", instance_address(host))
}

pub(crate) fn write_instances(lab: &Lab, terraform: &Terraform<'_>, image: &str, lifecycle: &str) -> Result<()> {
    let address = |host: &str| Ok(format!("{host} = \"{}\"", lab.private_address(host)?));
    let addresses = lab.hosts().into_iter().map(address).collect::<Result<Vec<_>>>()?;
    let locals = format!("locals {{\n  image = \"{image}\"\n  addresses = {{ {} }}\n}}", addresses.join(", "));
    let instances = INSTANCES_HCL.replace("  provisioner", &format!("  {lifecycle}\n  provisioner"));
    terraform.write_file("instances.tf", &(locals + &instances))
}

/// Runs `act`, and meanwhile calls `install` for each machine that Terraform requests.
pub(crate) fn with_fake_cloud<T>(
    lab: &Lab,
    terraform: &Terraform<'_>,
    install: impl Fn(&str) -> Result<()> + Sync,
    act: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (over, work) = (AtomicBool::new(false), terraform.work_dir());
    let serve = || {
        let mut outcome = Ok(());
        while !over.load(Ordering::Relaxed) {
            for host in lab.hosts() {
                let request = work.join(format!("new-{host}"));
                if request.exists() {
                    outcome = outcome.and(install(host));
                    std::fs::remove_file(request)?;
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        outcome
    };
    std::thread::scope(|scope| {
        let cloud = scope.spawn(serve);
        let outcome = act();
        over.store(true, Ordering::Relaxed);
        cloud.join().expect("the cloud does not panic").and(outcome)
    })
}

fn bootstrap_on_instances<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<ClusterFixture<'a>> {
    let terraform = Terraform::new(lab, "1.15")?;
    write_instances(lab, &terraform, "one", "")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    run_etcdctl(lab, "a1", "put kept yes")?;
    Ok(ClusterFixture {
        cluster_id: assert_one_cluster(lab, &THREE_HOSTS)?,
        member_hosts: THREE_HOSTS.to_vec(),
        lab,
        terraform,
    })
}

fn apply_with_fake_cloud(fixture: &ClusterFixture<'_>, key: HostKey, arguments: &[&str]) -> Result<CommandResult> {
    let install = |host: &str| reinstall(fixture.lab, host, key);
    with_fake_cloud(fixture.lab, &fixture.terraform, install, || fixture.terraform.run_with_codes("apply", arguments))
}

fn assert_cluster_intact(fixture: &ClusterFixture<'_>) -> Result<()> {
    ensure!(assert_one_cluster(fixture.lab, &THREE_HOSTS)? == fixture.cluster_id);
    ensure!(run_etcdctl(fixture.lab, "b1", "get kept --print-value-only")?.trim() == "yes");
    fixture.assert_healthy()
}

#[test]
fn a_replaced_instance_gets_its_member_in_the_same_apply() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance")).only_hosts(&THREE_HOSTS).start()?;
    let protected = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_cluster("deletion_protection", "true");
    let fixture = bootstrap_on_instances(&lab, &with_instance_addresses(&lab, protected))?;
    let applied = apply_with_fake_cloud(&fixture, HostKey::Kept, &[&replace_option("b1")])?.expect_success()?;
    ensure!(applied.warning_codes.iter().all(|code| code == "version-vulnerable"), "{applied}");
    assert_cluster_intact(&fixture)?;

    // Unknown addresses are no evidence.
    write_instances(&lab, &fixture.terraform, "two", "")?;
    let plan = fixture.terraform.run_with_codes("plan", &[])?;
    plan.expect_warning("machines-may-be-replaced", &["terraform apply -replace="]).map(drop)
}

#[test]
fn a_saved_plan_waits_for_a_machine_that_boots_and_warns_of_one_that_does_not() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance-boot")).only_hosts(&THREE_HOSTS).start()?;
    let configuration = with_instance_addresses(&lab, Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?);
    let fixture = bootstrap_on_instances(&lab, &configuration)?;
    let terraform = &fixture.terraform;
    let apply_saved = |host: &str, then: &str| {
        terraform.run_with_codes("plan", &[&replace_option(host), "-out=saved"])?.expect_success()?;
        let install = |host: &str| {
            reinstall(&lab, host, HostKey::Kept)?;
            run_on(&lab, host, &format!("systemctl stop ssh; {then}")).map(drop)
        };
        with_fake_cloud(&lab, terraform, install, || terraform.run_with_codes("apply", &["saved"]))
    };
    let boots = "systemd-run --quiet --timer-property=AccuracySec=1s --on-active=8 systemctl start ssh";
    apply_saved("a1", boots)?.expect_success()?;
    assert_cluster_intact(&fixture)?;

    let impatient = configuration.with_server("c1", "timeouts", "{ create = \"5s\" }");
    terraform.converge(&impatient.render())?;
    terraform.checker.allow_degraded_on("machine-not-checked");
    apply_saved("c1", "true")?.expect_warning("machine-not-checked", &["terraform apply"])?;
    lab.start_sshd("c1")?;
    let next = terraform.run_with_codes("plan", &[&replace_option("b1")])?;
    let next = next.expect_warning("machines-are-new", &["terraform apply"])?;
    ensure!(next.warning_codes.contains("machines-may-be-replaced"), "{next}");
    terraform.apply()?;
    assert_cluster_intact(&fixture)
}

#[test]
fn other_ways_to_replace_a_machine_converge() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance-ways")).only_hosts(&THREE_HOSTS).start()?;
    let triggered = format!("replace_triggered_by = [{}]", instance_address("a1"));
    let configuration = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?
        .with_server("b1", "private_address", instance_address("b1") + ".output")
        .with_server("a1", "depends_on", "[terraform_data.instance]");
    let fixture = bootstrap_on_instances(&lab, &configuration)?;
    let text = |configuration: &Configuration| {
        let block = "resource \"etcd_server\" \"a1\" {\n";
        let with_lifecycle = format!("{block}  lifecycle {{ {triggered} }}\n");
        configuration.render().replace(block, &with_lifecycle)
    };
    fixture.terraform.write_file("main.tf", &text(&configuration))?;
    apply_with_fake_cloud(&fixture, HostKey::Kept, &[&replace_option("a1")])?.expect_success()?;
    assert_cluster_intact(&fixture)?;

    fixture.terraform.checker.allow_degraded_on("machine-replaced");
    // A change of its own hides from the provider that the plan had unknown addresses.
    let changed = configuration.with_server("b1", "timeouts", "{ create = \"4m\" }");
    fixture.terraform.write_file("main.tf", &text(&changed))?;
    apply_with_fake_cloud(&fixture, HostKey::Kept, &[&replace_option("b1")])?
        .expect_warning("machine-replaced", &["terraform apply"])?;
    fixture.terraform.apply()?;
    assert_cluster_intact(&fixture)?;

    apply_with_fake_cloud(&fixture, HostKey::New, &[&replace_option("b1")])?
        .expect_refusal("host-key-changed", &["terraform apply -replace="])?;
    lab.trust_host_key("b1")?;
    fixture.terraform.run_with_codes("apply", &["-replace=etcd_server.b1"])?.expect_success()?;
    assert_cluster_intact(&fixture)
}

/// Follows the guide's recipe for a new image, with new host keys.
#[test]
fn a_new_image_is_rolled_out_one_server_at_a_time() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance-image")).only_hosts(&THREE_HOSTS).start()?;
    let without_ids = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?
        .with_ssh("host_key_checking", hcl_string("accept_new"))
        .with_ssh("known_hosts_file", hcl_string("/dev/null"));
    let mut fixture = bootstrap_on_instances(&lab, &without_ids)?;
    let before = crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)?;
    fixture.terraform.converge(&with_instance_ids(&lab, without_ids).render())?;
    ensure!(crate::harness::observe::member_start_times(&lab, &THREE_HOSTS)? == before, "members were restarted");

    write_instances(&lab, &fixture.terraform, "two", "")?;
    let refusal = fixture.terraform.run_with_codes("plan", &[])?;
    refusal.expect_refusal("machines-protected", &["terraform apply -replace="])?;

    let ignored = "lifecycle { ignore_changes = [triggers_replace] }";
    write_instances(&lab, &fixture.terraform, "two", ignored)?;
    fixture.terraform.assert_empty_plan()?;
    let recipe = PageSection::of_page("docs/guides/scaling-and-replacement.md", "A new image on all servers")?
        .next_block("shell")?;
    let recipe = recipe.replace("aws_instance.etcd", "terraform_data.instance");
    fixture.terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve");
    // The recipe edits the known_hosts of its home.
    let home = fixture.terraform.work_dir().display().to_string();
    fixture.terraform.set_environment("HOME", &home);
    let install = |host: &str| reinstall(&lab, host, HostKey::New);
    let output = with_fake_cloud(&lab, &fixture.terraform, install, || fixture.terraform.run_shell(&recipe))?;
    ensure!(output.stdout.matches("Apply complete").count() == 3, "{output:?}");
    assert_cluster_intact(&fixture)
}

#[test]
fn no_running_member_loses_its_machine_beside_a_dead_server() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance-dead")).only_hosts(&THREE_HOSTS).start()?;
    let with_ids = with_instance_ids(&lab, Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?);
    let terraform = bootstrap_on_instances(&lab, &with_ids)?.terraform;
    let replace = |host: &str| terraform.run_with_codes("plan", &[&replace_option(host)]);

    // Without SSH, c1 still votes.
    lab.stop_sshd("c1")?;
    replace("a1")?.expect_warning("machines-may-be-replaced", &[])?;

    // A silent end leaves the connections to c1 open.
    lab.set_plugged("c1", false)?;
    let recently_heard =
        "ss -Htni state established dst 203.0.113.30 | grep -E 'bytes_received.* lastrcv:[0-3]?[0-9]{1,3} '";
    for host in ["a1", "b1"] {
        eventually("c1 has been silent for four seconds", || Ok(!lab.exec(host, recently_heard)?.success()))?;
    }
    replace("a1")?.expect_refusal("machines-protected", &["Repair c1 first", "terraform apply -target="])?;
    replace("c1")?.expect_success()?;

    run_on(&lab, "b1", "systemctl stop etcd-main")?;
    eventually("a1 has no leader", || {
        Ok(lab.exec("a1", "etcdctl-main endpoint status")?.stdout.contains("no leader"))
    })?;
    replace("a1")?.expect_refusal("machines-protected", &["Recover from quorum loss"])?;
    replace("c1")?.expect_refusal("machines-protected", &["deletion_protection = false"])?;

    let recovery = with_instance_ids_of(&["a1", "b1"], Configuration::new(&lab, &["a1", "b1"], ETCD_VERSION)?);
    terraform.write_file("main.tf", &recovery.with_cluster("recovery", recovery_hcl("b1", &["c1"])).render())?;
    replace("a1")?.expect_success().map(drop)
}

#[test]
fn a_new_ssh_key_that_replaces_all_instances_is_refused() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("instance-key")).only_hosts(&THREE_HOSTS).start()?;
    let key_file = etcd_lab::private_key_file().display().to_string();
    let key =
        format!("resource \"terraform_data\" \"key\" {{\ninput = {key_file:?}\ntriggers_replace = local.image\n}}\n");
    let configuration = with_instance_ids(&lab, Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?)
        .with_ssh("private_key_file", "terraform_data.key.output");
    let terraform = Terraform::new(&lab, "1.15")?;
    write_instances(&lab, &terraform, "one", "")?;
    terraform.converge(&(configuration.render() + &key))?;
    terraform.run_with_codes("plan", &["-replace=terraform_data.key"])?.expect_success()?;

    write_instances(&lab, &terraform, "two", "")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("machines-protected", &["deletion_protection = false"])?;
    terraform.write_file("main.tf", &(configuration.with_cluster("deletion_protection", "false").render() + &key))?;
    terraform.run_with_codes("plan", &[])?.expect_warning("machines-may-be-replaced", &[]).map(drop)
}
