//! Measures how long silent connections keep members out, with the service that closes them and without it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use etcd_lab::{Delay, Lab, LabSpec};

use super::reconnect::{RECONNECT_ATTRIBUTE, time_recovery_from_nat_loss, write_test_key};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::fixture::ClusterFixture;
use crate::harness::observe::{move_leader_to, run_on, wait_until};
use crate::lab_prefix;
use crate::networks::outbound::{outbound_only_host, relay_host};

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1200);
const SITE_PAIRS: [(&str, &str); 3] = [("A", "B"), ("A", "C"), ("B", "C")];

/// Runs `case` with `close_silent_connections` on and off, at the same time in two labs, and prints both results.
pub(crate) fn run_with_and_without_service(case: impl Fn(&str) -> Result<String> + Sync) -> Result<()> {
    let [on, off] = std::thread::scope(|scope| {
        let threads = ["true", "false"].map(|switch| scope.spawn(|| case(switch)));
        threads.map(|thread| thread.join().ok().context("a thread panicked")?)
    });
    eprintln!("with the service: {}\nwithout it: {}", on?, off?);
    Ok(())
}

fn measure_fault(name: &str, is_outbound: bool, fault: impl Fn(&Lab) -> Result<String> + Sync) -> Result<()> {
    run_with_and_without_service(|switch| {
        let builder = LabSpec::standard(&lab_prefix(&format!("{name}-{switch}")));
        let lab = match is_outbound {
            true => builder
                .only_hosts(&["a1"])
                .with_host(outbound_only_host("b1", "B", 11))
                .with_host(relay_host())
                .start()?,
            false => builder.only_hosts(&HOSTS).start()?,
        };
        lab.set_all_link_delays(Delay::ms(25.0))?;
        let mut configuration = Configuration::new(&lab, &HOSTS, ETCD_3_6)?.with_cluster(RECONNECT_ATTRIBUTE, switch);
        if is_outbound {
            configuration =
                configuration.with_server("b1", "outbound_only", "true").with_server("b1", "peer_port", "2390");
        }
        let _scene = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &configuration)?;
        move_leader_to(&lab, &HOSTS, "a1")?;
        fault(&lab)
    })
}

fn report_nat_loss_recovery(lab: &Lab, host: &str) -> Result<String> {
    let took = time_recovery_from_nat_loss(lab, host, RECONNECT_TIMEOUT, || write_test_key(lab, host))?;
    Ok(format!("{host} accepts writes after {took:.1?}"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_a_followers_nat_forgets() -> Result<()> {
    measure_fault("follower", false, |lab| report_nat_loss_recovery(lab, "b1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_the_leaders_nat_forgets() -> Result<()> {
    measure_fault("leading", false, |lab| report_nat_loss_recovery(lab, "a1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_an_outbound_members_nat_forgets() -> Result<()> {
    measure_fault("outbound", true, |lab| report_nat_loss_recovery(lab, "b1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_all_sites_are_cut_for_a_minute() -> Result<()> {
    measure_fault("all-cut", false, |lab| {
        SITE_PAIRS.iter().try_for_each(|(one, other)| lab.cut_link(one, other))?;
        // The length of the cut is part of the case.
        std::thread::sleep(Duration::from_secs(60));
        SITE_PAIRS.iter().try_for_each(|(one, other)| lab.heal_link(one, other))?;
        let began = Instant::now();
        wait_until("a member accepts writes", RECONNECT_TIMEOUT, || write_test_key(lab, "a1").map(|_| true))?;
        Ok(format!("a1 accepts writes {:.1?} after the cut", began.elapsed()))
    })
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn processor_time_of_the_service() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("reconnect-cpu")).only_hosts(&HOSTS).start()?;
    let _scene = ClusterFixture::bootstrap_with_version(&lab, &HOSTS, ETCD_3_6)?;
    // Hundredths of a second, of the shell and of the children that it has waited for.
    let used = || -> Result<f64> {
        let ticks =
            "awk '{ print $14 + $15 + $16 + $17 }' /proc/$(systemctl show -p MainPID --value etcd-reconnect@main)/stat";
        Ok(run_on(&lab, "a1", ticks)?.trim().parse()?)
    };
    let (before, began) = (used()?, Instant::now());
    std::thread::sleep(Duration::from_secs(120));
    let percent = (used()? - before) / began.elapsed().as_secs_f64();
    eprintln!("the service takes {percent:.2} % of a core");
    Ok(())
}
