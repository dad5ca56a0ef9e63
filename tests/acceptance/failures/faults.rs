//! A cluster that was formed comes back by itself from reboots, partitions and power cuts.

use std::time::Duration;

use anyhow::Result;
use etcd_lab::{Delay, LabSpec};

use crate::harness::configuration::Configuration;
use crate::harness::etcd_version::TESTED_ETCD_VERSION;
use crate::harness::extent::TestExtent;
use crate::harness::observe::{assert_one_cluster, eventually, leader_host};
use crate::harness::terraform::Terraform;
use crate::harness::views::assert_default_views;
use crate::harness::writer::Writer;
use crate::lab_prefix;

#[test]
fn a_reboot_a_cut_and_a_power_cut_lose_no_acknowledged_write() -> Result<()> {
    check_no_write_is_lost("faults", TestExtent::Core)
}

#[test]
fn reboots_of_all_and_a_long_cut_lose_no_acknowledged_write() -> Result<()> {
    check_no_write_is_lost("faults-whole", TestExtent::Full)
}

fn check_no_write_is_lost(name: &str, extent: TestExtent) -> Result<()> {
    let hosts = ["a1", "b1", "c1"];
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&hosts).start()?;
    lab.set_all_link_delays(Delay::ms(10.0))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &hosts, TESTED_ETCD_VERSION)?.render())?;
    terraform.apply()?;
    let cluster = assert_one_cluster(&lab, &hosts)?;
    let comes_back = || eventually("the cluster is whole", || Ok(assert_one_cluster(&lab, &hosts)? == cluster));

    for host in extent.pick(&hosts[2..], &hosts[..]) {
        let writer = Writer::start(&lab, &hosts)?;
        lab.reboot(host)?;
        comes_back()?;
        let written = writer.stop()?;
        eprintln!("reboot of {host}: {written}");
        written.assert_nothing_lost()?;
    }

    let writer = Writer::start(&lab, &hosts)?;
    lab.cut_link("A", "C")?;
    lab.cut_link("B", "C")?;
    std::thread::sleep(Duration::from_secs(extent.pick(10, 60)));
    lab.heal_link("A", "C")?;
    lab.heal_link("B", "C")?;
    comes_back()?;
    let written = writer.stop()?;
    eprintln!("cut of a site: {written}");
    written.assert_nothing_lost()?;

    let leader = leader_host(&lab, &hosts)?;
    let writer = Writer::start(&lab, &hosts)?;
    std::thread::sleep(Duration::from_secs(1));
    lab.power_off(leader)?;
    std::thread::sleep(Duration::from_secs(5));
    lab.power_on(leader)?;
    comes_back()?;
    let written = writer.stop()?;
    eprintln!("power cut of the leader: {written}");
    written.assert_nothing_lost()?;
    assert_default_views(&lab, &hosts)?;
    terraform.assert_empty_plan()
}
