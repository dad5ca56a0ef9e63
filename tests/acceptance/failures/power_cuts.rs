//! All servers lose their power, and with it what was not synced. What an apply has reported is on their disks.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, FileSystem, Lab, System, Trait, cache_folder};

use crate::bootstrap::binaries::FileServer;
use crate::harness::configuration::{Configuration, quoted};
use crate::harness::outside::{ctl, eventually, nothing_left, on, one_cluster, status, within};
use crate::harness::terraform::Terraform;
use crate::prefix;

/// The quorum needs both, so neither file system can hide the other's losses.
const HOSTS: [&str; 2] = ["a1", "b1"];
const OLD: &str = "3.5.30";
const NEW: &str = "3.6.16";

fn on_disks(name: &str) -> Builder {
    let lab = Builder::standard(&prefix(name)).only(&HOSTS);
    lab.disk("a1", FileSystem::Ext4).disk("b1", FileSystem::Xfs)
}

/// Cuts the power of all hosts at once, and boots them again.
pub(crate) fn cut(lab: &Lab) -> Result<()> {
    lab.power_off_together(&lab.hosts())?;
    lab.power_on_together(&lab.hosts())
}

/// Has the disks hold everything so far, as they do some time after an apply.
pub(crate) fn settle(lab: &Lab) -> Result<()> {
    lab.hosts()
        .into_iter()
        .try_for_each(|host| on(lab, host, "sync -f /").map(drop))
}

/// Waits until these members are one cluster, and returns its ID. Nothing but their servers may have started them.
pub(crate) fn comes_back(lab: &Lab, hosts: &[&str]) -> Result<u64> {
    let mut id = 0;
    within("the cluster comes back", Duration::from_secs(120), || {
        id = one_cluster(lab, hosts)?;
        Ok(true)
    })?;
    Ok(id)
}

/// The cluster comes back from a cut by itself, with its last write, and a plan finds everything as the apply left it.
fn outlasts_a_cut(lab: &Lab, terraform: &Terraform) -> Result<()> {
    let id = status(lab, "a1")?.cluster_id;
    ctl(lab, "a1", "put last write")?;
    cut(lab)?;
    ensure!(comes_back(lab, &HOSTS)? == id, "it is another cluster");
    ensure!(ctl(lab, "b1", "get --print-value-only last")? == "write");
    terraform.nothing_to_do()
}

fn bootstrap_cluster<'a>(lab: &'a Lab, configuration: &Configuration) -> Result<Terraform<'a>> {
    let terraform = Terraform::new(lab, "1.15")?;
    terraform.configure(&configuration.render())?;
    terraform.apply()?;
    Ok(terraform)
}

fn with_a_link(lab: &Lab) -> Result<Configuration> {
    let configuration = Configuration::new(lab, &HOSTS, NEW)?;
    Ok(configuration
        .server("b1", "outbound_only", "true")
        .server("b1", "peer_port", "2390"))
}

