//! The steps that make etcd 3.6 count old voters, and the check that no member does.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use etcd_lab::Lab;

use crate::harness::observe::{assert_one_cluster, eventually, member_list, run_etcdctl, run_on};
use crate::harness::terraform::Terraform;

/// Bootstraps etcd 3.6 on `hosts`, of which the last starts after the election. The log then begins with the cluster
/// version 3.0.
pub(crate) fn bootstrap_with_late_member(lab: &Lab, terraform: &Terraform, text: &str, hosts: &[&str]) -> Result<()> {
    let (_, early) = hosts.split_last().context("no hosts")?;
    let targets: Vec<String> = early.iter().map(|host| format!("-target=etcd_member.this[\"{host}\"]")).collect();
    let await_version = |version: &str| {
        let search = format!("journalctl -u etcd-main -o cat | grep -qF '\"cluster-version\":\"{version}\"'");
        eventually(&format!("the cluster has the version {version}"), || Ok(lab.exec(hosts[0], &search)?.success()))
    };
    terraform.write_config_and_init(text)?;
    terraform.run_with_codes("apply", &Vec::from_iter(targets.iter().map(String::as_str)))?.expect_success()?;
    await_version("3.0")?;
    terraform.apply()?;
    await_version("3.6")
}

/// Writes 3 MB. A start replays 1 MB at a time, and may save a snapshot in between.
pub(crate) fn write_large_values(lab: &Lab, host: &str) -> Result<()> {
    run_on(lab, host, "for i in 1 2 3 4; do head -c 800000 /dev/zero | tr '\\0' x | etcdctl-main put large$i; done")
        .map(drop)
}

/// Restarts the member by hand, and waits until it has replayed its log.
pub(crate) fn restart_by_hand(lab: &Lab, host: &str) -> Result<()> {
    run_on(lab, host, "systemctl restart etcd-main")?;
    eventually(&format!("{host} takes writes"), || run_etcdctl(lab, host, "put restarted yes").map(|_| true))
}

/// The IDs of the voters that the member's raft has last logged: in decimal, and from etcd 3.7 on in hexadecimal.
fn raft_voters(lab: &Lab, host: &str) -> Result<BTreeSet<String>> {
    let search = "journalctl -u etcd-main -o cat | sed -n 's/.*switched to configuration voters=(\\([0-9a-f ]*\\)).*/\\1/p' | tail -n 1";
    Ok(run_on(lab, host, search)?.split_whitespace().map(str::to_owned).collect())
}

/// Restarts each member twice, one at a time. Then each has to take writes, and to count the listed voters.
pub(crate) fn assert_voters_outlast_restarts(lab: &Lab, hosts: &[&str]) -> Result<()> {
    hosts.iter().chain(hosts).try_for_each(|host| restart_by_hand(lab, host))?;
    assert_one_cluster(lab, hosts)?;
    let members = member_list(lab, hosts[0])?;
    for host in hosts {
        let voters = raft_voters(lab, host)?;
        let is_counted = |id: u64| voters.contains(&id.to_string()) || voters.contains(&format!("{id:x}"));
        let is_right = voters.len() == members.len() && members.iter().all(|member| is_counted(member.id));
        ensure!(is_right, "{host} counts {voters:?}, and the member list has {members:?}");
    }
    Ok(())
}
