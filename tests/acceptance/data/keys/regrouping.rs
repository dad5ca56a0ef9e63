//! Keys move between blocks, and exist throughout.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use super::delete_watch::DeleteWatch;
use super::prefix::{RECORDS, app_hcl, apply, init, prefix_hcl};
use super::{
    block_hcl, import_hcl, key_hcl, key_records, moved_hcl, removed_hcl, request_rollback, single_host_lab,
    single_member_config,
};
use crate::bootstrap::rebootstrap::move_to_provider_alias;
use crate::disasters::rollback::save_snapshot;
use crate::harness::observe::run_etcdctl;
use crate::harness::terraform::Terraform;

const REFUSAL: &str = "access-keys-regrouped";

pub(super) fn watched<'a>(lab: &'a Lab, blocks: &str) -> Result<(Terraform<'a>, DeleteWatch<'a>)> {
    let terraform = init(lab, "1.15")?;
    apply(&terraform, blocks)?.expect_success()?;
    Ok((terraform, DeleteWatch::start(lab)?))
}

fn whole_hcl() -> String {
    app_hcl(r#"values = { "db/port" = 1, "web/port" = 2 }"#)
}

fn parts_hcl() -> String {
    prefix_hcl("db", "/app/db/", "values = { port = 1 }") + &prefix_hcl("web", "/app/web/", "values = { port = 2 }")
}

fn split_hcl() -> String {
    parts_hcl()
        + &removed_hcl("etcd_key_prefix.app")
        + &import_hcl("etcd_key_prefix.db", "/app/db/")
        + &import_hcl("etcd_key_prefix.web", "/app/web/")
}

#[test]
fn a_prefix_is_split_and_merged() -> Result<()> {
    let lab = single_host_lab("regroup-split")?;
    let (terraform, mut deletes) = watched(&lab, &whole_hcl())?;
    apply(&terraform, &parts_hcl())?.expect_refusal(REFUSAL, &["removed {", "`import`"])?;
    terraform.run_with_codes("plan", &["-refresh=false"])?.expect_refusal(REFUSAL, &[])?;
    terraform.write_file("main.tf", &move_to_provider_alias(&single_member_config(&lab)?.render(), &[])?)?;
    apply(&terraform, &parts_hcl().replace("depends_on", "provider = etcd.office\ndepends_on"))?
        .expect_refusal(REFUSAL, &[])?;
    apply(&terraform, &split_hcl())?.expect_warning("access-keys-imported", &[])?;
    terraform.assert_empty_plan()?;
    ensure!(key_records(&lab, RECORDS)?.len() == 2);

    apply(&terraform, &whole_hcl())?.expect_refusal(REFUSAL, &["removed {"])?;
    let forgotten = removed_hcl("etcd_key_prefix.db") + &removed_hcl("etcd_key_prefix.web");
    terraform.write_file("keys.tf", &(whole_hcl() + &forgotten + &import_hcl("etcd_key_prefix.app", "/app/")))?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    terraform.apply_in_other_job("saved")?.expect_success()?;
    terraform.assert_empty_plan()?;
    ensure!(key_records(&lab, RECORDS)?.len() == 1);
    deletes.expect(&[])
}

#[test]
fn a_split_prefix_follows_a_rollback() -> Result<()> {
    let lab = single_host_lab("regroup-back")?;
    let (terraform, _) = watched(&lab, &whole_hcl())?;
    let before = key_records(&lab, "/app/")?;
    save_snapshot(&lab, &terraform, "whole.db")?;
    apply(&terraform, &split_hcl())?.expect_success()?;
    request_rollback(&lab, &terraform, "whole.db")?;
    terraform.apply()?;
    ensure!(key_records(&lab, "/app/")? == before && key_records(&lab, RECORDS)?.len() == 2);
    terraform.assert_empty_plan()
}

#[test]
fn single_keys_become_a_prefix_and_leave_it() -> Result<()> {
    let lab = single_host_lab("regroup-keys")?;
    // More keys than Terraform applies at once, all from one record.
    let each = |block: &dyn Fn(&str) -> String| (0..12).map(|n| block(&format!("k{n}"))).collect::<String>();
    let singles = each(&|name| key_hcl(name, "value = 1"));
    let (terraform, mut deletes) = watched(&lab, &singles)?;
    let prefix = app_hcl(&format!("values = {{\nstays = 1\n{}}}", each(&|name| format!("{name} = 1\n"))));
    apply(&terraform, &prefix)?.expect_refusal(REFUSAL, &["removed { from = etcd_key.<old>"])?;
    let import = import_hcl("etcd_key_prefix.app", "/app/");
    apply(&terraform, &(prefix + &import + &each(&|name| removed_hcl(&format!("etcd_key.{name}")))))?
        .expect_success()?;
    terraform.assert_empty_plan()?;

    let regrouped = app_hcl("values = { stays = 1 }\ndelete_other_keys = true") + &singles;
    apply(&terraform, &regrouped)?.expect_refusal(REFUSAL, &["1. Run `terraform state rm`"])?;
    terraform.run(&["state", "rm", "etcd_key_prefix.app"])?.ok()?;
    let imports = each(&|name| import_hcl(&format!("etcd_key.{name}"), &format!("/app/{name}")));
    apply(&terraform, &(regrouped + &import + &imports))?.expect_warning("access-keys-imported", &[])?;
    terraform.assert_empty_plan()?;
    ensure!(key_records(&lab, RECORDS)?.len() == 13);
    deletes.expect(&[])
}

#[test]
fn prefixes_under_count_do_not_shift() -> Result<()> {
    let lab = single_host_lab("regroup-count")?;
    let block = |arguments: &str| {
        block_hcl("resource \"etcd_key_prefix\"", "app", &format!("{arguments}\nvalues = {{ x = 1 }}"))
    };
    let counted = |list: &[&str]| block(&format!("count = {}\nprefix = {list:?}[count.index]", list.len()));
    let (terraform, mut deletes) = watched(&lab, &counted(&["/a/", "/b/", "/c/"]))?;
    apply(&terraform, &counted(&["/b/", "/c/"]))?.expect_refusal("access-block-moved", &["moved {", "for_each"])?;
    let named = block("for_each = toset([\"/b/\", \"/c/\"])\nprefix = each.key")
        + &moved_hcl("etcd_key_prefix.app[1]", "etcd_key_prefix.app[\"/b/\"]")
        + &moved_hcl("etcd_key_prefix.app[2]", "etcd_key_prefix.app[\"/c/\"]");
    apply(&terraform, &named)?.expect_success()?;
    terraform.assert_empty_plan()?;
    deletes.expect(&["/a/x"])
}

#[test]
fn an_import_leaves_the_other_keys_to_their_owner() -> Result<()> {
    let lab = single_host_lab("regroup-part")?;
    let (terraform, mut deletes) = watched(&lab, &app_hcl(r#"values = { "db/port" = 1, "db/theirs" = 2 }"#))?;
    terraform.run(&["state", "rm", "etcd_key_prefix.app"])?.ok()?;
    let db = |values: &str| prefix_hcl("db", "/app/db/", &format!("values = {{ {values} }}\ndelete_other_keys = true"));
    apply(&terraform, &(db("port = 1") + &import_hcl("etcd_key_prefix.db", "/app/db/")))?
        .expect_warning("access-keys-imported", &["/app/db/port"])?;
    run_etcdctl(&lab, "a1", "put /app/db/litter 1")?;
    apply(&terraform, &db("port = 2, new = 3"))?.expect_success()?;
    terraform.run_with_codes("apply", &["-replace=etcd_key_prefix.db"])?.expect_success()?;
    terraform.assert_empty_plan()?;
    apply(&terraform, &db("port = 2, theirs = 2"))?.expect_refusal("access-key-exists", &["import"])?;
    deletes.expect(&["/app/db/litter"])
}

#[test]
fn a_replaced_prefix_keeps_the_keys_that_its_new_prefix_has() -> Result<()> {
    let lab = single_host_lab("regroup-taint")?;
    let (terraform, mut deletes) = watched(&lab, &whole_hcl())?;
    terraform.run(&["taint", "etcd_key_prefix.app"])?.ok()?;
    apply(&terraform, &prefix_hcl("app", "/app/db/", "values = { port = 1 }"))?
        .expect_warning("access-prefix-differs", &["/app/web/port", "terraform apply"])?;
    terraform.apply()?;
    terraform.assert_empty_plan()?;
    deletes.expect(&["/app/web/port"])
}

#[test]
fn a_name_that_the_plan_does_not_know_is_not_refused() -> Result<()> {
    let lab = single_host_lab("regroup-late")?;
    let (terraform, _) = watched(&lab, &app_hcl("values = { a = 1, b = 1 }"))?;
    let late = block_hcl("resource \"etcd_key\"", "b", "key = terraform_data.name.output\nvalue = 1")
        + "resource \"terraform_data\" \"name\" { input = \"/app/b\" }\n";
    apply(&terraform, &(app_hcl("values = { a = 1 }") + &late))?.expect_success()?;
    terraform.assert_empty_plan()
}

#[test]
fn swapped_prefixes_and_unknown_values_have_a_way_without_a_gap() -> Result<()> {
    let lab = single_host_lab("regroup-swap")?;
    let (live, next) = ("values = { a = 1, live = 1 }", "values = { a = 2 }");
    let (terraform, mut deletes) =
        watched(&lab, &(prefix_hcl("live", "/old/", live) + &prefix_hcl("next", "/app/", next)))?;
    apply(&terraform, &(prefix_hcl("live", "/app/", live) + &prefix_hcl("next", "/old/", next)))?
        .expect_refusal("access-block-moved", &["give each block a new address"])?;
    let old = prefix_hcl("old", "/old/", next)
        + &moved_hcl("etcd_key_prefix.live", "etcd_key_prefix.old")
        + &moved_hcl("etcd_key_prefix.next", "etcd_key_prefix.app");
    apply(&terraform, &(app_hcl(live) + &old))?.expect_success()?;
    terraform.assert_empty_plan()?;

    let unknown = app_hcl("values = terraform_data.values.output")
        + &key_hcl("live", "value = 1")
        + "resource \"terraform_data\" \"values\" { input = { a = 1 } }\n";
    terraform.write_file("keys.tf", &(unknown + &old))?;
    terraform.run_with_codes("plan", &[])?.expect_warning("access-keys-may-move", &["/app/live", "`-target`"])?;
    terraform.run_with_codes("apply", &["-target=terraform_data.values"])?.expect_success()?;
    terraform.run_with_codes("apply", &[])?.expect_refusal(REFUSAL, &[])?;
    deletes.expect(&["/old/live"])
}
