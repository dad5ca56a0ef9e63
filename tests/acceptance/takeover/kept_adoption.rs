//! A cluster that an earlier release has adopted. The fixture `adopted` has its state and the files of its
//! servers, also the old unit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use etcd_lab::{Fixture, Lab, LabSpec};

use super::fixtures::{configure_from_fixture, restore_server_files, save_server_files, save_state_fixture};
use super::installers::{ADOPTION_DROP_IN, assert_old_unit_stays_off};
use super::plain::{HOSTS, PlainSetup, adoption_config, assert_adopted, create_plain_cluster, import_blocks};
use super::upgrades::stored_attributes;
use crate::disasters::lost_quorum::recovery_hcl;
use crate::harness::etcd_version::ETCD_3_6;
use crate::harness::observe::{
    assert_one_cluster, etcd_configuration, eventually, member_list, member_start_times, run_etcdctl, run_on,
};
use crate::harness::reinstall::{HostKey, reinstall};
use crate::harness::terraform::Terraform;
use crate::harness::writer::Writer;
use crate::lab_prefix;

#[test]
#[ignore = "needs an older provider in OLD_PROVIDER, and writes a kept cluster to KEEP_STATE"]
fn an_older_provider_adopts_the_kept_cluster() -> Result<()> {
    let kept = PathBuf::from(std::env::var_os("KEEP_STATE").context("KEEP_STATE names no folder")?);
    let lab = LabSpec::standard(&lab_prefix("adopted-keep")).only_hosts(&HOSTS).start()?;
    let terraform = Terraform::new(&lab, "1.15")?;
    terraform.use_provider(&std::env::var("OLD_PROVIDER").context("OLD_PROVIDER names no program")?)?;
    create_plain_cluster(&lab, &HOSTS, ETCD_3_6, PlainSetup::Debian, &terraform.work_dir())?;
    let mut older = adoption_config(&lab, &HOSTS, ETCD_3_6, PlainSetup::Debian)?;
    older.cluster.remove("advertise_to_clients");
    let text = older.render();
    terraform.write_config_and_init(&(text.clone() + &import_blocks(&lab, &HOSTS, PlainSetup::Debian, false)?))?;
    terraform.apply()?;
    terraform.converge(&text)?;
    save_server_files(&lab, &kept)?;
    save_state_fixture(&terraform, &kept)
}

/// Rebuilds the adopted cluster from the fixture, and returns its member IDs. The files have no data, so the old unit
/// bootstraps the cluster once more, under the same IDs, and the fixture's unit takes over its data.
fn start_from_fixture(lab: &Lab, kept: &Path) -> Result<BTreeSet<u64>> {
    for host in HOSTS {
        restore_server_files(lab, host, &kept.join("servers").join(host), Path::new("/"))?;
        run_on(lab, host, START_OLD_UNIT_SCRIPT)?;
        lab.trust_host_key(host)?;
    }
    eventually("the old unit runs the cluster", || Ok(assert_one_cluster(lab, &HOSTS).is_ok()))?;
    run_etcdctl(lab, "a1", "put before all-that")?;
    let members = member_list(lab, "a1")?;
    for member in &members {
        let host = member.name.trim_start_matches("n-");
        let update = format!("member update {:x} --peer-urls=http://{host}.main.etcd.internal:2380", member.id);
        eventually("the member has its name as peer URL", || Ok(run_etcdctl(lab, "a1", &update).is_ok()))?;
    }
    assert_one_cluster(lab, &HOSTS)?;
    for host in HOSTS {
        run_on(lab, host, HAND_OVER_SCRIPT)?;
    }
    let ids = members.iter().map(|member| member.id).collect();
    eventually("the kept unit runs the cluster", || {
        Ok(assert_one_cluster(lab, &HOSTS).is_ok() && assert_adopted(lab, &HOSTS, &ids, PlainSetup::Debian).is_ok())
    })?;
    Ok(ids)
}

/// A script that starts the cluster under its old unit. It creates `/etc/plain-client`, which signals to the writer
/// that the cluster may have no TLS.
const START_OLD_UNIT_SCRIPT: &str = "set -eu
    chmod 600 /etc/ssh/ssh_host_ed25519_key; systemctl restart ssh
    useradd --system --home-dir /var/lib/etcd --shell /bin/false etcd
    install -d -m 700 -o etcd -g etcd /var/lib/etcd /var/lib/etcd/default; mkdir /etc/plain-client
    systemctl daemon-reload; systemctl start --no-block etcd";

