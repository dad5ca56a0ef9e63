//! A member that was started with `--force-new-cluster` by hand. It keeps its ID and the cluster's, and has a member list of its own.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::advice::{Night, THREE, usual};
use crate::complaints::has;
use crate::outside::{ctl, eventually, member_list, on};
use crate::prefix;
use crate::rolling::started;

#[test]
#[ignore = "each night: tests/slow rare-cases"]
fn a_member_with_a_list_of_its_own_is_named_and_replaced() -> Result<()> {
    let lab = Builder::standard(&prefix("split")).only(&THREE).up()?;
    let night = Night::new(&lab)?;
    let others = ["a1", "b1"];
    // Otherwise it would tell the others that they were removed, and they would end.
    for host in others {
        lab.close_port(host, "c1", 2380)?;
    }
    on(
        &lab,
        "c1",
        "cd /etc/etcd/main && echo 'force-new-cluster: true' >>etcd.yaml && systemctl restart etcd-main",
    )?;
    eventually("c1 is a cluster of its own", || {
        Ok(member_list(&lab, "c1").is_ok_and(|list| list.len() == 1))
    })?;
    on(&lab, "c1", "sed -i /force-new-cluster/d /etc/etcd/main/etcd.yaml")?;
    eventually("the others write", || Ok(ctl(&lab, "a1", "put later yes").is_ok()))?;
    let before = started(&lab, &others)?;
    lab.stop_sshd("a1")?;
    let changed = usual(&lab, &THREE)?.member("config", "{ \"snapshot-count\" = \"5000\" }");
    night.refused(&changed, &["did not give the same member list", "mend that first"])?;
    ensure!(started(&lab, &others)? == before, "members were restarted");

    lab.start_sshd("a1")?;
    night.terraform.write("main.tf", &usual(&lab, &THREE)?.render())?;
    let plan = night.terraform.run(&["plan", "-no-color"])?.ok()?;
    has(
        &plan,
        &[
            "The cluster main is split",
            "One part has c1, and the other part has a1, b1.",
        ],
    )?;
    // The steps of the guide.
    on(&lab, "c1", "systemctl stop etcd-main")?;
    lab.open_ports("c1")?;
    night
        .terraform
        .run(&[
            "apply",
            "-auto-approve",
            "-no-color",
            "-replace=etcd_member.this[\"c1\"]",
        ])?
        .ok()?;
    night.leads_out(&changed, &THREE)?;
    has(&ctl(&lab, "c1", "get later")?, &["yes"])
}
