//! The ownership of keys: after a restore, and if two resources manage the same key.

use anyhow::{Result, ensure};

use super::updates::IGNORED_VALUE_HCL;
use super::{block_hcl, key_hcl, key_records, single_host_lab, single_member_config, stored_value};
use crate::bootstrap::rebootstrap::move_to_provider_alias;
use crate::disasters::restore::restore_hcl;
use crate::disasters::snapshots::snapshot_hcl;
use crate::harness::configuration::hcl_string;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;

fn keys_and_role_hcl(version: u8) -> String {
    let role = format!("name = \"app\"\npermissions = [{{ access = \"read\", key = \"{version}\" }}]");
    key_hcl("plain", &format!("value = \"plain-{version}\""))
        + &key_hcl("secret", &format!("value_wo = \"hush-{version}\"\nvalue_wo_version = {version}"))
        + &key_hcl("applications", IGNORED_VALUE_HCL)
        + &block_hcl("resource \"etcd_role\"", "app", &role)
}

#[test]
fn the_keys_of_a_snapshot_are_taken_over() -> Result<()> {
    let lab = single_host_lab("keys-restored")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (base, file) = (single_member_config(&lab)?.render(), terraform.work_dir().join("main.db"));
    terraform.converge(&(base.clone() + &keys_and_role_hcl(1)))?;
    run_on(&lab, "a1", "etcdctl-main put /app/applications theirs; etcdctl-main put /app/foreign old")?;
    let snapshot = snapshot_hcl(&format!("path = {}", hcl_string(&file.display().to_string())));
    terraform.converge(&(base.clone() + &keys_and_role_hcl(1) + &snapshot))?;
    terraform.converge(&(base + &keys_and_role_hcl(2)))?;

    terraform.run_with_codes("destroy", &["-target=etcd_cluster.main"])?.expect_success()?;
    let restored =
        single_member_config(&lab)?.with_cluster("restore", restore_hcl(&file, "")).render() + &keys_and_role_hcl(2);
    terraform.write_file("main.tf", &restored)?;
    terraform.checker.forget_history();
    let output =
        terraform.run_with_codes("apply", &[])?.expect_warning("access-key-differs", &["/app/applications"])?;
    ensure!(!output.flat_text().contains("hush") && !output.warning_codes.contains("access-key-taken"), "{output}");
    terraform.assert_empty_plan()?;
    ensure!(stored_value(&lab, "plain")? == b"plain-2" && stored_value(&lab, "secret")? == b"hush-2");
    ensure!(stored_value(&lab, "applications")? == b"theirs");

    terraform.write_file("main.tf", &(restored + &key_hcl("foreign", "value_wo = \"new\"\nvalue_wo_version = 1")))?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-key-exists", &["terraform import"])?;
    run_on(&lab, "a1", "etcdctl-main del /app/foreign")?;
    terraform.apply()?;
    ensure!(stored_value(&lab, "foreign")? == b"new");
    Ok(())
}

#[test]
fn a_key_has_one_owner() -> Result<()> {
    let lab = single_host_lab("keys-owners")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = single_member_config(&lab)?.render();
    let one = key_hcl("motd", "value = \"hello\"\nlifecycle { create_before_destroy = true }");
    let second = key_hcl("motd", "value = \"hello\"").replace("\"motd\"", "\"second\"");
    let both = base.clone() + &one + &second;
    terraform.write_config_and_init(&both)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("access-key-declared-twice", &[])?;
    terraform.converge(&(base.clone() + &one))?;
    terraform.write_file("main.tf", &both)?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("access-key-declared-twice", &[])?;
    terraform.write_file("main.tf", &move_to_provider_alias(&both, &["\"second\" {"])?)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-key-declared-twice", &[])?;

    let one = one.replace("hello", "again");
    terraform.write_file("main.tf", &(base.clone() + &one))?;
    let replaced = terraform.run_with_codes("apply", &["-replace=etcd_key.motd"])?.expect_success()?;
    ensure!(!replaced.warning_codes.contains("access-key-taken"), "{replaced}");
    ensure!(stored_value(&lab, "motd")? == b"again");

    // Another state takes the key, and this one takes it back without a write.
    let note = "terraform-provider-etcd/main/objects/key//app/motd";
    run_etcdctl(&lab, "a1", &format!("put {note} another"))?;
    let before = key_records(&lab, "/app/")?;
    let output = terraform.run_with_codes("apply", &[])?.expect_warning("access-key-taken", &["terraform state rm"])?;
    ensure!(!output.flat_text().contains("~ revision") && key_records(&lab, "/app/")? == before, "{output}");
    terraform.assert_empty_plan()?;
    terraform.run(&["state", "rm", "etcd_key.motd"])?.ok()?;
    terraform.run_with_codes("apply", &[])?.expect_warning("access-key-taken", &[]).map(drop)
}