/// A script with the steps of the original adoption other than writing files.
const HAND_OVER_SCRIPT: &str = "set -eu
    systemctl stop etcd
    useradd --system --user-group --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin etcd-main
    chgrp etcd-main /var/lib/etcd; chmod 710 /var/lib/etcd; chown -R etcd-main:etcd-main /var/lib/etcd/default
    cd /etc/etcd/main; mkdir pki; chgrp etcd-main . pki etcd.yaml etcdctl guard /etc/systemd/system/etcd-*
    chmod 750 . pki; chmod 640 etcd.yaml; chmod 700 etcdctl; chmod 755 guard; chmod 600 adopted-from hosts token
    systemctl enable --now --no-block etcd-hosts@main.path etcd-main";

#[test]
fn a_kept_adopted_cluster_works_with_this_provider() -> Result<()> {
    let kept = Fixture::unpack("adopted");
    let lab = LabSpec::standard(&lab_prefix("kept-adopted")).only_hosts(&HOSTS).start()?;
    let ids = start_from_fixture(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_from_fixture(&lab, &terraform, &kept)?;
    let cluster = assert_one_cluster(&lab, &HOSTS)?;
    ensure!(stored_attributes(&terraform, "etcd_member")?["cluster_id"] == *format!("{cluster:x}"));

    let writer = Writer::start(&lab, &HOSTS)?;
    let before = member_start_times(&lab, &HOSTS)?;
    let output = terraform.run_with_codes("apply", &[])?;
    let output = output.expect_warning(
        "data-of-other-installation",
        &[ADOPTION_DROP_IN, "no restart", "delete the old service's unit file"],
    )?;
    terraform.assert_empty_plan()?;
    for host in HOSTS {
        assert_old_unit_stays_off(&lab, host)?;
        run_on(&lab, host, "systemctl disable etcd")?;
    }
    ensure!(member_start_times(&lab, &HOSTS)? == before, "a member was restarted: {output}");

    terraform.converge(&text.replace("\"20000\"", "\"30000\""))?;
    writer.stop()?.assert_nothing_lost()?;
    ensure!(assert_one_cluster(&lab, &HOSTS)? == cluster, "it is another cluster");
    ensure!(run_etcdctl(&lab, "c1", "get before --print-value-only")? == "all-that");
    assert_adopted(&lab, &HOSTS, &ids, PlainSetup::Debian)?;
    for host in HOSTS {
        ensure!(etcd_configuration(&lab, host)?.0.contains("30000"), "{host} has the old option");
    }

    // Each of the two ways ends the warning.
    let moved = text.replace(
        "server = each.key",
        "server = each.key\n  data_dir = each.key == \"c1\" ? \"/var/lib/etcd-members/main\" : null",
    );
    terraform.run(&["taint", "etcd_member.this[\"c1\"]"])?.ok()?;
    terraform.converge(&moved)?;
    for host in ["a1", "b1"] {
        run_on(&lab, host, "rm /etc/systemd/system/etcd.service; systemctl daemon-reload")?;
    }
    let plan = terraform.run_with_codes("plan", &[])?.expect_success()?;
    ensure!(!plan.warning_codes.contains("data-of-other-installation"), "{plan}");

    // The default directory is within the old installation's, where a successor could not be created.
    terraform.run_with_codes("apply", &["-replace=etcd_member.this[\"b1\"]"])?.expect_success()?;
    terraform.destroy()?;
    assert_old_unit_stays_off(&lab, "c1")
}

#[test]
fn a_kept_cluster_that_was_adopted_is_recovered_and_grows() -> Result<()> {
    let kept = Fixture::unpack("adopted");
    let lab = LabSpec::standard(&lab_prefix("kept-recovered")).only_hosts(&HOSTS).start()?;
    start_from_fixture(&lab, &kept)?;
    let terraform = Terraform::new(&lab, "1.15")?;
    let text = configure_from_fixture(&lab, &terraform, &kept)?;
    lab.power_off_together(&HOSTS[1..])?;
    let mut alone = adoption_config(&lab, &HOSTS[..1], ETCD_3_6, PlainSetup::Debian)?
        .with_cluster("recovery", recovery_hcl("a1", &HOSTS[1..]));
    alone.cluster.remove("advertise_to_clients");
    terraform.converge(&alone.render())?;
    assert_old_unit_stays_off(&lab, "a1")?;
    lab.power_on_together(&HOSTS[1..])?;
    HOSTS[1..].iter().try_for_each(|host| reinstall(&lab, host, HostKey::Kept))?;
    terraform.converge(&text)?;
    ensure!(terraform.attributes("etcd_member.this[\"a1\"]")?["data_dir"] == "/var/lib/etcd/default");
    ensure!(run_etcdctl(&lab, "c1", "get before --print-value-only")? == "all-that");
    Ok(())
}
