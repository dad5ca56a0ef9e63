//! What a prefix may delete beside its own keys, and the values that it does not have.

use anyhow::{Result, ensure};

use super::delete_watch::DeleteWatch;
use super::prefix::{app_hcl, apply, init, prefix_hcl};
use super::regrouping::watched;
use super::{import_hcl, key_hcl, key_records, single_host_lab, stored_value};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::observe::{run_etcdctl, run_on};

fn exclusive_hcl(values: &str) -> String {
    app_hcl(&format!("values = {{ {values} }}\ndelete_other_keys = true"))
}

#[test]
fn leased_keys_stay_on_etcd_3_7() -> Result<()> {
    let lab = single_host_lab("others-lease")?;
    let terraform = init(&lab, "1.15")?;
    terraform.write_file("main.tf", &Configuration::new(&lab, &["a1"], "3.7.5")?.render())?;
    apply(&terraform, &exclusive_hcl("own = 1"))?.expect_success()?;
    let mut deletes = DeleteWatch::start(&lab)?;
    run_on(
        &lab,
        "a1",
        "lease=$(etcdctl-main lease grant 900 | cut -d' ' -f2)
        for name in mutex own; do etcdctl-main put --lease=$lease /app/$name 1; done
        (echo; for n in $(seq 100); do echo put /app/litter/$n 1; done; echo; echo) | etcdctl-main txn",
    )?;
    let applied = apply(&terraform, &exclusive_hcl(""))?.expect_success()?;
    let deleted = deletes.take()?;
    ensure!(deleted.len() == 100 && deleted.iter().all(|key| key.contains("litter")), "{deleted:?}");
    ensure!(!applied.flat_text().contains("mutex"), "{applied}");
    terraform.assert_empty_plan()
}

#[test]
fn a_search_for_other_keys_warns_if_it_ends_early() -> Result<()> {
    let lab = single_host_lab("others-many")?;
    let terraform = init(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.write_file("main.tf", &cluster.with_member("config", "{ max-txn-ops = 2000 }").render())?;
    apply(&terraform, &exclusive_hcl(""))?.expect_success()?;
    // A plan can't show these names, so the search passes over them until it reaches its limit of 100,000 keys.
    let fill = r#"for page in $(seq 50); do
        (echo; seq 2000 | sed "s|.*|put \"/app/\\\\xff$page-&\" 1|"; echo; echo) | etcdctl-main txn >/dev/null || exit; done"#;
    run_on(&lab, "a1", fill)?;
    let code = "access-prefix-partly-searched";
    let at_the_limit = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!at_the_limit.warning_codes.contains(code), "{at_the_limit}");
    run_etcdctl(&lab, "a1", "put /app/litter 1")?;
    terraform.run_with_codes("plan", &[])?.expect_warning(code, &["more than 100000 keys"]).map(drop)
}

#[test]
fn an_imported_key_is_no_other_key() -> Result<()> {
    let lab = single_host_lab("others-import")?;
    let (terraform, mut deletes) = watched(&lab, &exclusive_hcl("a = 1"))?;
    run_etcdctl(&lab, "a1", "put /app/hand 1")?;
    let both = exclusive_hcl("a = 1") + &key_hcl("hand", "value = 1") + &import_hcl("etcd_key.hand", "/app/hand");
    apply(&terraform, &both)?.expect_refusal("access-key-not-recorded", &["delete_other_keys = false"])?;
    apply(&terraform, &both.replace("= true", "= false"))?.expect_success()?;
    apply(&terraform, &both)?.expect_success()?;
    terraform.assert_empty_plan()?;

    // An import by a provider that wrote no record.
    run_etcdctl(&lab, "a1", "del terraform-provider-etcd/main/objects/key//app/hand")?;
    apply(&terraform, &both)?.expect_refusal("access-key-not-recorded", &[])?;
    terraform.run_with_codes("apply", &["-target=etcd_key.hand"])?.expect_success()?;
    terraform.assert_empty_plan()?;
    deletes.expect(&[])
}

#[test]
fn a_prefix_without_a_separator_names_the_neighbors_that_it_deletes() -> Result<()> {
    let lab = single_host_lab("others-apple")?;
    let open = prefix_hcl("app", "/app", "values = { \"/a\" = 1 }\ndelete_other_keys = true");
    let (terraform, mut deletes) = watched(&lab, &open)?;
    run_etcdctl(&lab, "a1", "put /apple 1")?;
    terraform.run_with_codes("plan", &[])?.expect_warning("access-prefix-deletes-neighbors", &["\"/apple\""])?;
    apply(&terraform, &exclusive_hcl("a = 1"))?.expect_success()?;
    terraform.assert_empty_plan()?;
    deletes.expect(&[])
}

#[test]
fn a_new_prefix_loses_no_ignored_value() -> Result<()> {
    let lab = single_host_lab("others-bytes")?;
    let block = |prefix: &str, values: &str| {
        prefix_hcl("app", prefix, &format!("{values}\nlifecycle {{ ignore_changes = [values] }}"))
    };
    let (terraform, mut deletes) = watched(&lab, &block("/old/", "values = { a = 1, b = 1 }"))?;
    run_on(&lab, "a1", "printf '\\377' | etcdctl-main put /old/a; etcdctl-main put /old/b 2")?;
    apply(&terraform, &block("/app/", "values = { a = 1, b = 1 }"))?
        .expect_refusal("access-prefix-loses-values", &["/old/a", "values_base64"])?;
    deletes.expect(&[])?;
    let base64 = &key_records(&lab, "/old/")?[b"/old/a".as_slice()]["value"];
    let values = format!("values = {{ b = 1 }}\nvalues_base64 = {{ a = {base64} }}");
    apply(&terraform, &block("/app/", &values))?.expect_success()?;
    ensure!(stored_value(&lab, "a")? == b"\xff" && stored_value(&lab, "b")? == b"2");
    terraform.assert_empty_plan()
}

#[test]
fn a_listed_key_is_taken_unless_it_has_changed() -> Result<()> {
    let lab = single_host_lab("others-taken")?;
    let (terraform, mut deletes) = watched(&lab, &exclusive_hcl(""))?;
    run_on(&lab, "a1", "etcdctl-main put /app/same 1; etcdctl-main put /app/other 1")?;
    terraform.write_file("keys.tf", &exclusive_hcl("same = 1, other = 2"))?;
    terraform.run_with_codes("plan", &["-out=saved"])?.expect_success()?;
    run_etcdctl(&lab, "a1", "put /app/same 1")?;
    terraform.apply_in_other_job("saved")?.expect_refusal("access-key-exists", &["/app/same"])?;
    terraform.apply()?;
    ensure!(stored_value(&lab, "other")? == b"2");
    terraform.assert_empty_plan()?;
    deletes.expect(&[])
}
