//! Mount points and links in the data of k3s stay where they are.

use super::*;
use crate::data::mounts::data_volumes::add_disk;
use crate::harness::observe::run_on;

const DB: &str = "/var/lib/rancher/k3s/server/db";

#[test]
fn a_removed_k3s_server_rejoins_on_its_disk() -> Result<()> {
    const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
    let lab = k3s_lab("k3s-rejoin-disk", &HOSTS)?;
    add_disk(&lab, "a2", DB)?;
    run_on(&lab, "a2", &format!("mount {DB}"))?;
    run_on(&lab, "b1", &format!("mkdir -p {DB} /volume/etcd; ln -s /volume/etcd {DB}/etcd"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform
        .write_config_and_init(&K3sConfiguration::new(&lab, &HOSTS)?.with_server("on_destroy", "null").render())?;
    terraform.apply()?;
    for host in ["a2", "b1"] {
        run_on(&lab, host, &format!("mkdir -p {DB}/snapshots; touch {DB}/snapshots/mine; systemctl stop k3s"))?;
        removed::remove_member(&lab, host, "a1")?;
        terraform.apply()?;
        run_on(
            &lab,
            host,
            &format!(
                "ls {DB}/snapshots/mine /volume/etcd/member/wal && find /volume -path '*removed-*/wal/*.wal' | grep ."
            ),
        )?;
    }
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.destroy()?;
    run_on(&lab, "b1", &format!("[ -L {DB}/etcd ] && [ ! -e /volume/etcd/member ]")).map(drop)
}

#[test]
fn delete_data_deletes_only_the_entries_of_k3s_behind_a_link() -> Result<()> {
    let lab = k3s_lab("k3s-linked", &["a1"])?;
    let prepare = "set -e; mkdir -p /var/lib/rancher /srv/k3s/server /srv/k3s/storage /srv/fast /srv/volume; cd /srv
        ln -s /srv/k3s /var/lib/rancher/k3s; ln -s /srv/fast k3s/server/db; ln -s /srv/volume k3s/storage/linked
        touch k3s/mine fast/mine volume/mine k3s/storage/own";
    run_on(&lab, "a1", prepare)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&K3sConfiguration::new(&lab, &["a1"])?.render())?;
    terraform.apply()?;
    terraform
        .run_with_codes("destroy", &[])?
        .expect_warning("k3s-data-not-deleted", &["k3s/mine", "db/mine", "/srv/volume"])?;
    let left = run_on(&lab, "a1", "find /srv /var/lib/rancher ! -type d | sort | xargs")?;
    ensure!(left == "/srv/fast/mine /srv/k3s/mine /srv/k3s/server/db /srv/volume/mine /var/lib/rancher/k3s", "{left}");
    Ok(())
}

#[test]
fn a_disk_for_only_the_member_serves_the_next_k3s_cluster() -> Result<()> {
    let lab = k3s_lab("k3s-member-disk", &["a1"])?;
    add_disk(&lab, "a1", &format!("{DB}/etcd"))?;
    run_on(&lab, "a1", &format!("mount {DB}/etcd"))?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform
        .write_config_and_init(&K3sConfiguration::new(&lab, &["a1"])?.with_server("on_destroy", "null").render())?;
    terraform.apply()?;
    terraform.destroy()?;
    terraform.apply()?;
    let is_on_its_disk = format!("cd {DB}/etcd && mountpoint -q . && ls member/wal k3s.removed-*/member/wal");
    run_on(&lab, "a1", &is_on_its_disk)?;

    terraform.destroy()?;
    run_on(&lab, "a1", &format!("cd {DB}/etcd && set -- k3s.removed-*/member && cp -a $1 ."))?;
    let refused = terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-unmanaged-data", &[])?;
    run_on(&lab, "a1", &crate::data::differing_data::advised_command(&refused, "aside=")?)?;
    terraform.apply()?;
    run_on(&lab, "a1", &is_on_its_disk).map(drop)
}
