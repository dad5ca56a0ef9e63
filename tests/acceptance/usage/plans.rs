//! What plans and logs tell an operator.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::doc_page::PageSection;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{member_start_times, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];

#[test]
fn an_accepted_warning_shows_only_if_its_cause_changes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("accepted")).only_hosts(&["a1", "a2", "b1"]).start()?;
    let codes = ["layout-critical-network", "layout-even-voters", "version-vulnerable", "without-tls"];
    let accepting = |hosts: &[&str], version| -> Result<Configuration> {
        Ok(Configuration::new(&lab, hosts, version)?
            .with_cluster("tls", "{ enabled = false }")
            .with_provider("accepted_warnings", format!("{codes:?}")))
    };
    let base = accepting(&["a1", "b1"], "3.5.16")?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&base.render())?;
    let created = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(codes.iter().all(|code| created.warning_codes.contains(*code)), "{created}");
    let plan = |configuration: Configuration| {
        terraform.write_file("main.tf", &configuration.render())?;
        terraform.run_with_codes("plan", &[])
    };
    let quiet = plan(base.clone().with_member("on_destroy", "\"delete_data\""))?.expect_success()?;
    ensure!(quiet.warning_codes.is_empty(), "{quiet}");
    let upgrade = plan(accepting(&["a1", "b1"], "3.5.30")?)?;
    ensure!(upgrade.warning_codes.iter().eq(["version-vulnerable"]), "{upgrade}");
    plan(accepting(&lab.hosts(), "3.5.16")?)?.expect_warning("layout-critical-network", &[])?;
    plan(base.clone().with_provider("accepted_warnings", "[]"))?
        .expect_warning("without-tls", &["add \"without-tls\" to `accepted_warnings`"])?;
    plan(base.with_provider("accepted_warnings", "[\"no-quorum\"]"))?
        .expect_warning("warning-not-acceptable", &["no-quorum", "layout-few-relays"])?;
    Ok(())
}

#[test]
fn the_first_plan_refuses_what_the_configuration_decides() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("decided")).only_hosts(&["a1"]).start()?;
    let base = Configuration::new(&lab, &["a1"], README_ETCD_VERSION)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&base.render())?;
    let mut missed = Vec::new();
    for (name, value, advice) in [
        ("data_dir", "\"/var/lib/etcd\"", "/var/lib/etcd/<cluster>"),
        ("data_dir", "\"/home/etcd\"", "/srv/etcd"),
        ("binary", "{ host_path = \"/opt//etcd\" }", "components"),
        ("config", "{ client-cert-auth = false }", "etcd_client_certificate"),
    ] {
        terraform.write_file("main.tf", &base.clone().with_member(name, value).render())?;
        let plan = terraform.run_with_codes("plan", &[])?;
        missed.extend((plan.output.success() || !plan.flat_text().contains(advice)).then_some(value));
    }
    ensure!(missed.is_empty(), "{missed:?}");
    Ok(())
}

#[test]
fn a_roll_logs_the_events_that_the_guide_shows() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("progress")).only_hosts(&HOSTS).start()?;
    let mut terraform = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, README_ETCD_VERSION)?.terraform;
    let changed =
        Configuration::new(&lab, &HOSTS, README_ETCD_VERSION)?.with_member("config", "{ snapshot-count = 20000 }");
    terraform.write_file("main.tf", &changed.render())?;
    terraform.set_environment("TF_LOG_PROVIDER", "info");
    let log = terraform.run_with_codes("apply", &[])?.expect_success()?.output.stderr;
    let without_names = |text: &str| HOSTS.iter().fold(text.to_owned(), |text, host| text.replace(host, "HOST"));
    let shown =
        PageSection::of_page("docs/guides/rolling-changes.md", "How each member is restarted")?.next_block("text")?;
    ensure!(shown.lines().all(|event| without_names(&log).contains(&without_names(event))), "{log}");
    ensure!(log.matches(": restarting").count() == HOSTS.len(), "{log}");
    ensure!(!log.contains("tf_rpc") && !log.contains("@module"), "{log}");
    Ok(())
}

#[test]
fn no_restart_is_a_promise_for_a_silent_member_too() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("silent-promise")).only_hosts(&HOSTS).start()?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    let started = member_start_times(&lab, &HOSTS)?;
    run_on(&lab, "c1", "pkill -STOP -x etcd")?;
    crate::harness::observe::eventually("the plan finds the member silent", || {
        let plan = terraform.run_with_codes("plan", &["-out=saved"])?.flat_text();
        Ok(plan.contains("\"silent\"") && plan.contains("#1 no restart"))
    })?;
    run_on(&lab, "c1", "pkill -CONT -x etcd; echo 'snapshot-count: 20000' >>/etc/etcd/main/etcd.yaml")?;
    terraform.apply_in_other_job("saved")?.expect_refusal("member-changed-since-plan", &[])?;
    ensure!(member_start_times(&lab, &HOSTS)? == started);
    Ok(())
}

#[test]
fn a_restart_without_a_voter_to_spare_says_that_writes_stop() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("writes-stop")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    for voters in 1..=HOSTS.len() {
        let usual = Configuration::new(&lab, &HOSTS[..voters], README_ETCD_VERSION)?;
        terraform.write_config_and_init(&usual.render())?;
        terraform.apply()?;
        let changed = usual.with_cluster("tls", "{ ca_rotation = \"2\", revoked = [\"5d1c\"] }");
        terraform.write_file("main.tf", &changed.render())?;
        let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
        ensure!(plan.warning_codes.contains("member-restarts") == (voters < 3), "{voters} voters: {plan}");
        let plan = plan.flat_text();
        ensure!(plan.contains("writes stop during each restart") == (voters < 3), "{voters} voters: {plan}");
    }
    Ok(())
}
