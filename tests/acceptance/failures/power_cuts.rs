//! All servers lose their power, and with it what was not synced. What an apply has reported is on their disks.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{FileSystem, HostQuirk, Lab, LabSpec, System, cache_dir};

use crate::bootstrap::binaries::FileServer;
use crate::harness::configuration::{Configuration, hcl_string};
use crate::harness::observe::{
    assert_no_leftovers, assert_one_cluster, eventually, member_status, run_etcdctl, run_on, wait_until,
};
use crate::harness::terraform::Terraform;
use crate::lab_prefix;

/// Two hosts with different file systems. The quorum needs both, so neither file system can hide the other's losses.
const HOSTS: [&str; 2] = ["a1", "b1"];
const OLD_VERSION: &str = "3.5.30";
const NEW_VERSION: &str = "3.6.16";

fn lab_with_disks(name: &str) -> LabSpec {
    let lab = LabSpec::standard(&lab_prefix(name)).only_hosts(&HOSTS);
    lab.with_disk("a1", FileSystem::Ext4).with_disk("b1", FileSystem::Xfs)
}

/// Cuts the power of all hosts at once, and boots them again.
pub(crate) fn power_cycle_all(lab: &Lab) -> Result<()> {
    lab.power_off_together(&lab.hosts())?;
    lab.power_on_together(&lab.hosts())
}

/// Syncs the disks of all hosts, as the kernel does some time after an apply.
pub(crate) fn sync_all_disks(lab: &Lab) -> Result<()> {
    lab.hosts().into_iter().try_for_each(|host| run_on(lab, host, "sync -f /").map(drop))
}

/// Waits until the members on these hosts form one cluster without an apply, and returns its ID.
pub(crate) fn wait_for_cluster(lab: &Lab, hosts: &[&str]) -> Result<u64> {
    let mut id = 0;
    wait_until("the cluster comes back", Duration::from_secs(120), || {
        id = assert_one_cluster(lab, hosts)?;
        Ok(true)
    })?;
    Ok(id)
}

/// Cuts the power, and checks that the cluster comes back by itself with its last write, and that a plan is empty.
fn assert_survives_power_cut(lab: &Lab, terraform: &Terraform) -> Result<()> {
    let id = member_status(lab, "a1")?.cluster_id;
    run_etcdctl(lab, "a1", "put last write")?;
    power_cycle_all(lab)?;
    ensure!(wait_for_cluster(lab, &HOSTS)? == id, "it is another cluster");
    ensure!(run_etcdctl(lab, "b1", "get --print-value-only last")? == "write");
    terraform.assert_empty_plan()
}

fn bootstrap_cluster<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, "1.15")?;
    terraform.write_config_and_init(&configuration.render())?;
    terraform.apply()?;
    Ok(terraform)
}

fn config_with_link(lab: &Lab) -> Result<Configuration> {
    let configuration = Configuration::new(lab, &HOSTS, NEW_VERSION)?;
    Ok(configuration.with_server("b1", "outbound_only", "true").with_server("b1", "peer_port", "2390"))
}

#[test]
fn a_bootstrap_and_a_destroy_outlast_a_cut() -> Result<()> {
    let lab = lab_with_disks("cut-founded").start()?;
    let terraform = bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, NEW_VERSION)?)?;
    assert_survives_power_cut(&lab, &terraform)?;
    terraform.destroy()?;
    power_cycle_all(&lab)?;
    assert_no_leftovers(&lab)
}

#[test]
fn a_change_of_config_outlasts_a_cut() -> Result<()> {
    let lab = lab_with_disks("cut-config").start()?;
    let configuration = Configuration::new(&lab, &HOSTS, NEW_VERSION)?;
    let terraform = bootstrap_cluster(&lab, &configuration)?;
    sync_all_disks(&lab)?;
    let changed = configuration.with_member("config", r#"{ "snapshot-count" = "20000" }"#);
    terraform.write_file("main.tf", &changed.render())?;
    terraform.apply()?;
    assert_survives_power_cut(&lab, &terraform)
}

#[test]
fn an_upgrade_by_url_and_an_upload_outlast_a_cut() -> Result<()> {
    let lab = lab_with_disks("cut-upgrade").start()?;
    let archive = FileServer::start(&lab, "a1", NEW_VERSION)?;
    let terraform = bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, OLD_VERSION)?)?;
    sync_all_disks(&lab)?;
    let dir = cache_dir().join("etcd/3.7.5").display().to_string();
    let uploaded = format!("{{ upload = {} }}", hcl_string(&dir));
    for (version, binary) in [(NEW_VERSION, archive.binary_argument()?), ("3.7.5", uploaded)] {
        let upgraded = Configuration::new(&lab, &HOSTS, version)?.with_member("binary", binary);
        terraform.write_file("main.tf", &upgraded.render())?;
        terraform.apply()?;
        assert_survives_power_cut(&lab, &terraform).context(version)?;
        ensure!(member_status(&lab, "b1")?.version == version);
    }
    Ok(())
}

