//! `create_before_destroy`: Terraform creates the new object and then deletes the old one, although both are the same
//! real member, user or role. That delete must remove nothing.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::extent::TestExtent;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, leftovers, member_start_times, run_etcdctl};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;
use crate::security::access::{ACCESS_CONTROL_HCL, assert_access_control_works, install_writer_certificate};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const CREATE_BEFORE_DESTROY: &str = "create_before_destroy = true";
const APPLY_ARGUMENTS: [&str; 4] = ["apply", "-auto-approve", "-input=false", "-no-color"];

/// Renders the cluster with `lifecycle` as the lifecycle block of its members, followed by the resources in `more`.
fn config_with_lifecycle(lab: &Lab, lifecycle: &str, more: &str) -> Result<String> {
    let text = Configuration::new(lab, &HOSTS, ETCD_VERSION)?.render();
    let server = "server = each.key\n";
    Ok(text.replace(server, &format!("{server}  lifecycle {{\n{lifecycle}\n  }}\n")) + more)
}

/// A resource with `create_before_destroy` that depends on the members. They inherit that setting.
pub(crate) const DEPENDENT_RESOURCE_HCL: &str = r#"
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

/// Starts an apply of `text` that replaces all members, and kills it after the new objects are created and before the
/// old ones are deleted.
pub(crate) fn kill_between_creates_and_deletes(terraform: &Terraform<'_>, text: &str, round: u8) -> Result<()> {
    std::fs::remove_file(terraform.work_dir().join("began"))?;
    terraform.write_file("hold", "")?;
    terraform.write_file("main.tf", &text.replace("default = 1", &format!("default = {round}")))?;
    terraform.run_shell(
        "terraform apply -auto-approve -input=false -no-color >said 2>&1 &\n\
         while [ ! -e began ]; do kill -0 $!; sleep 0.2; done; kill -9 $!; rm hold",
    )?;
    let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    ensure!(state.matches("\"deposed\"").count() == 3, "not killed in between:\n{state}");
    Ok(())
}

/// Starts an apply that replaces all members, and kills it while the create of c1 waits for its server. The old object
/// of c1 is then deposed, and there is no new one.
fn kill_during_create(lab: &Lab, terraform: &Terraform<'_>, text: &str, round: u8) -> Result<()> {
    lab.stop_sshd("c1")?;
    terraform.write_file("main.tf", &text.replace("default = 1", &format!("default = {round}")))?;
    terraform.run_shell(
        "terraform apply -auto-approve -input=false -no-color -refresh=false >said 2>&1 &\n\
         until [ \"$(grep -c '\"deposed\"' terraform.tfstate)\" = 3 ]; do kill -0 $!; sleep 0.2; done; kill -9 $!",
    )?;
    lab.start_sshd("c1")
}

#[test]
fn create_before_destroy_leaves_members_running() -> Result<()> {
    check_create_before_destroy("deposed", TestExtent::Core)
}

#[test]
fn create_before_destroy_survives_each_kind_of_kill() -> Result<()> {
    check_create_before_destroy("deposed-whole", TestExtent::Full)
}

