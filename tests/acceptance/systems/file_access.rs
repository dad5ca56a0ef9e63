//! The repair of owners and modes respects what an administrator has decided.

use anyhow::{Result, ensure};
use etcd_lab::Lab;

use super::other_tools::{lab_of, run_advice};
use crate::harness::configuration::Configuration;
use crate::harness::fixture::{ClusterFixture, ETCD_VERSION};
use crate::harness::observe::{member_start_times, run_etcdctl, run_on};

const HOSTS: [&str; 1] = ["a1"];
const PKI: &str = "/etc/etcd/main/pki";
const DAILY: &str = r#"{ schedule = "daily" }"#;

/// The lab's hosts have no `setfacl`.
fn add_acl(lab: &Lab, path: &str, entries: &str) -> Result<()> {
    run_on(lab, "a1", &format!("echo 'a+ {path} - - - - {entries}' | systemd-tmpfiles --create -")).map(drop)
}

#[test]
fn a_backup_user_keeps_its_read_access() -> Result<()> {
    let lab = lab_of("key-shared", &HOSTS)?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    run_on(
        &lab,
        "a1",
        &format!(
            "useradd -G etcd-main by-group && useradd by-acl && cd {PKI} && chmod o+x . .. && chmod g+r operator.key"
        ),
    )?;
    for key in ["operator", "server"] {
        add_acl(&lab, &format!("{PKI}/{key}.key"), "u:by-acl:r")?;
    }
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning(
        "key-shared",
        &["operator.key", "server.key", "etcd_client_certificate", "accepted_warnings"],
    )?;

    // Neither the repair of other files nor an install takes it away.
    run_on(&lab, "a1", &format!("cd {PKI} && chmod 644 peer.key && chmod 666 ../hosts ../token ../object"))?;
    let changed = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_member("snapshots", DAILY);
    let accepting = |code: &str| changed.clone().with_provider("accepted_warnings", format!("[{code:?}]")).render();
    terraform.write_file("main.tf", &accepting("key-shared"))?;
    let applied =
        terraform.run_with_codes("apply", &[])?.expect_warning("key-exposed", &["peer.key", "tls.revoked"])?;
    ensure!(!applied.flat_text().contains("key-shared"), "{applied}");
    for user in ["by-group", "by-acl"] {
        run_on(&lab, "a1", &format!("runuser -u {user} -- head -c 1 {PKI}/operator.key"))?;
    }
    let modes = run_on(&lab, "a1", "cd /etc/etcd/main && stat -c %a pki/peer.key hosts token object | xargs")?;
    ensure!(modes == "640 600 600 600", "{modes}");
    terraform.write_file("main.tf", &accepting("key-exposed"))?;
    terraform.run_with_codes("plan", &[])?.expect_warning("warning-not-acceptable", &["key-exposed"]).map(drop)
}

#[test]
fn an_exporters_directory_fails_only_an_apply_that_writes_there() -> Result<()> {
    let lab = lab_of("exporter", &HOSTS)?;
    let configuration = Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_member("metrics", "{ port = 2381 }");
    let terraform = ClusterFixture::bootstrap_with_config(&lab, &HOSTS, &configuration)?.terraform;
    run_on(
        &lab,
        "a1",
        &format!("useradd exporter && chown -R exporter: /var/lib/etcd-metrics && chmod 600 {PKI}/peer.key"),
    )?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_warning("directory-of-other-user", &[])?;
    let found = run_on(&lab, "a1", &format!("stat -c %U:%a /var/lib/etcd-metrics/* {PKI}/peer.key | xargs"))?;
    ensure!(found == "exporter:644 root:640", "{found}");

    let changed = configuration.with_member("snapshots", DAILY).render();
    terraform.write_file("main.tf", &changed)?;
    terraform.assert_apply_fails_with(&["where the provider works as root"])?;
    run_advice(&lab, "a1", &applied.flat_text(), "chmod go-w /var/lib/etcd-metrics")?;
    terraform.converge(&changed).map(drop)
}

#[test]
fn the_advice_takes_etc_etcd_back_without_locking_etcd_out() -> Result<()> {
    let lab = lab_of("take-back", &HOSTS)?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    let before = member_start_times(&lab, &HOSTS)?;
    run_on(&lab, "a1", "chown -R etcd-main: /etc/etcd && chmod -R go-rwx /etc/etcd")?;
    let plan =
        terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_warning("directory-of-other-user", &[])?;
    run_advice(&lab, "a1", &plan.flat_text(), "chmod go-w,o+x /etc/etcd &&")?;
    run_etcdctl(&lab, "a1", "put still works")?;
    terraform.apply()?;
    let left = run_on(&lab, "a1", "find /etc/etcd ! -user root")?;
    ensure!(left.is_empty(), "{left}");
    ensure!(member_start_times(&lab, &HOSTS)? == before);
    terraform.assert_empty_plan()
}

#[test]
fn etcd_may_read_through_an_acl_or_a_supplementary_group() -> Result<()> {
    let lab = lab_of("trial-read", &HOSTS)?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    run_on(&lab, "a1", &format!("chgrp root {PKI}/server.key"))?;
    add_acl(&lab, &format!("{PKI}/server.key"), "u:etcd-main:r")?;
    terraform.run_with_codes("plan", &["-detailed-exitcode"])?.expect_success()?;

    let stop = format!(
        "groupadd keys && chgrp keys {PKI}/peer.key && cd /etc/systemd/system && mkdir -p etcd-main.service.d &&
         printf '[Service]\\nSupplementaryGroups=keys\\n' >etcd-main.service.d/keys.conf &&
         systemctl daemon-reload && systemctl stop etcd-main"
    );
    run_on(&lab, "a1", &stop)?;
    let applied = terraform.run_with_codes("apply", &[])?.expect_success()?;
    ensure!(!applied.warning_codes.contains("member-files-unreadable"), "{applied}");
    ensure!(run_on(&lab, "a1", &format!("stat -c %G {PKI}/server.key {PKI}/peer.key | xargs"))? == "root keys");
    Ok(())
}

#[test]
fn the_quick_way_replaces_an_exposed_key() -> Result<()> {
    let lab = lab_of("quick-way", &HOSTS)?;
    let terraform = ClusterFixture::bootstrap(&lab, &HOSTS)?.terraform;
    let serial = terraform.attributes(r#"etcd_member.this["a1"]"#)?["certificate_serials"]["operator"].clone();
    run_on(&lab, "a1", &format!("cd {PKI} && chmod 644 operator.key && cp operator.* /root && rm operator.crt"))?;
    terraform.run_with_codes("apply", &[])?.expect_warning("key-exposed", &["certificate_serials", "tls.revoked"])?;
    let with_old_key = "sed s,/etc/etcd/main/pki/operator,/root/operator,g /etc/etcd/main/etcdctl | sh -s get k";
    run_on(&lab, "a1", with_old_key)?;
    let revoking =
        Configuration::new(&lab, &HOSTS, ETCD_VERSION)?.with_cluster("tls", format!("{{ revoked = [{serial}] }}"));
    terraform.converge(&revoking.render())?;
    ensure!(run_on(&lab, "a1", with_old_key).is_err());
    Ok(())
}
