//! An application keeps its login. The cluster checker tries the passwords after each apply.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use super::{SERVERS_JSON, auth_hcl, block_hcl, request_rollback, single_host_lab, single_member_config};
use crate::disasters::rollback::save_snapshot;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;

fn role_hcl(label: &str, name: &str, prefixes: &[&str]) -> String {
    let permissions = format!("[for prefix in {prefixes:?} : {{ access = \"readwrite\", prefix = prefix }}]");
    block_hcl("resource \"etcd_role\"", label, &format!("name = {name:?}\npermissions = {permissions}"))
}

fn user_hcl(name: &str, roles: &str, password: &str, version: u8) -> String {
    let arguments =
        format!("name = {name:?}\nroles = [{roles}]\npassword_wo = {password:?}\npassword_wo_version = {version}");
    block_hcl("resource \"etcd_user\"", name, &arguments)
}

fn app_hcl(password: &str, version: u8) -> String {
    role_hcl("app", "app", &["/app/"]) + &user_hcl("app", "etcd_role.app.name", password, version)
}

fn cluster_with_app(lab: &Lab) -> Result<Terraform<'_>> {
    let terraform = Terraform::new(lab, "1.15")?;
    terraform.write_file("auth.tf", &auth_hcl())?;
    terraform.write_file("app.tf", &app_hcl("first", 1))?;
    terraform.write_config_and_init(&single_member_config(lab)?.render())?;
    terraform.apply()?;
    Ok(terraform)
}

fn write_as(lab: &Lab, login: &str) -> Result<()> {
    run_etcdctl(lab, "a1", &format!("--user {login} put /app/x 1")).map(drop)
}

#[test]
fn a_rollback_changes_a_password_only_with_a_warning() -> Result<()> {
    let lab = single_host_lab("login-back")?;
    let terraform = cluster_with_app(&lab)?;
    // As with an ephemeral `random_password`, each run has another value.
    let run = |drawn: &str, version: u8, valid: &str| {
        terraform.write_file("app.tf", &app_hcl(drawn, version))?;
        terraform.checker.expect_password("app", valid);
        terraform.run_with_codes("apply", &[])?.expect_success()
    };
    save_snapshot(&lab, &terraform, "recorded.db")?;
    run_etcdctl(&lab, "a1", "del terraform-provider-etcd/main/password-versions/app")?;
    save_snapshot(&lab, &terraform, "unrecorded.db")?;

    request_rollback(&lab, &terraform, "recorded.db")?;
    let same = run("second", 1, "first")?;
    ensure!(!same.warning_codes.iter().any(|code| code.starts_with("access-")), "{same}");
    request_rollback(&lab, &terraform, "unrecorded.db")?;
    run("third", 1, "first")?.expect_warning("access-password-not-set", &["raise `password_wo_version`"])?;
    run("fourth", 2, "fourth")?;
    request_rollback(&lab, &terraform, "recorded.db")?;
    run("fifth", 2, "fifth")?.expect_warning("access-password-set-again", &["raise `password_wo_version`"])?;
    run("sixth", 3, "sixth")?;
    write_as(&lab, "app:sixth")
}

