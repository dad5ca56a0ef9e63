//! A server of k3s loses its power, and with it what was not synced.

use etcd_lab::FileSystem;

use super::*;
use crate::failures::power_cuts::{cut, settle};
use crate::harness::outside::on;

const HOSTS: [&str; 2] = ["a1", "b1"];

fn bootstrap_cluster(lab: &Lab) -> Result<Terraform<'_>> {
    let terraform = Terraform::new(lab, "1.15")?;
    let upload = format!("{{ upload = {} }}", quoted(&program()?.display().to_string()));
    terraform.configure(&K3s::new(lab, &HOSTS)?.server("install", upload).render())?;
    terraform.apply()?;
    ctl(lab, "a1", "put last write")?;
    Ok(terraform)
}

fn is_whole(lab: &Lab, terraform: &Terraform) -> Result<()> {
    becomes_one_cluster(lab, &HOSTS)?;
    ensure!(ctl(lab, "b1", "get --print-value-only last")? == "write");
    for host in HOSTS {
        eventually("k3s is ready", || {
            Ok(lab.exec(host, "systemctl is-active k3s")?.success())
        })?;
    }
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_k3s_bootstrap_outlasts_a_power_cut() -> Result<()> {
    let lab = Builder::standard(&prefix("k3s-cut")).only(&HOSTS);
    let lab = lab.disk("a1", FileSystem::Ext4).disk("b1", FileSystem::Xfs).up()?;
    settle(&lab)?;
    let terraform = bootstrap_cluster(&lab)?;
    for host in HOSTS {
        // The files that k3s writes for itself are not the provider's to sync.
        on(
            &lab,
            host,
            "find /var/lib/rancher /etc/rancher/k3s/k3s.yaml -type f -exec sync {} +",
        )?;
    }
    cut(&lab)?;
    is_whole(&lab, &terraform)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_apply_repairs_empty_files_of_k3s() -> Result<()> {
    let lab = Builder::standard(&prefix("k3s-damage")).only(&HOSTS).up()?;
    let terraform = bootstrap_cluster(&lab)?;
    let options = "/etc/rancher/k3s/config.yaml.d/50-*";
    let all = format!(
        "{options} binary guard translation rules.nft address /etc/rancher/k3s/*.token /etc/systemd/system/*k3s*"
    );
    for (files, refuses) in [(options, true), ("$(cat binary)", true), (&all, false)] {
        for host in HOSTS {
            let damage = format!("systemctl stop k3s; cd /etc/etcd-k3s/main; truncate -c -s 0 {files}");
            on(&lab, host, &damage)?;
        }
        lab.power_off_together(&HOSTS)?;
        // The lab reports failed units as an error.
        lab.power_on_together(&HOSTS).ok();
        for host in HOSTS {
            eventually("sshd answers", || Ok(lab.ssh("admin", host, "true")?.success()))?;
        }
        if refuses {
            let ended = || on(&lab, "a1", "systemctl show -p ExecMainStatus --value k3s");
            eventually("the guard refuses", || Ok(ended()? == "78")).with_context(|| files.to_owned())?;
        }
        let repaired = terraform.apply().and_then(|_| is_whole(&lab, &terraform));
        repaired.with_context(|| files.to_owned())?;
    }
    Ok(())
}
