//! A cluster that was formed comes back by itself from reboots, partitions and power cuts.

use std::time::Duration;

use anyhow::Result;
use etcd_lab::{Builder, Delay};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::CHOSEN;
use crate::harness::extent::Extent;
use crate::harness::outside::{eventually, leader, one_cluster};
use crate::harness::terraform::Terraform;
use crate::harness::views::every_view_is_its_own;
use crate::harness::writer::Writer;
use crate::prefix;

#[test]
fn a_reboot_a_cut_and_a_power_cut_lose_no_acknowledged_write() -> Result<()> {
    loses_nothing("faults", Extent::Core)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn reboots_of_all_and_a_long_cut_lose_no_acknowledged_write() -> Result<()> {
    loses_nothing("faults-whole", Extent::Full)
}

fn loses_nothing(name: &str, extent: Extent) -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = Builder::standard(&prefix(name)).only(&hosts).up()?;
    lab.wan_everywhere(Delay::ms(10.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&Configuration::new(&lab, &hosts, CHOSEN)?.render())?;
    terraform.apply()?;
    let cluster = one_cluster(&lab, &hosts)?;
    let comes_back = || eventually("the cluster is whole", || Ok(one_cluster(&lab, &hosts)? == cluster));

    for host in extent.pick(&hosts[2..], &hosts[..]) {
        let writer = Writer::start(&lab, &hosts)?;
        lab.reboot(host)?;
        comes_back()?;
        let written = writer.stop()?;
        eprintln!("reboot of {host}: {written}");
        written.nothing_lost()?;
    }

    let writer = Writer::start(&lab, &hosts)?;
    lab.cut("A", "C")?;
    lab.cut("B", "C")?;
    std::thread::sleep(Duration::from_secs(extent.pick(10, 60)));
    lab.heal("A", "C")?;
    lab.heal("B", "C")?;
    comes_back()?;
    let written = writer.stop()?;
    eprintln!("cut of a site: {written}");
    written.nothing_lost()?;

    let leader = leader(&lab, &hosts)?;
    let writer = Writer::start(&lab, &hosts)?;
    std::thread::sleep(Duration::from_secs(1));
    lab.power_off(leader)?;
    std::thread::sleep(Duration::from_secs(5));
    lab.power_on(leader)?;
    comes_back()?;
    let written = writer.stop()?;
    eprintln!("power cut of the leader: {written}");
    written.nothing_lost()?;
    every_view_is_its_own(&lab, &hosts)?;
    terraform.nothing_to_do()
}
