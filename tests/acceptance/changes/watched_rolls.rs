//! Rolling restarts while clients watch, as Kubernetes always does.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::README_ETCD_VERSION;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{eventually, run_etcdctl, run_on, watch_key};
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const EVENTS_FILE: &str = "/root/events";
/// Just under the time for which etcd waits for its clients, with the default election timeout.
const ETCD_WAIT_SECONDS: f64 = 6.5;

/// Restarts all members while a client writes, and returns how long the apply took.
fn roll(fixture: &ClusterFixture<'_>, number: u32) -> Result<Duration> {
    let option = format!("{{ snapshot-count = {} }}", 20_000 + number);
    let configuration = Configuration::new(fixture.lab, &HOSTS, README_ETCD_VERSION)?.with_member("config", option);
    fixture.terraform.write_file("main.tf", &configuration.render())?;
    let writer = Writer::start(fixture.lab, &HOSTS)?;
    let began = Instant::now();
    // Without the cluster checker, whose time would count.
    fixture.terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?.wait()?.ok()?;
    let took = began.elapsed();
    let written = writer.stop()?;
    eprintln!("roll {number}: {took:.1?}; {written}");
    written.assert_nothing_lost()?;
    Ok(took)
}

fn start_watches(lab: &Lab) -> Result<()> {
    run_etcdctl(lab, "a1", "del --prefix written/")?;
    for host in HOSTS {
        // The watch begins after this member's revision, which has to include the delete.
        run_etcdctl(lab, host, "get written/")?;
        watch_key(lab, host, "--prefix written/", EVENTS_FILE)?;
    }
    Ok(())
}

fn assert_no_event_is_missed(lab: &Lab) -> Result<()> {
    let keys =
        |text: String| Vec::from_iter(text.lines().filter(|line| line.starts_with("written/")).map(str::to_owned));
    let stored = BTreeSet::from_iter(keys(run_etcdctl(lab, "a1", "get --prefix --keys-only written/")?));
    ensure!(!stored.is_empty());
    for host in HOSTS {
        eventually(&format!("the watch on {host} has each write once"), || {
            // An event has two such lines, since the value repeats the key.
            let seen = keys(lab.read_file(host, EVENTS_FILE)?);
            Ok(seen.len() == 2 * stored.len() && BTreeSet::from_iter(seen) == stored)
        })?;
    }
    Ok(())
}

fn last_stop_seconds(lab: &Lab, host: &str) -> Result<f64> {
    let script = "journalctl -u etcd-main -o short-unix | awk '/closing etcd server/ { began = $1 } /closed etcd server/ { took = $1 - began } END { print took }'";
    Ok(run_on(lab, host, script)?.trim().parse()?)
}

#[test]
fn watches_do_not_hold_up_a_roll_and_miss_no_event() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("roll-watched")).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, README_ETCD_VERSION)?;
    run_on(&lab, "c1", "mv /bin/ss /bin/hidden")?;
    start_watches(&lab)?;
    roll(&fixture, 1)?;
    assert_no_event_is_missed(&lab)?;
    run_on(&lab, "c1", "mv /bin/hidden /bin/ss")?;
    for host in HOSTS {
        let has_waited = last_stop_seconds(&lab, host)? >= ETCD_WAIT_SECONDS;
        ensure!(has_waited == (host == "c1"), "the member on {host} has waited for its clients: {has_waited}");
    }
    fixture.assert_healthy()
}

#[test]
#[ignore = "a measurement: tests/slow rolls"]
fn how_long_a_roll_with_watchers_takes() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("roll-times")).only_hosts(&HOSTS).start()?;
    let fixture = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, README_ETCD_VERSION)?;
    let mut numbers = 1..;
    for has_watchers in [false, true] {
        if has_watchers {
            start_watches(&lab)?;
        }
        for round_trip_ms in [0.0, 100.0] {
            lab.set_all_link_delays(Delay::ms(round_trip_ms / 2.0))?;
            let mut times =
                numbers.by_ref().take(3).map(|number| roll(&fixture, number)).collect::<Result<Vec<_>>>()?;
            times.sort();
            eprintln!("rolls at {round_trip_ms} ms, with watchers: {has_watchers}: {times:.1?}");
        }
    }
    assert_no_event_is_missed(&lab)
}
