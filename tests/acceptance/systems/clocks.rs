//! A server's clock is months off. The lab's hosts share this machine's clock, so a host gets a `date` and an etcd that read it wrongly.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab, cache_folder};

use crate::bootstrap::preflight::set_clock;
use crate::harness::configuration::Configuration;
use crate::harness::diagnostic::ErrorDiagnostic;
use crate::harness::outside::{eventually, member_list, on, one_cluster};
use crate::harness::printed::has;
use crate::harness::scene::VERSION;
use crate::harness::terraform::Terraform;
use crate::prefix;

pub(crate) const CODE: &str = "server-clock-far-off";
const THREE: [&str; 3] = ["a1", "b1", "c1"];
const C1: &str = "etcd_member.this[\"c1\"]";
/// Go's `time.Now` adds this constant to the kernel's time: the seconds from 1885 to 1970.
const GO_EPOCH: u32 = 2_682_288_000;

/// Shifts the clock for scripts and for etcd from its next start on.
fn shift_clock(lab: &Lab, host: &str, days: i32) -> Result<()> {
    let mut program = std::fs::read(cache_folder().join("etcd").join(VERSION).join("etcd"))?;
    let (right, wrong) = (GO_EPOCH.to_le_bytes(), GO_EPOCH.saturating_add_signed(days * 86_400));
    let places = program.windows(4).enumerate().filter(|(_, bytes)| *bytes == right);
    let places: Vec<usize> = places.map(|(at, _)| at).collect();
    ensure!(!places.is_empty(), "this etcd has no such constant");
    for at in places {
        program[at..at + 4].copy_from_slice(&wrong.to_le_bytes());
    }
    lab.write_file(host, "/opt/shifted-etcd", &program)?;
    let mount = format!("chmod 755 /opt/shifted-etcd; mount --bind /opt/shifted-etcd /opt/etcd/{VERSION}/etcd");
    on(lab, host, &mount)?;
    set_clock(lab, host, &format!("{days} days"))
}

fn correct_clock(lab: &Lab, host: &str) -> Result<()> {
    let script = format!("rm /usr/local/bin/date; umount -l /opt/etcd/{VERSION}/etcd; rm /opt/shifted-etcd");
    on(lab, host, &script).map(drop)
}

fn three(lab: &Lab) -> Result<Configuration> {
    let timeouts = "{ create = \"90s\", update = \"90s\" }";
    Ok(Configuration::new(lab, &THREE, VERSION)?.member("timeouts", timeouts))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_initial_member_whose_clock_is_far_off_is_named() -> Result<()> {
    let lab = Builder::standard(&prefix("clock-found")).only(&THREE).up()?;
    shift_clock(&lab, "c1", -90)?;
    let terraform = Terraform::new(&lab, "1.11")?;
    terraform.configure(&three(&lab)?.cluster("preflight", "{ clock = false }").render())?;
    let refused = terraform
        .coded("apply", &[])?
        .refused(CODE, &["c1 is 90 days behind", "date -u"])?;
    ensure!(refused.errors.len() == 1, "{refused}");
    on(&lab, "c1", "test ! -e /var/lib/etcd/main")?;
    correct_clock(&lab, "c1")?;
    terraform.apply()?;
    one_cluster(&lab, &THREE).map(drop)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_clock_that_is_far_off_is_named_in_joins_plans_and_updates() -> Result<()> {
    let lab = Builder::standard(&prefix("clock-later")).only(&THREE).up()?;
    let terraform = Terraform::new(&lab, "1.11")?;
    let three = three(&lab)?;
    terraform.converge(&three.render())?;
    terraform.write("main.tf", &three.clone().members_on(&["a1", "b1"]).render())?;
    terraform.apply()?;

    shift_clock(&lab, "c1", 200)?;
    terraform.write("main.tf", &three.render())?;
    terraform
        .coded("apply", &[])?
        .refused(CODE, &["c1 is 200 days ahead"])?;
    ensure!(member_list(&lab, "a1")?.len() == 2, "a learner was added");
    correct_clock(&lab, "c1")?;
    terraform.apply()?;

    shift_clock(&lab, "c1", -90)?;
    on(&lab, "c1", "systemctl restart etcd-main")?;
    terraform.coded("plan", &[])?.warned(CODE, &["c1 is 90 days behind"])?;
    let changed = three.member("config", "{ snapshot-count = \"9000\" }");
    terraform.write("main.tf", &changed.render())?;
    let complaints = terraform.apply_errors()?;
    ErrorDiagnostic::expect(&complaints, C1, "server", &["c1 is 90 days behind"])?;
    // The others may not restart without it, and say why.
    let others = complaints.iter().filter(|one| one.address != C1);
    let others: String = others.map(|one| one.text.as_str()).collect();
    has(&others, &["c1 is 90 days behind"])?;

    correct_clock(&lab, "c1")?;
    on(&lab, "c1", "systemctl restart etcd-main")?;
    eventually("all are back", || one_cluster(&lab, &THREE).map(|_| true))?;
    terraform.converge(&changed.render()).map(drop)
}
