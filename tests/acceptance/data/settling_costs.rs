//! What it costs to settle members of etcd 3.6: time at a distance, and a large database on a thin line.

use std::time::Instant;

use anyhow::{Result, ensure};
use etcd_lab::{Delay, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{move_leader_to, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

#[test]
#[ignore = "a measurement: tests/slow settling"]
fn how_long_a_growth_takes_at_100_ms() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("settle-time")).start()?;
    lab.set_all_link_delays(Delay::ms(50.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let (three, five) = (["a1", "b1", "c1"], ["a1", "a2", "b1", "b2", "c1"]);
    for (title, hosts) in [("bootstrap", &three[..]), ("growth to five", &five)] {
        terraform.write_config_and_init(&Configuration::new(&lab, hosts, ETCD_3_6)?.render())?;
        let began_at = Instant::now();
        terraform.start_in_background(&["apply", "-auto-approve", "-input=false"])?.wait()?.ok()?;
        eprintln!("{title}: {:.1?}", began_at.elapsed());
        for _ in 0..3 {
            let began_at = Instant::now();
            terraform.assert_empty_plan()?;
            eprintln!("  plan: {:.2?}", began_at.elapsed());
        }
    }
    Ok(())
}

/// The hosts' disks need 10 GB of memory.
#[test]
#[ignore = "a measurement: tests/slow settling"]
fn settling_spares_a_gigabyte_on_a_thin_line() -> Result<()> {
    let hosts = ["a1", "a2", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix("settle-thin")).only_hosts(&hosts).start()?;
    let terraform = ClusterFixture::bootstrap_with_version(&lab, &hosts, ETCD_3_6)?.terraform;
    let fill = "head -c 750000 /dev/urandom | base64 -w 0 >/root/value
        for n in $(seq 1000); do etcdctl-main --command-timeout=1m put /large/$n </root/value >/dev/null || exit; done";
    run_on(&lab, "a1", fill)?;
    move_leader_to(&lab, &hosts, "a1")?;
    let thin = "tc qdisc add dev eth0 root handle 1: htb default 1; tc class add dev eth0 parent 1: classid 1:1 htb rate 10mbit";
    for host in ["a1", "b1"] {
        run_on(&lab, host, thin)?;
    }

    let status = |field: &str| {
        run_etcdctl(&lab, "b1", &format!("endpoint status -w fields | sed -n 's/^\"{field}\" : //p' | tail -n 1"))
    };
    let (term, index) = (status("RaftTerm")?, status("RaftIndex")?.parse::<u64>()?);
    terraform.converge(&Configuration::new(&lab, &["a1", "b1", "c1"], ETCD_3_6)?.render())?;
    ensure!(status("RaftIndex")?.parse::<u64>()? > index + 10_000, "the members were not settled");
    ensure!(status("RaftTerm")? == term, "an election");
    run_on(&lab, "a1", "! journalctl -u etcd-main -o cat | grep 'sending database snapshot'").map(drop)
}
