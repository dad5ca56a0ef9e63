//! `etcd_key_prefix`.

use anyhow::{Result, ensure};
use etcd_lab::{Delay, Lab};

use super::{
    SERVERS_JSON, auth_hcl, block_hcl, import_hcl, key_hcl, key_records, request_rollback, single_host_lab,
    single_member_config, stored_value,
};
use crate::disasters::rollback::save_snapshot;
use crate::harness::codes::CommandResult;
use crate::harness::doc_page::PageSection;
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::{OPENTOFU_VERSION, Terraform};

pub(super) const RECORDS: &str = "terraform-provider-etcd/main/objects/key";

pub(super) fn prefix_hcl(label: &str, prefix: &str, arguments: &str) -> String {
    block_hcl("resource \"etcd_key_prefix\"", label, &format!("prefix = {prefix:?}\n{arguments}"))
}

pub(super) fn app_hcl(arguments: &str) -> String {
    prefix_hcl("app", "/app/", arguments)
}

pub(super) fn init<'a>(lab: &'a Lab, cli: &str) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, cli)?;
    terraform.write_file("auth.tf", &auth_hcl())?;
    terraform.write_config_and_init(&single_member_config(lab)?.render())?;
    Ok(terraform)
}

pub(super) fn apply(terraform: &Terraform<'_>, blocks: &str) -> Result<CommandResult> {
    terraform.write_file("keys.tf", blocks)?;
    terraform.run_with_codes("apply", &[])
}

pub(super) fn assert_names(lab: &Lab, expected: &str) -> Result<()> {
    let listed = run_etcdctl(lab, "a1", "get --prefix --keys-only /app/")?.replace("/app/", "");
    ensure!(listed.split_whitespace().eq(expected.split_whitespace()), "{listed}");
    Ok(())
}

#[test]
fn a_prefix_writes_what_differs_and_deletes_what_was_shown() -> Result<()> {
    check_changes("prefix", "1.15")
}

#[test]
fn a_prefix_works_with_opentofu() -> Result<()> {
    check_changes("prefix-tofu", OPENTOFU_VERSION)
}

fn check_changes(name: &str, cli: &str) -> Result<()> {
    let lab = single_host_lab(name)?;
    let terraform = init(&lab, cli)?;
    let single = key_hcl("single", "value = 1");
    let with = |more: &str| app_hcl(&format!("values_base64 = {{ bytes = \"/w==\" }}\n{more}")) + &single;
    apply(&terraform, &with("values = { a = 1, b = 2, gone = 3 }"))?.expect_success()?;
    run_on(
        &lab,
        "a1",
        "printf '\\377' | etcdctl-main put /app/a; etcdctl-main del /app/b
        for name in theirs busy; do etcdctl-main put /app/$name hush; done
        etcdctl-main put --lease=$(etcdctl-main lease grant 900 | cut -d' ' -f2) /app/leased hush",
    )?;
    apply(&terraform, &with("values = { theirs = \"hush\" }"))?
        .expect_refusal("access-key-exists", &["terraform import"])?;
    let exclusive = with("values = { a = 1, b = 2 }\ndelete_other_keys = true");
    apply(&terraform, &exclusive)?.expect_success()?;
    assert_names(&lab, "a b busy bytes leased single theirs")?;
    let keys = key_records(&lab, "/app/")?;
    let field = |key: &str, field: &str| &keys[key.as_bytes()][field];
    ensure!(field("/app/a", "mod_revision") == field("/app/b", "mod_revision") && field("/app/bytes", "version") == 1);
    ensure!(stored_value(&lab, "a")? == b"1" && stored_value(&lab, "bytes")? == b"\xff");

    let plan = terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?.flat_text();
    ensure!(plan.contains("- \"theirs\"") && !plan.contains("hush") && !plan.contains("leased"), "{plan}");
    run_on(&lab, "a1", "etcdctl-main put /app/busy again; etcdctl-main put /app/late 1")?;
    terraform.apply_in_other_job("saved")?.expect_warning("access-keys-spared", &["/app/busy"])?;
    assert_names(&lab, "a b busy bytes late leased single")?;

    let before = key_records(&lab, "/app/")?;
    terraform.run_with_codes("apply", &["-replace=etcd_key_prefix.app"])?.expect_success()?;
    ensure!(key_records(&lab, "/app/")? == before);
    apply(&terraform, &exclusive.replace("\"/app/\"", "\"/app/v2/\""))?.expect_success()?;
    assert_names(&lab, "busy late leased single v2/a v2/b v2/bytes")?;
    terraform.assert_empty_plan()?;
    run_etcdctl(&lab, "a1", "put /app/v2/theirs 1")?;
    apply(&terraform, "")?.expect_success()?;
    ensure!(key_records(&lab, RECORDS)?.is_empty());
    assert_names(&lab, "busy late leased v2/theirs")
}