#[test]
fn a_bootstrap_and_a_destroy_outlast_a_cut() -> Result<()> {
    let lab = on_disks("cut-founded").up()?;
    let terraform = bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, NEW)?)?;
    outlasts_a_cut(&lab, &terraform)?;
    terraform.destroy()?;
    cut(&lab)?;
    nothing_left(&lab)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_change_of_config_outlasts_a_cut() -> Result<()> {
    let lab = on_disks("cut-config").up()?;
    let configuration = Configuration::new(&lab, &HOSTS, NEW)?;
    let terraform = bootstrap_cluster(&lab, &configuration)?;
    settle(&lab)?;
    let changed = configuration.member("config", r#"{ "snapshot-count" = "20000" }"#);
    terraform.write("main.tf", &changed.render())?;
    terraform.apply()?;
    outlasts_a_cut(&lab, &terraform)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_upgrade_by_url_and_an_upload_outlast_a_cut() -> Result<()> {
    let lab = on_disks("cut-upgrade").up()?;
    let archive = FileServer::start(&lab, "a1", NEW)?;
    let terraform = bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, OLD)?)?;
    settle(&lab)?;
    let folder = cache_folder().join("etcd/3.7.3").display().to_string();
    let uploaded = format!("{{ upload = {} }}", quoted(&folder));
    for (version, binary) in [(NEW, archive.binary()?), ("3.7.3", uploaded)] {
        let upgraded = Configuration::new(&lab, &HOSTS, version)?.member("binary", binary);
        terraform.write("main.tf", &upgraded.render())?;
        terraform.apply()?;
        outlasts_a_cut(&lab, &terraform).context(version)?;
        ensure!(status(&lab, "b1")?.version == version);
    }
    Ok(())
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn permits_outlast_a_cut_before_the_members_are_created() -> Result<()> {
    let lab = on_disks("cut-permits").up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.configure(&Configuration::new(&lab, &HOSTS, NEW)?.render())?;
    let cluster = ["apply", "-target=etcd_cluster.main", "-auto-approve", "-input=false"];
    terraform.run(&cluster)?.ok()?;
    let files = || HOSTS.map(|host| on(&lab, host, "cd /etc/etcd/main; cat token founding-permit /etc/hosts").ok());
    let before = files();
    cut(&lab)?;
    ensure!(files() == before, "{before:?} became {:?}", files());
    terraform.apply()?;
    one_cluster(&lab, &HOSTS)?;
    terraform.nothing_to_do()
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn links_outlast_a_cut_with_busybox_too() -> Result<()> {
    let lab = on_disks("cut-links").up()?;
    lab.give("b1", Trait::Busybox)?;
    settle(&lab)?;
    outlasts_a_cut(&lab, &bootstrap_cluster(&lab, &with_a_link(&lab)?)?)
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn servers_with_openrc_and_uutils_outlast_a_cut() -> Result<()> {
    let lab = on_disks("cut-systems").system("a1", System::OpenRc);
    let lab = lab.system("b1", System::Debian13Uutils).up()?;
    outlasts_a_cut(&lab, &bootstrap_cluster(&lab, &Configuration::new(&lab, &HOSTS, NEW)?)?)
}

/// Releases that synced nothing have left such files. Each round damages all servers, so no member is left to ask.
#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn an_apply_repairs_empty_and_truncated_files() -> Result<()> {
    let lab = Builder::standard(&prefix("cut-damage")).only(&HOSTS).up()?;
    let archive = FileServer::start(&lab, "a1", NEW)?;
    let terraform = bootstrap_cluster(&lab, &with_a_link(&lab)?.member("binary", archive.binary()?))?;
    let id = one_cluster(&lab, &HOSTS)?;
    ctl(&lab, "a1", "put last write")?;
    // The damage, and whether the guard is left to refuse the start.
    let rounds = [
        ("-s 0 etcd.yaml", true),
        ("-s 0 /usr/local/lib/etcd/*/etcd*", true),
        ("-s 0 pki/*.key", false),
        ("-s 100 /etc/etcd-links/main/*key", false),
        ("-s 200 etcd.yaml guard pki/* /usr/local/lib/etcd/*/etcd*", false),
        (
            "-s 0 etcd.yaml guard hosts object pki/* /etc/etcd-links/main/* /etc/systemd/system/etcd-*.*",
            false,
        ),
    ];
    for (damage, refuses) in rounds {
        for host in HOSTS {
            on(
                &lab,
                host,
                &format!("systemctl stop etcd-main; cd /etc/etcd/main; truncate {damage}"),
            )?;
        }
        lab.power_off_together(&HOSTS)?;
        // The lab reports failed units as an error.
        lab.power_on_together(&HOSTS).ok();
        for host in HOSTS {
            eventually("sshd answers", || Ok(lab.ssh("admin", host, "true")?.success()))?;
        }
        if refuses {
            let ended = || on(&lab, "a1", "systemctl show -p ExecMainStatus --value etcd-main");
            within("the guard refuses", Duration::from_secs(60), || Ok(ended()? == "78")).context(damage)?;
        }
        terraform.apply().context(damage)?;
        ensure!(
            comes_back(&lab, &HOSTS).context(damage)? == id,
            "{damage}: it is another cluster"
        );
        ensure!(ctl(&lab, "b1", "get --print-value-only last")? == "write");
        terraform.nothing_to_do().context(damage)?;
    }
    Ok(())
}
