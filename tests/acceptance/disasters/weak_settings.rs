//! Settings that do less than their author thinks: a misspelled name, or a wrong unit.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use super::rollback::save_snapshot;
use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const AGE_RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// Plans `text` on a cluster of one member, and checks that the plan has the warning `code` if and only if `is_due`.
fn assert_plan_warning(terraform: &Terraform<'_>, text: &str, code: &str, is_due: bool) -> Result<()> {
    terraform.write_file("main.tf", text)?;
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(plan.flat_text().contains(&format!("Code: {code}")) == is_due, "{code}: {plan}");
    Ok(())
}

#[test]
fn a_plan_shows_the_effect_of_a_misspelled_name() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("misspelled")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    terraform.write_config_and_init(&base.render())?;
    terraform.apply()?;
    let recipients = format!("[{AGE_RECIPIENT:?}]");
    for (setting, is_due) in [
        (format!("age_recipient = {recipients}"), true),
        (format!("age_recipients = {recipients}"), false),
        ("plaintext = true".to_owned(), false),
    ] {
        let snapshots = format!(
            "{{ schedule = \"daily\", s3 = {{ endpoint = \"https://127.0.0.1\", bucket = \"copies\", {setting} }} }}"
        );
        terraform.write_file("main.tf", &base.clone().with_member("snapshots", snapshots).render())?;
        let plan = terraform.run_with_codes("plan", &[])?;
        if is_due {
            plan.expect_refusal("bucket-not-encrypted", &["plaintext = true"])
        } else {
            plan.expect_success()
        }?;
    }
    for (tls, is_due) in [("{ revoke = [\"0a\"] }", true), ("{ revoked = [\"0a\"] }", false)] {
        assert_plan_warning(&terraform, &base.clone().with_cluster("tls", tls).render(), "tls-sets-nothing", is_due)?;
    }
    let certificate = |lifetime: &str| {
        let block =
            "resource \"etcd_client_certificate\" \"app\" {\n cluster = etcd_cluster.main\n common_name = \"app\"";
        format!("{}{block}\n lifetime = {lifetime:?}\n}}\n", base.render())
    };
    assert_plan_warning(&terraform, &certificate("12m"), "lifetime-in-minutes", true)?;
    assert_plan_warning(&terraform, &certificate("12min"), "lifetime-in-minutes", false)?;

    // The guide's alert for that certificate.
    terraform.write_file(
        "alert.tf",
        &PageSection::of_page("docs/guides/monitoring.md", "Alerts")?.next_block("terraform")?,
    )?;
    terraform.apply()?;
    terraform.write_file("clients.json", &terraform.output_value("client_certificates")?.to_string())?;
    let promtool = etcd_lab::cache_dir().join("promtool/promtool");
    terraform.run_shell(&format!("{} check rules clients.json", promtool.display()))?.ok()?;
    terraform.write_file("alert.tf", "")?;

    save_snapshot(&lab, &terraform, "main.db")?;
    terraform.destroy()?;
    terraform
        .converge(&base.with_cluster("restore", "{ snapshot_file = \"main.db\", bump_revisions = 0 }").render())?;
    let watch = lab.exec("a1", "etcdctl-main get --rev=1000 key")?;
    ensure!(watch.stderr.contains("has been compacted"), "the revision was not raised: {watch:?}");
    Ok(())
}

#[test]
fn an_election_timeout_in_seconds_is_refused_and_a_short_one_can_be_reverted() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("seconds")).only_hosts(&["a1"]).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], TESTED_ETCD_VERSION)?;
    let with = |timeout: &str| {
        terraform.write_file("main.tf", &base.clone().with_cluster("election_timeout", timeout).render())
    };
    let timing = || -> Result<String> {
        let cluster = terraform.attributes("etcd_cluster.main")?;
        Ok(format!("{} {}", cluster["heartbeat_interval"], cluster["election_timeout"]))
    };
    terraform.write_config_and_init(&base.render())?;
    terraform.apply()?;
    with("5")?;
    terraform.run_with_codes("plan", &[])?.expect_refusal("election-timeout-too-short", &["milliseconds", "5000"])?;
    for (timeout, expected) in [("200", "40 200"), ("2000", "100 2000"), ("200", "40 200"), ("null", "100 1000")] {
        with(timeout)?;
        terraform.apply()?;
        assert_eq!(timing()?, expected);
    }
    terraform.assert_empty_plan()
}
