//! A cluster that an earlier release has adopted. `tests/protocol/states/adopted` has its state and the files of its servers, also the old unit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Builder, Lab};

use super::installers::{DROP_IN, old_unit_stays_off};
use super::plain::{HOSTS, PlainSetup, by_names, configuration, imports, make};
use super::upgrades::{configure_kept, keep_files, keep_state, kept_folder, put_back, stored};
use crate::disasters::lost_quorum::recovery;
use crate::harness::etcd_version::USUAL;
use crate::harness::outside::{ctl, etcd_configuration, eventually, member_list, on, one_cluster, started};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::prefix;

#[test]
#[ignore = "needs an older provider in OLD_PROVIDER, and writes a kept cluster to KEEP_STATE"]
fn an_older_provider_adopts_the_kept_cluster() -> Result<()> {
    let kept = PathBuf::from(std::env::var_os("KEEP_STATE").context("KEEP_STATE names no folder")?);
    let lab = Builder::standard(&prefix("adopted-keep")).only(&HOSTS).up()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?)?;
    make(&lab, &HOSTS, USUAL, PlainSetup::Debian, &terraform.work())?;
    let mut older = configuration(&lab, &HOSTS, USUAL, PlainSetup::Debian)?;
    older.cluster.remove("advertise_to_clients");
    let text = older.render();
    terraform.configure(&(text.clone() + &imports(&lab, &HOSTS, PlainSetup::Debian, false)?))?;
    terraform.apply()?;
    terraform.converge(&text)?;
    keep_files(&lab, &kept)?;
    keep_state(&terraform, &kept)
}

/// The kept files have no data. So the old unit founds the cluster once more, under the same IDs, and the kept unit takes its data.
fn start_kept(lab: &Lab, kept: &Path) -> Result<BTreeSet<u64>> {
    for host in HOSTS {
        put_back(lab, host, &kept.join("servers").join(host), Path::new("/"))?;
        on(lab, host, START_OLD)?;
        lab.trust(host)?;
    }
    eventually("the old unit runs the cluster", || Ok(one_cluster(lab, &HOSTS).is_ok()))?;
    ctl(lab, "a1", "put before all-that")?;
    let members = member_list(lab, "a1")?;
    for member in &members {
        let host = member.name.trim_start_matches("n-");
        let update = format!(
            "member update {:x} --peer-urls=http://{host}.main.etcd.internal:2380",
            member.id
        );
        eventually("the member has its name as peer URL", || {
            Ok(ctl(lab, "a1", &update).is_ok())
        })?;
    }
    one_cluster(lab, &HOSTS)?;
    for host in HOSTS {
        on(lab, host, HAND_OVER)?;
    }
    let ids = members.iter().map(|member| member.id).collect();
    eventually("the kept unit runs the cluster", || {
        Ok(one_cluster(lab, &HOSTS).is_ok() && by_names(lab, &HOSTS, &ids, PlainSetup::Debian).is_ok())
    })?;
    Ok(ids)
}

/// `/etc/plain-client` tells the writer that the cluster may have no TLS.
const START_OLD: &str = "set -eu
    chmod 600 /etc/ssh/ssh_host_ed25519_key; systemctl restart ssh
    useradd --system --home-dir /var/lib/etcd --shell /bin/false etcd
    install -d -m 700 -o etcd -g etcd /var/lib/etcd /var/lib/etcd/default; mkdir /etc/plain-client
    systemctl daemon-reload; systemctl start --no-block etcd";

