//! The data of a k3s server outlives its machine.

use super::*;
use crate::data::mounts::data_volumes::{add_disk, attach_disk_copy, copy_of_disk};
use crate::harness::observe::run_on;
use crate::harness::reinstall::{HostKey, reinstall};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const MOUNT_POINT: &str = "/var/lib/rancher";

fn bootstrap_on_disks(lab: &Lab) -> Result<(Terraform<'_>, K3sConfiguration, String)> {
    for host in HOSTS {
        add_disk(lab, host, MOUNT_POINT)?;
        run_on(lab, host, &format!("mount {MOUNT_POINT}"))?;
    }
    let (terraform, three) = (Terraform::new(lab, "1.11")?, K3sConfiguration::new(lab, &HOSTS)?);
    terraform.write_config_and_init(&three.render())?;
    terraform.apply()?;
    Ok((terraform, three, k3s_etcdctl(lab, "a1", "member list")?))
}

#[test]
fn a_k3s_disk_that_is_not_mounted_is_not_lost_data() -> Result<()> {
    let lab = k3s_lab("k3s-unmounted", &HOSTS)?;
    let (terraform, three, before) = bootstrap_on_disks(&lab)?;
    run_on(&lab, "a2", &format!("systemctl stop k3s; systemctl kill k3s; umount -l {MOUNT_POINT}"))?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("k3s-disk-not-mounted", &["mount /var/lib/rancher"])?;
    terraform.write_file("main.tf", &three.clone().running_on(&["a1", "b1"]).render())?;
    terraform.run_with_codes("apply", &[])?.expect_refusal("server-disk-not-mounted", &["mount /var/lib/rancher"])?;

    run_on(&lab, "a2", &format!("mount {MOUNT_POINT}"))?;
    terraform.converge(&three.render())?;
    ensure!(k3s_etcdctl(&lab, "a1", "member list")? == before, "they are other members");
    Ok(())
}

#[test]
fn new_k3s_machines_continue_with_the_old_volumes() -> Result<()> {
    let lab = k3s_lab("k3s-own-data", &HOSTS)?;
    let (terraform, _, before) = bootstrap_on_disks(&lab)?;
    let id = "/etc/etcd-k3s/main/id";
    let replace = |hosts: &[&str]| {
        for host in hosts {
            run_on(&lab, host, "systemctl stop k3s")?;
            let disk = copy_of_disk(&lab, host)?;
            reinstall(&lab, host, HostKey::Kept)?;
            install_k3s_binary(&lab, host)?;
            attach_disk_copy(&lab, host, MOUNT_POINT, &disk)?;
        }
        terraform.apply()?;
        wait_for_one_cluster(&lab, &HOSTS)?;
        ensure!(k3s_etcdctl(&lab, "a1", "member list")? == before, "they are other members");
        terraform.assert_empty_plan()
    };
    run_on(&lab, "a1", &format!("truncate -s 0 {id}"))?;
    replace(&["a2"])?;
    ensure!(lab.read_file("a1", id)? == lab.read_file("b1", id)?, "the empty ID was not repaired");
    replace(&HOSTS)?;

    run_on(&lab, "a1", &format!("truncate -s 3 {id}"))?;
    terraform.destroy()?;
    run_on(&lab, "a1", "test ! -e /etc/etcd-k3s").map(drop)
}
