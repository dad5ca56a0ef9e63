//! The data of a k3s server outlives its machine.

use super::*;
use crate::data::mounts::own_data::{add_disk, attach, copy_of_disk};
use crate::harness::outside::on;
use crate::harness::reinstall::{HostKey, reinstall};

const HOSTS: [&str; 3] = ["a1", "a2", "b1"];
const DISK: &str = "/var/lib/rancher";

fn on_disks(lab: &Lab) -> Result<(Terraform<'_>, K3s, String)> {
    for host in HOSTS {
        add_disk(lab, host, DISK)?;
        on(lab, host, &format!("mount {DISK}"))?;
    }
    let (terraform, three) = (Terraform::new(lab, "1.11")?, K3s::new(lab, &HOSTS)?);
    terraform.configure(&three.render())?;
    terraform.apply()?;
    Ok((terraform, three, ctl(lab, "a1", "member list")?))
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_k3s_disk_that_is_not_mounted_is_not_lost_data() -> Result<()> {
    let lab = lab("k3s-unmounted", &HOSTS)?;
    let (terraform, three, before) = on_disks(&lab)?;
    on(
        &lab,
        "a2",
        &format!("systemctl stop k3s; systemctl kill k3s; umount -l {DISK}"),
    )?;
    terraform
        .coded("apply", &[])?
        .refused("k3s-disk-not-mounted", &["mount /var/lib/rancher"])?;
    terraform.write("main.tf", &three.clone().running(&["a1", "b1"]).render())?;
    terraform
        .coded("apply", &[])?
        .refused("server-disk-not-mounted", &["mount /var/lib/rancher"])?;

    on(&lab, "a2", &format!("mount {DISK}"))?;
    terraform.converge(&three.render())?;
    ensure!(ctl(&lab, "a1", "member list")? == before, "they are other members");
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn new_k3s_machines_go_on_with_the_old_volumes() -> Result<()> {
    let lab = lab("k3s-own-data", &HOSTS)?;
    let (terraform, _, before) = on_disks(&lab)?;
    let id = "/etc/etcd-k3s/main/id";
    let replace = |hosts: &[&str]| {
        for host in hosts {
            on(&lab, host, "systemctl stop k3s")?;
            let disk = copy_of_disk(&lab, host)?;
            reinstall(&lab, host, HostKey::Kept)?;
            give_program(&lab, host)?;
            attach(&lab, host, DISK, &disk)?;
        }
        terraform.apply()?;
        becomes_one_cluster(&lab, &HOSTS)?;
        ensure!(ctl(&lab, "a1", "member list")? == before, "they are other members");
        terraform.nothing_to_do()
    };
    on(&lab, "a1", &format!("truncate -s 0 {id}"))?;
    replace(&["a2"])?;
    ensure!(
        lab.read_file("a1", id)? == lab.read_file("b1", id)?,
        "the empty ID was not repaired"
    );
    replace(&HOSTS)?;

    on(&lab, "a1", &format!("truncate -s 3 {id}"))?;
    terraform.destroy()?;
    on(&lab, "a1", "test ! -e /etc/etcd-k3s").map(drop)
}
