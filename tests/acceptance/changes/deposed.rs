//! `create_before_destroy`: Terraform creates the new object first, and then deletes the old one, on the same thing in the world. The
//! delete takes nothing away.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::Configuration;
use crate::harness::extent::Extent;
use crate::harness::outside::{ctl, eventually, leftovers, started};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;
use crate::security::access::{ACCESS, equip, is_on};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const FIRST: &str = "create_before_destroy = true";
const APPLY: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];

/// The cluster with these lines in the `lifecycle` of its members, and more resources.
fn with_lifecycle(lab: &Lab, lifecycle: &str, more: &str) -> Result<String> {
    let text = Configuration::new(lab, &HOSTS, VERSION)?.render();
    let server = "server = each.key\n";
    Ok(text.replace(server, &format!("{server}  lifecycle {{\n{lifecycle}\n  }}\n")) + more)
}

/// A resource with `create_before_destroy` that depends on the members. They inherit that setting.
pub(crate) const DEPENDS: &str = r#"
variable "round" { default = 1 }
resource "terraform_data" "trigger" { input = var.round }
resource "terraform_data" "after" {
  input            = values(etcd_member.this)[*].id
  triggers_replace = [var.round]
  lifecycle { create_before_destroy = true }
  provisioner "local-exec" {
    command = "touch began; while [ -e hold ]; do sleep 0.2; done"
  }
}
"#;

/// Replaces all with what `text` says in this round, and is killed when the new objects were created and the old ones were not deleted.
pub(crate) fn killed_in_between(terraform: &Terraform<'_>, text: &str, round: u8) -> Result<()> {
    std::fs::remove_file(terraform.work().join("began"))?;
    terraform.write("hold", "")?;
    terraform.write("main.tf", &text.replace("default = 1", &format!("default = {round}")))?;
    terraform.shell(
        "terraform apply -auto-approve -input=false -no-color >said 2>&1 &\n\
         while [ ! -e began ]; do kill -0 $!; sleep 0.2; done; kill -9 $!; rm hold",
    )?;
    let state = std::fs::read_to_string(terraform.work().join("terraform.tfstate"))?;
    ensure!(
        state.matches("\"deposed\"").count() == 3,
        "not killed in between:\n{state}"
    );
    Ok(())
}

/// Replaces all in this round, and is killed while the create of c1 waits for its server. Its old object is deposed then, and there is no new one.
fn killed_in_a_create(lab: &Lab, terraform: &Terraform<'_>, text: &str, round: u8) -> Result<()> {
    lab.stop_sshd("c1")?;
    terraform.write("main.tf", &text.replace("default = 1", &format!("default = {round}")))?;
    terraform.shell(
        "terraform apply -auto-approve -input=false -no-color -refresh=false >said 2>&1 &\n\
         until [ \"$(grep -c '\"deposed\"' terraform.tfstate)\" = 3 ]; do kill -0 $!; sleep 0.2; done; kill -9 $!",
    )?;
    lab.start_sshd("c1")
}

