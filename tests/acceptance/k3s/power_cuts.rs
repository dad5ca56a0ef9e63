//! A server of k3s loses its power, and with it what was not synced.

use etcd_lab::FileSystem;

use super::*;
use crate::failures::power_cuts::{power_cycle_all, sync_all_disks};
use crate::harness::observe::run_on;

const HOSTS: [&str; 2] = ["a1", "b1"];

fn bootstrap_cluster(lab: &Lab) -> Result<Terraform<'_>> {
    let terraform = Terraform::new(lab, "1.15")?;
    let upload = format!("{{ upload = {} }}", hcl_string(&k3s_binary()?.display().to_string()));
    terraform.write_config_and_init(&K3sConfiguration::new(lab, &HOSTS)?.with_server("install", upload).render())?;
    terraform.apply()?;
    k3s_etcdctl(lab, "a1", "put last write")?;
    Ok(terraform)
}

fn assert_cluster_intact(lab: &Lab, terraform: &Terraform) -> Result<()> {
    wait_for_one_cluster(lab, &HOSTS)?;
    ensure!(k3s_etcdctl(lab, "b1", "get --print-value-only last")? == "write");
    for host in HOSTS {
        eventually("k3s is ready", || Ok(lab.exec(host, "systemctl is-active k3s")?.success()))?;
    }
    terraform.assert_empty_plan()
}

#[test]
fn a_k3s_bootstrap_outlasts_a_power_cut() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("k3s-cut")).only_hosts(&HOSTS);
    let lab = lab.with_disk("a1", FileSystem::Ext4).with_disk("b1", FileSystem::Xfs).start()?;
    sync_all_disks(&lab)?;
    let terraform = bootstrap_cluster(&lab)?;
    for host in HOSTS {
        // The files that k3s writes for itself are not the provider's to sync.
        run_on(&lab, host, "find /var/lib/rancher /etc/rancher/k3s/k3s.yaml -type f -exec sync {} +")?;
    }
    power_cycle_all(&lab)?;
    assert_cluster_intact(&lab, &terraform)
}

#[test]
fn an_apply_repairs_empty_files_of_k3s() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("k3s-damage")).only_hosts(&HOSTS).start()?;
    let terraform = bootstrap_cluster(&lab)?;
    let options = "/etc/rancher/k3s/config.yaml.d/50-*";
    let all = format!(
        "{options} binary guard translation rules.nft address /etc/rancher/k3s/*.token /etc/systemd/system/*k3s*"
    );
    for (files, refuses) in [(options, true), ("$(cat binary)", true), (&all, false)] {
        for host in HOSTS {
            let damage = format!("systemctl stop k3s; cd /etc/etcd-k3s/main; truncate -c -s 0 {files}");
            run_on(&lab, host, &damage)?;
        }
        lab.power_off_together(&HOSTS)?;
        // The lab reports failed units as an error.
        lab.power_on_together(&HOSTS).ok();
        for host in HOSTS {
            eventually("sshd answers", || Ok(lab.ssh("admin", host, "true")?.success()))?;
        }
        if refuses {
            let ended = || run_on(&lab, "a1", "systemctl show -p ExecMainStatus --value k3s");
            eventually("the guard refuses", || Ok(ended()? == "78")).with_context(|| files.to_owned())?;
        }
        let repaired = terraform.apply().and_then(|_| assert_cluster_intact(&lab, &terraform));
        repaired.with_context(|| files.to_owned())?;
    }
    Ok(())
}
