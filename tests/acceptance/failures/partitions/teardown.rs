//! A site is cut off while everything is destroyed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_lab::Lab;

use super::change::{MAX_APPLY_TIME, assert_names_cut_server, cut_site_b, heal_site_b, with_short_timeouts};
use super::{FIVE_HOSTS, lab_with_latency};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::leftovers;
use crate::messages::advice::advised_cleanup;

const DESTROY_ARGUMENTS: [&str; 4] = ["destroy", "-auto-approve", "-input=false", "-no-color"];
/// A script that makes the etcd service take five seconds to stop, so that a test can cut the site off meanwhile.
const SLOW_STOP_SCRIPT: &str = "d=/run/systemd/system/etcd-main.service.d; mkdir -p $d; \
    printf '[Service]\\nExecStop=/bin/sleep 5\\n' >$d/slow.conf; systemctl daemon-reload";
const UNDO_SLOW_STOP_SCRIPT: &str = "rm -r /run/systemd/system/etcd-main.service.d; systemctl daemon-reload";

fn assert_no_leftovers(lab: &Lab, hosts: &[&str]) -> Result<()> {
    for host in hosts {
        let left = leftovers(lab, host)?;
        ensure!(left.is_empty(), "left on {host}: {left}");
    }
    Ok(())
}

/// The servers of site B run their scripts, but their responses are lost.
#[test]
fn a_cut_during_a_destroy_is_reported_and_cleaned_up() -> Result<()> {
    let lab = lab_with_latency("cut-destroy")?;
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    fixture.terraform.checker.allow_degraded_on("server-left-behind");
    fixture
        .terraform
        .write_file("main.tf", &with_short_timeouts(Configuration::new(&lab, &FIVE_HOSTS, ETCD_VERSION)?).render())?;
    for host in ["b1", "b2"] {
        lab.exec(host, SLOW_STOP_SCRIPT)?.ok()?;
    }
    let mut running = fixture.terraform.start_in_background(&DESTROY_ARGUMENTS)?;
    let start = Instant::now();
    let stops = |host: &str| {
        let state = lab.exec(host, "systemctl is-active etcd-main")?;
        Ok::<_, anyhow::Error>(state.stdout.trim() == "deactivating")
    };
    while !stops("b1")? {
        ensure!(!running.has_ended()?, "it ended before it was seen to begin");
        ensure!(start.elapsed() < MAX_APPLY_TIME, "it does not begin");
    }
    cut_site_b(&lab)?;
    let cut_at = Instant::now();
    while !running.has_ended()? {
        ensure!(cut_at.elapsed() < MAX_APPLY_TIME, "the destroy does not end");
        std::thread::sleep(Duration::from_millis(50));
    }
    let output = running.wait()?;
    eprintln!("destroyed, site B cut off: it ended after {:.1?}", cut_at.elapsed());
    ensure!(!output.success(), "it succeeded with a site cut off: {}", output.stdout);
    assert_names_cut_server("everything destroyed", &output)?;
    heal_site_b(&lab)?;
    for host in ["b1", "b2"] {
        lab.exec(host, UNDO_SLOW_STOP_SCRIPT)?.ok()?;
    }
    let begun = Instant::now();
    fixture.terraform.destroy().context("after the cut")?;
    eprintln!("destroyed, after the cut: {:.1?}", begun.elapsed());
    assert_no_leftovers(&lab, &FIVE_HOSTS)?;

    // Servers that are cut off beforehand count as dead. The destroy doesn't wait for them, and reports their
    // leftovers.
    let fixture = ClusterFixture::bootstrap(&lab, &FIVE_HOSTS)?;
    fixture.terraform.checker.allow_degraded_on("server-left-behind");
    cut_site_b(&lab)?;
    let begun = Instant::now();
    let output = fixture.terraform.destroy().context("with site B cut off")?;
    eprintln!("destroyed, site B cut off before: {:.1?}", begun.elapsed());
    let cleanup = advised_cleanup(&output)?;
    let output = output.replace('\n', " ");
    for host in ["b1", "b2"] {
        for words in [format!("The member's files stay on server {host}"), format!("Server {host} was not cleaned up")]
        {
            ensure!(output.contains(&words), "not said: {words}\n{output}");
        }
    }
    assert_no_leftovers(&lab, &["a1", "a2", "c1"])?;
    heal_site_b(&lab)?;
    for host in ["b1", "b2"] {
        lab.exec(host, &cleanup)?.ok()?;
    }
    assert_no_leftovers(&lab, &FIVE_HOSTS)
}
