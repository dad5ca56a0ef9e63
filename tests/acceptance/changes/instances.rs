//! Terraform replaces the instances under a cluster. An instance is a `terraform_data` whose replacement installs the lab's host again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::codes::Coded;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, on, one_cluster};
use crate::harness::page::Section;
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
/// Each create after the first one leaves a request, and waits until [`with_cloud`] has served it.
const INSTANCES: &str = r#"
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
pub(crate) fn from_instances(lab: &Lab, mut configuration: Configuration) -> Configuration {
    for host in lab.hosts() {
        configuration = configuration.server(host, "private_address", instance(host) + ".output");
    }
    configuration
}

fn with_ids(lab: &Lab, configuration: Configuration) -> Configuration {
    let with_id =
        |configuration: Configuration, host| configuration.server(host, "instance_id", instance(host) + ".id");
    lab.hosts().into_iter().fold(configuration, with_id)
}

fn instance(host: &str) -> String {
    format!("terraform_data.instance[\"{host}\"]")
}

pub(crate) fn replace(host: &str) -> String {
    format!("-replace={}", instance(host))
}

pub(crate) fn write_instances(lab: &Lab, terraform: &Terraform<'_>, image: &str, lifecycle: &str) -> Result<()> {
    let address = |host: &str| Ok(format!("{host} = \"{}\"", lab.private_address(host)?));
    let addresses = lab.hosts().into_iter().map(address).collect::<Result<Vec<_>>>()?;
    let locals = format!(
        "locals {{\n  image = \"{image}\"\n  addresses = {{ {} }}\n}}",
        addresses.join(", ")
    );
    let instances = INSTANCES.replace("  provisioner", &format!("  {lifecycle}\n  provisioner"));
    terraform.write("instances.tf", &(locals + &instances))
}

/// Runs `act`, and has `install` make each machine that Terraform asks for meanwhile.
pub(crate) fn with_cloud<T>(
    lab: &Lab,
    terraform: &Terraform<'_>,
    install: impl Fn(&str) -> Result<()> + Sync,
    act: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (over, work) = (AtomicBool::new(false), terraform.work());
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

fn bootstrap_on_instances<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Scene<'a>> {
    let terraform = Terraform::new(lab, "1.15")?;
    write_instances(lab, &terraform, "one", "")?;
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    ctl(lab, "a1", "put kept yes")?;
    Ok(Scene {
        cluster: one_cluster(lab, &THREE)?,
        hosts: THREE.to_vec(),
        lab,
        terraform,
    })
}

fn apply(scene: &Scene<'_>, key: HostKey, arguments: &[&str]) -> Result<Coded> {
    let install = |host: &str| reinstall(scene.lab, host, key);
    with_cloud(scene.lab, &scene.terraform, install, || {
        scene.terraform.coded("apply", arguments)
    })
}

fn is_whole(scene: &Scene<'_>) -> Result<()> {
    ensure!(one_cluster(scene.lab, &THREE)? == scene.cluster);
    ensure!(ctl(scene.lab, "b1", "get kept --print-value-only")?.trim() == "yes");
    scene.is_whole()
}