#[test]
fn permits_outlast_a_cut_before_the_members_are_created() -> Result<()> {
    let lab = lab_with_disks("cut-permits").start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.write_config_and_init(&Configuration::new(&lab, &HOSTS, NEW_VERSION)?.render())?;
    let cluster = ["apply", "-target=etcd_cluster.main", "-auto-approve", "-input=false"];
    terraform.run(&cluster)?.ok()?;
    let files = || HOSTS.map(|host| run_on(&lab, host, "cd /etc/etcd/main; cat token founding-permit /etc/hosts").ok());
    let before = files();
    power_cycle_all(&lab)?;
    ensure!(files() == before, "{before:?} became {:?}", files());
    terraform.apply()?;
    assert_one_cluster(&lab, &HOSTS)?;
    terraform.assert_empty_plan()
}

#[test]
fn links_outlast_a_cut_with_busybox_too() -> Result<()> {
    let lab = lab_with_disks("cut-links").start()?;
    lab.apply_quirk("b1", HostQuirk::Busybox)?;
    sync_all_disks(&lab)?;
    assert_survives_power_cut(&lab, &bootstrap_cluster(&lab, &config_with_link(&lab)?)?)
}

#[test]
fn servers_with_openrc_and_uutils_outlast_a_cut() -> Result<()> {
    let lab = lab_with_disks("cut-systems").with_system("a1", System::OpenRc);
    let lab = lab.with_system("b1", System::Debian13Uutils).start()?;
    assert_survives_power_cut(&lab, &bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, NEW_VERSION)?)?)
}

/// Releases that synced nothing have left empty and truncated files. Each round damages all servers, so no member can
/// be queried.
#[test]
fn an_apply_repairs_empty_and_truncated_files() -> Result<()> {
    let lab = LabSpec::standard(&lab_prefix("cut-damage")).only_hosts(&HOSTS).start()?;
    let archive = FileServer::start(&lab, "a1", NEW_VERSION)?;
    let terraform =
        bootstrap_cluster(&lab, &config_with_link(&lab)?.with_member("binary", archive.binary_argument()?))?;
    let id = assert_one_cluster(&lab, &HOSTS)?;
    run_etcdctl(&lab, "a1", "put last write")?;
    // The damage, and whether the guard is left to refuse the start.
    let rounds = [
        ("-s 0 etcd.yaml", true),
        ("-s 0 /usr/local/lib/etcd/*/etcd*", true),
        ("-s 0 pki/*.key", false),
        ("-s 100 /etc/etcd-links/main/*key", false),
        ("-s 200 etcd.yaml guard pki/* /usr/local/lib/etcd/*/etcd*", false),
        (
            "-s 0 etcd.yaml guard hosts object pki/* /etc/etcd-links/main/* $(find /etc/systemd/system/etcd-*.* -prune -type f)",
            false,
        ),
    ];
    for (damage, refuses) in rounds {
        for host in HOSTS {
            run_on(&lab, host, &format!("systemctl stop etcd-main; cd /etc/etcd/main; truncate {damage}"))?;
        }
        lab.power_off_together(&HOSTS)?;
        // The lab reports failed units as an error.
        lab.power_on_together(&HOSTS).ok();
        for host in HOSTS {
            eventually("sshd answers", || Ok(lab.ssh("admin", host, "true")?.success()))?;
        }
        if refuses {
            let ended = || run_on(&lab, "a1", "systemctl show -p ExecMainStatus --value etcd-main");
            wait_until("the guard refuses", Duration::from_secs(60), || Ok(ended()? == "78")).context(damage)?;
        }
        terraform.apply().context(damage)?;
        ensure!(wait_for_cluster(&lab, &HOSTS).context(damage)? == id, "{damage}: it is another cluster");
        ensure!(run_etcdctl(&lab, "b1", "get --print-value-only last")? == "write");
        terraform.assert_empty_plan().context(damage)?;
    }
    Ok(())
}