/// What the adoption did beside writing files.
const HAND_OVER: &str = "set -eu
    systemctl stop etcd
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin etcd-main
    chgrp etcd-main /var/lib/etcd; chmod 710 /var/lib/etcd; chown -R etcd-main:etcd-main /var/lib/etcd/default
    cd /etc/etcd/main; mkdir pki; chgrp etcd-main . pki etcd.yaml etcdctl guard /etc/systemd/system/etcd-*
    chmod 750 . pki; chmod 640 etcd.yaml; chmod 700 etcdctl; chmod 755 guard; chmod 600 adopted-from hosts token
    systemctl enable --now --no-block etcd-hosts@main.path etcd-main";

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_that_was_adopted_is_followed() -> Result<()> {
    let kept = kept_folder("adopted");
    let lab = Builder::standard(&prefix("kept-adopted")).only(&HOSTS).up()?;
    let ids = start_kept(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_kept(&lab, &terraform, &kept)?;
    let cluster = one_cluster(&lab, &HOSTS)?;
    ensure!(stored(&terraform, "etcd_member")?["cluster_id"] == *format!("{cluster:x}"));

    let writer = Writer::start(&lab, &HOSTS)?;
    let before = started(&lab, &HOSTS)?;
    let said = terraform.coded("apply", &[])?;
    let said = said.warned(
        "data-of-other-installation",
        &[DROP_IN, "no restart", "delete the old service's unit file"],
    )?;
    terraform.nothing_to_do()?;
    for host in HOSTS {
        old_unit_stays_off(&lab, host)?;
        on(&lab, host, "systemctl disable etcd")?;
    }
    ensure!(started(&lab, &HOSTS)? == before, "a member was restarted: {said}");

    terraform.converge(&text.replace("\"20000\"", "\"30000\""))?;
    writer.stop()?.nothing_lost()?;
    ensure!(one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    ensure!(ctl(&lab, "c1", "get before --print-value-only")? == "all-that");
    by_names(&lab, &HOSTS, &ids, PlainSetup::Debian)?;
    for host in HOSTS {
        ensure!(
            etcd_configuration(&lab, host)?.0.contains("30000"),
            "{host} has the old option"
        );
    }

    // Each of the two ways ends the warning.
    let moved = text.replace(
        "server = each.key",
        "server = each.key\n  data_dir = each.key == \"c1\" ? \"/var/lib/etcd-members/main\" : null",
    );
    terraform.run(&["taint", "etcd_member.this[\"c1\"]"])?.ok()?;
    terraform.converge(&moved)?;
    for host in ["a1", "b1"] {
        on(
            &lab,
            host,
            "rm /etc/systemd/system/etcd.service; systemctl daemon-reload",
        )?;
    }
    let plan = terraform.coded("plan", &[])?.ok()?;
    ensure!(!plan.warnings.contains("data-of-other-installation"), "{plan}");

    // The default directory is within the old installation's, where a successor could not be created.
    terraform.coded("apply", &["-replace=etcd_member.this[\"b1\"]"])?.ok()?;
    terraform.destroy()?;
    old_unit_stays_off(&lab, "c1")
}

#[test]
#[ignore = "in a slice: tests/slow rare-cases"]
fn a_kept_cluster_that_was_adopted_is_recovered_and_grows() -> Result<()> {
    let kept = kept_folder("adopted");
    let lab = Builder::standard(&prefix("kept-recovered")).only(&HOSTS).up()?;
    start_kept(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_kept(&lab, &terraform, &kept)?;
    lab.power_off_together(&HOSTS[1..])?;
    let mut alone =
        configuration(&lab, &HOSTS[..1], USUAL, PlainSetup::Debian)?.cluster("recovery", recovery("a1", &HOSTS[1..]));
    alone.cluster.remove("advertise_to_clients");
    terraform.converge(&alone.render())?;
    old_unit_stays_off(&lab, "a1")?;
    lab.power_on_together(&HOSTS[1..])?;
    HOSTS[1..]
        .iter()
        .try_for_each(|host| reinstall(&lab, host, HostKey::Kept))?;
    terraform.converge(&text)?;
    ensure!(terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/var/lib/etcd/default");
    ensure!(ctl(&lab, "c1", "get before --print-value-only")? == "all-that");
    Ok(())
}