fn check_create_before_destroy(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &HOSTS)?;
    let terraform = &fixture.terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let is_as_it_was = |what: &str| -> Result<()> {
        eprintln!("{what}");
        fixture.assert_healthy()?;
        ensure!(member_start_times(&lab, &HOSTS)? == before, "{what}: members were restarted");
        let state = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
        ensure!(!state.contains("\"deposed\""), "{what}: deposed objects stay in the state");
        Ok(())
    };

    terraform.write_file("main.tf", &config_with_lifecycle(&lab, CREATE_BEFORE_DESTROY, "")?)?;
    let replace = [&APPLY_ARGUMENTS[..], &["-replace=etcd_member.this[\"b1\"]"]].concat();
    let output = terraform.run(&replace)?.ok()?;
    ensure!(output.contains("1 added") && output.contains("1 destroyed"), "{output}");
    is_as_it_was("one is replaced")?;

    let trigger = "replace_triggered_by = [terraform_data.trigger]";
    let inherited = config_with_lifecycle(&lab, trigger, DEPENDENT_RESOURCE_HCL)?;
    // Killed when the new ones were created and the old ones were not deleted.
    let goes_on_after_a_kill = |round: u8, arguments: &[&str]| -> Result<()> {
        kill_between_creates_and_deletes(terraform, &inherited, round)?;
        let output = terraform.run(&[&APPLY_ARGUMENTS[..], arguments].concat())?.ok()?;
        ensure!(output.contains("deposed object"), "{output}");
        // The run that made the new ones is gone, so only the servers have a record of them.
        ensure!(output.contains("on server b1 was not removed"), "{output}");
        is_as_it_was(&format!("killed in between; {arguments:?}"))
    };
    if extent == TestExtent::Core {
        terraform.write_config_and_init(&inherited)?;
        terraform.apply()?;
        goes_on_after_a_kill(2, &["-refresh=false"])?;
        return writer.stop()?.assert_nothing_lost();
    }

    terraform.write_config_and_init(&config_with_lifecycle(
        &lab,
        &format!("{CREATE_BEFORE_DESTROY}\n{trigger}"),
        DEPENDENT_RESOURCE_HCL,
    )?)?;
    terraform.apply()?;
    let second = [&APPLY_ARGUMENTS[..], &["-var=round=2"]].concat();
    let output = terraform.run(&second)?.ok()?;
    ensure!(output.contains("etcd_member.this[\"c1\"] (deposed object"), "{output}");
    let planned = ["plan", "-detailed-exitcode", "-input=false", "-no-color", "-var=round=2"];
    ensure!(terraform.run(&planned)?.code == 0);
    assert_members_undisturbed(&fixture, &lab, &before, "all are replaced")?;

    // They inherit it of what depends on them.
    terraform.write_file("main.tf", &inherited.replace("default = 1", "default = 3"))?;
    terraform.apply()?;
    is_as_it_was("all are replaced, as what depends on them has it")?;

    goes_on_after_a_kill(4, &["-refresh=false"])?;
    goes_on_after_a_kill(5, &[])?;
    kill_during_create(&lab, terraform, &inherited, 6)?;
    terraform.run(&APPLY_ARGUMENTS)?.ok()?;
    is_as_it_was("killed in a create")?;
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;

    // And one server is down by then: the cluster has the claim on its member.
    kill_between_creates_and_deletes(terraform, &inherited, 7)?;
    lab.power_off("c1")?;
    terraform.checker.allow_degraded_on("server-unreached");
    let output = terraform.apply()?;
    ensure!(output.contains("on server c1 was not removed"), "{output}");
    let members = crate::harness::observe::member_list(&lab, "a1")?;
    ensure!(members.len() == 3, "a member was removed: {members:?}");
    lab.power_on("c1")?;
    terraform.apply()?;
    fixture.assert_healthy()?;

    // A member that really leaves does, though it was replaced before. Its object is deleted after its cluster was
    // changed, so the server goes in the next apply.
    terraform
        .write_config_and_init(&Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.members_on(&["a1", "b1"]).render())?;
    terraform.apply()?;
    terraform.write_config_and_init(&Configuration::new(&lab, &["a1", "b1"], ETCD_VERSION)?.render())?;
    terraform.apply()?;
    let fixture = ClusterFixture { member_hosts: vec!["a1", "b1"], ..fixture };
    fixture.assert_healthy()?;
    fixture.terraform.destroy()?;
    for host in HOSTS {
        let left = crate::harness::observe::leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

fn assert_members_undisturbed(
    fixture: &ClusterFixture<'_>,
    lab: &Lab,
    before: &BTreeMap<String, u64>,
    what: &str,
) -> Result<()> {
    eprintln!("{what}");
    eventually("all are of one cluster", || {
        Ok(crate::harness::observe::assert_one_cluster(lab, &HOSTS)? == fixture.cluster_id)
    })?;
    ensure!(member_start_times(lab, &HOSTS)? == *before, "{what}: members were restarted");
    for host in HOSTS {
        let members = crate::harness::observe::member_list(lab, host)?;
        ensure!(members.len() == 3 && members.iter().all(|one| !one.is_learner), "{host}: {members:?}");
    }
    Ok(())
}

/// Terraform does not pass the private state of a tainted object to the provider.
#[test]
fn a_tainted_member_is_replaced() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("tainted")).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    fixture.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    let output = fixture.terraform.run(&APPLY_ARGUMENTS)?.ok()?;
    ensure!(output.contains("1 added, 0 changed, 1 destroyed"), "{output}");
    fixture.assert_healthy()?;
    writer.stop()?.assert_nothing_lost()?;
    // And one that is not created again.
    fixture.terraform.run(&["taint", "etcd_member.this[\"b1\"]"])?.ok()?;
    fixture.terraform.destroy()?;
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// After a block is renamed without `moved`, Terraform deletes and creates each member at the same time. With a low
/// `-parallelism` it deletes some before it creates any.
#[test]
fn a_member_block_renamed_without_moved_loses_no_write() -> Result<()> {
    check_renamed_block("label", TestExtent::Core)
}