#[test]
fn a_replaced_instance_gets_its_member_in_the_same_apply() -> Result<()> {
    let lab = Builder::standard(&prefix("instance")).only(&THREE).up()?;
    let protected = Configuration::new(&lab, &THREE, VERSION)?.cluster("deletion_protection", "true");
    let scene = bootstrap_on_instances(&lab, &from_instances(&lab, protected))?;
    let applied = apply(&scene, HostKey::Kept, &[&replace("b1")])?.ok()?;
    ensure!(
        applied.warnings.iter().all(|code| code == "version-vulnerable"),
        "{applied}"
    );
    is_whole(&scene)?;

    // Unknown addresses are no evidence.
    write_instances(&lab, &scene.terraform, "two", "")?;
    let plan = scene.terraform.coded("plan", &[])?;
    plan.warned("machines-may-be-replaced", &["terraform apply -replace="])
        .map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_saved_plan_waits_for_a_machine_that_boots_and_warns_of_one_that_does_not() -> Result<()> {
    let lab = Builder::standard(&prefix("instance-boot")).only(&THREE).up()?;
    let configuration = from_instances(&lab, Configuration::new(&lab, &THREE, VERSION)?);
    let scene = bootstrap_on_instances(&lab, &configuration)?;
    let terraform = &scene.terraform;
    let apply_saved = |host: &str, then: &str| {
        terraform.coded("plan", &[&replace(host), "-out=saved"])?.ok()?;
        let install = |host: &str| {
            reinstall(&lab, host, HostKey::Kept)?;
            on(&lab, host, &format!("systemctl stop ssh; {then}")).map(drop)
        };
        with_cloud(&lab, terraform, install, || terraform.coded("apply", &["saved"]))
    };
    let boots = "systemd-run --quiet --timer-property=AccuracySec=1s --on-active=8 systemctl start ssh";
    apply_saved("a1", boots)?.ok()?;
    is_whole(&scene)?;

    let impatient = configuration.server("c1", "timeouts", "{ create = \"5s\" }");
    terraform.converge(&impatient.render())?;
    terraform.judge.accept("machine-not-checked");
    apply_saved("c1", "true")?.warned("machine-not-checked", &["terraform apply"])?;
    lab.start_sshd("c1")?;
    let next = terraform.coded("plan", &[&replace("b1")])?;
    let next = next.warned("machines-are-new", &["terraform apply"])?;
    ensure!(next.warnings.contains("machines-may-be-replaced"), "{next}");
    terraform.apply()?;
    is_whole(&scene)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn other_ways_to_replace_a_machine_end_well() -> Result<()> {
    let lab = Builder::standard(&prefix("instance-ways")).only(&THREE).up()?;
    let triggered = format!("replace_triggered_by = [{}]", instance("a1"));
    let configuration = Configuration::new(&lab, &THREE, VERSION)?
        .server("b1", "private_address", instance("b1") + ".output")
        .server("a1", "depends_on", "[terraform_data.instance]");
    let scene = bootstrap_on_instances(&lab, &configuration)?;
    let text = |configuration: &Configuration| {
        let block = "resource \"etcd_server\" \"a1\" {\n";
        let with_lifecycle = format!("{block}  lifecycle {{ {triggered} }}\n");
        configuration.render().replace(block, &with_lifecycle)
    };
    scene.terraform.write("main.tf", &text(&configuration))?;
    apply(&scene, HostKey::Kept, &[&replace("a1")])?.ok()?;
    is_whole(&scene)?;

    scene.terraform.judge.accept("machine-replaced");
    // A change of its own hides from the provider that the plan had unknown addresses.
    let changed = configuration.server("b1", "timeouts", "{ create = \"4m\" }");
    scene.terraform.write("main.tf", &text(&changed))?;
    apply(&scene, HostKey::Kept, &[&replace("b1")])?.warned("machine-replaced", &["terraform apply"])?;
    scene.terraform.apply()?;
    is_whole(&scene)?;

    apply(&scene, HostKey::New, &[&replace("b1")])?.refused("host-key-changed", &["terraform apply -replace="])?;
    lab.trust("b1")?;
    scene.terraform.coded("apply", &["-replace=etcd_server.b1"])?.ok()?;
    is_whole(&scene)
}

/// The guide's recipe, with new host keys.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_new_image_comes_to_one_server_at_a_time() -> Result<()> {
    let lab = Builder::standard(&prefix("instance-image")).only(&THREE).up()?;
    let without_ids = Configuration::new(&lab, &THREE, VERSION)?
        .ssh("host_key_checking", quoted("accept_new"))
        .ssh("known_hosts_file", quoted("/dev/null"))
        .cluster("deletion_protection", "true");
    let mut scene = bootstrap_on_instances(&lab, &without_ids)?;
    let before = crate::harness::outside::started(&lab, &THREE)?;
    scene.terraform.converge(&with_ids(&lab, without_ids).render())?;
    ensure!(
        crate::harness::outside::started(&lab, &THREE)? == before,
        "members were restarted"
    );

    write_instances(&lab, &scene.terraform, "two", "")?;
    let refusal = scene.terraform.coded("plan", &[])?;
    refusal.refused("machines-protected", &["terraform apply -replace="])?;

    let ignored = "lifecycle { ignore_changes = [triggers_replace] }";
    write_instances(&lab, &scene.terraform, "two", ignored)?;
    scene.terraform.nothing_to_do()?;
    let recipe =
        Section::of_page("docs/guides/scaling-and-replacement.md", "A new image on all servers")?.next("shell")?;
    let recipe = recipe.replace("aws_instance.etcd", "terraform_data.instance");
    scene.terraform.set_environment("TF_CLI_ARGS_apply", "-auto-approve");
    // The recipe edits the known_hosts of its home.
    let home = scene.terraform.work().display().to_string();
    scene.terraform.set_environment("HOME", &home);
    let install = |host: &str| reinstall(&lab, host, HostKey::New);
    let said = with_cloud(&lab, &scene.terraform, install, || scene.terraform.shell(&recipe))?;
    ensure!(said.stdout.matches("Apply complete").count() == 3, "{said:?}");
    is_whole(&scene)
}