#[test]
fn a_second_state_changes_no_login() -> Result<()> {
    let lab = single_host_lab("login-two")?;
    let first = cluster_with_app(&lab)?;
    let second = Terraform::new(&lab, "1.15")?;
    let mut provider = single_member_config(&lab)?.only_servers();
    provider.servers.clear();
    second.write_config_and_init(&provider.render())?;
    second.write_file("cluster.json", &first.attributes("etcd_cluster.main")?.to_string())?;
    let apply = |blocks: String| {
        let blocks = blocks.replace("etcd_cluster.main", "jsondecode(file(\"cluster.json\"))");
        second.write_file("app.tf", &blocks.replace("etcd_member.this", ""))?;
        second.run_with_codes("apply", &[])
    };
    let before = run_etcdctl(&lab, "a1", "auth status")?;
    apply(app_hcl("theirs", 1))?.expect_refusal("access-already-exists", &["different name", "resets the password"])?;
    let without_password = app_hcl("first", 1).replace("password_wo", "# ");
    apply(without_password)?.expect_refusal("access-already-exists", &["has a password"])?;
    apply(app_hcl("first", 1))?.expect_warning("access-user-taken", &[])?;
    second.delete_state()?;
    apply(role_hcl("app", "app", &["/app/", "/more/"]))?.expect_refusal("access-already-exists", &[])?;
    first.apply()?;
    ensure!(run_etcdctl(&lab, "a1", "auth status")? == before);

    let other = user_hcl("other", "\"app\"", "theirs", 1);
    apply(other.clone())?.expect_success()?;
    write_as(&lab, "other:theirs")?;
    write_as(&lab, "app:first")?;
    let id = format!(r#"{{"cluster":"main","name":"app","servers":{SERVERS_JSON}}}"#);
    let import = format!("import {{\nto = etcd_user.app\nid = {id:?}\n}}\n");
    apply(other + &app_hcl("theirs", 1) + &import)?.expect_success()?;
    write_as(&lab, "app:theirs")
}

#[test]
fn a_password_that_is_added_later_logs_in() -> Result<()> {
    let lab = single_host_lab("login-root")?;
    let terraform = cluster_with_app(&lab)?;
    let plain = block_hcl("resource \"etcd_user\"", "late", "name = \"late\"\nroles = [\"app\"]");
    terraform.write_file("late.tf", &plain)?;
    // On etcd 3.4, `etcd_auth` creates root without a password, which is the case below.
    if !ETCD_VERSION.starts_with("3.4.") {
        terraform.write_file("root.tf", &user_hcl("root", "\"root\"", "one", 1))?;
    }
    terraform.apply()?;

    // As on etcd 3.4, or after an earlier provider version.
    for command in
        ["auth disable", "user delete root", "user add root --no-password", "user grant-role root root", "auth enable"]
    {
        run_etcdctl(&lab, "a1", command)?;
    }
    terraform.write_file("late.tf", &user_hcl("late", "\"app\"", "new", 1))?;
    terraform.write_file("root.tf", &user_hcl("root", "\"root\"", "two", 2))?;
    let refused =
        terraform.run_with_codes("apply", &[])?.expect_refusal("access-password-ignored", &["full access"])?;
    write_as(&lab, "late:new")?;
    ensure!(write_as(&lab, "late:wrong").is_err(), "authentication is disabled");
    for command in refused.output.stderr.lines().filter(|line| line.contains("sudo etcdctl-main")) {
        run_on(&lab, "a1", command)?;
    }
    terraform.write_file("late.tf", &plain)?;
    terraform.apply()?;
    ensure!(write_as(&lab, "late:new").is_err(), "a removed password logs in");
    write_as(&lab, "root:two")
}

#[test]
fn a_renamed_role_or_user_takes_two_applies() -> Result<()> {
    let lab = single_host_lab("login-rename")?;
    let terraform = cluster_with_app(&lab)?;
    terraform.write_file("app.tf", &app_hcl("first", 1).replace("name = \"app\"", "name = \"new\""))?;
    terraform
        .run_with_codes("plan", &[])?
        .expect_warning("access-role-renamed", &["two applies"])?
        .expect_warning("access-user-renamed", &[])?;
    let new = role_hcl("new", "new", &["/app/"]);
    for blocks in [
        role_hcl("app", "app", &["/app/"])
            + &new
            + &user_hcl("app", "etcd_role.app.name, etcd_role.new.name", "first", 1),
        new.clone() + &user_hcl("app", "etcd_role.new.name", "first", 1),
    ] {
        terraform.write_file("app.tf", &blocks)?;
        let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
        ensure!(!applied.warning_codes.contains("access-role-renamed"), "{applied}");
        write_as(&lab, "app:first")?;
    }

    // A replacement is no second state, although its create comes first and has another password.
    let user = user_hcl("app", "etcd_role.new.name", "next", 1)
        .replace("depends_on", "lifecycle { create_before_destroy = true }\ndepends_on");
    terraform.write_file("app.tf", &(new + &user))?;
    terraform.run(&["taint", "etcd_user.app"])?.ok()?;
    terraform.apply()?;
    write_as(&lab, "app:next")
}

#[test]
fn a_full_database_changes_no_password() -> Result<()> {
    let lab = single_host_lab("login-full")?;
    let terraform = cluster_with_app(&lab)?;
    let small = single_member_config(&lab)?.with_member("config", "{ quota-backend-bytes = 8000000 }");
    terraform.write_file("main.tf", &small.render())?;
    terraform.apply()?;
    run_on(&lab, "a1", "while head -c 1000000 /dev/zero | etcdctl-main put /filler; do :; done")?;
    terraform.write_file("app.tf", &app_hcl("second", 2))?;
    terraform.assert_apply_fails_with(&["The user app could not be created or changed"])?;
    run_etcdctl(&lab, "a1", "--user app:first get /app/x")?;
    run_on(
        &lab,
        "a1",
        "etcdctl-main compact --physical $(etcdctl-main del -w fields /filler | sed -n 's/.*\"Revision\" : //p')
        etcdctl-main defrag; etcdctl-main alarm disarm",
    )?;
    terraform.apply()?;
    write_as(&lab, "app:second")?;
    terraform.assert_empty_plan()
}

#[test]
fn a_rollback_warns_of_a_password_that_it_revives() -> Result<()> {
    let lab = single_host_lab("login-revived")?;
    let terraform = cluster_with_app(&lab)?;
    save_snapshot(&lab, &terraform, "old.db")?;
    terraform.write_file("app.tf", &app_hcl("first", 1).replace("password_wo", "# "))?;
    terraform.apply()?;
    request_rollback(&lab, &terraform, "old.db")?;
    terraform.run_with_codes("apply", &[])?.expect_warning("access-password-revived", &["\"app\"", "-replace"])?;
    write_as(&lab, "app:first")?;
    terraform.run_with_codes("apply", &["-replace=etcd_user.app"])?.expect_success()?;
    ensure!(write_as(&lab, "app:first").is_err(), "the removed password logs in");
    terraform.assert_empty_plan()
}