#[test]
fn members_that_are_created_before_they_are_destroyed() -> Result<()> {
    created_first("deposed", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn members_that_are_created_first_outlive_each_kind_of_kill() -> Result<()> {
    created_first("deposed-whole", Extent::Full)
}

fn created_first(name: &str, extent: Extent) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&HOSTS).up()?;
    let scene = Scene::bootstrap(&lab, &HOSTS)?;
    let terraform = &scene.terraform;
    let before = started(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let is_as_it_was = |what: &str| -> Result<()> {
        eprintln!("{what}");
        scene.is_whole()?;
        ensure!(started(&lab, &HOSTS)? == before, "{what}: members were restarted");
        let state = std::fs::read_to_string(terraform.work().join("terraform.tfstate"))?;
        ensure!(
            !state.contains("\"deposed\""),
            "{what}: deposed objects stay in the state"
        );
        Ok(())
    };

    terraform.write("main.tf", &with_lifecycle(&lab, FIRST, "")?)?;
    let replace = [&APPLY[..], &["-replace=etcd_member.this[\"b1\"]"]].concat();
    let said = terraform.run(&replace)?.ok()?;
    ensure!(said.contains("1 added") && said.contains("1 destroyed"), "{said}");
    is_as_it_was("one is replaced")?;

    let trigger = "replace_triggered_by = [terraform_data.trigger]";
    let inherited = with_lifecycle(&lab, trigger, DEPENDS)?;
    // Killed when the new ones were created and the old ones were not deleted.
    let goes_on_after_a_kill = |round: u8, arguments: &[&str]| -> Result<()> {
        killed_in_between(terraform, &inherited, round)?;
        let said = terraform.run(&[&APPLY[..], arguments].concat())?.ok()?;
        ensure!(said.contains("deposed object"), "{said}");
        // The run that made the new ones is gone, so nothing but the servers tells of them.
        ensure!(said.contains("on server b1 was not removed"), "{said}");
        is_as_it_was(&format!("killed in between; {arguments:?}"))
    };
    if extent == Extent::Core {
        terraform.configure(&inherited)?;
        terraform.apply()?;
        goes_on_after_a_kill(2, &["-refresh=false"])?;
        return writer.stop()?.nothing_lost();
    }

    terraform.configure(&with_lifecycle(&lab, &format!("{FIRST}\n{trigger}"), DEPENDS)?)?;
    terraform.apply()?;
    let second = [&APPLY[..], &["-var=round=2"]].concat();
    let said = terraform.run(&second)?.ok()?;
    ensure!(said.contains("etcd_member.this[\"c1\"] (deposed object"), "{said}");
    let planned = [
        "plan",
        "-detailed-exitcode",
        "-input=false",
        "-no-color",
        "-var=round=2",
    ];
    ensure!(terraform.run(&planned)?.code == 0);
    is_as_it_was_with(&scene, &lab, &before, "all are replaced")?;

    // They inherit it of what depends on them.
    terraform.write("main.tf", &inherited.replace("default = 1", "default = 3"))?;
    terraform.apply()?;
    is_as_it_was("all are replaced, as what depends on them has it")?;

    goes_on_after_a_kill(4, &["-refresh=false"])?;
    goes_on_after_a_kill(5, &[])?;
    killed_in_a_create(&lab, terraform, &inherited, 6)?;
    terraform.run(&APPLY)?.ok()?;
    is_as_it_was("killed in a create")?;
    let written = writer.stop()?;
    eprintln!("{written}");
    written.nothing_lost()?;

    // And one server is down by then: the cluster tells whose its member is.
    killed_in_between(terraform, &inherited, 7)?;
    lab.power_off("c1")?;
    terraform.judge.accept("server-unreached");
    let said = terraform.apply()?;
    ensure!(said.contains("on server c1 was not removed"), "{said}");
    let members = crate::harness::outside::member_list(&lab, "a1")?;
    ensure!(members.len() == 3, "a member was removed: {members:?}");
    lab.power_on("c1")?;
    terraform.apply()?;
    scene.is_whole()?;

    // A member that really leaves does, though it was replaced before. Its object is deleted after its cluster was changed, so the server
    // goes in the next apply.
    terraform.configure(
        &Configuration::new(&lab, &HOSTS, VERSION)?
            .members_on(&["a1", "b1"])
            .render(),
    )?;
    terraform.apply()?;
    terraform.configure(&Configuration::new(&lab, &["a1", "b1"], VERSION)?.render())?;
    terraform.apply()?;
    let scene = Scene {
        hosts: vec!["a1", "b1"],
        ..scene
    };
    scene.is_whole()?;
    scene.terraform.destroy()?;
    for host in HOSTS {
        let left = crate::harness::outside::leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

fn is_as_it_was_with(scene: &Scene<'_>, lab: &Lab, before: &BTreeMap<String, u64>, what: &str) -> Result<()> {
    eprintln!("{what}");
    eventually("all are of one cluster", || {
        Ok(crate::harness::outside::one_cluster(lab, &HOSTS)? == scene.cluster)
    })?;
    ensure!(started(lab, &HOSTS)? == *before, "{what}: members were restarted");
    for host in HOSTS {
        let members = crate::harness::outside::member_list(lab, host)?;
        ensure!(
            members.len() == 3 && members.iter().all(|one| !one.learner),
            "{host}: {members:?}"
        );
    }
    Ok(())
}

/// Terraform brings the provider nothing of a tainted object's private state.
#[test]
fn a_tainted_member_is_replaced() -> Result<()> {
    let lab = Builder::standard(&prefix("tainted")).only(&HOSTS).up()?;
    let scene = Scene::bootstrap(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    scene.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    let said = scene.terraform.run(&APPLY)?.ok()?;
    ensure!(said.contains("1 added, 0 changed, 1 destroyed"), "{said}");
    scene.is_whole()?;
    writer.stop()?.nothing_lost()?;
    // And one that is not created again.
    scene.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    scene.terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// Terraform then deletes each member and creates it at the same time. With a low `-parallelism` it deletes some before it creates any.
#[test]
fn members_whose_block_gets_another_name_without_moved() -> Result<()> {
    block_is_renamed("label", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn members_whose_block_gets_another_name_at_each_parallelism() -> Result<()> {
    block_is_renamed("label-whole", Extent::Full)
}

fn block_is_renamed(name: &str, extent: Extent) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&HOSTS).up()?;
    let scene = Scene::bootstrap(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let text = Configuration::new(&lab, &HOSTS, VERSION)?.render();
    let changes = [
        ("this", "other", 10),
        ("other", "this", 10),
        ("this", "other", 2),
        ("other", "this", 1),
    ];
    for &(from, to, parallelism) in extent.pick(&changes[..1], &changes[..]) {
        let named = |name: &str| text.replace("\"etcd_member\" \"this\"", &format!("\"etcd_member\" \"{name}\""));
        let named = |name: &str| named(name).replace("etcd_member.this", &format!("etcd_member.{name}"));
        scene.terraform.write("main.tf", &named(to))?;
        let said = apply_with(&scene.terraform, parallelism)?;
        ensure!(said.contains("3 added") && said.contains("3 destroyed"), "{said}");
        scene.terraform.nothing_to_do()?;
        let members = crate::harness::outside::member_list(&lab, "a1")?;
        ensure!(
            members.len() == 3 && members.iter().all(|one| !one.learner),
            "from {from} to {to}: {members:?}"
        );
    }
    // Without a refresh, the first calls are the same as those of `terraform destroy`.
    scene.terraform.write(
        "main.tf",
        &text.replace("\"etcd_member\" \"this\"", "\"etcd_member\" \"third\""),
    )?;
    scene
        .terraform
        .run(&[&APPLY[..], &["-refresh=false", "-parallelism=1"]].concat())?
        .ok()?;
    scene.is_whole()?;
    let written = writer.stop()?;
    eprintln!("{written}");
    written.nothing_lost()?;

    // Without any block, the members go with their cluster. Terraform plans their deletes first.
    let (provider, _) = text.split_once("resource \"").context("no resource")?;
    scene.terraform.write("main.tf", provider)?;
    let said = apply_with(&scene.terraform, 2)?;
    ensure!(said.contains("7 destroyed"), "{said}");
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// Applies with so many calls at the same time.
pub(crate) fn apply_with(terraform: &Terraform<'_>, parallelism: u8) -> Result<String> {
    let parallelism = format!("-parallelism={parallelism}");
    let arguments = [&APPLY[..], &[parallelism.as_str()]].concat();
    terraform.run(&arguments)?.ok()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn access_control_that_is_created_before_it_is_destroyed() -> Result<()> {
    let lab = Builder::standard(&prefix("deposed-auth")).only(&HOSTS).up()?;
    let scene = Scene::bootstrap(&lab, &HOSTS)?;
    let terraform = &scene.terraform;
    equip(&lab, terraform, &HOSTS)?;
    ctl(&lab, "a1", "put motd hello")?;
    let base = Configuration::new(&lab, &HOSTS, VERSION)?.render();
    let held = ACCESS.replace(
        "  cluster ",
        &format!("  lifecycle {{\n    {FIRST}\n    replace_triggered_by = [terraform_data.trigger]\n  }}\n  cluster "),
    ) + &DEPENDS.replace(
        "values(etcd_member.this)[*].id",
        "[etcd_auth.main.id, etcd_user.guest.id]",
    );
    let held = held.replacen("data \"etcd_cluster_status\" \"main\" {\n  lifecycle {\n    create_before_destroy = true\n    replace_triggered_by = [terraform_data.trigger]\n  }\n", "data \"etcd_cluster_status\" \"main\" {\n", 1);
    let at = |round: u8| base.clone() + &held.replace("default = 1", &format!("default = {round}"));
    terraform.configure(&at(1))?;
    terraform.apply()?;
    is_on(&lab, terraform, "a1", VERSION)?;
    terraform.write("main.tf", &at(2))?;
    let said = terraform.apply()?;
    ensure!(said.contains("etcd_auth.main (deposed object"), "{said}");
    is_on(&lab, terraform, "a1", VERSION)?;
    terraform.nothing_to_do()?;
    eprintln!("replaced in one run");

    for (round, arguments) in [(3, "-refresh=false"), (4, "")] {
        std::fs::remove_file(terraform.work().join("began"))?;
        terraform.write("hold", "")?;
        terraform.write("main.tf", &at(round))?;
        terraform.shell(
            "terraform apply -auto-approve -input=false -no-color >said 2>&1 &\n\
             while [ ! -e began ]; do kill -0 $!; sleep 0.2; done; kill -9 $!; rm hold",
        )?;
        let mut apply = APPLY.to_vec();
        if !arguments.is_empty() {
            apply.push(arguments);
        }
        let said = terraform.run(&apply)?.ok()?;
        ensure!(said.contains("deposed object"), "{said}");
        is_on(&lab, terraform, "a1", VERSION)?;
        terraform.nothing_to_do()?;
        eprintln!("killed in between; {arguments}");
    }
    // Resources that leave the configuration are still deleted.
    terraform.write("main.tf", &base)?;
    terraform.apply()?;
    ctl(&lab, "a1", "get motd")?;
    let users = ctl(&lab, "a1", "user list")?;
    ensure!(!users.contains("guest") && !users.contains("writer"), "{users}");
    let ours = ctl(&lab, "a1", "get --prefix terraform-provider-etcd/ --keys-only")?;
    ensure!(ours.trim().is_empty(), "{ours}");
    scene.is_whole()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_snapshot_that_is_taken_before_the_former_one_is_destroyed() -> Result<()> {
    let lab = Builder::standard(&prefix("deposed-snap")).only(&["a1"]).up()?;
    let scene = Scene::bootstrap(&lab, &["a1"])?;
    let terraform = &scene.terraform;
    let snapshot = "resource \"etcd_snapshot\" \"main\" {\n  cluster = etcd_cluster.main\n  path = \"${path.module}/main.db\"\n  on_destroy = \"delete\"\n  lifecycle { create_before_destroy = true }\n  depends_on = [etcd_member.this]\n}\n";
    let base = Configuration::new(&lab, &["a1"], VERSION)?.render();
    terraform.write("main.tf", &(base.clone() + snapshot))?;
    terraform.apply()?;
    let replace = [&APPLY[..], &["-replace=etcd_snapshot.main"]].concat();
    terraform.run(&replace)?.ok()?;
    ensure!(
        terraform.work().join("main.db").exists(),
        "the new snapshot was deleted"
    );
    terraform.nothing_to_do()?;
    terraform.write("main.tf", &base)?;
    terraform.apply()?;
    ensure!(!terraform.work().join("main.db").exists(), "the snapshot stays");
    Ok(())
}
