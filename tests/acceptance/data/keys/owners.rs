//! Whose key it is: after a restore, and if two resources have it.

use anyhow::{Result, ensure};

use super::updates::FIRST_VALUE;
use super::{block, cluster, key, lab, records, stored};
use crate::bootstrap::rebootstrap::by_another_alias;
use crate::disasters::restore::restore;
use crate::disasters::snapshots::resource;
use crate::harness::configuration::quoted;
use crate::harness::outside::{ctl, on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;

fn keys_and_role_hcl(version: u8) -> String {
    let role = format!("name = \"app\"\npermissions = [{{ access = \"read\", key = \"{version}\" }}]");
    key("plain", &format!("value = \"plain-{version}\""))
        + &key(
            "secret",
            &format!("value_wo = \"hush-{version}\"\nvalue_wo_version = {version}"),
        )
        + &key("applications", FIRST_VALUE)
        + &block("resource \"etcd_role\"", "app", &role)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_keys_of_a_snapshot_are_taken_over() -> Result<()> {
    let lab = lab("keys-restored")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (base, file) = (cluster(&lab)?.render(), terraform.work().join("main.db"));
    terraform.converge(&(base.clone() + &keys_and_role_hcl(1)))?;
    on(
        &lab,
        "a1",
        "etcdctl-main put /app/applications theirs; etcdctl-main put /app/foreign old",
    )?;
    let snapshot = resource(&format!("path = {}", quoted(&file.display().to_string())));
    terraform.converge(&(base.clone() + &keys_and_role_hcl(1) + &snapshot))?;
    terraform.converge(&(base + &keys_and_role_hcl(2)))?;

    terraform.coded("destroy", &["-target=etcd_cluster.main"])?.ok()?;
    let restored = cluster(&lab)?.cluster("restore", restore(&file, "")).render() + &keys_and_role_hcl(2);
    terraform.write("main.tf", &restored)?;
    terraform.judge.forget_the_past();
    let said = terraform
        .coded("apply", &[])?
        .warned("access-key-differs", &["/app/applications"])?;
    ensure!(
        !said.text().contains("hush") && !said.warnings.contains("access-key-taken"),
        "{said}"
    );
    terraform.nothing_to_do()?;
    ensure!(stored(&lab, "plain")? == b"plain-2" && stored(&lab, "secret")? == b"hush-2");
    ensure!(stored(&lab, "applications")? == b"theirs");

    terraform.write(
        "main.tf",
        &(restored + &key("foreign", "value_wo = \"new\"\nvalue_wo_version = 1")),
    )?;
    let remove = "sudo etcdctl-main del /app/foreign";
    let said = terraform.coded("apply", &[])?.refused("access-key-exists", &[remove])?;
    ensure!(!said.text().contains("import"), "{said}");
    on(&lab, "a1", remove)?;
    terraform.apply()?;
    ensure!(stored(&lab, "foreign")? == b"new");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_key_has_one_owner() -> Result<()> {
    let lab = lab("keys-owners")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = cluster(&lab)?.render();
    let one = key("motd", "value = \"hello\"\nlifecycle { create_before_destroy = true }");
    let second = key("motd", "value = \"hello\"").replace("\"motd\"", "\"second\"");
    let both = base.clone() + &one + &second;
    terraform.configure(&both)?;
    terraform
        .coded("plan", &[])?
        .refused("access-key-declared-twice", &[])?;
    terraform.converge(&(base.clone() + &one))?;
    terraform.write("main.tf", &both)?;
    terraform
        .coded("plan", &[])?
        .refused("access-key-declared-twice", &[])?;
    terraform.write("main.tf", &by_another_alias(&both, &["\"second\" {"])?)?;
    terraform
        .coded("apply", &[])?
        .refused("access-key-declared-twice", &[])?;

    let one = one.replace("hello", "again");
    terraform.write("main.tf", &(base.clone() + &one))?;
    let replaced = terraform.coded("apply", &["-replace=etcd_key.motd"])?.ok()?;
    ensure!(!replaced.warnings.contains("access-key-taken"), "{replaced}");
    ensure!(stored(&lab, "motd")? == b"again");

    // Another state takes the key, and this one takes it back without a write.
    let note = "terraform-provider-etcd/main/objects/key//app/motd";
    ctl(&lab, "a1", &format!("put {note} another"))?;
    let before = records(&lab, "/app/")?;
    let said = terraform
        .coded("apply", &[])?
        .warned("access-key-taken", &["terraform state rm"])?;
    ensure!(
        !said.text().contains("~ revision") && records(&lab, "/app/")? == before,
        "{said}"
    );
    terraform.nothing_to_do()?;
    terraform.run(&["state", "rm", "etcd_key.motd"])?.ok()?;
    terraform.coded("apply", &[])?.warned("access-key-taken", &[]).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_password_or_a_role_that_no_plan_showed_stays() -> Result<()> {
    let lab = lab("keys-by-hand")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&cluster(&lab)?.render())?;
    let user = |label: &str, name: &str, version: u8| {
        let arguments =
            format!("name = {name:?}\nroles = [\"app\"]\npassword_wo = \"new\"\npassword_wo_version = {version}");
        terraform.write("user.tf", &block("resource \"etcd_user\"", label, &arguments))
    };
    ctl(&lab, "a1", "user add hand:mine")?;
    user("one", "hand", 1)?;
    terraform.coded("apply", &[])?.refused("access-already-exists", &[])?;

    // The missing role leaves a half-made user, which the next create completes.
    user("one", "app", 1)?;
    terraform.apply_fails()?;
    ctl(&lab, "a1", "role add app; etcdctl role add late")?;
    terraform.apply()?;
    user("one", "app", 2)?;
    terraform.coded("plan", &["-out=saved"])?.ok()?;
    ctl(&lab, "a1", "user grant-role app late")?;
    terraform.coded("apply", &["saved"])?.ok()?;
    ensure!(ctl(&lab, "a1", "user get app")?.contains("late"));
    user("renamed", "app", 2)?;
    terraform.destroy().map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_owner_that_outlives_a_restore_keeps_its_objects() -> Result<()> {
    let lab = lab("keys-renewed")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (base, file) = (cluster(&lab)?.render(), terraform.work().join("main.db"));
    let all = |version| {
        let roles = if version == 1 { "[etcd_role.app.name]" } else { "[]" };
        keys_and_role_hcl(version)
            + &block(
                "resource \"etcd_user\"",
                "app",
                &format!("name = \"app\"\nroles = {roles}"),
            )
    };
    terraform.converge(&(base.clone() + &all(1)))?;
    let snapshot = resource(&format!("path = {}", quoted(&file.display().to_string())));
    terraform.converge(&(base + &all(1) + &snapshot))?;
    terraform.run(&["state", "rm", "etcd_snapshot.main"])?.ok()?;
    reinstall(&lab, "a1", HostKey::Kept)?;
    let restored = cluster(&lab)?.cluster("restore", restore(&file, "")).render();
    terraform.write("main.tf", &(restored.clone() + &all(1)))?;
    terraform.judge.forget_the_past();
    terraform.coded("apply", &["-replace=etcd_cluster.main"])?.ok()?;
    terraform.nothing_to_do()?;

    // A second state has the cluster, and none of the things.
    let first = std::fs::read_to_string(terraform.work().join("terraform.tfstate"))?;
    terraform
        .run(&[
            "state",
            "rm",
            "etcd_key.plain",
            "etcd_key.secret",
            "etcd_role.app",
            "etcd_user.app",
        ])?
        .ok()?;
    terraform.write("main.tf", &(restored.clone() + &all(2)))?;
    terraform
        .coded("apply", &[])?
        .refused("access-key-exists", &[])?
        .refused("access-already-exists", &["with etcd_user.app", "with etcd_role.app"])?;
    ensure!(stored(&lab, "plain")? == b"plain-1" && stored(&lab, "secret")? == b"hush-1");
    terraform.write("terraform.tfstate", &first)?;
    terraform.write("main.tf", &(restored + &all(1)))?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_plan_warns_of_a_key_that_it_does_not_know() -> Result<()> {
    let lab = lab("keys-unknown")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = cluster(&lab)?.render()
        + &block(
            "resource \"etcd_key\"",
            "motd",
            "key = terraform_data.name.output\nvalue = \"hello\"",
        );
    let with = |trigger: u8| {
        format!(
            "{base}resource \"terraform_data\" \"name\" {{\ninput = \"/app/motd\"\ntriggers_replace = {trigger}\n}}\n"
        )
    };
    terraform.configure(&with(1))?;
    let created = terraform.coded("apply", &[])?.ok()?;
    ensure!(!created.warnings.contains("access-name-unknown"), "{created}");
    let before = records(&lab, "/app/")?;
    terraform.write("main.tf", &with(2))?;
    terraform
        .coded("plan", &[])?
        .warned("access-name-unknown", &["/app/motd", "`-target`"])?;
    terraform.coded("apply", &["-target=terraform_data.name"])?.ok()?;
    terraform.apply()?;
    ensure!(records(&lab, "/app/")? == before, "the key was written again");
    Ok(())
}
