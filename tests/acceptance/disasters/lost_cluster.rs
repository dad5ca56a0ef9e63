//! All machines of a cluster are reinstalled. The cluster is never bootstrapped a second time, and each remedy that the
//! refusal names works.

use anyhow::{Result, ensure};
use etcd_lab::{Lab, LabSpec};

use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{assert_no_leftovers, assert_one_cluster, run_etcdctl, run_on};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

const THREE_HOSTS: [&str; 3] = ["a1", "b1", "c1"];
const REPLACE_CLUSTER_OPTION: &str = "-replace=etcd_cluster.main";

fn reinstall_all(lab: &Lab) -> Result<()> {
    lab.hosts().into_iter().try_for_each(|host| reinstall(lab, host, HostKey::Kept))
}

fn assert_refused_as_lost(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let named = ["restore = {", "terraform apply -replace=etcd_cluster."];
    terraform.run_with_codes("apply", &[])?.expect_refusal("member-cluster-lost", &named)?;
    for host in lab.hosts() {
        ensure!(!lab.exec(host, "pgrep -x etcd")?.success(), "etcd runs on {host}");
    }
    Ok(())
}

/// No run comes between the bootstrap and the loss, so the state still has the phase `prepared`.
#[test]
fn new_machines_do_not_bootstrap_the_cluster_again() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("lost-all")).only_hosts(&THREE_HOSTS).start()?;
    let protected = Configuration::new(&lab, &THREE_HOSTS, ETCD_VERSION)?.with_cluster("deletion_protection", "true");
    let ClusterFixture { terraform, cluster_id, .. } =
        ClusterFixture::bootstrap_with_config(&lab, &THREE_HOSTS, &protected)?;
    reinstall_all(&lab)?;
    terraform.run_with_codes("plan", &[])?.expect_warning("cluster-lost", &["restore = {"])?;
    assert_refused_as_lost(&lab, &terraform)?;
    terraform.run_with_codes("apply", &[REPLACE_CLUSTER_OPTION])?.expect_success()?;
    ensure!(assert_one_cluster(&lab, &THREE_HOSTS)? != cluster_id, "the new cluster has the old ID");
    terraform.assert_empty_plan()
}

#[test]
fn a_lost_cluster_with_a_token_of_its_own_is_restored_or_destroyed() -> Result<()> {
    let hosts = &THREE_HOSTS[..1];
    let lab = LabSpec::standard(&lab_prefix("lost-token")).only_hosts(hosts).start()?;
    let first = Configuration::new(&lab, hosts, ETCD_VERSION)?.with_cluster("token", hcl_string("first"));
    let ClusterFixture { terraform, cluster_id, .. } = ClusterFixture::bootstrap_with_config(&lab, hosts, &first)?;
    run_etcdctl(&lab, "a1", "put kept yes")?;
    run_etcdctl(&lab, "a1", "snapshot save /root/main.db")?;
    terraform.write_file("main.base64", &run_on(&lab, "a1", "base64 /root/main.db")?)?;
    terraform.run_shell("base64 -d main.base64 >main.db")?.ok()?;
    terraform.apply()?;
    ensure!(terraform.attributes("etcd_cluster.main")?["founding"] == "founded");

    reinstall_all(&lab)?;
    assert_refused_as_lost(&lab, &terraform)?;
    assert_refused_as_lost(&lab, &terraform)?;
    let restored = first.with_cluster("restore", "{ snapshot_file = \"main.db\" }");
    terraform.write_file("main.tf", &restored.render())?;
    let refusal = terraform.run_with_codes("apply", &[REPLACE_CLUSTER_OPTION])?;
    refusal.expect_refusal("cluster-token-reused", &["`token`"])?;
    terraform.write_file("main.tf", &restored.with_cluster("token", hcl_string("second")).render())?;
    let applied = terraform.run_with_codes("apply", &[REPLACE_CLUSTER_OPTION])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("restore-ignored"), "{applied}");
    ensure!(run_etcdctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    ensure!(assert_one_cluster(&lab, hosts)? != cluster_id, "the new cluster has the old ID");

    // The data alone is gone, and the member stays in the state.
    run_on(&lab, "a1", "systemctl stop etcd-main; rm -r /var/lib/etcd-members/main/member")?;
    terraform.write_file("main.tf", &Configuration::new(&lab, hosts, ETCD_VERSION)?.render())?;
    assert_refused_as_lost(&lab, &terraform)?;
    terraform.run_with_codes("apply", &[REPLACE_CLUSTER_OPTION])?.expect_success()?;
    ensure!(run_etcdctl(&lab, "a1", "get kept")?.trim().is_empty());
    terraform.assert_empty_plan()?;

    reinstall_all(&lab)?;
    terraform.destroy()?;
    assert_no_leftovers(&lab)
}

/// A machine is set back to an image from before its member's first start, which has the bootstrap permit.
#[test]
fn an_image_with_the_permit_does_not_bootstrap_the_cluster_again() -> Result<()> {
    let hosts = &THREE_HOSTS[..1];
    let lab = LabSpec::standard(&lab_prefix("lost-image")).only_hosts(hosts).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, hosts, ETCD_VERSION)?.render())?;
    terraform.run_with_codes("apply", &["-target=etcd_cluster.main"])?.expect_success()?;
    let image = run_on(&lab, "a1", "tar -C / -c etc/etcd etc/hosts | base64")?;
    terraform.apply()?;
    reinstall_all(&lab)?;
    lab.write_file("a1", "/root/image", image.as_bytes())?;
    run_on(&lab, "a1", "base64 -d /root/image | tar -C / -x")?;
    assert_refused_as_lost(&lab, &terraform)?;
    assert_refused_as_lost(&lab, &terraform)
}
