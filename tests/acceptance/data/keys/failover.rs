//! The member through which keys are written fails in the middle of an apply.

use anyhow::{Result, ensure};
use etcd_lab::{Delay, Lab, LabSpec};

use super::{block_hcl, key_records};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::ETCD_VERSION;
use crate::harness::observe::{assert_one_cluster, eventually, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const KEYS: usize = 200;

/// The host whose member has received most transactions.
fn writing_host(lab: &Lab) -> Result<&'static str> {
    let script = "cd /etc/etcd/main/pki; curl -sk --cert operator.crt --key operator.key https://127.0.0.1:2379/metrics | \
        sed -n 's/^grpc_server_started_total{grpc_method=\"Txn\".* //p'";
    let counts = HOSTS.iter().map(|host| Ok((run_on(lab, host, script)?.parse::<u64>()?, *host)));
    Ok(counts.collect::<Result<Vec<_>>>()?.into_iter().max().map_or(HOSTS[0], |(_, host)| host))
}

fn check_creates_outlast(test: &str, set_fault: impl Fn(&Lab, &str, bool) -> Result<()>) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(test)).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let cluster = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.render();
    terraform.converge(&cluster)?;
    // Requests are in flight at any moment, and the apply lasts long enough to be hit.
    lab.set_all_link_delays(Delay::ms(100.0))?;
    let keys = block_hcl(
        "resource \"etcd_key\"",
        "many",
        &format!("count = {KEYS}\nkey = \"/app/${{count.index}}\"\nvalue = \"v\""),
    );
    terraform.write_file("main.tf", &(cluster + &keys))?;
    let apply = terraform.start_in_background(&["apply", "-auto-approve", "-input=false", "-no-color"])?;
    let written = |host| {
        anyhow::Ok(run_etcdctl(&lab, host, "get --consistency=s --keys-only --prefix /app/")?.matches("/app/").count())
    };
    eventually("the creates have begun", || Ok(written("a1")? >= 30))?;
    let host = writing_host(&lab)?;
    set_fault(&lab, host, true)?;
    let other = if host == "a1" { "b1" } else { "a1" };
    ensure!(written(other)? < KEYS, "the fault came too late");
    apply.wait()?.ok()?;

    set_fault(&lab, host, false)?;
    lab.set_all_link_delays(Delay::ms(0.0))?;
    eventually("the member is back", || Ok(assert_one_cluster(&lab, &HOSTS).is_ok()))?;
    let [keys, records] =
        ["/app/", "terraform-provider-etcd/main/objects/key/"].map(|prefix| key_records(&lab, prefix));
    let (keys, records) = (keys?, records?);
    ensure!(keys.len() == KEYS && records.len() == KEYS);
    for (key, record) in keys.values().zip(records.values()) {
        ensure!(key["version"] == 1 && key["mod_revision"] == record["mod_revision"], "{key} {record}");
    }
    terraform.assert_empty_plan()
}

#[test]
fn creates_outlast_a_member_that_dies() -> Result<()> {
    check_creates_outlast("keys-death", |lab, host, is_on| if is_on { lab.power_off(host) } else { lab.power_on(host) })
}

#[test]
fn creates_outlast_a_member_that_is_cut_off() -> Result<()> {
    check_creates_outlast("keys-cut", |lab, host, is_on| {
        let site = lab.spec().site_of(host)?;
        let mut others = ["A", "B", "C"].into_iter().filter(|other| *other != site);
        others.try_for_each(|other| if is_on { lab.cut_link(&site, other) } else { lab.heal_link(&site, other) })
    })
}
