//! A member that was started with `--force-new-cluster` by hand. It keeps its ID and the cluster's, and has a member
//! list of its own.

use anyhow::{Result, ensure};
use etcd_lab::LabSpec;

use crate::harness::observe::{eventually, member_list, member_start_times, run_etcdctl, run_on};
use crate::harness::printed_output::assert_contains_all;
use crate::lab_prefix;
use crate::messages::advice::{AdviceFollower, THREE_HOSTS, config_with_short_timeouts};

#[test]
fn the_larger_part_of_a_split_cluster_stays() -> Result<()> {
    check_split_brain_is_repaired("split-1", &["c1"], "larger")
}

#[test]
fn the_smaller_part_of_a_split_cluster_stays() -> Result<()> {
    check_split_brain_is_repaired("split-2", &["a1", "b1"], "smaller")
}

fn check_split_brain_is_repaired(name: &str, given_up: &[&str], stays: &str) -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&THREE_HOSTS).start()?;
    let user = AdviceFollower::new(&lab)?;
    let others = ["a1", "b1"];
    // Otherwise it would tell the others that they were removed, and they would end.
    for host in others {
        lab.close_port(host, "c1", 2380)?;
    }
    run_on(
        &lab,
        "c1",
        "cd /etc/etcd/main && echo 'force-new-cluster: true' >>etcd.yaml && systemctl restart etcd-main",
    )?;
    eventually("c1 is a cluster of its own", || Ok(member_list(&lab, "c1").is_ok_and(|list| list.len() == 1)))?;
    run_on(&lab, "c1", "sed -i /force-new-cluster/d /etc/etcd/main/etcd.yaml")?;
    eventually("the others write", || Ok(run_etcdctl(&lab, "a1", "put part larger").is_ok()))?;
    run_etcdctl(&lab, "c1", "put part smaller")?;
    let before = member_start_times(&lab, &others)?;
    lab.stop_sshd("a1")?;
    let changed =
        config_with_short_timeouts(&lab, &THREE_HOSTS)?.with_member("config", "{ \"snapshot-count\" = \"5000\" }");
    user.assert_refused(&changed, &["did not report the same member list", "fix that first"])?;
    ensure!(member_start_times(&lab, &others)? == before, "members were restarted");

    lab.start_sshd("a1")?;
    user.terraform.write_file("main.tf", &config_with_short_timeouts(&lab, &THREE_HOSTS)?.render())?;
    let plan = user.terraform.run(&["plan", "-no-color"])?.ok()?;
    assert_contains_all(
        &plan,
        &["Code: cluster-split", "One part of the cluster has c1, and the other part has a1, b1."],
    )?;
    // As after a start by hand, its list names no server.
    let id = run_etcdctl(&lab, "c1", "member list")?;
    let id = id.split(',').next().unwrap_or_default();
    run_etcdctl(&lab, "c1", &format!("member update {id} --peer-urls=https://127.0.0.1:2380"))?;
    let plan = user.terraform.run_with_codes("plan", &[r#"-target=etcd_member.this["c1"]"#])?;
    plan.expect_warning("cluster-split", &["has c1, and", "has a1, b1."])?;
    // The steps of the guide.
    for host in given_up {
        run_on(
            &lab,
            host,
            "systemctl stop etcd-main && mv /var/lib/etcd-members/main/member /var/lib/etcd-members/main/member.before-split",
        )?;
    }
    lab.open_ports("c1")?;
    if !given_up.contains(&"c1") {
        let hasty = config_with_short_timeouts(&lab, &THREE_HOSTS)?.with_member("timeouts", r#"{ update = "15s" }"#);
        user.terraform.write_file("main.tf", &hasty.render())?;
        let alone = user.terraform.run_with_codes("apply", &[r#"-target=etcd_member.this["a1"]"#])?;
        let alone = alone.expect_refusal("member-join-unreachable", &["without `-target`"])?;
        ensure!(!alone.flat_text().contains("Code: no-quorum"), "c1 has a quorum: {alone}");
        ensure!(member_list(&lab, "c1")?.len() == 1, "a learner was added");
    }
    user.assert_apply_recovers(&config_with_short_timeouts(&lab, &THREE_HOSTS)?, &THREE_HOSTS)?;
    THREE_HOSTS.iter().try_for_each(|host| assert_contains_all(&run_etcdctl(&lab, host, "get part")?, &[stays]))
}
