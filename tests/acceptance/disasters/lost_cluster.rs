//! All machines of a cluster are installed again. It is never founded a second time, and the ways that the refusal names lead out.

use anyhow::{Result, ensure};
use etcd_lab::{Builder, Lab};

use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, nothing_left, on, one_cluster};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::scene::{Scene, VERSION};
use crate::harness::terraform::Terraform;
use crate::prefix;

const THREE: [&str; 3] = ["a1", "b1", "c1"];
const REPLACE: &str = "-replace=etcd_cluster.main";

fn reinstall_all(lab: &Lab) -> Result<()> {
    lab.hosts()
        .into_iter()
        .try_for_each(|host| reinstall(lab, host, HostKey::Kept))
}

fn is_refused(lab: &Lab, terraform: &Terraform<'_>) -> Result<()> {
    let named = ["restore = {", "terraform apply -replace=etcd_cluster."];
    terraform.coded("apply", &[])?.refused("member-cluster-lost", &named)?;
    for host in lab.hosts() {
        ensure!(!lab.exec(host, "pgrep -x etcd")?.success(), "etcd runs on {host}");
    }
    Ok(())
}

/// No run comes between the founding and the loss, so the state still says `prepared`.
#[test]
fn new_machines_do_not_bootstrap_the_cluster_again() -> Result<()> {
    let lab = Builder::standard(&prefix("lost-all")).only(&THREE).up()?;
    let protected = Configuration::new(&lab, &THREE, VERSION)?.cluster("deletion_protection", "true");
    let Scene { terraform, cluster, .. } = Scene::bootstrap_with_config(&lab, &THREE, &protected)?;
    reinstall_all(&lab)?;
    terraform.coded("plan", &[])?.warned("cluster-lost", &["restore = {"])?;
    is_refused(&lab, &terraform)?;
    terraform.coded("apply", &[REPLACE])?.ok()?;
    ensure!(one_cluster(&lab, &THREE)? != cluster, "the new cluster has the old ID");
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_lost_cluster_with_a_token_of_its_own_is_restored_or_destroyed() -> Result<()> {
    let hosts = &THREE[..1];
    let lab = Builder::standard(&prefix("lost-token")).only(hosts).up()?;
    let first = Configuration::new(&lab, hosts, VERSION)?.cluster("token", quoted("first"));
    let Scene { terraform, cluster, .. } = Scene::bootstrap_with_config(&lab, hosts, &first)?;
    ctl(&lab, "a1", "put kept yes")?;
    ctl(&lab, "a1", "snapshot save /root/main.db")?;
    terraform.write("main.base64", &on(&lab, "a1", "base64 /root/main.db")?)?;
    terraform.shell("base64 -d main.base64 >main.db")?.ok()?;
    terraform.apply()?;
    ensure!(terraform.attributes("etcd_cluster.main")?["founding"] == "founded");

    reinstall_all(&lab)?;
    is_refused(&lab, &terraform)?;
    is_refused(&lab, &terraform)?;
    let restored = first.cluster("restore", "{ snapshot_file = \"main.db\" }");
    terraform.write("main.tf", &restored.render())?;
    let refusal = terraform.coded("apply", &[REPLACE])?;
    refusal.refused("cluster-token-reused", &["`token`"])?;
    terraform.write("main.tf", &restored.cluster("token", quoted("second")).render())?;
    let applied = terraform.coded("apply", &[REPLACE])?.ok()?;
    ensure!(!applied.warnings.contains("restore-ignored"), "{applied}");
    ensure!(ctl(&lab, "a1", "get kept --print-value-only")?.trim() == "yes");
    ensure!(one_cluster(&lab, hosts)? != cluster, "the new cluster has the old ID");

    // The data alone is gone, and the member stays in the state.
    on(&lab, "a1", "systemctl stop etcd-main; rm -r /var/lib/etcd/main/member")?;
    terraform.write("main.tf", &Configuration::new(&lab, hosts, VERSION)?.render())?;
    is_refused(&lab, &terraform)?;
    terraform.coded("apply", &[REPLACE])?.ok()?;
    ensure!(ctl(&lab, "a1", "get kept")?.trim().is_empty());
    terraform.nothing_to_do()?;

    reinstall_all(&lab)?;
    terraform.destroy()?;
    nothing_left(&lab)
}

/// A machine is set back to an image from before its member's first start, which has the founding permit.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_image_with_the_permit_does_not_bootstrap_the_cluster_again() -> Result<()> {
    let hosts = &THREE[..1];
    let lab = Builder::standard(&prefix("lost-image")).only(hosts).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&Configuration::new(&lab, hosts, VERSION)?.render())?;
    terraform.coded("apply", &["-target=etcd_cluster.main"])?.ok()?;
    let image = on(&lab, "a1", "tar -C / -c etc/etcd etc/hosts | base64")?;
    terraform.apply()?;
    reinstall_all(&lab)?;
    lab.write_file("a1", "/root/image", image.as_bytes())?;
    on(&lab, "a1", "base64 -d /root/image | tar -C / -x")?;
    is_refused(&lab, &terraform)?;
    is_refused(&lab, &terraform)
}
