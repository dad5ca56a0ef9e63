//! Measures how long silent connections keep members out, with the service that closes them and without it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use etcd_lab::{Builder, Delay, Lab};

use super::reconnect::{SWITCH, after_nat_forgets, put};
use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::WITH_ANY_SOURCE;
use crate::harness::outside::{on, to_lead, within};
use crate::harness::scene::Scene;
use crate::networks::outbound::{home, office};
use crate::prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
pub(crate) const PATIENCE: Duration = Duration::from_secs(1200);
const SITES: [(&str, &str); 3] = [("A", "B"), ("A", "C"), ("B", "C")];

/// Runs a case with the switch on and off, at the same time and in two labs.
pub(crate) fn on_and_off(case: impl Fn(&str) -> Result<String> + Sync) -> Result<()> {
    let [on, off] = std::thread::scope(|scope| {
        let threads = ["true", "false"].map(|switch| scope.spawn(|| case(switch)));
        threads.map(|thread| thread.join().ok().context("a thread panicked")?)
    });
    eprintln!("with the service: {}\nwithout it: {}", on?, off?);
    Ok(())
}

fn measure(name: &str, is_outbound: bool, fault: impl Fn(&Lab) -> Result<String> + Sync) -> Result<()> {
    on_and_off(|switch| {
        let builder = Builder::standard(&prefix(&format!("{name}-{switch}")));
        let lab = match is_outbound {
            true => builder.only(&["a1"]).host(home("b1", "B", 11)).host(office()).up()?,
            false => builder.only(&HOSTS).up()?,
        };
        lab.wan_everywhere(Delay::ms(25.0))?;
        let mut configuration = Configuration::new(&lab, &HOSTS, WITH_ANY_SOURCE)?.cluster(SWITCH, switch);
        if is_outbound {
            configuration = configuration
                .server("b1", "outbound_only", "true")
                .server("b1", "peer_port", "2390");
        }
        let _scene = Scene::bootstrap_with_config(&lab, &HOSTS, &configuration)?;
        to_lead(&lab, &HOSTS, "a1")?;
        fault(&lab)
    })
}

fn forgotten(lab: &Lab, host: &str) -> Result<String> {
    let took = after_nat_forgets(lab, host, PATIENCE, || put(lab, host))?;
    Ok(format!("{host} accepts writes after {took:.1?}"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_a_followers_nat_forgets() -> Result<()> {
    measure("follower", false, |lab| forgotten(lab, "b1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_the_leaders_nat_forgets() -> Result<()> {
    measure("leading", false, |lab| forgotten(lab, "a1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn recovery_time_after_an_outbound_members_nat_forgets() -> Result<()> {
    measure("outbound", true, |lab| forgotten(lab, "b1"))
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn all_sites_are_cut_for_a_minute() -> Result<()> {
    measure("all-cut", false, |lab| {
        SITES.iter().try_for_each(|(one, other)| lab.cut(one, other))?;
        // The length of the cut is part of the case.
        std::thread::sleep(Duration::from_secs(60));
        SITES.iter().try_for_each(|(one, other)| lab.heal(one, other))?;
        let began = Instant::now();
        within("a member accepts writes", PATIENCE, || put(lab, "a1").map(|_| true))?;
        Ok(format!("a1 accepts writes {:.1?} after the cut", began.elapsed()))
    })
}

#[test]
#[ignore = "by name: tests/slow silence"]
fn processor_time_of_the_service() -> Result<()> {
    let lab = Builder::standard(&prefix("reconnect-cpu")).only(&HOSTS).up()?;
    let _scene = Scene::bootstrap_with_version(&lab, &HOSTS, WITH_ANY_SOURCE)?;
    // Hundredths of a second, of the shell and of the children that it has waited for.
    let used = || -> Result<f64> {
        let ticks =
            "awk '{ print $14 + $15 + $16 + $17 }' /proc/$(systemctl show -p MainPID --value etcd-reconnect@main)/stat";
        Ok(on(&lab, "a1", ticks)?.trim().parse()?)
    };
    let (before, began) = (used()?, Instant::now());
    std::thread::sleep(Duration::from_secs(120));
    let percent = (used()? - before) / began.elapsed().as_secs_f64();
    eprintln!("the service takes {percent:.2} % of a core");
    Ok(())
}
