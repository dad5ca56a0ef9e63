//! Settings that do less than their author thinks: a misspelled name, or a wrong unit.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use super::rollback::save;
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::page::Section;
use crate::harness::terraform::Terraform;
use crate::prefix;

const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// Plans `text` on a cluster of one member, and wants the warning `code` exactly if it `is_due`.
fn plans(terraform: &Terraform<'_>, text: &str, code: &str, is_due: bool) -> Result<()> {
    terraform.write("main.tf", text)?;
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(
        plan.text().contains(&format!("Code: {code}")) == is_due,
        "{code}: {plan}"
    );
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_plan_warns_of_the_effect_of_a_misspelled_name() -> Result<()> {
    let lab = Builder::standard(&prefix("misspelled")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], CHOSEN)?;
    terraform.configure(&base.render())?;
    terraform.apply()?;
    let recipients = format!("[{RECIPIENT:?}]");
    for (setting, is_due) in [
        (format!("age_recipient = {recipients}"), true),
        (format!("age_recipients = {recipients}"), false),
        ("plaintext = true".to_owned(), false),
    ] {
        let snapshots = format!(
            "{{ schedule = \"daily\", s3 = {{ endpoint = \"https://127.0.0.1\", bucket = \"copies\", {setting} }} }}"
        );
        plans(
            &terraform,
            &base.clone().member("snapshots", snapshots).render(),
            "bucket-not-encrypted",
            is_due,
        )?;
    }
    for (tls, is_due) in [("{ revoke = [\"0a\"] }", true), ("{ revoked = [\"0a\"] }", false)] {
        plans(
            &terraform,
            &base.clone().cluster("tls", tls).render(),
            "tls-sets-nothing",
            is_due,
        )?;
    }
    let certificate = |lifetime: &str| {
        let block =
            "resource \"etcd_client_certificate\" \"app\" {\n cluster = etcd_cluster.main\n common_name = \"app\"";
        format!("{}{block}\n lifetime = {lifetime:?}\n}}\n", base.render())
    };
    plans(&terraform, &certificate("12m"), "lifetime-in-minutes", true)?;
    plans(&terraform, &certificate("12min"), "lifetime-in-minutes", false)?;

    // The guide's alert for that certificate.
    terraform.write(
        "alert.tf",
        &Section::of_page("docs/guides/monitoring.md", "Alerts")?.next("terraform")?,
    )?;
    terraform.apply()?;
    terraform.write("clients.json", &terraform.output("client_certificates")?.to_string())?;
    let promtool = etcd_lab::cache_folder().join("promtool/promtool");
    terraform
        .shell(&format!("{} check rules clients.json", promtool.display()))?
        .ok()?;
    terraform.write("alert.tf", "")?;

    save(&lab, &terraform, "main.db")?;
    terraform.destroy()?;
    for (setting, is_due) in [("bump_revisions = 1000", true), ("bump_revision = 0", false)] {
        let restore = format!("{{ snapshot_file = \"main.db\", {setting} }}");
        plans(
            &terraform,
            &base.clone().cluster("restore", restore).render(),
            "restore-not-bumped",
            is_due,
        )?;
    }
    terraform.apply()?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_election_timeout_in_seconds_is_refused_and_a_short_one_can_be_taken_back() -> Result<()> {
    let lab = Builder::standard(&prefix("seconds")).only(&["a1"]).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let base = Configuration::new(&lab, &["a1"], CHOSEN)?;
    let with = |timeout: &str| terraform.write("main.tf", &base.clone().cluster("election_timeout", timeout).render());
    let timing = || -> Result<String> {
        let cluster = terraform.attributes("etcd_cluster.main")?;
        Ok(format!(
            "{} {}",
            cluster["heartbeat_interval"], cluster["election_timeout"]
        ))
    };
    terraform.configure(&base.render())?;
    terraform.apply()?;
    with("5")?;
    terraform
        .coded("plan", &[])?
        .refused("election-timeout-too-short", &["milliseconds", "5000"])?;
    for (timeout, expected) in [
        ("200", "40 200"),
        ("2000", "100 2000"),
        ("200", "40 200"),
        ("null", "100 1000"),
    ] {
        with(timeout)?;
        terraform.apply()?;
        assert_eq!(timing()?, expected);
    }
    terraform.nothing_to_do()
}