#[test]
fn a_renamed_member_block_loses_no_write_at_any_parallelism() -> Result<()> {
    check_renamed_block("label-whole", TestExtent::Full)
}

fn check_renamed_block(name: &str, extent: TestExtent) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &HOSTS)?;
    let writer = Writer::start(&lab, &HOSTS)?;
    let text = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.render();
    let changes = [("this", "other", 10), ("other", "this", 10), ("this", "other", 2), ("other", "this", 1)];
    for &(from, to, parallelism) in extent.pick(&changes[..1], &changes[..]) {
        let named = |name: &str| text.replace("\"etcd_member\" \"this\"", &format!("\"etcd_member\" \"{name}\""));
        let named = |name: &str| named(name).replace("etcd_member.this", &format!("etcd_member.{name}"));
        fixture.terraform.write_file("main.tf", &named(to))?;
        let output = apply_with_parallelism(&fixture.terraform, parallelism)?;
        ensure!(output.contains("3 added") && output.contains("3 destroyed"), "{output}");
        fixture.terraform.assert_empty_plan()?;
        let members = crate::harness::observe::member_list(&lab, "a1")?;
        ensure!(members.len() == 3 && members.iter().all(|one| !one.is_learner), "from {from} to {to}: {members:?}");
    }
    // Without a refresh, the first calls are the same as those of `terraform destroy`.
    fixture.terraform.write_file("main.tf", &text.replace("\"etcd_member\" \"this\"", "\"etcd_member\" \"third\""))?;
    fixture.terraform.run(&[&APPLY_ARGUMENTS[..], &["-refresh=false", "-parallelism=1"]].concat())?.ok()?;
    fixture.assert_healthy()?;
    let written = writer.stop()?;
    eprintln!("{written}");
    written.assert_nothing_lost()?;

    // Without any block, the members go with their cluster. Terraform plans their deletes first.
    let (provider, _) = text.split_once("resource \"").context("no resource")?;
    fixture.terraform.write_file("main.tf", provider)?;
    let output = apply_with_parallelism(&fixture.terraform, 2)?;
    ensure!(output.contains("7 destroyed"), "{output}");
    for host in HOSTS {
        let left = leftovers(&lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// Applies with this `-parallelism`, and returns the output.
pub(crate) fn apply_with_parallelism(terraform: &Terraform<'_>, parallelism: u8) -> Result<String> {
    let parallelism = format!("-parallelism={parallelism}");
    let arguments = [&APPLY_ARGUMENTS[..], &[parallelism.as_str()]].concat();
    terraform.run(&arguments)?.ok()
}

#[test]
fn create_before_destroy_keeps_access_control() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("deposed-auth")).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &HOSTS)?;
    let terraform = &fixture.terraform;
    install_writer_certificate(&lab, terraform, &HOSTS)?;
    run_etcdctl(&lab, "a1", "put motd hello")?;
    let base = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.render();
    let held = ACCESS_CONTROL_HCL.replace(
        "  cluster ",
        &format!("  lifecycle {{\n    {CREATE_BEFORE_DESTROY}\n    replace_triggered_by = [terraform_data.trigger]\n  }}\n  cluster "),
    ) + &DEPENDENT_RESOURCE_HCL.replace(
        "values(etcd_member.this)[*].id",
        "[etcd_auth.main.id, etcd_user.guest.id]",
    );
    let held = held.replacen("data \"etcd_cluster_status\" \"main\" {\n  lifecycle {\n    create_before_destroy = true\n    replace_triggered_by = [terraform_data.trigger]\n  }\n", "data \"etcd_cluster_status\" \"main\" {\n", 1);
    let at = |round: u8| base.clone() + &held.replace("default = 1", &format!("default = {round}"));
    terraform.write_config_and_init(&at(1))?;
    terraform.apply()?;
    assert_access_control_works(&lab, terraform, "a1", ETCD_VERSION)?;
    terraform.write_file("main.tf", &at(2))?;
    let output = terraform.apply()?;
    ensure!(output.contains("etcd_auth.main (deposed object"), "{output}");
    assert_access_control_works(&lab, terraform, "a1", ETCD_VERSION)?;
    terraform.assert_empty_plan()?;
    eprintln!("replaced in one run");

    for (round, arguments) in [(3, "-refresh=false"), (4, "")] {
        std::fs::remove_file(terraform.work_dir().join("began"))?;
        terraform.write_file("hold", "")?;
        terraform.write_file("main.tf", &at(round))?;
        terraform.run_shell(
            "terraform apply -auto-approve -input=false -no-color >said 2>&1 &\n\
             while [ ! -e began ]; do kill -0 $!; sleep 0.2; done; kill -9 $!; rm hold",
        )?;
        let mut apply = APPLY_ARGUMENTS.to_vec();
        if !arguments.is_empty() {
            apply.push(arguments);
        }
        let output = terraform.run(&apply)?.ok()?;
        ensure!(output.contains("deposed object"), "{output}");
        assert_access_control_works(&lab, terraform, "a1", ETCD_VERSION)?;
        terraform.assert_empty_plan()?;
        eprintln!("killed in between; {arguments}");
    }
    // Resources that leave the configuration are still deleted.
    terraform.write_file("main.tf", &base)?;
    terraform.apply()?;
    run_etcdctl(&lab, "a1", "get motd")?;
    let users = run_etcdctl(&lab, "a1", "user list")?;
    ensure!(!users.contains("guest") && !users.contains("writer"), "{users}");
    let ours = run_etcdctl(&lab, "a1", "get --prefix terraform-provider-etcd/ --keys-only")?;
    ensure!(ours.trim().is_empty(), "{ours}");
    fixture.assert_healthy()
}

#[test]
fn create_before_destroy_keeps_the_new_snapshot() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("deposed-snap")).only_hosts(&["a1"]).start()?;
    let fixture = ClusterFixture::bootstrap(&lab, &["a1"])?;
    let terraform = &fixture.terraform;
    let snapshot = "resource \"etcd_snapshot\" \"main\" {\n  cluster = etcd_cluster.main\n  path = \"${path.module}/main.db\"\n  on_destroy = \"delete\"\n  lifecycle { create_before_destroy = true }\n  depends_on = [etcd_member.this]\n}\n";
    let base = Configuration::new(&lab, &["a1"], ETCD_VERSION)?.render();
    terraform.write_file("main.tf", &(base.clone() + snapshot))?;
    terraform.apply()?;
    let replace = [&APPLY_ARGUMENTS[..], &["-replace=etcd_snapshot.main"]].concat();
    terraform.run(&replace)?.ok()?;
    ensure!(terraform.work_dir().join("main.db").exists(), "the new snapshot was deleted");
    terraform.assert_empty_plan()?;
    terraform.write_file("main.tf", &base)?;
    terraform.apply()?;
    ensure!(!terraform.work_dir().join("main.db").exists(), "the snapshot stays");
    Ok(())
}