#[test]
fn a_prefix_converges_after_a_kill_between_two_transactions() -> Result<()> {
    let lab = single_host_lab("prefix-kill")?;
    let terraform = init(&lab, "1.11")?;
    let small = single_member_config(&lab)?.with_member("config", "{ max-txn-ops = 20 }");
    terraform.write_file("main.tf", &small.render())?;
    terraform.apply()?;
    let many = |prefix| prefix_hcl("app", prefix, "values = { for n in range(1000) : n => n }");
    // First the create is killed, and then a change of the prefix, which the user takes back.
    for prefix in ["/app/", "/moved/"] {
        terraform.write_file("keys.tf", &many(prefix))?;
        lab.set_all_link_delays(Delay::ms(100.0))?;
        let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?;
        run_on(
            &lab,
            "a1",
            &format!("timeout 120 sh -c 'until etcdctl-main get {prefix}0 | grep -q .; do sleep 0.2; done'"),
        )?;
        running.kill_provider()?;
        running.wait()?;
        lab.set_all_link_delays(Delay::ms(0.0))?;
        ensure!(key_records(&lab, prefix)?.len() < 1000, "the kill came too late");
        let repeated = apply(&terraform, &many("/app/"))?.expect_success()?;
        if prefix == "/moved/" {
            // Terraform has lost the private state, so no plan has shown these keys yet.
            repeated.expect_warning("access-prefix-differs", &["/moved/0", "terraform apply"])?;
            terraform.apply()?;
        }
        let keys = key_records(&lab, "/app/")?;
        ensure!(keys.len() == 1000 && keys.values().all(|key| key["version"] == 1));
        ensure!(key_records(&lab, "/moved/")?.is_empty() && key_records(&lab, RECORDS)?.len() == 1);
    }
    terraform.assert_empty_plan()
}

#[test]
fn a_prefix_follows_a_rollback() -> Result<()> {
    let lab = single_host_lab("prefix-back")?;
    let terraform = init(&lab, "1.15")?;
    apply(&terraform, &app_hcl("values = { a = 1, old = 1 }"))?.expect_success()?;
    save_snapshot(&lab, &terraform, "old.db")?;
    let later = app_hcl("values = { a = 2, new = 2 }");
    apply(&terraform, &later)?.expect_success()?;
    request_rollback(&lab, &terraform, "old.db")?;
    apply(&terraform, &later)?.expect_warning("access-prefix-differs", &["/app/a", "/app/old", "terraform apply"])?;
    assert_names(&lab, "a new old")?;
    ensure!(stored_value(&lab, "a")? == b"1");
    terraform.apply()?;
    assert_names(&lab, "a new")?;
    ensure!(stored_value(&lab, "a")? == b"2");
    terraform.assert_empty_plan()
}

#[test]
fn single_keys_move_into_a_prefix_as_the_page_says() -> Result<()> {
    let lab = single_host_lab("prefix-move")?;
    let terraform = init(&lab, "1.15")?;
    let singles = block_hcl(
        "resource \"etcd_key\"",
        "app",
        "for_each = { a = 1, b = 2 }\nkey = \"/app/${each.key}\"\nvalue = each.value",
    );
    apply(&terraform, &singles)?.expect_success()?;
    run_on(&lab, "a1", "etcdctl-main put /app/hand 3; etcdctl-main put /app/theirs hush")?;
    let before = key_records(&lab, "/app/")?;
    let prefix = app_hcl("values = { a = 1, b = 2, hand = 3 }");
    let nested = prefix_hcl("nested", "/app/sub/", "values = { a = 1 }");
    apply(&terraform, &(singles + &prefix))?.expect_refusal("access-key-declared-twice", &[])?;
    apply(&terraform, &(nested.clone() + &prefix))?.expect_refusal("access-prefix-declared-twice", &[])?;
    terraform.write_file("keys.tf", &prefix_hcl("all", "terra", ""))?;
    terraform.assert_apply_fails_with(&["This prefix can't be managed"])?;

    let removed =
        PageSection::of_page("docs/resources/key_prefix.md", "Move from many etcd_key")?.next_block("terraform")?;
    let import = format!(
        "import {{\nto = etcd_key_prefix.app\nidentity = {{ cluster = \"main\", name = \"/app/\", servers = {SERVERS_JSON:?} }}\n}}\n"
    );
    let moved = apply(&terraform, &(removed + &import + &prefix))?.expect_success()?;
    ensure!(!moved.flat_text().contains("hush") && key_records(&lab, "/app/")? == before, "{moved}");
    ensure!(key_records(&lab, RECORDS)?.len() == 1);
    terraform.assert_empty_plan()?;

    let single = key_hcl("hand", "value = 3");
    let regrouped = app_hcl("values = { a = 1, b = 2 }") + &single;
    apply(&terraform, &regrouped)?.expect_refusal("access-keys-regrouped", &["terraform state rm"])?;
    terraform.run(&["state", "rm", "etcd_key_prefix.app"])?.ok()?;
    apply(&terraform, &(regrouped + &import + &import_hcl("etcd_key.hand", "/app/hand")))?.expect_success()?;
    terraform.assert_empty_plan()?;
    let nested = nested + &single;

    // From here on, the prefix is another state's.
    terraform.run(&["state", "rm", "etcd_key_prefix.app"])?.ok()?;
    let refused = apply(&terraform, &(key_hcl("a", "value = 1") + &nested))?
        .expect_refusal("access-prefix-overlaps", &["with etcd_key.a", "with etcd_key_prefix.nested"])?;
    for command in refused.output.stderr.lines().filter(|line| line.contains("sudo etcdctl-main")) {
        run_on(&lab, "a1", command)?;
    }
    apply(&terraform, &nested)?.expect_success()?;
    assert_names(&lab, "a b hand sub/a theirs")
}
