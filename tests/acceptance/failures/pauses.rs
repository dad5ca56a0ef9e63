//! The provider's process is paused in the middle of a change, as on a laptop that sleeps.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{eventually, member_start_times};
use crate::harness::user::stdout_of;
use crate::lab_prefix;

#[test]
fn a_pause_in_a_roll_costs_only_another_observation() -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("paused")).only_hosts(&hosts).start()?;
    let mut fixture = ClusterFixture::bootstrap(&lab, &hosts)?;
    let log = fixture.terraform.log_everything();
    let changed = Configuration::new(&lab, &hosts, ETCD_VERSION)?.with_member("config", "{ snapshot-count = 5000 }");
    fixture.terraform.write_file("main.tf", &changed.render())?;
    let before = member_start_times(&lab, &hosts)?;
    // The first restart can't end before the provider is paused.
    for host in hosts {
        let hold =
            "flock /var/lib/etcd-members/main/member/snap/db sh -c 'until [ -e /run/paused ]; do sleep 0.2; done'";
        lab.exec(host, &format!("systemd-run --quiet {hold}"))?.ok()?;
    }
    let apply = fixture.terraform.start_in_background(&["apply", "-auto-approve", "-no-color"])?;
    eventually("a member restarts", || Ok(member_start_times(&lab, &hosts)? != before))?;
    let providers = Vec::from_iter(apply.provider_pids().iter().map(ToString::to_string));
    stdout_of(Command::new("kill").arg("-STOP").args(&providers))?;
    hosts.iter().try_for_each(|host| lab.write_file(host, "/run/paused", b""))?;
    std::thread::sleep(Duration::from_secs(4));
    stdout_of(Command::new("kill").arg("-CONT").args(&providers))?;
    apply.wait()?.ok()?;
    ensure!(std::fs::read_to_string(log)?.contains("observing again, since the provider was paused"));
    fixture.assert_healthy()
}