#[test]
fn a_password_or_a_role_that_no_plan_showed_stays() -> Result<()> {
    let lab = single_host_lab("keys-by-hand")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.converge(&single_member_config(&lab)?.render())?;
    let user = |label: &str, name: &str, version: u8| {
        let arguments =
            format!("name = {name:?}\nroles = [\"app\"]\npassword_wo = \"new\"\npassword_wo_version = {version}");
        terraform.write_file("user.tf", &block_hcl("resource \"etcd_user\"", label, &arguments))
    };
    run_etcdctl(&lab, "a1", "user add hand:mine")?;
    user("one", "hand", 1)?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("access-already-exists", &[])?;

    // The missing role leaves a half-made user, which the next create completes.
    user("one", "app", 1)?;
    terraform.apply_expecting_failure()?;
    run_etcdctl(&lab, "a1", "role add app; etcdctl role add late")?;
    terraform.apply()?;
    user("one", "app", 2)?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    run_etcdctl(&lab, "a1", "user grant-role app late")?;
    terraform.run_with_codes("apply", &["saved"])?.expect_success()?;
    ensure!(run_etcdctl(&lab, "a1", "user get app")?.contains("late"));
    user("renamed", "app", 2)?;
    terraform.destroy().map(drop)
}

#[test]
fn an_owner_that_outlives_a_restore_keeps_its_objects() -> Result<()> {
    let lab = single_host_lab("keys-renewed")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (base, file) = (single_member_config(&lab)?.render(), terraform.work_dir().join("main.db"));
    let all = |version| {
        let roles = if version == 1 { "[etcd_role.app.name]" } else { "[]" };
        keys_and_role_hcl(version)
            + &block_hcl("resource \"etcd_user\"", "app", &format!("name = \"app\"\nroles = {roles}"))
    };
    terraform.converge(&(base.clone() + &all(1)))?;
    let snapshot = snapshot_hcl(&format!("path = {}", hcl_string(&file.display().to_string())));
    terraform.converge(&(base + &all(1) + &snapshot))?;
    terraform.run(&["state", "rm", "etcd_snapshot.main"])?.ok()?;
    reinstall(&lab, "a1", HostKey::Kept)?;
    let restored = single_member_config(&lab)?.with_cluster("restore", restore_hcl(&file, "")).render();
    terraform.write_file("main.tf", &(restored.clone() + &all(1)))?;
    terraform.checker.forget_history();
    terraform.run_with_codes("apply", &["-replace=etcd_cluster.main"])?.expect_success()?;
    terraform.assert_empty_plan()?;

    // A second state has the cluster, and none of the objects in it.
    let first = std::fs::read_to_string(terraform.work_dir().join("terraform.tfstate"))?;
    terraform.run(&["state", "rm", "etcd_key.plain", "etcd_key.secret", "etcd_role.app", "etcd_user.app"])?.ok()?;
    terraform.write_file("main.tf", &(restored.clone() + &all(2)))?;
    terraform
        .run_with_codes("apply", &[])?
        .expect_refusal("access-key-exists", &[])?
        .expect_refusal("access-already-exists", &["with etcd_user.app", "with etcd_role.app"])?;
    ensure!(stored_value(&lab, "plain")? == b"plain-1" && stored_value(&lab, "secret")? == b"hush-1");
    terraform.write_file("terraform.tfstate", &first)?;
    terraform.write_file("main.tf", &(restored + &all(1)))?;
    terraform.assert_empty_plan()
}

#[test]
fn a_plan_warns_of_a_key_that_it_does_not_know() -> Result<()> {
    let lab = single_host_lab("keys-unknown")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = single_member_config(&lab)?.render()
        + &block_hcl("resource \"etcd_key\"", "motd", "key = terraform_data.name.output\nvalue = \"hello\"");
    let with = |trigger: u8| {
        format!(
            "{base}resource \"terraform_data\" \"name\" {{\ninput = \"/app/motd\"\ntriggers_replace = {trigger}\n}}\n"
        )
    };
    terraform.write_config_and_init(&with(1))?;
    let created = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!created.warning_codes.contains("access-name-unknown"), "{created}");
    let before = key_records(&lab, "/app/")?;
    terraform.write_file("main.tf", &with(2))?;
    terraform.run_with_codes("plan", &[])?.expect_warning("access-name-unknown", &["/app/motd", "`-target`"])?;
    terraform.run_with_codes("apply", &["-target=terraform_data.name"])?.expect_success()?;
    terraform.apply()?;
    ensure!(key_records(&lab, "/app/")? == before, "the key was written again");
    Ok(())
}
