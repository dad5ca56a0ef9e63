//! A measurement of a cluster with a gigabyte in 350,000 keys. The hosts' disks need 12 GB of memory.

use std::time::{Duration, Instant};

use anyhow::Result;
use etcd_lab::LabSpec;

use crate::disasters::rollback::rollback_hcl;
use crate::disasters::snapshots::{peak_memory_kib, snapshot_hcl};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

const HOSTS: [&str; 4] = ["a1", "a2", "b1", "b2"];
/// Each transaction has 500 keys. A long value takes a page, and a shorter one half a page.
const FILL_SCRIPT: &str = r#"set -e; head -c 937500 /dev/urandom | base64 -w 2500 >/root/values
    for n in $(seq 700); do
        awk -v n=$n 'BEGIN { print "" } { print "put /large/" n "/" NR " " substr($0, n <= 280 ? 1 : 700) } END { print "\n" }' /root/values |
            etcdctl-main txn --command-timeout=1m >/dev/null
    done"#;

fn measure_apply(title: &str, terraform: &Terraform<'_>, text: &str) -> Result<()> {
    terraform.write_file("main.tf", text)?;
    let began_at = Instant::now();
    let mut running = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let mut peak_kib = 0;
    while !running.has_ended()? {
        peak_kib = running.provider_pids().into_iter().filter_map(peak_memory_kib).fold(peak_kib, u64::max);
        std::thread::sleep(Duration::from_millis(200));
    }
    running.wait()?.ok()?;
    eprintln!("{title}: {:.1?}, with {} MB in the provider", began_at.elapsed(), peak_kib * 1024 / 1_000_000);
    Ok(())
}

#[test]
#[ignore = "a measurement: tests/slow large-database"]
fn how_long_a_large_database_pauses() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("gigabyte")).only_hosts(&HOSTS).start()?;
    let three = &HOSTS[..3];
    // With a short log a new member gets the database, as in a cluster that has run for long.
    let configuration = |hosts: &[&str], max_operations: u32| {
        let options =
            format!("{{ max-txn-ops = {max_operations}, snapshot-count = 100, snapshot-catchup-entries = 300 }}");
        anyhow::Ok(Configuration::new(&lab, hosts, ETCD_VERSION)?.with_member("config", options))
    };
    let terraform = ClusterFixture::bootstrap_with_config(&lab, three, &configuration(three, 500)?)?.terraform;
    run_on(&lab, "a1", FILL_SCRIPT)?;
    eprintln!("{}", run_etcdctl(&lab, "a1", "endpoint status")?);

    for (title, text) in [
        ("snapshot", configuration(three, 500)?.render() + &snapshot_hcl("path = \"saved.db\"")),
        ("roll", configuration(three, 501)?.render()),
        ("join", configuration(&HOSTS, 501)?.render()),
    ] {
        let writer = Writer::start(&lab, three)?;
        measure_apply(title, &terraform, &text)?;
        let report = writer.stop()?;
        let of_one = report.writes_by_host.values().map(|writes| writes.longest_pause.length).max().unwrap_or_default();
        eprintln!("  the longest pause of all members: {:.2?}, and of one: {of_one:.2?}", report.longest_pause.length);
        report.assert_nothing_lost()?;
    }
    let rollback = configuration(&HOSTS, 501)?.with_cluster("recovery", rollback_hcl(&terraform, "saved.db", &[])?);
    measure_apply("rollback", &terraform, &rollback.render())?;
    run_etcdctl(&lab, "b2", "get --prefix /large/ --count-only -w fields | grep 'Count.* 350000$'").map(drop)
}
