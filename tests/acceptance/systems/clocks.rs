//! A server's clock is months off. The lab's hosts share this machine's clock, so a host gets a `date` and an etcd that
//! read it wrongly.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec, cache_dir};

use crate::bootstrap::preflight::fake_clock;
use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_on};
use crate::harness::printed_output::assert_contains_all;
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

pub(crate) const CLOCK_ERROR_CODE: &str = "server-clock-far-off";
const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const C1_MEMBER_ADDRESS: &str = "etcd_member.this[\"c1\"]";
/// Go's `time.Now` adds this constant to the kernel's time: the seconds from 1885 to 1970.
const GO_EPOCH: u32 = 2_682_288_000;

/// Shifts the clock for scripts and for etcd from its next start on.
fn shift_clock(lab: &Lab, host: &str, days: i32) -> Result<()> {
    let mut program = std::fs::read(cache_dir().join("etcd").join(ETCD_VERSION).join("etcd"))?;
    let (right, wrong) = (GO_EPOCH.to_le_bytes(), GO_EPOCH.saturating_add_signed(days * 86_400));
    let places = program.windows(4).enumerate().filter(|(_, bytes)| *bytes == right);
    let places: Vec<usize> = places.map(|(at, _)| at).collect();
    ensure!(!places.is_empty(), "this etcd has no such constant");
    for at in places {
        program[at..at + 4].copy_from_slice(&wrong.to_le_bytes());
    }
    lab.write_file(host, "/opt/shifted-etcd", &program)?;
    let mount = format!("chmod 755 /opt/shifted-etcd; mount --bind /opt/shifted-etcd /opt/etcd/{ETCD_VERSION}/etcd");
    run_on(lab, host, &mount)?;
    fake_clock(lab, host, &format!("{days} days"))
}

fn correct_clock(lab: &Lab, host: &str) -> Result<()> {
    let script = format!("rm /usr/local/bin/date; umount -l /opt/etcd/{ETCD_VERSION}/etcd; rm /opt/shifted-etcd");
    run_on(lab, host, &script).map(drop)
}

fn three_member_config(lab: &Lab) -> Result<Configuration> {
    let timeouts = "{ create = \"90s\", update = \"90s\" }";
    Ok(Configuration::new(lab, &THREE_HOSTS, ETCD_VERSION)?.with_member("timeouts", timeouts))
}

#[test]
fn an_initial_member_whose_clock_is_far_off_is_named() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("clock-found")).only_hosts(&THREE_HOSTS).start()?;
    shift_clock(&lab, "c1", -90)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform
        .write_config_and_init(&three_member_config(&lab)?.with_cluster("preflight", "{ clock = false }").render())?;
    let refused = terraform
        .run_with_codes("apply", &[])?
        .expect_refusal(CLOCK_ERROR_CODE, &["c1 is 90 days behind", "date -u"])?;
    ensure!(refused.error_codes.len() == 1, "{refused}");
    run_on(&lab, "c1", "test ! -e /var/lib/etcd-members/main")?;
    correct_clock(&lab, "c1")?;
    terraform.apply()?;
    assert_one_cluster(&lab, &THREE_HOSTS).map(drop)
}

#[test]
fn a_clock_that_is_far_off_is_named_in_joins_plans_and_updates() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("clock-later")).only_hosts(&THREE_HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = three_member_config(&lab)?;
    terraform.converge(&three.render())?;
    terraform.write_file("main.tf", &three.clone().members_on(&["a1", "b1"]).render())?;
    terraform.apply()?;

    shift_clock(&lab, "c1", 200)?;
    terraform.write_file("main.tf", &three.render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal(CLOCK_ERROR_CODE, &["c1 is 200 days ahead"])?;
    ensure!(member_list(&lab, "a1")?.len() == 2, "a learner was added");
    correct_clock(&lab, "c1")?;
    terraform.apply()?;

    shift_clock(&lab, "c1", -90)?;
    run_on(&lab, "c1", "systemctl restart etcd-main")?;
    terraform.run_with_codes("plan", &[])?.expect_warning(CLOCK_ERROR_CODE, &["c1 is 90 days behind"])?;
    let changed = three.with_member("config", "{ snapshot-count = \"9000\" }");
    terraform.write_file("main.tf", &changed.render())?;
    let errors = terraform.apply_errors()?;
    ErrorDiagnostic::assert_on_attribute(&errors, C1_MEMBER_ADDRESS, "server", &["c1 is 90 days behind"])?;
    // The others may not restart without it, and say why.
    let others = errors.iter().filter(|one| one.address != C1_MEMBER_ADDRESS);
    let others: String = others.map(|one| one.text.as_str()).collect();
    assert_contains_all(&others, &["c1 is 90 days behind"])?;

    correct_clock(&lab, "c1")?;
    run_on(&lab, "c1", "systemctl restart etcd-main")?;
    eventually("all are back", || assert_one_cluster(&lab, &THREE_HOSTS).map(|_| true))?;
    terraform.converge(&changed.render()).map(drop)
}
