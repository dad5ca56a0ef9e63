//! A member that was started with `--force-new-cluster` by hand. It keeps its ID and the cluster's, and has a member list of its own.

use anyhow::{Result, ensure};
use etcd_lab::Builder;

use crate::harness::outside::{ctl, eventually, member_list, on, started};
use crate::harness::printed::has;
use crate::messages::advice::{Night, THREE, usual};
use crate::prefix;

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_larger_part_of_a_split_cluster_stays() -> Result<()> {
    is_named_and_mended("split-1", &["c1"], "larger")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn the_smaller_part_of_a_split_cluster_stays() -> Result<()> {
    is_named_and_mended("split-2", &["a1", "b1"], "smaller")
}

fn is_named_and_mended(name: &str, given_up: &[&str], stays: &str) -> Result<()> {
    let lab = Builder::standard(&prefix(name)).only(&THREE).up()?;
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
    eventually("the others write", || Ok(ctl(&lab, "a1", "put part larger").is_ok()))?;
    ctl(&lab, "c1", "put part smaller")?;
    let before = started(&lab, &others)?;
    lab.stop_sshd("a1")?;
    let changed = usual(&lab, &THREE)?.member("config", "{ \"snapshot-count\" = \"5000\" }");
    night.refused(&changed, &["did not report the same member list", "fix that first"])?;
    ensure!(started(&lab, &others)? == before, "members were restarted");

    lab.start_sshd("a1")?;
    night.terraform.write("main.tf", &usual(&lab, &THREE)?.render())?;
    let plan = night.terraform.run(&["plan", "-no-color"])?.ok()?;
    has(
        &plan,
        &[
            "Code: cluster-split",
            "One part of the cluster has c1, and the other part has a1, b1.",
        ],
    )?;
    // As after a start by hand, its list names no server.
    let id = ctl(&lab, "c1", "member list")?;
    let id = id.split(',').next().unwrap_or_default();
    ctl(
        &lab,
        "c1",
        &format!("member update {id} --peer-urls=https://127.0.0.1:2380"),
    )?;
    let plan = night.terraform.coded("plan", &[r#"-target=etcd_member.this["c1"]"#])?;
    plan.warned("cluster-split", &["has c1, and", "has a1, b1."])?;
    // The steps of the guide.
    for host in given_up {
        on(
            &lab,
            host,
            "systemctl stop etcd-main && mv /var/lib/etcd/main/member /var/lib/etcd/main.split",
        )?;
    }
    lab.open_ports("c1")?;
    if !given_up.contains(&"c1") {
        let hasty = usual(&lab, &THREE)?.member("timeouts", r#"{ update = "15s" }"#);
        night.terraform.write("main.tf", &hasty.render())?;
        let alone = night.terraform.coded("apply", &[r#"-target=etcd_member.this["a1"]"#])?;
        let alone = alone.refused("member-join-unreachable", &["without `-target`"])?;
        ensure!(!alone.text().contains("Code: no-quorum"), "c1 has a quorum: {alone}");
        ensure!(member_list(&lab, "c1")?.len() == 1, "a learner was added");
    }
    night.leads_out(&usual(&lab, &THREE)?, &THREE)?;
    THREE
        .iter()
        .try_for_each(|host| has(&ctl(&lab, host, "get part")?, &[stays]))
}
